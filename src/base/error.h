/* Helpers that fill a pawl_error. Messages have the form "cannot X: reason; what to do" and never
 * contain a secret. */
#ifndef PAWL_BASE_ERROR_H
#define PAWL_BASE_ERROR_H
#include "pawl.h"

/* Fills *error and returns `code`. `error` and `node` may be NULL. Preserves errno.
 * Characters that could control a terminal become '?'. */
int error_set(pawl_error *error, int code, const char *node, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

/* Like error_set, but appends the description of errno and sets sys_errno. */
int error_errno(pawl_error *error, int code, const char *node, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

/* Copies an error. `dst` may be NULL or come from another version of pawl.h. */
void error_copy(pawl_error *dst, const pawl_error *src);

/* Like error_copy, but adds that all `tried` candidates failed. `what` is a plural, such as
 * "servers". */
void error_all_failed(pawl_error *dst, const pawl_error *last, size_t tried, const char *what);

/* Returns a clause for the end of a message if a sandbox is a common cause of `errnum`, or "". */
const char *error_sandbox_advice(int errnum);
#endif
