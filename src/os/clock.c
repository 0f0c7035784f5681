#include "os/clock.h"
#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <time.h>

/* With a clock that stops during sleep, a laptop would wake up and trust an expired lease. A system
 * that has neither of these clocks must therefore fail to compile. */
#ifdef __APPLE__
#define DEADLINE_CLOCK CLOCK_MONOTONIC_RAW /* counts sleep, unlike on Linux */
#else
#define DEADLINE_CLOCK CLOCK_BOOTTIME
#endif

int64_t clock_now_ns(void) {
    struct timespec now;
    clock_gettime(DEADLINE_CLOCK, &now);
    return now.tv_sec * NS_PER_S + now.tv_nsec;
}

int64_t clock_wall_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

int clock_poll_ms(int64_t now_ns, int64_t at_ns) {
    if (at_ns == INT64_MAX) return -1;
    if (at_ns <= now_ns) return 0;
    int64_t ms = (at_ns - now_ns + NS_PER_MS - 1) / NS_PER_MS;
    return ms > INT_MAX ? INT_MAX : (int)ms;
}

int clock_wait_fd(int fd, short events, int64_t at_ns, int cancel_fd) {
    struct pollfd fds[2] = {{.fd = fd, .events = events}, {.fd = cancel_fd, .events = POLLIN}};
    for (;;) {
        int n = poll(fds, 2, clock_poll_ms(clock_now_ns(), at_ns));
        if (n < 0 && errno != EINTR) return -2;
        if (n > 0) return fds[1].revents ? -1 : 1;
        if (n == 0 && clock_now_ns() >= at_ns) return 0;
    }
}
