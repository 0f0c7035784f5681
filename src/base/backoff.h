/* Exponential backoff. The caller stores the delay, in any unit, and zeroes it after a success. */
#ifndef PAWL_BASE_BACKOFF_H
#define PAWL_BASE_BACKOFF_H
#include <stdint.h>

/* Returns `initial` if `delay` is 0, and otherwise twice `delay`, up to `limit`. */
int64_t backoff_next(int64_t delay, int64_t initial, int64_t limit);

/* Returns a random time from delay / 2 to delay, so that clients do not retry together. */
int64_t backoff_jitter(int64_t delay);
#endif
