#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "os/clock.h"
#include <stdlib.h>

#define CONNECT_GRACE_MS 50
#define REPLY_AFTER_CONNECT_MS 5000
#define CONNECTING_REPORT_MS 500 /* the core must keep hearing that a connect is in progress */

/* A call completes before its last replies arrive. The next call usually reads them, so the worker
 * takes over only after this time. */
#define BACKGROUND_AFTER_MS 10

_Static_assert(NODES_MAX <= WAIT_SET_MAX_FDS, "a wait set must fit all instances");

/* --- I/O --- */

/* Returns true if an operation has needed the instance since about the start of its stall. */
static bool is_awaited(const struct backend_conn *conn, int i, int64_t now) {
    int64_t midpoint_ns = now - (now - conn->nodes[i].waiting_since_ns) / 2;

    list_for_each (fanout, &conn->active.fanouts, link)
        if (fanout->command && node_set_has(fanout_pending(fanout), i) &&
            fanout->started_ns <= midpoint_ns && now < fanout->useful_until_ns)
            return true;
    return false;
}

/* The core replaces a connection on which calls make no progress, but it cannot see a dead link to
 * a minority. This therefore closes a stalled link, and the next request opens a new one. The link
 * stays open while a slow reply on it could still decide an operation. */
static void replace_stalled_link(struct backend_conn *conn, int i, int64_t now) {
    struct redlock_node *node = &conn->nodes[i];
    if (now < node_stalled_at_ns(node)) return;

    /* Read once more before giving up, because replies may have arrived while this process was
     * paused. */
    resp_link_process(&node->link);
    if (now < node_stalled_at_ns(node)) return;

    if (is_awaited(conn, i, now)) {
        node->keep_until_ns = now + (now - node->waiting_since_ns) / 4;
        return;
    }

    node->stalls++;
    atomic_fetch_or(&conn->backend->slow, node_set_of(i));
    redlock_explain_stall(node, &node->link.error);
    resp_link_close(&node->link, CLOSE_ABORT);
}

enum conn_status redlock_flush(struct backend_conn *conn, pawl_error *error) {
    (void)error;

    fanout_run_timers(conn, 0);
    for (int i = 0; i < conn->backend->node_count; i++)
        resp_link_flush(&conn->nodes[i].link);
    return CONN_OK;
}

/* Returns whether a quorum depends on instances that are still within the URL's connect timeout. */
static bool awaits_connect(const struct backend_conn *conn, int64_t now) {
    const struct backend *backend = conn->backend;
    int ready = 0, connecting = 0;

    for (int i = 0; i < backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        ready += node_is_ready(node);
        connecting += node_is_connecting(node) &&
                      now < clock_after_ms(node->waiting_since_ns, backend->connect_timeout_ms);
    }
    return ready < backend->quorum && ready + connecting >= backend->quorum;
}

void redlock_wait_set(struct backend_conn *conn, struct wait_set *set) {
    if (conn->subscriber) {
        resp_subscriber_wait_set(conn->subscriber, set);
        return;
    }

    int64_t now = clock_now_ns();
    if (!list_is_empty(&conn->active.fanouts)) set->wake_at_ns = conn->next_timer_ns;
    set->background = conn->recovery != NULL;
    set->connecting = conn->backend->connect_timeout_ms && awaits_connect(conn, now);
    if (set->connecting) wait_set_wake_at(set, clock_after_ms(now, CONNECTING_REPORT_MS));

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        resp_link_wait_set(&node->link, set);
        if (node->link.n_pending == 0) continue;
        if (node->backlogged && node_is_ready(node)) set->backlog = true;

        int64_t wake_at_ns = clock_after_ms(node->waiting_since_ns, BACKGROUND_AFTER_MS);
        if (now >= wake_at_ns || !node->ready) {
            set->background = true;
            wake_at_ns = node_stalled_at_ns(node);
        }
        wait_set_wake_at(set, wake_at_ns);
    }
}

enum conn_status redlock_process(struct backend_conn *conn, const struct wait_set *ready,
                                 pawl_error *error) {
    if (conn->subscriber) return resp_subscriber_process(conn->subscriber, ready, error);

    int64_t now = clock_now_ns();
    for (int i = 0; i < conn->backend->node_count; i++) {
        resp_link_process_ready(&conn->nodes[i].link, ready);
        replace_stalled_link(conn, i, now);
    }

    /* The core decides how long a call waits for a slow connect. */
    if (conn->backend->connect_timeout_ms && awaits_connect(conn, now))
        fanout_postpone_deadlines(conn, clock_after_ms(now, REPLY_AFTER_CONNECT_MS));
    fanout_run_timers(conn, now);
    return redlock_flush(conn, error);
}

/* --- blocking operations --- */

void redlock_set_action(struct backend_conn *conn, const char *action, const char *lock_name) {
    fanout_destroy(&conn->fanout);
    fanout_init(&conn->fanout, conn, action, lock_name, NULL);
    conn->cancelled = false;
}

void redlock_drive(struct backend_conn *conn, drive_condition_fn *is_done, const void *data,
                   struct deadline deadline) {
    static const struct conn_ops ops = {
        .flush = redlock_flush, .wait_set = redlock_wait_set, .process = redlock_process};

    if (drive_conn(&ops, conn, is_done, data, deadline, NULL) == PAWL_ECANCELLED)
        conn->cancelled = true;
}

static bool has_ended(const void *fanout) {
    return !((const struct fanout *)fanout)->command;
}

void redlock_wait(struct backend_conn *conn, void *data, struct deadline deadline) {
    struct fanout *fanout = &conn->fanout;

    fanout->data = data;
    fanout->useful_until_ns = deadline.at_ns;
    redlock_drive(conn, has_ended, fanout, deadline);
    fanout_stop(fanout);
    fanout->data = NULL;

    /* A later request of the operation may skip these instances, but its error must name them. */
    for (int i = 0; i < conn->backend->node_count; i++)
        if (node_set_has(fanout_pending(fanout), i))
            redlock_explain_stall(&conn->nodes[i], fanout_error(fanout, i));
}

static void store_reply(void *data, int node, redisReply **reply) {
    redisReply **replies = data;
    replies[node] = *reply;
    *reply = NULL;
}

void redlock_run(struct backend_conn *conn, const struct fanout_request *request, node_set targets,
                 int required_replies, struct deadline deadline, redisReply *ret[NODES_MAX]) {
    static const struct fanout_handlers handlers = {.reply = store_reply};

    fanout_start(&conn->fanout, request, targets, required_replies, &handlers);
    redlock_wait(conn, ret, deadline);
}

struct deadline redlock_limit_deadline(const struct backend_conn *conn, struct deadline deadline,
                                       int64_t limit_ms) {
    int64_t rtt_ns = 0;
    for (int i = 0; i < conn->backend->node_count; i++)
        rtt_ns = max_i64(rtt_ns, conn->nodes[i].rtt_ns);

    deadline.at_ns = min_i64(deadline.at_ns, clock_after_ms(clock_now_ns() + 4 * rtt_ns, limit_ms));
    return deadline;
}

/* --- connecting --- */

struct connect_wait {
    struct backend_conn *conn;
    int64_t grace_ends_ns; /* INT64_MAX until a quorum has connected */
};

/* Returns how long to wait for the remaining instances after a quorum has connected. */
static int64_t grace_period_ms(const struct backend *backend, bool first_start) {
    if (first_start) return ALL_NODES_TIMEOUT_MS;
    return backend->timeout_ms ? backend->timeout_ms : CONNECT_GRACE_MS;
}

/* An instance that misses the grace period continues to connect, and receives every request. */
static bool step_connect(void *data, const struct wait_set *events, struct wait_set *next) {
    struct connect_wait *wait = data;
    struct backend *backend = wait->conn->backend;
    node_set connecting = 0;
    int ready = 0;
    int empty = 0;

    if (events) redlock_process(wait->conn, events, NULL);
    for (int i = 0; i < backend->node_count; i++) {
        const struct redlock_node *node = &wait->conn->nodes[i];
        ready += node_is_ready(node);
        empty += node_is_ready(node) && node->empty;
        if (node_is_connecting(node)) connecting |= node_set_of(i);
    }
    if (!connecting) return true;

    int64_t now = clock_now_ns();
    if (ready >= backend->quorum) {
        bool first_start = empty == ready;
        if (!first_start && !(connecting & ~atomic_load(&backend->slow))) return true;

        int64_t grace_ms = grace_period_ms(backend, first_start);
        wait->grace_ends_ns = min_i64(wait->grace_ends_ns, clock_after_ms(now, grace_ms));
    }

    redlock_wait_set(wait->conn, next);
    wait_set_wake_at(next, wait->grace_ends_ns);
    return now >= wait->grace_ends_ns;
}

/* Returns the number of connected instances. */
static int connect_nodes(struct backend_conn *conn, struct deadline deadline) {
    struct backend *backend = conn->backend;
    int ready = 0;

    for (int i = 0; i < backend->node_count; i++) {
        node_connect(&conn->nodes[i]);
        conn->nodes[i].keep_until_ns = INT64_MAX;
    }

    struct connect_wait wait = {.conn = conn, .grace_ends_ns = INT64_MAX};
    conn->cancelled = drive(step_connect, &wait, deadline) == PAWL_ECANCELLED;

    for (int i = 0; i < backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];
        node->keep_until_ns = 0;

        if (node_is_ready(node)) {
            ready++;
        } else if (node_is_connecting(node)) {
            atomic_fetch_or(&backend->slow, node_set_of(i));
            redlock_explain_stall(node, fanout_error(&conn->fanout, i));
        } else {
            error_copy(fanout_error(&conn->fanout, i), &node->link.error);
        }
    }
    return ready;
}

/* Rejects configurations that are invalid even if the other instances form a quorum. */
static bool check_instances(const struct backend_conn *conn, pawl_error *error) {
    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct resp_link *link = &conn->nodes[i].link;

        if (link->handshake.replica) {
            error_set(error, PAWL_EUNSAFE, link->name,
                      "%s is a replica and may lack locks that its primary has granted; use "
                      "independent instances for Redlock",
                      link->name);
            return false;
        }
        if (conn->nodes[i].duplicate || link->error.code == PAWL_EUNSUPPORTED) {
            error_copy(error, &link->error);
            return false;
        }
    }
    return true;
}

struct backend_conn *redlock_new_conn(struct backend *backend) {
    struct backend_conn *conn =
        calloc(1, sizeof *conn + (size_t)backend->node_count * sizeof *conn->nodes);
    if (!conn) return NULL;

    conn->backend = backend;
    conn->id = atomic_fetch_add(&backend->connections, 1) + 1;
    redlock_set_action(conn, "connect", "");
    for (int i = 0; i < backend->node_count; i++) {
        conn->nodes[i].conn = conn;
        conn->nodes[i].host = &backend->config.hosts[i];
    }
    return conn;
}

enum op_result redlock_connect(struct backend *backend, struct deadline deadline,
                               struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *conn = redlock_new_conn(backend);
    if (!conn) return redlock_out_of_memory(error);

    int ready = connect_nodes(conn, deadline);
    bool valid = check_instances(conn, error);
    if (!valid || ready < backend->quorum) {
        if (valid) redlock_report_failure(conn, ready, error);
        redlock_disconnect(conn, CLOSE_NORMAL);
        return OP_FAILED;
    }

    *ret = conn;
    return OP_OK;
}

/* Ends all operations. Unfinished attempts still roll back on the instances that have replied. */
static void shut_down(struct backend_conn *conn, enum close_mode mode) {
    conn->closing = true;
    for (int i = 0; i < conn->backend->node_count; i++)
        if (mode == CLOSE_ABORT && conn->nodes[i].link.n_pending)
            resp_link_close(&conn->nodes[i].link, CLOSE_ABORT);

    fanout_run_timers(conn, INT64_MAX);
    redlock_flush(conn, NULL);
    fanout_destroy(&conn->fanout);
}

void redlock_disconnect(struct backend_conn *conn, enum close_mode mode) {
    if (mode != CLOSE_FORKED) shut_down(conn, mode);

    for (int i = 0; i < conn->backend->node_count; i++)
        resp_link_close(&conn->nodes[i].link, mode == CLOSE_FORKED ? mode : CLOSE_NORMAL);
    resp_subscriber_free(conn->subscriber);
    free(conn);
}
