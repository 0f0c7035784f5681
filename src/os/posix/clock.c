#include "os/clock.h"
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
