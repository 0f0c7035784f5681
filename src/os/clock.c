#include "os/clock.h"
#include "os/poller.h"
#include <errno.h>
#include <limits.h>
#include <stddef.h>

int clock_poll_ms(int64_t now_ns, int64_t at_ns) {
    if (at_ns == INT64_MAX) return -1;
    if (at_ns <= now_ns) return 0;
    int64_t ms = (at_ns - now_ns + NS_PER_MS - 1) / NS_PER_MS;
    return ms > INT_MAX ? INT_MAX : (int)ms;
}

int clock_wait_fd(int fd, short events, int64_t at_ns, int cancel_fd) {
    struct poll_entry fds[2] = {{.fd = fd, .events = events},
                                {.fd = cancel_fd, .events = POLLER_READ}};
    for (;;) {
        int n = poller_wait(fds, 2, clock_poll_ms(clock_now_ns(), at_ns));
        if (n < 0 && errno != EINTR) return -2;
        if (n > 0) return fds[1].revents ? -1 : 1;
        if (n == 0 && clock_now_ns() >= at_ns) return 0;
    }
}

void clock_sleep_ms(int ms) {
    poller_wait(NULL, 0, ms);
}
