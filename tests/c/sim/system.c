#include "tests/c/sim/system.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/random.h"
#include "os/thread.h"
#include "tests/c/sim/scheduler.h"
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define FIRST_FD (1 << 20)
#define FDS_MAX 512
#define MAX_INPUTS 2
#define WALL_CLOCK_OFFSET_NS (1800000000 * NS_PER_S)

/* Declares the replacement of a function, and the original. */
#define WRAP(name) __typeof__(name) __wrap_##name, __real_##name
WRAP(clock_gettime);
WRAP(random_bytes);
WRAP(random_between);
WRAP(thread_start);
WRAP(thread_join);
WRAP(thread_park);
WRAP(thread_unpark);
WRAP(pthread_mutex_lock);
WRAP(pthread_mutex_unlock);
WRAP(eventfd);
WRAP(eventfd_read);
WRAP(eventfd_write);
WRAP(timerfd_create);
WRAP(timerfd_settime);
WRAP(close);
WRAP(fcntl);
WRAP(socketpair);
WRAP(send);
WRAP(recv);
WRAP(shutdown);
WRAP(poller_open_set);
WRAP(poller_add_input);
WRAP(poll);

/* An eventfd, a timerfd, a socket or a set. */
static struct descriptor {
    bool open;
    int64_t readable_ns; /* In true time. */
    int peer_fd;
    bool hung_up;
    int input_fds[MAX_INPUTS];
    int n_inputs;
} descriptors[FDS_MAX];

static unsigned preempt_rate;
static int mutexes_held;
static bool delays_are_maximal;

void system_start(unsigned preempt_per_mille) {
    memset(descriptors, 0, sizeof descriptors);
    preempt_rate = preempt_per_mille;
    delays_are_maximal = false;
}

void system_maximize_delays(void) {
    delays_are_maximal = true;
}

/* --- clocks and random numbers --- */

int __wrap_clock_gettime(clockid_t clock, struct timespec *ret) {
    int64_t ns = clock == CLOCK_REALTIME ? WALL_CLOCK_OFFSET_NS + virtual_true_ns()
                                         : virtual_read_ns(&sched_host->clock);
    *ret = (struct timespec){.tv_sec = ns / NS_PER_S, .tv_nsec = ns % NS_PER_S};
    return 0;
}

/* Returns the true time at which a timeout on the current host expires. */
static int64_t timeout_ns(int timeout_ms) {
    if (timeout_ms < 0) return INT64_MAX;
    return virtual_when_ns(&sched_host->clock, clock_after_ms(clock_now_ns(), timeout_ms));
}

void __wrap_random_bytes(void *ret, size_t size) {
    unsigned char *at = ret;
    for (size_t i = 0; i < size; i++)
        at[i] = (unsigned char)(sched_random() >> 40);
}

int64_t __wrap_random_between(int64_t low, int64_t high) {
    return delays_are_maximal ? high : sched_between(low, high);
}

/* --- threads --- */

bool __wrap_thread_start(pthread_t *ret, void *(*run)(void *), void *data) {
    *ret = (pthread_t)(uintptr_t)sched_spawn(sched_host, run, data, true);
    return true;
}

void __wrap_thread_join(pthread_t thread) {
    sched_join((int)(uintptr_t)thread);
}

static void block(int64_t until_ns, ready_fn *ready, void *data) {
    if (mutexes_held) abort();
    sched_wait(until_ns, ready, data);
}

static bool flag_is_set(void *flag) {
    return *(atomic_uint *)flag != 0;
}

bool __wrap_thread_park(atomic_uint *flag, int timeout_ms) {
    block(timeout_ns(timeout_ms), flag_is_set, flag);
    return true;
}

void __wrap_thread_unpark(atomic_uint *flag) {
    (void)flag;
}

static void maybe_preempt(void) {
    if (preempt_rate && !mutexes_held && sched_in_actor() && sched_chance(preempt_rate))
        sched_wait(virtual_true_ns(), NULL, NULL);
}

int __wrap_pthread_mutex_lock(pthread_mutex_t *mutex) {
    maybe_preempt();
    mutexes_held++;
    if (pthread_mutex_trylock(mutex)) abort();
    return 0;
}

int __wrap_pthread_mutex_unlock(pthread_mutex_t *mutex) {
    __real_pthread_mutex_unlock(mutex);
    mutexes_held--;
    maybe_preempt();
    return 0;
}

/* --- descriptors --- */

static int open_descriptor(int64_t readable_ns) {
    for (int i = 0; i < FDS_MAX; i++) {
        if (descriptors[i].open) continue;
        descriptors[i] = (struct descriptor){.open = true, .readable_ns = readable_ns};
        return FIRST_FD + i;
    }
    abort();
}

static struct descriptor *find_descriptor(int fd) {
    if (fd < FIRST_FD || !descriptors[fd - FIRST_FD].open) abort();
    return &descriptors[fd - FIRST_FD];
}

/* One thread may close a descriptor that another one is polling. */
static int64_t readable_ns(int fd) {
    if (fd < 0) return INT64_MAX;

    const struct descriptor *descriptor = &descriptors[fd - FIRST_FD];
    int64_t at_ns = descriptor->hung_up ? 0 : descriptor->readable_ns;
    for (int i = 0; i < descriptor->n_inputs; i++)
        at_ns = min_i64(at_ns, readable_ns(descriptor->input_fds[i]));
    return at_ns;
}

bool system_fd_readable(int fd) {
    return readable_ns(fd) <= virtual_true_ns();
}

int system_count_fds(void) {
    int n = 0;
    for (int i = 0; i < FDS_MAX; i++)
        n += descriptors[i].open;
    return n;
}

int __wrap_eventfd(unsigned count, int flags) {
    (void)flags;
    return open_descriptor(count ? 0 : INT64_MAX);
}

int __wrap_eventfd_read(int fd, eventfd_t *ret) {
    *ret = system_fd_readable(fd);
    find_descriptor(fd)->readable_ns = INT64_MAX;
    if (*ret) return 0;
    errno = EAGAIN;
    return -1;
}

int __wrap_eventfd_write(int fd, eventfd_t increment) {
    if (increment) find_descriptor(fd)->readable_ns = 0;
    return 0;
}

int __wrap_timerfd_create(int clock, int flags) {
    (void)clock;
    (void)flags;
    return open_descriptor(INT64_MAX);
}

int __wrap_timerfd_settime(int fd, int flags, const struct itimerspec *timer,
                           struct itimerspec *ret_old) {
    (void)flags;
    (void)ret_old;
    int64_t at_ns = timer->it_value.tv_sec * NS_PER_S + timer->it_value.tv_nsec;
    find_descriptor(fd)->readable_ns =
        at_ns ? virtual_when_ns(&sched_host->clock, at_ns) : INT64_MAX;
    return 0;
}

int __wrap_close(int fd) {
    if (fd < FIRST_FD) return __real_close(fd);

    *find_descriptor(fd) = (struct descriptor){.readable_ns = INT64_MAX};
    return 0;
}

/* The library only checks that a cancel descriptor is open. */
int __wrap_fcntl(int fd, int command, ...) {
    return command == F_GETFD && find_descriptor(fd) ? 0 : -1;
}

int __wrap_fcntl64(int fd, int command, ...) __attribute__((alias("__wrap_fcntl")));

/* --- sockets, which carry no data, and sets --- */

int __wrap_socketpair(int domain, int type, int protocol, int fds[2]) {
    (void)domain;
    (void)type;
    (void)protocol;
    fds[0] = open_descriptor(INT64_MAX);
    fds[1] = open_descriptor(INT64_MAX);
    find_descriptor(fds[1])->peer_fd = fds[0];
    return 0;
}

ssize_t __wrap_send(int fd, const void *data, size_t size, int flags) {
    (void)data;
    (void)flags;
    find_descriptor(find_descriptor(fd)->peer_fd)->readable_ns = 0;
    return (ssize_t)size;
}

ssize_t __wrap_recv(int fd, void *data, size_t size, int flags) {
    (void)data;
    (void)flags;
    find_descriptor(fd)->readable_ns = INT64_MAX;
    return (ssize_t)size;
}

int __wrap_shutdown(int fd, int how) {
    (void)how;
    find_descriptor(find_descriptor(fd)->peer_fd)->hung_up = true;
    return 0;
}

int __wrap_poller_open_set(void) {
    return open_descriptor(INT64_MAX);
}

bool __wrap_poller_add_input(int set_fd, int fd) {
    struct descriptor *set = find_descriptor(set_fd);
    if (set->n_inputs == MAX_INPUTS) abort();
    set->input_fds[set->n_inputs++] = fd;
    return true;
}

/* --- polling --- */

struct poll_set {
    struct pollfd *polls;
    nfds_t n;
    int64_t wake_ns;
};

/* The library waits either for input or for a hang-up. */
static int64_t ready_ns(const struct pollfd *entry) {
    if (entry->events & POLLIN) return readable_ns(entry->fd);
    bool hung_up = entry->events == POLLRDHUP && descriptors[entry->fd - FIRST_FD].hung_up;
    return hung_up ? 0 : INT64_MAX;
}

static int64_t first_readable_ns(const struct poll_set *set) {
    int64_t first_ns = INT64_MAX;
    for (nfds_t i = 0; i < set->n; i++)
        first_ns = min_i64(first_ns, ready_ns(&set->polls[i]));
    return first_ns;
}

static bool must_wake_earlier(void *data) {
    const struct poll_set *set = data;
    return first_readable_ns(set) < set->wake_ns;
}

/* Yields even if a descriptor is ready, so that the scheduler can detect a busy loop. */
int __wrap_poll(struct pollfd *polls, nfds_t n, int timeout_ms) {
    struct poll_set set = {.polls = polls, .n = n};
    int64_t until_ns = timeout_ns(timeout_ms);

    do {
        set.wake_ns = min_i64(until_ns, first_readable_ns(&set));
        if (set.wake_ns > virtual_true_ns() || !mutexes_held)
            block(set.wake_ns, must_wake_earlier, &set);
    } while (virtual_true_ns() < min_i64(until_ns, first_readable_ns(&set)));

    int found = 0;
    for (nfds_t i = 0; i < n; i++) {
        polls[i].revents = 0;
        if (ready_ns(&polls[i]) <= virtual_true_ns())
            polls[i].revents = polls[i].events & (POLLIN | POLLRDHUP);
        found += polls[i].revents != 0;
    }
    return found;
}
