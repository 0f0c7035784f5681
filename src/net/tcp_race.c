#include "net/tcp_race.h"
#include "base/map.h"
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
#define HANDSHAKE_PATIENCE_MS 1000

/* The epoll events of the sockets carry the index of their address. */
enum { EVENT_LOOKUP = RESOLVE_MAX, EVENT_TIMER, EVENT_CALLER, EVENT_COUNT };

struct tcp_race {
    char node[128];
    int epoll_fd;
    int timer_fd;          /* starts the next address; -1 until it is needed */
    struct lookup *lookup; /* NULL when the addresses are known */
    struct address_list addresses;
    uint64_t avoided_id; /* see struct address_cursor */
    uint64_t connected_id;
    int sockets[RESOLVE_MAX]; /* -1 when an attempt has ended */
    int n_started;
    int n_connecting;
    int last_errno;
};

static bool watch(struct tcp_race *race, int fd, uint32_t events, int id) {
    struct epoll_event event = {.events = events, .data.u32 = (uint32_t)id};
    return epoll_ctl(race->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}

static void unwatch(struct tcp_race *race, int fd) {
    epoll_ctl(race->epoll_fd, EPOLL_CTL_DEL, fd, NULL);
}

static bool start_attempt(struct tcp_race *race, int i) {
    const struct sockaddr *address = (const struct sockaddr *)&race->addresses.address[i];
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);

    if (fd >= 0 && (connect(fd, address, race->addresses.length[i]) == 0 || errno == EINPROGRESS) &&
        watch(race, fd, EPOLLOUT, i)) {
        race->sockets[i] = fd;
        race->n_connecting++;
        return true;
    }

    race->last_errno = errno;
    race->sockets[i] = -1;
    if (fd >= 0) close(fd);
    return false;
}

/* If no timer can be created, the next attempt starts when the current one fails. */
static void schedule_next_attempt(struct tcp_race *race, int64_t delay_ms) {
    bool more = race->n_started < race->addresses.n;

    if (more && race->timer_fd < 0) {
        race->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
        watch(race, race->timer_fd, EPOLLIN, EVENT_TIMER);
    }
    if (race->timer_fd >= 0)
        clock_arm_timer(race->timer_fd,
                        more ? clock_after_ms(clock_now_ns(), delay_ms) : INT64_MAX);
}

static enum op_result start_next_attempt(struct tcp_race *race, pawl_error *error) {
    while (race->n_started < race->addresses.n && !start_attempt(race, race->n_started++))
        continue;
    schedule_next_attempt(race, STAGGER_MS);
    if (race->n_connecting > 0) return OP_REJECTED;

    errno = race->last_errno;
    error_errno(error, PAWL_EUNREACHABLE, race->node, "cannot connect to %s", race->node);
    return OP_FAILED;
}

static uint64_t address_id(const struct address_list *list, int i) {
    return map_hash(&list->address[i], list->length[i]);
}

/* Sorts the addresses into a cycle by ID that ends with `last_id`. */
static void sort_addresses(struct address_list *list, uint64_t last_id) {
    const struct address_list unsorted = *list;
    uint64_t distance[RESOLVE_MAX];
    for (int i = 0; i < list->n; i++)
        distance[i] = address_id(list, i) - last_id - 1;

    for (int i = 0; i < list->n; i++) {
        int rank = 0;
        for (int j = 0; j < list->n; j++)
            rank += distance[j] < distance[i] || (distance[j] == distance[i] && j < i);
        list->address[rank] = unsorted.address[i];
        list->length[rank] = unsorted.length[i];
    }
}

static enum op_result finish_lookup(struct tcp_race *race, pawl_error *error) {
    enum op_result result = lookup_result(race->lookup, &race->addresses, error);

    if (lookup_fd(race->lookup) >= 0) unwatch(race, lookup_fd(race->lookup));
    lookup_unref(race->lookup);
    race->lookup = NULL;
    if (result == OP_OK && race->avoided_id) sort_addresses(&race->addresses, race->avoided_id);
    return result == OP_OK ? start_next_attempt(race, error) : OP_FAILED;
}

/* Stops the attempts that lost the race, and returns their addresses to the untried ones. */
static void postpone_other_attempts(struct tcp_race *race) {
    for (int i = race->n_started - 1; i >= 0; i--) {
        if (race->sockets[i] < 0) continue;

        unwatch(race, race->sockets[i]);
        close(race->sockets[i]);
        race->sockets[i] = -1;
        race->n_started--;
        race->addresses.address[race->n_started] = race->addresses.address[i];
        race->addresses.length[race->n_started] = race->addresses.length[i];
    }

    race->n_connecting = 0;
    schedule_next_attempt(race, HANDSHAKE_PATIENCE_MS);
}

static enum op_result finish_attempt(struct tcp_race *race, int i, int *ret_fd, pawl_error *error) {
    const int enable = 1;
    int fd = race->sockets[i];
    int socket_error = 0;
    socklen_t size = sizeof socket_error;

    unwatch(race, fd);
    race->sockets[i] = -1;
    race->n_connecting--;

    if (getsockopt(fd, SOL_SOCKET, SO_ERROR, &socket_error, &size) != 0) socket_error = errno;
    if (socket_error) {
        race->last_errno = socket_error;
        close(fd);
        return start_next_attempt(race, error);
    }

    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &enable, sizeof enable);
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &enable, sizeof enable);
    race->connected_id = address_id(&race->addresses, i);
    postpone_other_attempts(race);
    *ret_fd = fd;
    return OP_OK;
}

static enum op_result start_lookup(struct tcp_race *race, const char *host, int port,
                                   pawl_error *error) {
    race->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (race->epoll_fd >= 0) {
        race->lookup = lookup_start(host, port, error);
        if (!race->lookup) return OP_FAILED;
        if (lookup_fd(race->lookup) < 0) return finish_lookup(race, error);
        if (watch(race, lookup_fd(race->lookup), EPOLLIN, EVENT_LOOKUP)) return OP_REJECTED;
    }

    error_errno(error, PAWL_EUNREACHABLE, race->node, "cannot connect to %s", race->node);
    return OP_FAILED;
}

enum op_result tcp_race_start(const char *host, int port, struct tcp_race **ret,
                              pawl_error *error) {
    struct tcp_race *race = calloc(1, sizeof *race);
    if (!race) {
        error_set(error, PAWL_EINTERNAL, host, "out of memory");
        return OP_FAILED;
    }

    snprintf(race->node, sizeof race->node, strchr(host, ':') ? "[%.110s]:%d" : "%.110s:%d", host,
             port);
    race->timer_fd = -1;
    race->last_errno = EADDRNOTAVAIL;
    if (start_lookup(race, host, port, error) == OP_FAILED) {
        tcp_race_free(race);
        return OP_FAILED;
    }

    *ret = race;
    return OP_OK;
}

int tcp_race_fd(const struct tcp_race *race) {
    return race->epoll_fd;
}

enum op_result tcp_race_continue(struct tcp_race *race, int *ret_fd, pawl_error *error) {
    enum op_result result = OP_REJECTED;
    struct epoll_event events[EVENT_COUNT];
    int n = epoll_wait(race->epoll_fd, events, EVENT_COUNT, 0);

    for (int i = 0; i < n && result == OP_REJECTED; i++) {
        int id = (int)events[i].data.u32;
        if (id == EVENT_LOOKUP)
            result = finish_lookup(race, error);
        else if (id == EVENT_TIMER)
            result = start_next_attempt(race, error);
        else if (id != EVENT_CALLER)
            result = finish_attempt(race, id, ret_fd, error);
    }
    return result;
}

bool tcp_race_has_more_addresses(const struct tcp_race *race) {
    return race->n_connecting > 0 || (race->n_started < race->addresses.n && race->timer_fd >= 0);
}

void tcp_race_watch(struct tcp_race *race, int fd, short events) {
    unwatch(race, fd);
    if (events) watch(race, fd, (uint32_t)events, EVENT_CALLER);
}

void tcp_race_skip_delay(struct tcp_race *race) {
    schedule_next_attempt(race, 0);
}

void tcp_race_free(struct tcp_race *race) {
    if (!race) return;

    for (int i = 0; i < race->n_started; i++)
        if (race->sockets[i] >= 0) close(race->sockets[i]);
    if (race->lookup) lookup_unref(race->lookup);
    if (race->timer_fd >= 0) close(race->timer_fd);
    if (race->epoll_fd >= 0) close(race->epoll_fd);
    free(race);
}

void tcp_race_explain_timeout(const struct tcp_race *race, pawl_error *error) {
    if (race->lookup)
        lookup_explain_timeout(race->lookup, error);
    else
        error_set(error, PAWL_EUNREACHABLE, race->node, "cannot connect to %s: timed out",
                  race->node);
}

enum op_result resolve_connect(const char *host, int port, struct deadline deadline, int *ret_fd,
                               pawl_error *error) {
    struct address_cursor cursor = {0};
    return resolve_connect_next(host, port, &cursor, deadline, ret_fd, error);
}

enum op_result resolve_connect_next(const char *host, int port, struct address_cursor *cursor,
                                    struct deadline deadline, int *ret_fd, pawl_error *error) {
    struct tcp_race *race;
    if (tcp_race_start(host, port, &race, error) != OP_OK) return OP_FAILED;
    race->avoided_id = cursor->id;

    enum op_result result;
    int ready = 1;
    while (ready == 1 && (result = tcp_race_continue(race, ret_fd, error)) == OP_REJECTED)
        ready = clock_wait_fd(race->epoll_fd, POLLIN, deadline.at_ns, deadline.cancel_fd);

    if (ready == -1)
        error_set(error, PAWL_ECANCELLED, race->node, "cancelled while connecting to %s",
                  race->node);
    else if (ready != 1)
        tcp_race_explain_timeout(race, error);

    if (result == OP_OK) *cursor = (struct address_cursor){race->connected_id, race->addresses.n};
    tcp_race_free(race);
    return result == OP_OK ? OP_OK : OP_FAILED;
}
