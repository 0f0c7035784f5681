#include "backends/redis/conn.h"
#include "backends/redis/race.h"
#include "os/clock.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Positions in the wait set. */
enum { PRIMARY_FD, SENTINEL_FD };

static enum op_result connect_first_primary(const struct resp_config *config,
                                            const struct url_host *hosts, size_t n_hosts,
                                            struct deadline deadline, struct resp_link *ret,
                                            pawl_error *error) {
    const struct redis_race race = {
        .config = config,
        .hosts = hosts,
        .n_hosts = n_hosts,
        .role = RESP_PRIMARY,
        .n_wanted = 1,
    };
    struct resp_link *links = redis_race_run(&race, deadline, error);
    if (!links) return OP_FAILED;

    for (size_t i = 0; i < n_hosts; i++)
        if (links[i].state == LINK_READY) *ret = links[i];
    free(links);
    return OP_OK;
}

/* The sentinels may be out of date, so the handshake confirms that the server is a primary. */
static enum op_result connect_via_sentinel(const struct resp_config *config,
                                           struct deadline deadline, struct resp_link *ret,
                                           struct sentinel_watch *watch, pawl_error *error) {
    if (redis_sentinel_find_primary(config, deadline, watch, error) != OP_OK) return OP_FAILED;

    char address[RESP_HOST_SIZE];
    struct url_host primary = {.host = address, .port = watch->primary_port};
    strcpy(address, watch->primary_host);
    resp_config_map_address(config, address, &primary.port);

    pawl_error cause = PAWL_ERROR_INIT;
    if (connect_first_primary(config, &primary, 1, deadline, ret, &cause) == OP_OK) return OP_OK;

    error_set(error, cause.code, cause.node, "sentinel %s reports that '%s' is at %s:%d: %.330s",
              watch->link.name, config->master, watch->primary_host, watch->primary_port,
              cause.message);
    resp_link_close(&watch->link, CLOSE_NORMAL);
    return OP_FAILED;
}

enum op_result redis_connect_primary(struct backend *backend, struct deadline deadline,
                                     struct resp_link *ret, struct sentinel_watch *watch,
                                     pawl_error *error) {
    const struct resp_config *config = &backend->config;
    if (config->master) return connect_via_sentinel(config, deadline, ret, watch, error);
    if (config->socket_path) return connect_first_primary(config, NULL, 1, deadline, ret, error);
    return connect_first_primary(config, config->hosts, config->n_hosts, deadline, ret, error);
}

static void free_conn(struct backend_conn *conn) {
    free(conn->node);
    free(conn->watch);
    free(conn);
}

struct backend_conn *redis_conn_new(struct backend *backend) {
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) return NULL;

    conn->backend = backend;
    conn->node = calloc(1, sizeof *conn->node);
    if (backend->config.master) conn->watch = calloc(1, sizeof *conn->watch);
    if (conn->node && (conn->watch || !backend->config.master)) return conn;

    free_conn(conn);
    return NULL;
}

enum op_result redis_connect(struct backend *backend, struct deadline deadline,
                             struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *conn = redis_conn_new(backend);
    if (!conn) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    if (redis_connect_primary(backend, deadline, &conn->node->link, conn->watch, error) != OP_OK) {
        free_conn(conn);
        return OP_FAILED;
    }

    const char *run_id = conn->node->link.handshake.run_id;
    conn->counter_key_length =
        (size_t)snprintf(conn->counter_key, sizeof conn->counter_key, "%s%s:%s",
                         backend->config.prefix, IDENTITY_TAG, run_id);
    *ret = conn;
    return OP_OK;
}

void redis_disconnect(struct backend_conn *conn, enum close_mode mode) {
    resp_link_close(&conn->node->link, mode);
    if (conn->watch) resp_link_close(&conn->watch->link, mode);
    assert(mode == CLOSE_FORKED || list_is_empty(&conn->requests));
    free_conn(conn);
}

void redis_conn_degrade(struct backend_conn *conn, enum conn_status status,
                        const pawl_error *cause) {
    if (conn->status == CONN_BROKEN || conn->status == status) return;

    conn->status = status;
    conn->error = *cause;
}

void redis_conn_abort(struct backend_conn *conn, const pawl_error *cause) {
    redis_conn_degrade(conn, CONN_BROKEN, cause);
    conn->node->link.error = *cause;
    resp_link_close(&conn->node->link, CLOSE_ABORT);
}

enum conn_status redis_flush(struct backend_conn *conn, pawl_error *error) {
    if (conn->watch) resp_link_flush(&conn->watch->link);
    if (!resp_link_flush(&conn->node->link))
        redis_conn_degrade(conn, CONN_BROKEN, &conn->node->link.error);

    if (conn->status != CONN_OK) error_copy(error, &conn->error);
    return conn->status;
}

static bool awaits_sentinel(const struct backend_conn *conn) {
    return conn->watch && conn->watch->hold_until_ns;
}

void redis_wait_set(struct backend_conn *conn, struct wait_set *set) {
    set->fds[PRIMARY_FD] = resp_link_pollfd(&conn->node->link);
    set->n_fds = PRIMARY_FD + 1;
    if (!conn->watch) return;

    set->fds[SENTINEL_FD] = resp_link_pollfd(&conn->watch->link);
    set->n_fds = SENTINEL_FD + 1;
    if (awaits_sentinel(conn)) {
        set->fds[PRIMARY_FD].fd = -1;
        set->wake_at_ns = conn->watch->hold_until_ns;
    }
}

static void process_sentinel(struct backend_conn *conn, bool ready) {
    struct sentinel_watch *watch = conn->watch;
    if (ready) resp_link_process(&watch->link);
    if (clock_now_ns() >= watch->hold_until_ns) watch->hold_until_ns = 0;
    if (watch->failover.code) redis_conn_abort(conn, &watch->failover);
}

enum conn_status redis_process(struct backend_conn *conn, const struct wait_set *ready,
                               pawl_error *error) {
    if (conn->watch) process_sentinel(conn, !ready || ready->fds[SENTINEL_FD].revents);
    if (!awaits_sentinel(conn) && (!ready || ready->fds[PRIMARY_FD].revents))
        resp_link_process(&conn->node->link);
    return redis_flush(conn, error);
}

int redis_conn_step(struct backend_conn *conn, struct deadline deadline) {
    struct wait_set set = WAIT_SET_INIT;
    redis_wait_set(conn, &set);

    struct pollfd *cancel = &set.fds[set.n_fds];
    *cancel = (struct pollfd){.fd = deadline.cancel_fd, .events = POLLIN};
    poll(set.fds, (nfds_t)set.n_fds + 1,
         clock_poll_ms(clock_now_ns(), min_i64(deadline.at_ns, set.wake_at_ns)));
    redis_process(conn, &set, NULL);

    if (cancel->revents) return PAWL_ECANCELLED;
    return clock_now_ns() < deadline.at_ns ? PAWL_OK : PAWL_ETIMEOUT;
}

void redis_conn_confirm_primary(struct backend_conn *conn, struct deadline deadline) {
    if (!conn->watch) return;

    int code = PAWL_OK;
    redis_sentinel_poll(conn->watch);
    while (awaits_sentinel(conn) && code == PAWL_OK)
        code = redis_conn_step(conn, deadline);
}
