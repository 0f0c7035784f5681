/* Test hooks of the mem backend. */
#ifndef PAWL_BACKENDS_MEM_MEM_H
#define PAWL_BACKENDS_MEM_MEM_H
#include <stdint.h>

/* The store's monotonic clock, in nanoseconds. A test may replace it before opening any client. */
extern int64_t (*mem_clock)(void);

/* Deletes all stores. Clients that are still open must not be used afterwards. */
void mem_free_stores(void);
#endif
