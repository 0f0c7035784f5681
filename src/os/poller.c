#include "os/poller.h"
#include "os/clock.h"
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
    return eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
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

void poller_fire_timer(int timer_fd) {
    /* Arming a timer clears its readiness, and even a timer in the past fires asynchronously. */
    struct pollfd timer = {.fd = timer_fd, .events = POLLIN};
    if (poll(&timer, 1, 0) == 1) return;

    clock_arm_timer(timer_fd, INT64_MIN);
    poll(&timer, 1, TIMER_INTERRUPT_MS);
}

int poller_open_set(void) {
    return epoll_create1(EPOLL_CLOEXEC);
}

bool poller_add_input(int set_fd, int fd) {
    struct epoll_event event = {.events = EPOLLIN};
    return epoll_ctl(set_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}

bool poller_add_hangup(int set_fd, int socket_fd, uint64_t id) {
    struct epoll_event event = {.events = EPOLLRDHUP | EPOLLET, .data.u64 = id};
    return epoll_ctl(set_fd, EPOLL_CTL_ADD, socket_fd, &event) == 0;
}

uint64_t poller_next_hangup(int set_fd) {
    struct epoll_event event;
    return epoll_wait(set_fd, &event, 1, 0) == 1 ? event.data.u64 : 0;
}
