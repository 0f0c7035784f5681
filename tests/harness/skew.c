/* The LD_PRELOAD library that shifts or stops the wall clock of a server or a command.
 *
 * It maps the file that PAWL_TEST_SKEW names, and applies its content to the results of
 * gettimeofday, time and clock_gettime(CLOCK_REALTIME). Monotonic clocks are unaffected.
 * PAWL_TEST_HOST replaces the host name. */
#undef _FORTIFY_SOURCE /* it would define gethostname inline */
#include <fcntl.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/utsname.h>
#include <time.h>
#include <unistd.h>

#define EXPORT __attribute__((visibility("default")))

EXPORT int clock_gettime(clockid_t clock, struct timespec *ret);
EXPORT int gettimeofday(struct timeval *ret, void *zone);
EXPORT time_t time(time_t *ret);
EXPORT int gethostname(char *ret, size_t size);

/* Fields beyond the end of the file are 0. */
struct skew_file {
    int64_t offset_ms;
    int64_t stopped_at_us;
    bool stopped; /* stopped_at_us replaces the real time */
};

static const volatile struct skew_file *skew; /* NULL if the file is not mapped */

__attribute__((constructor)) static void map_file(void) {
    const char *path = getenv("PAWL_TEST_SKEW");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0) return;
    void *page = mmap(NULL, sizeof *skew, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
    if (page != MAP_FAILED) skew = page;
}

int clock_gettime(clockid_t clock, struct timespec *ret) {
    if (syscall(SYS_clock_gettime, clock, ret)) return -1;
    if (!skew || (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE)) return 0;

    if (skew->stopped) {
        ret->tv_sec = skew->stopped_at_us / 1000000;
        ret->tv_nsec = skew->stopped_at_us % 1000000 * 1000;
    }

    int64_t ns = ret->tv_nsec + skew->offset_ms % 1000 * 1000000;
    ret->tv_sec += skew->offset_ms / 1000 + ns / 1000000000;
    ret->tv_nsec = ns % 1000000000;
    if (ret->tv_nsec < 0) {
        ret->tv_nsec += 1000000000;
        ret->tv_sec--;
    }
    return 0;
}

int gettimeofday(struct timeval *ret, void *zone) {
    struct timespec now;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &now);
    ret->tv_sec = now.tv_sec;
    ret->tv_usec = now.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *ret) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (ret) *ret = now.tv_sec;
    return now.tv_sec;
}

int gethostname(char *ret, size_t size) {
    struct utsname system;
    const char *host = getenv("PAWL_TEST_HOST");
    if (uname(&system)) return -1;

    snprintf(ret, size, "%s", host ? host : system.nodename);
    return 0;
}
