#include "os/clock.h"
#include "os/wasm/host.h"
#include <sched.h>
#include <time.h>

int64_t clock_now_ns(void) {
    return host_now_ns();
}

int64_t clock_wall_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

/* The host counts whole milliseconds. */
int nanosleep(const struct timespec *delay, struct timespec *ret_rest) {
    clock_sleep_ms(clock_poll_ms(0, delay->tv_sec * NS_PER_S + delay->tv_nsec));
    return 0;
}

/* Each call on a file already lets the other threads run. */
int sched_yield(void) {
    return 0;
}
