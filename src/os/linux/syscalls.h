/* System calls that musl or an older glibc lacks. meson.build defines MISSING_* for each of them.
 */
#ifndef PAWL_OS_LINUX_SYSCALLS_H
#define PAWL_OS_LINUX_SYSCALLS_H
#include <signal.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifdef MISSING_STATX
#include <linux/stat.h>
#endif

/* This never uses the C library, so that a release also loads with musl before 1.2.5. */
static inline int sys_statx(int dir_fd, const char *path, int flags, unsigned mask,
                            struct statx *ret) {
    return (int)syscall(SYS_statx, dir_fd, path, flags, mask, ret);
}

#ifdef MISSING_CLOSE_RANGE
static inline int close_range(unsigned first, unsigned last, int flags) {
    return (int)syscall(SYS_close_range, first, last, flags);
}
#endif

#ifdef MISSING_PIDFD_OPEN
static inline int pidfd_open(pid_t pid, unsigned flags) {
    return (int)syscall(SYS_pidfd_open, pid, flags);
}

static inline int pidfd_send_signal(int fd, int number, siginfo_t *info, unsigned flags) {
    return (int)syscall(SYS_pidfd_send_signal, fd, number, info, flags);
}
#else
#include <sys/pidfd.h>
#endif
#endif
