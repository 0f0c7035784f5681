#include "os/poller.h"
#include "os/clock.h"
#include "os/posix/fd.h"
#include <poll.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define TIMER_INTERRUPT_MS 100 /* upper bound; the interrupt takes microseconds */

void poller_close(int *fd) {
    if (*fd >= 0) close(*fd);
    *fd = -1;
}

int poller_open_wakeup(void) {
    return fd_move_above_stdio(eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK));
}

void poller_signal(int wakeup_fd) {
    eventfd_write(wakeup_fd, 1);
}

void poller_drain(int wakeup_fd) {
    eventfd_t count;
    eventfd_read(wakeup_fd, &count);
}

int poller_open_timer(void) {
    return timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
}

void poller_arm_timer(int timer_fd, int64_t at_ns) {
    struct itimerspec timer = {0};
    at_ns = max_i64(at_ns, 1); /* 0 would disarm it */
    if (at_ns != INT64_MAX)
        timer.it_value = (struct timespec){.tv_sec = at_ns / NS_PER_S, .tv_nsec = at_ns % NS_PER_S};
    timerfd_settime(timer_fd, TFD_TIMER_ABSTIME, &timer, NULL);
}

void poller_fire_timer(int timer_fd) {
    /* Arming a timer clears its readiness, and even a timer in the past fires asynchronously. */
    struct pollfd timer = {.fd = timer_fd, .events = POLLIN};
    if (poll(&timer, 1, 0) == 1) return;

    poller_arm_timer(timer_fd, INT64_MIN);
    poll(&timer, 1, TIMER_INTERRUPT_MS);
}

int poller_open_set(void) {
    return epoll_create1(EPOLL_CLOEXEC);
}

bool poller_add_input(int set_fd, int fd) {
    struct epoll_event event = {.events = EPOLLIN};
    return epoll_ctl(set_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}
