/* Random numbers for owner IDs and retry jitter. */
#ifndef PAWL_OS_RANDOM_H
#define PAWL_OS_RANDOM_H
#include <stddef.h>
#include <stdint.h>

/* Fills `ret` with random bytes from the kernel. Blocks until they are available. */
void random_bytes(void *ret, size_t size);

/* Returns a pseudorandom number from `low` to `high` inclusive. Not suitable for IDs or secrets. */
int64_t random_between(int64_t low, int64_t high);

/* Writes 2 * size hexadecimal digits and a NUL. */
void hex_encode(const unsigned char *bytes, size_t size, char *ret);
#endif
