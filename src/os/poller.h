/* Waits for sockets, and for wakeups, timers and sets of these. No other descriptor can be polled
 * on every system. All are close-on-exec. The open functions return -1 and set errno on failure.
 *
 * In the portable layer, a descriptor is only the visible part of such an object. Never read, move
 * or close it except through these functions. The library and each module have their own copy of
 * this code, and may only poll the descriptors of another copy. */
#ifndef PAWL_OS_POLLER_H
#define PAWL_OS_POLLER_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Each event is one bit, so a result can be compared with ==. The last three are always reported.
 */
enum {
    POLLER_READ = 0x01,
    POLLER_WRITE = 0x04,
    POLLER_ERROR = 0x08,
    POLLER_HANGUP = 0x10,
    POLLER_INVALID = 0x20,
};

struct poll_entry {
    int fd; /* a negative one is ignored */
    short events;
    short revents;
};

/* Like poll(2). Returns the number of entries that are ready, or -1 and sets errno. */
int poller_wait(struct poll_entry *entries, size_t n, int timeout_ms);

/* Returns whether `fd` has one of the events or an error, without waiting. */
static inline bool poller_is_ready(int fd, short events) {
    return poller_wait(&(struct poll_entry){.fd = fd, .events = events}, 1, 0) > 0;
}

/* Returns whether `fd` is open, and of a kind that this system can poll. */
bool poller_accepts(int fd);

/* Closes *fd unless it is -1, and sets it to -1. Accepts any descriptor. Safe in a forked child. */
void poller_close(int *fd);

/* A wakeup is readable from poller_signal until poller_drain. Its descriptor is above 2. */
int poller_open_wakeup(void);
void poller_signal(int wakeup_fd);
void poller_drain(int wakeup_fd);

/* A timer is readable from its deadline until it is armed again. It counts suspended time, and
 * needs no thread of its owner. */
int poller_open_timer(void);

/* `at_ns` is a time of clock_now_ns, and may be in the past. INT64_MAX disarms the timer. */
void poller_arm_timer(int timer_fd, int64_t at_ns);

/* Makes the timer readable before it returns. A readable timer stays readable throughout. */
void poller_fire_timer(int timer_fd);

/* A set is readable while one of its members is. */
int poller_open_set(void);

/* Adds a wakeup or timer that is in no set yet. Returns false on failure, or if either is -1. */
bool poller_add_input(int set_fd, int fd);
#endif
