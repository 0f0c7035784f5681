/* Identifies the process without a system call, so that every API call can cheaply detect a
 * fork. */
#ifndef PAWL_OS_PROCESS_H
#define PAWL_OS_PROCESS_H
#include <sys/types.h>

/* Returns the cached result of getpid(). Thread-safe and async-signal-safe. */
pid_t process_id(void);

/* Returns the name of the program, without its directory. */
const char *process_name(void);
#endif
