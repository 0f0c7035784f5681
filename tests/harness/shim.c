/* Replaces functions of libc in the process of pytest, for faults that no proxy can cause. The
 * script `run` preloads this library, and libpawl.py sets its variables. The contract suite links
 * it for the slow clock. */
#include "os/clock.h"
#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <poll.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define EXPORT __attribute__((visibility("default")))
#define SLOWDOWN 10

/* From this time on, the clock of pawl's deadlines runs slowly. */
EXPORT _Atomic int64_t shim_slow_from_ns = INT64_MAX;

/* Only etcd's watch stream needs a periodic timer. */
EXPORT atomic_bool shim_periodic_timers_fail;

EXPORT int clock_gettime(clockid_t clock, struct timespec *ret) {
    if (syscall(SYS_clock_gettime, clock, ret)) return -1;

    int64_t from_ns = shim_slow_from_ns;
    int64_t now_ns = ret->tv_sec * NS_PER_S + ret->tv_nsec;
    if (clock != CLOCK_BOOTTIME || now_ns <= from_ns) return 0;

    now_ns = from_ns + (now_ns - from_ns) / SLOWDOWN;
    *ret = (struct timespec){.tv_sec = now_ns / NS_PER_S, .tv_nsec = now_ns % NS_PER_S};
    return 0;
}

EXPORT int timerfd_settime(int fd, int flags, const struct itimerspec *value,
                           struct itimerspec *ret_old) {
    if (!shim_periodic_timers_fail || !value->it_interval.tv_sec)
        return (int)syscall(SYS_timerfd_settime, fd, flags, value, ret_old);

    errno = EINVAL;
    return -1;
}

/* The host members.test has the addresses 127.0.0.2 and 127.0.0.1. The host slow.test is 127.0.0.1.
 * Its lookup takes a little over 5 s if the file "slow-dns" exists, as with a silent first name
 * server, and a minute if "no-dns" does. */
EXPORT int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints,
                       struct addrinfo **ret) {
    __typeof__(getaddrinfo) *real = __extension__(__typeof__(real)) dlsym(RTLD_NEXT, "getaddrinfo");
    if (host && strcmp(host, "slow.test") == 0 && !(hints->ai_flags & AI_NUMERICHOST)) {
        if (access("no-dns", F_OK) == 0) poll(NULL, 0, 60000);
        if (access("slow-dns", F_OK) == 0) poll(NULL, 0, 5100);
        return real("127.0.0.1", port, hints, ret);
    }
    if (!host || strcmp(host, "members.test") != 0 || hints->ai_flags & AI_NUMERICHOST)
        return real(host, port, hints, ret);

    int code = real("127.0.0.2", port, hints, ret);
    return code ? code : real("127.0.0.1", port, hints, &(*ret)->ai_next);
}
