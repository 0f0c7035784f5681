/* Helpers for descriptors of any kind. */
#ifndef PAWL_OS_POSIX_FD_H
#define PAWL_OS_POSIX_FD_H

/* Returns `fd`, or replaces it with a close-on-exec duplicate if it is 0, 1 or 2. A program that
 * started without these could otherwise write to it or replace it. Returns -1 and sets errno on
 * failure. Passes -1 through. */
int fd_move_above_stdio(int fd);

/* Makes a new descriptor close-on-exec and non-blocking, for calls that take no such flags. On
 * failure, closes it, sets errno and returns -1. Passes -1 through. */
int fd_set_flags(int fd);
#endif
