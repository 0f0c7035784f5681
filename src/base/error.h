/* error.h: one way to say what went wrong. A text goes from general to particular: what was
 * attempted, what came back, what to do. It never holds a secret. */
#ifndef PAWL_BASE_ERROR_H
#define PAWL_BASE_ERROR_H
#include "pawl.h"

/* Fills *error (NULL allowed) and returns code. node may be NULL. errno is not changed. */
int error_set(pawl_error *error, int code, const char *node, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
/* The same with ": <strerror(errno)>" behind it, and errno in sys_errno. */
int error_errno(pawl_error *error, int code, const char *node, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
/* Copies src into *dst whatever the sizes with which both were compiled. */
void error_copy(pawl_error *dst, const pawl_error *src);
/* The same for the last of so many ("servers") that were tried in turn, in vain: says that it was
 * not the only one. */
void error_all_failed(pawl_error *dst, const pawl_error *last, size_t tried, const char *what);
#endif
