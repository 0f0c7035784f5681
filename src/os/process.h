/* Identifies the process without a system call, so that every API call can cheaply detect a
 * fork. */
#ifndef PAWL_OS_PROCESS_H
#define PAWL_OS_PROCESS_H
#include <stdint.h>
#include <sys/types.h>

/* Returns the cached result of getpid(). Thread-safe and async-signal-safe. */
pid_t process_id(void);

/* Returns a nonzero random ID of this process. It changes after fork, even if a pid is reused. */
uint64_t process_nonce(void);

/* Returns the name of the program, without its directory. */
const char *process_name(void);

/* Reads random bytes from the kernel, without the buffer of random_bytes. */
void process_read_entropy(void *ret, size_t size);
#endif
