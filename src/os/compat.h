/* Functions that musl or an older glibc lacks. meson.build defines MISSING_* for each of them. */
#ifndef PAWL_OS_COMPAT_H
#define PAWL_OS_COMPAT_H
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifdef MISSING_STATX
#include <linux/stat.h>
static inline int statx(int dir_fd, const char *path, int flags, unsigned mask, struct statx *ret) {
    return (int)syscall(SYS_statx, dir_fd, path, flags, mask, ret);
}
#endif

#ifdef MISSING_RENAMEAT2
#define RENAME_NOREPLACE (1 << 0)
static inline int renameat2(int from_fd, const char *from, int to_fd, const char *to,
                            unsigned flags) {
    return (int)syscall(SYS_renameat2, from_fd, from, to_fd, to, flags);
}
#endif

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

#ifndef TEMP_FAILURE_RETRY
#define TEMP_FAILURE_RETRY(call)                                                                   \
    __extension__({                                                                                \
        long retry_result;                                                                         \
        do {                                                                                       \
            retry_result = (call);                                                                 \
        } while (retry_result == -1 && errno == EINTR);                                            \
        retry_result;                                                                              \
    })
#endif

/* A thread-safe strerror. glibc's strerror_r returns the text, and that of POSIX returns a code. */
static inline const char *compat_strerror(int errnum, char *buffer, size_t size) {
#ifdef __GLIBC__
    return strerror_r(errnum, buffer, size);
#else
    return strerror_r(errnum, buffer, size) == 0 ? buffer : "unknown error";
#endif
}
#endif
