#include "net/tcp_race.h"
#include "base/map.h"
#include "net/drive.h"
#include "net/resolve.h"
#include "os/clock.h"
#include "os/socket.h"
#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define STAGGER_MS 100
#define HANDSHAKE_PATIENCE_MS 1000

struct tcp_race {
    char node[128];
    struct resolution resolution; /* ends when the addresses are known */
    struct address_list addresses;
    uint64_t avoided_id; /* see struct address_cursor */
    uint64_t connected_id;
    int sockets[RESOLVE_MAX]; /* -1 when an attempt has ended */
    int n_started;
    int n_connecting;
    int64_t next_attempt_ns; /* INT64_MAX if no address is left */
    int last_errno;
};

static bool start_attempt(struct tcp_race *race, int i) {
    const struct sockaddr *address = (const struct sockaddr *)&race->addresses.address[i];
    int fd = socket_open(address->sa_family);

    if (fd >= 0 && socket_start_connect(fd, address, race->addresses.length[i])) {
        race->sockets[i] = fd;
        race->n_connecting++;
        return true;
    }

    race->last_errno = errno;
    race->sockets[i] = -1;
    if (fd >= 0) socket_close(fd);
    return false;
}

static void schedule_next_attempt(struct tcp_race *race, int64_t delay_ms) {
    bool more = race->n_started < race->addresses.n;
    race->next_attempt_ns = more ? clock_after_ms(clock_now_ns(), delay_ms) : INT64_MAX;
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
    return map_hash(&list->address[i], (size_t)list->length[i]);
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
    enum op_result result = resolution_result(&race->resolution, &race->addresses, error);

    resolution_end(&race->resolution);
    if (result == OP_OK && race->avoided_id) sort_addresses(&race->addresses, race->avoided_id);
    return result == OP_OK ? start_next_attempt(race, error) : OP_FAILED;
}

/* Stops the attempts that lost the race, and returns their addresses to the untried ones. */
static void postpone_other_attempts(struct tcp_race *race) {
    for (int i = race->n_started - 1; i >= 0; i--) {
        if (race->sockets[i] < 0) continue;

        socket_close(race->sockets[i]);
        race->sockets[i] = -1;
        race->n_started--;
        race->addresses.address[race->n_started] = race->addresses.address[i];
        race->addresses.length[race->n_started] = race->addresses.length[i];
    }

    race->n_connecting = 0;
    schedule_next_attempt(race, HANDSHAKE_PATIENCE_MS);
}

static enum op_result finish_attempt(struct tcp_race *race, int i, int *ret_fd, pawl_error *error) {
    int fd = race->sockets[i];

    race->sockets[i] = -1;
    race->n_connecting--;
    assert(race->n_connecting >= 0);

    if (!socket_finish_connect(fd)) {
        race->last_errno = errno;
        socket_close(fd);
        return start_next_attempt(race, error);
    }

    race->connected_id = address_id(&race->addresses, i);
    postpone_other_attempts(race);
    *ret_fd = fd;
    return OP_OK;
}

enum op_result tcp_race_start(struct resolver *resolver, const char *host, int port,
                              uint64_t avoided_id, struct tcp_race **ret, pawl_error *error) {
    struct tcp_race *race = calloc(1, sizeof *race);
    if (!race) {
        error_set(error, PAWL_EINTERNAL, host, "out of memory");
        return OP_FAILED;
    }

    snprintf(race->node, sizeof race->node, strchr(host, ':') ? "[%.110s]:%d" : "%.110s:%d", host,
             port);
    race->avoided_id = avoided_id;
    race->next_attempt_ns = INT64_MAX;
    race->last_errno = EADDRNOTAVAIL;
    if (!resolution_start(&race->resolution, resolver, host, port, error) ||
        (resolution_is_done(&race->resolution) && finish_lookup(race, error) == OP_FAILED)) {
        tcp_race_free(race);
        return OP_FAILED;
    }

    *ret = race;
    return OP_OK;
}

void tcp_race_wait_set(const struct tcp_race *race, struct wait_set *set) {
    if (race->resolution.own) resolution_wait_set(&race->resolution, set);
    for (int i = 0; i < race->n_started; i++)
        if (race->sockets[i] >= 0) wait_set_add(set, race->sockets[i], POLLER_WRITE);
    wait_set_wake_at(set, race->next_attempt_ns);
}

enum op_result tcp_race_continue(struct tcp_race *race, int *ret_fd, pawl_error *error) {
    enum op_result result = OP_REJECTED;
    if (race->resolution.own && resolution_is_done(&race->resolution))
        result = finish_lookup(race, error);

    for (int i = 0; i < race->n_started && result == OP_REJECTED; i++)
        if (race->sockets[i] >= 0 && poller_is_ready(race->sockets[i], POLLER_WRITE))
            result = finish_attempt(race, i, ret_fd, error);

    if (result == OP_REJECTED && clock_now_ns() >= race->next_attempt_ns)
        result = start_next_attempt(race, error);
    return result;
}

bool tcp_race_has_more_addresses(const struct tcp_race *race) {
    return race->n_connecting > 0 || race->n_started < race->addresses.n;
}

void tcp_race_skip_delay(struct tcp_race *race) {
    schedule_next_attempt(race, 0);
}

void tcp_race_free(struct tcp_race *race) {
    if (!race) return;

    for (int i = 0; i < race->n_started; i++)
        if (race->sockets[i] >= 0) socket_close(race->sockets[i]);
    resolution_end(&race->resolution);
    free(race);
}

void tcp_race_explain_timeout(const struct tcp_race *race, pawl_error *error) {
    if (race->resolution.own)
        resolution_explain_timeout(&race->resolution, error);
    else
        error_set(error, PAWL_EUNREACHABLE, race->node, "cannot connect to %s: timed out",
                  race->node);
}

enum op_result resolve_connect(const char *host, int port, struct deadline deadline, int *ret_fd,
                               pawl_error *error) {
    struct address_cursor cursor = {0};
    return resolve_connect_next(NULL, host, port, &cursor, deadline, ret_fd, error);
}

struct blocking_connect {
    struct tcp_race *race;
    enum op_result result;
    int *ret_fd;
    pawl_error *error;
};

static bool step_connect(void *data, const struct wait_set *ready, struct wait_set *next) {
    struct blocking_connect *wait = data;
    (void)ready;

    wait->result = tcp_race_continue(wait->race, wait->ret_fd, wait->error);
    tcp_race_wait_set(wait->race, next);
    return wait->result != OP_REJECTED;
}

enum op_result resolve_connect_next(struct resolver *resolver, const char *host, int port,
                                    struct address_cursor *cursor, struct deadline deadline,
                                    int *ret_fd, pawl_error *error) {
    struct tcp_race *race;
    if (tcp_race_start(resolver, host, port, cursor->id, &race, error) != OP_OK) return OP_FAILED;

    struct blocking_connect wait = {.race = race, .ret_fd = ret_fd, .error = error};
    int code = drive(step_connect, &wait, deadline);
    if (code == PAWL_ECANCELLED)
        error_set(error, code, race->node, "cancelled while connecting to %s", race->node);
    if (code == PAWL_ETIMEOUT) tcp_race_explain_timeout(race, error);

    bool connected = wait.result == OP_OK;
    if (connected) *cursor = (struct address_cursor){race->connected_id, race->addresses.n};
    tcp_race_free(race);
    return connected ? OP_OK : OP_FAILED;
}
