#include "net/dial.h"
#include "net/resolve.h"
#include "os/clock.h"
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define STAGGER_MS 100

/* The epoll events of the sockets carry the index of their address. */
enum { EVENT_LOOKUP = RESOLVE_MAX, EVENT_TIMER };

struct dial {
    char node[128];
    int epoll_fd;
    int timer_fd;          /* starts the next address; -1 until it is needed */
    struct lookup *lookup; /* NULL when the addresses are known */
    struct address_list addresses;
    int sockets[RESOLVE_MAX]; /* -1 when an attempt has ended */
    int n_started;
    int n_connecting;
    int last_errno;
};

static bool watch(struct dial *dial, int fd, uint32_t events, int id) {
    struct epoll_event event = {.events = events, .data.u32 = (uint32_t)id};
    return epoll_ctl(dial->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}

static void unwatch(struct dial *dial, int fd) {
    epoll_ctl(dial->epoll_fd, EPOLL_CTL_DEL, fd, NULL);
}

static bool start_attempt(struct dial *dial, int i) {
    const struct sockaddr *address = (const struct sockaddr *)&dial->addresses.address[i];
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);

    if (fd >= 0 && (connect(fd, address, dial->addresses.length[i]) == 0 || errno == EINPROGRESS) &&
        watch(dial, fd, EPOLLOUT, i)) {
        dial->sockets[i] = fd;
        dial->n_connecting++;
        return true;
    }

    dial->last_errno = errno;
    dial->sockets[i] = -1;
    if (fd >= 0) close(fd);
    return false;
}

/* If no timer can be created, the next attempt starts when the current one fails. */
static void schedule_next_attempt(struct dial *dial) {
    bool more = dial->n_started < dial->addresses.n;

    if (more && dial->timer_fd < 0) {
        dial->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
        watch(dial, dial->timer_fd, EPOLLIN, EVENT_TIMER);
    }
    if (dial->timer_fd >= 0)
        clock_arm_timer(dial->timer_fd,
                        more ? clock_after_ms(clock_now_ns(), STAGGER_MS) : INT64_MAX);
}

static enum op_result start_next_attempt(struct dial *dial, pawl_error *error) {
    while (dial->n_started < dial->addresses.n && !start_attempt(dial, dial->n_started++))
        continue;
    schedule_next_attempt(dial);
    if (dial->n_connecting > 0) return OP_REJECTED;

    errno = dial->last_errno;
    error_errno(error, PAWL_EUNREACHABLE, dial->node, "cannot connect to %s", dial->node);
    return OP_FAILED;
}

static enum op_result finish_lookup(struct dial *dial, pawl_error *error) {
    enum op_result result = lookup_result(dial->lookup, &dial->addresses, error);

    if (lookup_fd(dial->lookup) >= 0) unwatch(dial, lookup_fd(dial->lookup));
    lookup_unref(dial->lookup);
    dial->lookup = NULL;
    return result == OP_OK ? start_next_attempt(dial, error) : OP_FAILED;
}

static enum op_result finish_attempt(struct dial *dial, int i, int *ret_fd, pawl_error *error) {
    const int enable = 1;
    int fd = dial->sockets[i];
    int socket_error = 0;
    socklen_t size = sizeof socket_error;

    unwatch(dial, fd);
    dial->sockets[i] = -1;
    dial->n_connecting--;

    if (getsockopt(fd, SOL_SOCKET, SO_ERROR, &socket_error, &size) != 0) socket_error = errno;
    if (socket_error) {
        dial->last_errno = socket_error;
        close(fd);
        return start_next_attempt(dial, error);
    }

    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &enable, sizeof enable);
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &enable, sizeof enable);
    *ret_fd = fd;
    return OP_OK;
}

static enum op_result start_lookup(struct dial *dial, const char *host, int port,
                                   pawl_error *error) {
    dial->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (dial->epoll_fd >= 0) {
        dial->lookup = lookup_start(host, port, error);
        if (!dial->lookup) return OP_FAILED;
        if (lookup_fd(dial->lookup) < 0) return finish_lookup(dial, error);
        if (watch(dial, lookup_fd(dial->lookup), EPOLLIN, EVENT_LOOKUP)) return OP_REJECTED;
    }

    error_errno(error, PAWL_EUNREACHABLE, dial->node, "cannot connect to %s", dial->node);
    return OP_FAILED;
}

enum op_result dial_start(const char *host, int port, struct dial **ret, pawl_error *error) {
    struct dial *dial = calloc(1, sizeof *dial);
    if (!dial) {
        error_set(error, PAWL_EINTERNAL, host, "out of memory");
        return OP_FAILED;
    }

    snprintf(dial->node, sizeof dial->node, strchr(host, ':') ? "[%.110s]:%d" : "%.110s:%d", host,
             port);
    dial->timer_fd = -1;
    dial->last_errno = EADDRNOTAVAIL;
    if (start_lookup(dial, host, port, error) == OP_FAILED) {
        dial_free(dial);
        return OP_FAILED;
    }

    *ret = dial;
    return OP_OK;
}

int dial_fd(const struct dial *dial) {
    return dial->epoll_fd;
}

enum op_result dial_continue(struct dial *dial, int *ret_fd, pawl_error *error) {
    enum op_result result = OP_REJECTED;
    struct epoll_event event;

    while (result == OP_REJECTED && epoll_wait(dial->epoll_fd, &event, 1, 0) == 1) {
        if (event.data.u32 == EVENT_LOOKUP)
            result = finish_lookup(dial, error);
        else if (event.data.u32 == EVENT_TIMER)
            result = start_next_attempt(dial, error);
        else
            result = finish_attempt(dial, (int)event.data.u32, ret_fd, error);
    }
    return result;
}

void dial_free(struct dial *dial) {
    if (!dial) return;

    for (int i = 0; i < dial->n_started; i++)
        if (dial->sockets[i] >= 0) close(dial->sockets[i]);
    if (dial->lookup) lookup_unref(dial->lookup);
    if (dial->timer_fd >= 0) close(dial->timer_fd);
    if (dial->epoll_fd >= 0) close(dial->epoll_fd);
    free(dial);
}

void dial_explain_timeout(const struct dial *dial, pawl_error *error) {
    if (dial->lookup)
        lookup_explain_timeout(dial->lookup, error);
    else
        error_set(error, PAWL_EUNREACHABLE, dial->node, "cannot connect to %s: timed out",
                  dial->node);
}

enum op_result resolve_connect(const char *host, int port, struct deadline deadline, int *ret_fd,
                               pawl_error *error) {
    struct dial *dial;
    if (dial_start(host, port, &dial, error) != OP_OK) return OP_FAILED;

    enum op_result result;
    int ready = 1;
    while (ready == 1 && (result = dial_continue(dial, ret_fd, error)) == OP_REJECTED)
        ready = clock_wait_fd(dial->epoll_fd, POLLIN, deadline.at_ns, deadline.cancel_fd);

    if (ready == -1)
        error_set(error, PAWL_ECANCELLED, dial->node, "cancelled while connecting to %s",
                  dial->node);
    else if (ready != 1)
        dial_explain_timeout(dial, error);
    dial_free(dial);
    return result == OP_OK ? OP_OK : OP_FAILED;
}
