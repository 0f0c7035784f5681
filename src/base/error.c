#include "base/error.h"
#include "base/abi_struct.h"
#include "base/utf8.h"
#include "os/compat.h"
#include <errno.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>

const char *error_sandbox_advice(int errnum) {
    if (errnum == EROFS)
        return "; use a writable volume or tmpfs, or in a systemd unit see ReadWritePaths= and "
               "StateDirectory=";
    if (errnum == EAFNOSUPPORT) return "; in a systemd unit, see RestrictAddressFamilies=";
    return "";
}

/* Appends the description of `saved_errno` unless it is 0. */
static void format_error(pawl_error *ret, int code, const char *node, const char *format,
                         va_list arguments, int saved_errno) {
    if (!ret) return;
    pawl_error error = {.size = sizeof error, .code = code, .sys_errno = saved_errno};
    char buffer[128];
    snprintf(error.node, sizeof error.node, "%s", node ? node : "");
    int n = vsnprintf(error.message, sizeof error.message, format, arguments);
    if (saved_errno && n >= 0 && (size_t)n < sizeof error.message)
        snprintf(error.message + n, sizeof error.message - (size_t)n, ": %s%s",
                 compat_strerror(saved_errno, buffer, sizeof buffer),
                 error_sandbox_advice(saved_errno));

    /* Messages quote other clients and servers, which must not be able to control a terminal. */
    utf8_replace_unprintable(error.message);
    utf8_replace_unprintable(error.node);
    abi_struct_write(ret, &error);
}

int error_set(pawl_error *error, int code, const char *node, const char *format, ...) {
    int saved_errno = errno;
    va_list arguments;
    va_start(arguments, format);
    format_error(error, code, node, format, arguments, 0);
    va_end(arguments);
    errno = saved_errno;
    return code;
}

int error_errno(pawl_error *error, int code, const char *node, const char *format, ...) {
    int saved_errno = errno;
    va_list arguments;
    va_start(arguments, format);
    format_error(error, code, node, format, arguments, saved_errno);
    va_end(arguments);
    errno = saved_errno;
    return code;
}

void error_copy(pawl_error *dst, const pawl_error *src) {
    if (dst && dst != src) abi_struct_write(dst, src);
}

void error_all_failed(pawl_error *dst, const pawl_error *last, size_t tried, const char *what) {
    pawl_error error = *last;
    if (tried > 1 && last->code != PAWL_ECANCELLED)
        snprintf(error.message, sizeof error.message,
                 "none of the %zu %s can be used; the last one: %.400s", tried, what,
                 last->message);
    error_copy(dst, &error);
}
