/* Deadlines use a clock that cannot be set and keeps running during suspend. The wall
 * clock is used only for display and for tokens. */
#ifndef PAWL_OS_CLOCK_H
#define PAWL_OS_CLOCK_H
#include <stdint.h>

#define NS_PER_MS INT64_C(1000000)
#define NS_PER_S INT64_C(1000000000)

static inline int64_t min_i64(int64_t a, int64_t b) {
    return a < b ? a : b;
}

static inline int64_t max_i64(int64_t a, int64_t b) {
    return a > b ? a : b;
}

int64_t clock_now_ns(void);
int64_t clock_wall_us(void); /* microseconds since 1970 */

/* Adds `ms` to `now_ns`, saturating at INT64_MAX. */
static inline int64_t clock_after_ms(int64_t now_ns, int64_t ms) {
    return ms >= (INT64_MAX - now_ns) / NS_PER_MS ? INT64_MAX : now_ns + ms * NS_PER_MS;
}

/* Converts a deadline to a timeout of poller_wait, rounding up. INT64_MAX means no deadline. */
int clock_poll_ms(int64_t now_ns, int64_t at_ns);

/* Waits for `events` on `fd`. Returns 1 if it is ready, 0 on timeout, -1 if `cancel_fd` is
 * readable, and -2 if poll fails. `cancel_fd` may be -1. */
int clock_wait_fd(int fd, short events, int64_t at_ns, int cancel_fd);

/* Blocks the thread. A signal can end the sleep early. */
void clock_sleep_ms(int ms);
#endif
