/* Reproducible random numbers for tests (xorshift64*, Vigna 2016). */
#ifndef PAWL_TESTS_LIB_XORSHIFT_H
#define PAWL_TESTS_LIB_XORSHIFT_H
#include <stdint.h>

/* *state must not be 0. */
static inline uint64_t xorshift_next(uint64_t *state) {
    *state ^= *state >> 12;
    *state ^= *state << 25;
    *state ^= *state >> 27;
    return *state * UINT64_C(2685821657736338717);
}
#endif
