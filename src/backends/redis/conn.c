#include "backends/redis/conn.h"
#include "backends/redis/batch.h"
#include "backends/redis/cluster.h"
#include "backends/redis/sentinel.h"
#include "net/drive.h"
#include "os/clock.h"
#include "os/poller.h"
#include <assert.h>
#include <stdlib.h>

static void free_conn(struct backend_conn *conn) {
    resp_subscriber_free(conn->subscriber);
    free(conn->node);
    free(conn->watch);
    free(conn);
}

struct backend_conn *redis_conn_new(struct backend *backend) {
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) return NULL;

    conn->backend = backend;
    conn->config = &backend->config;
    conn->timer_ns = INT64_MAX;
    conn->node = calloc(1, sizeof *conn->node);
    if (backend->config.master) conn->watch = calloc(1, sizeof *conn->watch);
    if (conn->node && (conn->watch || !backend->config.master)) return conn;

    free_conn(conn);
    return NULL;
}

/* Fails the remaining requests, with `cause` unless that is NULL. */
static void close_links(struct backend_conn *conn, enum close_mode mode, const pawl_error *cause) {
    struct redis_node **nodes;
    int n_nodes = redis_conn_nodes(conn, &nodes);

    conn->status = CONN_BROKEN;
    for (int i = 0; i < n_nodes; i++) {
        if (cause && nodes[i]->link.state != LINK_CLOSED) nodes[i]->link.error = *cause;
        resp_link_close(&nodes[i]->link, mode);
    }
    if (mode != CLOSE_FORKED) redis_fail_postponed(conn);
}

static void abort_conn(struct backend_conn *conn, const pawl_error *cause) {
    redis_conn_degrade(conn, CONN_BROKEN, cause);
    close_links(conn, CLOSE_ABORT, cause);
}

void redis_disconnect(struct backend_conn *conn, enum close_mode mode) {
    if (mode != CLOSE_FORKED) redis_send_batches(conn); /* only buffers them, so they fail unsent */
    close_links(conn, mode, NULL);
    if (conn->watch) resp_link_close(&conn->watch->link, mode);
    if (conn->cluster) redis_cluster_free(conn->cluster);
    free_conn(conn);
}

int redis_conn_nodes(struct backend_conn *conn, struct redis_node ***ret) {
    *ret = conn->cluster ? conn->cluster->nodes : &conn->node;
    return conn->cluster ? conn->cluster->n_nodes : 1;
}

enum conn_status redis_flush(struct backend_conn *conn, pawl_error *error) {
    redis_send_batches(conn);
    if (conn->watch) resp_link_flush(&conn->watch->link);
    if (conn->cluster)
        redis_cluster_flush(conn->cluster);
    else if (!resp_link_flush(&conn->node->link))
        redis_conn_degrade(conn, CONN_BROKEN, &conn->node->link.error);

    if (conn->status != CONN_OK) error_copy(error, &conn->error);
    return conn->status;
}

static bool awaits_sentinel(const struct backend_conn *conn) {
    return conn->watch && conn->watch->hold_until_ns;
}

void redis_wait_set(struct backend_conn *conn, struct wait_set *set) {
    if (conn->subscriber) {
        resp_subscriber_wait_set(conn->subscriber, set);
        wait_set_add(set, conn->backend->topology.changed_fd, POLLER_READ);
        return;
    }

    if (conn->cluster) {
        if (!list_is_empty(&conn->requests)) set->wake_at_ns = conn->timer_ns;
        set->connecting = redis_awaits_connect(conn);
        redis_cluster_wait_set(conn->cluster, set);
        return;
    }

    if (awaits_sentinel(conn)) {
        wait_set_add(set, -1, 0); /* in place of the primary */
        wait_set_wake_at(set, conn->watch->hold_until_ns);
    } else {
        resp_link_wait_set(&conn->node->link, set);
        if (conn->watch && resp_link_is_busy(&conn->node->link))
            wait_set_wake_at(set, redis_sentinel_next_poll_ns(conn->watch));
    }
    if (conn->watch) resp_link_wait_set(&conn->watch->link, set);
}

static void process_sentinel(struct backend_conn *conn, const struct wait_set *ready) {
    struct sentinel_watch *watch = conn->watch;
    resp_link_process_ready(&watch->link, ready);
    if (clock_now_ns() >= watch->hold_until_ns) watch->hold_until_ns = 0;
    if (watch->failover.code) abort_conn(conn, &watch->failover);
}

static enum conn_status process_subscription(struct backend_conn *conn,
                                             const struct wait_set *ready, pawl_error *error) {
    struct redis_topology *topology = &conn->backend->topology;
    const struct poll_entry *changed = ready ? wait_set_find(ready, topology->changed_fd) : NULL;
    if (!changed || changed->revents) poller_drain(topology->changed_fd);
    if (topology->primaries == conn->subscribed_primaries)
        return resp_subscriber_process(conn->subscriber, ready, error);

    error_set(error, PAWL_EUNREACHABLE, NULL, "the locks have moved to another primary");
    return CONN_BROKEN;
}

enum conn_status redis_process(struct backend_conn *conn, const struct wait_set *ready,
                               pawl_error *error) {
    if (conn->subscriber) return process_subscription(conn, ready, error);
    if (conn->cluster) {
        redis_cluster_process(conn->cluster, ready);
        redis_run_timers(conn);
        return redis_flush(conn, error);
    }

    if (conn->watch) process_sentinel(conn, ready);
    if (!awaits_sentinel(conn)) resp_link_process_ready(&conn->node->link, ready);
    if (conn->watch && resp_link_is_busy(&conn->node->link)) redis_sentinel_poll(conn->watch);
    return redis_flush(conn, error);
}

/* --- blocking operations --- */

static const struct conn_ops io_ops = {
    .flush = redis_flush, .wait_set = redis_wait_set, .process = redis_process};

static bool is_idle(const void *link) {
    return !resp_link_is_busy(link);
}

bool redis_conn_await_handshake(struct backend_conn *conn, struct deadline deadline) {
    struct resp_link *link = &conn->node->link;
    int64_t start_ns = clock_now_ns();

    int code = drive_conn(&io_ops, conn, is_idle, link, deadline, NULL);
    if (code == PAWL_ECANCELLED)
        error_set(&link->error, code, link->name, "cancelled while connecting to %s", link->name);
    if (code == PAWL_ETIMEOUT)
        resp_link_explain_timeout(link, clock_now_ns() - start_ns, &link->error);
    return code == PAWL_OK && link->state == LINK_READY;
}

static bool is_poll_over(const void *conn) {
    return !awaits_sentinel(conn);
}

void redis_conn_confirm_primary(struct backend_conn *conn, struct deadline deadline) {
    if (!conn->watch) return;

    redis_sentinel_poll(conn->watch);
    drive_conn(&io_ops, conn, is_poll_over, conn, deadline, NULL);
}

static void on_role(struct resp_outcome *outcome, void *conn) {
    pawl_error cause = PAWL_ERROR_INIT;
    if (outcome->reply && resp_reports_replica(&outcome->link->resp, outcome->reply, &cause))
        abort_conn(conn, &cause);
}

void redis_require_primary(struct backend_conn *conn) {
    static const char *const hello[] = {"HELLO", "2", NULL};
    if (conn->clustered) return;

    struct resp_link *link = &conn->node->link;
    struct resp_args args;
    if (link->handshake.has_hello)
        resp_args_from_argv(&args, hello);
    else
        resp_info_command(conn->config, link->handshake.role, "replication", &args);
    resp_link_send(link, &args, on_role, conn);
}

static bool has_all_replies(const void *data) {
    const struct backend_conn *conn = data;
    list_for_each (request, &conn->requests, link)
        if (request->handler) return false;
    return true;
}

void redis_wait(struct backend_conn *conn, struct deadline deadline) {
    int code = drive_conn(&io_ops, conn, has_all_replies, conn, deadline, NULL);
    if (code == PAWL_OK) return;
    assert(code != PAWL_EUNREACHABLE); /* a link that closes completes its requests */

    const struct redis_request *oldest = list_first(&conn->requests);
    pawl_error cause = PAWL_ERROR_INIT;
    if (code == PAWL_ECANCELLED)
        error_set(&cause, code, NULL, "cancelled");
    else
        resp_link_explain_timeout(&oldest->node->link, clock_now_ns() - oldest->submitted_ns,
                                  &cause);
    abort_conn(conn, &cause);
}

enum op_result redis_run(struct backend_conn *conn, const struct redis_command *command,
                         redisReply **ret) {
    struct redis_result result = {.status = OP_INDETERMINATE};
    redis_submit(conn, command, redis_store_result, &result);
    redis_wait(conn, command->deadline);
    *ret = result.reply;
    return result.status;
}

enum op_result redis_run_argv(struct backend_conn *conn, struct redis_command command,
                              const char *const argv[], redisReply **ret) {
    struct resp_args args;
    resp_args_from_argv(&args, argv);
    command.args = &args;
    return redis_run(conn, &command, ret);
}
