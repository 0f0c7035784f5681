/* Comparison functions for sorting in ascending order with qsort(3). */
#ifndef PAWL_TESTS_LIB_COMPARE_H
#define PAWL_TESTS_LIB_COMPARE_H
#include <stdint.h>

static inline int compare_int64(const void *x, const void *y) {
    const int64_t *left = x;
    const int64_t *right = y;
    return (*left > *right) - (*left < *right);
}

static inline int compare_doubles(const void *x, const void *y) {
    const double *left = x;
    const double *right = y;
    return (*left > *right) - (*left < *right);
}
#endif
