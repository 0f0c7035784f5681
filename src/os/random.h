/* Random numbers for IDs, secrets and retry jitter.
 *
 * Every call asks the kernel. A snapshot of a process can be restored several times, and no fork
 * handler runs then. A buffer or a generator in the process would give all copies the same owner
 * IDs, and a backend takes an equal ID for a retry and grants the lock again. For the same reason,
 * a caller must draw a value that has to be unique only when it needs that value. */
#ifndef PAWL_OS_RANDOM_H
#define PAWL_OS_RANDOM_H
#include <stddef.h>
#include <stdint.h>

/* Fills `ret` with random bytes from the kernel. Blocks until they are available. */
void random_bytes(void *ret, size_t size);

/* Returns a random number from `low` to `high` inclusive. */
int64_t random_between(int64_t low, int64_t high);

/* Writes 2 * size hexadecimal digits and a NUL. */
void hex_encode(const unsigned char *bytes, size_t size, char *ret);
#endif
