/* Shared libraries that pawl loads at run time. */
#ifndef PAWL_OS_LIBRARY_H
#define PAWL_OS_LIBRARY_H

/* Returns NULL if this process can load them, and otherwise the reason and the remedy. */
const char *library_obstacle(void);
#endif
