/* The host has no timers and sets. Only pawl_event_fd and pawl_lost_fd need them, and a host could
 * not poll their results. It uses pawl_set_wake and pawl_mirror_deadlines instead. */
#include "os/poller.h"
#include "os/wasm/host.h"
#include <poll.h>

int poller_wait(struct poll_entry *entries, size_t n, int timeout_ms) {
    return host_poll(entries, n, timeout_ms);
}

bool poller_accepts(int fd) {
    return false;
}

void poller_close(int *fd) {
    if (*fd >= 0) host_close(*fd);
    *fd = -1;
}

int poller_open_wakeup(void) {
    return host_open_wakeup();
}

void poller_signal(int wakeup_fd) {
    host_set_wakeup(wakeup_fd, true);
}

void poller_drain(int wakeup_fd) {
    host_set_wakeup(wakeup_fd, false);
}

int poller_open_timer(void) {
    return host_result(-ENOTSUP);
}

void poller_arm_timer(int timer_fd, int64_t at_ns) {
}

void poller_fire_timer(int timer_fd) {
}

int poller_open_set(void) {
    return host_result(-ENOTSUP);
}

bool poller_add_input(int set_fd, int fd) {
    return false;
}

/* libpq and file: poll one descriptor at a time. */
int poll(struct pollfd *fds, nfds_t n, int timeout_ms) {
    if (n != 1) return host_result(-EINVAL);

    struct poll_entry entry = {.fd = fds->fd};
    if (fds->events & POLLIN) entry.events |= POLLER_READ;
    if (fds->events & POLLOUT) entry.events |= POLLER_WRITE;
    int ready = host_poll(&entry, 1, timeout_ms);

    fds->revents = 0;
    if (entry.revents & POLLER_READ) fds->revents |= POLLIN;
    if (entry.revents & POLLER_WRITE) fds->revents |= POLLOUT;
    if (entry.revents & ~(POLLER_READ | POLLER_WRITE)) fds->revents |= POLLERR;
    return ready;
}
