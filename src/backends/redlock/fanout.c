#include "backends/redlock/fanout.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define TIMEOUT_TTL_DIVISOR 20
#define TIMEOUT_MIN_MS 5
#define TIMEOUT_MAX_MS 50
#define MISSING_VOTE_GRACE_MS 1000 /* extra time if enough instances replied but too few vote */
#define UNRESPONSIVE_MS 1000       /* after this time, errors no longer suggest a longer TTL */
#define DRAIN_THRESHOLD 16         /* read stale replies before sending if this many are pending */

enum wait_result { WAIT_READY, WAIT_TIMED_OUT, WAIT_CANCELLED };

void fanout_add_epoch(struct fanout_request *request, const struct backend_conn *conn) {
    resp_arg(&request->args, conn->epoch, EPOCH_LEN);
    request->has_epoch = true;
}

void fanout_add_number(struct fanout_request *request, uint64_t value, char buffer[DECIMAL_SIZE]) {
    snprintf(buffer, DECIMAL_SIZE, "%llu", (unsigned long long)value);
    resp_arg_string(&request->args, buffer);
}

struct deadline fanout_split_deadline(struct deadline deadline, int parts) {
    int64_t now = clock_now_ns();
    if (deadline.at_ns > now) deadline.at_ns = now + (deadline.at_ns - now) / parts;
    return deadline;
}

struct deadline fanout_limit_deadline(struct deadline deadline, int64_t limit_ms) {
    deadline.at_ns = min_i64(deadline.at_ns, clock_after_ms(clock_now_ns(), limit_ms));
    return deadline;
}

static bool is_slow(const struct backend_conn *conn, int i) {
    return atomic_load_explicit(&conn->backend->slow[i], memory_order_relaxed);
}

static void set_slow(struct backend_conn *conn, int i, bool slow) {
    atomic_store_explicit(&conn->backend->slow[i], slow, memory_order_relaxed);
}

static bool are_all_slow(const struct backend_conn *conn, node_set nodes) {
    for (int i = 0; i < conn->backend->node_count; i++)
        if (node_set_has(nodes, i) && !is_slow(conn, i)) return false;
    return true;
}

static int64_t node_timeout_ms(const struct backend *backend, int64_t ttl_ms) {
    if (backend->timeout_ms) return backend->timeout_ms;
    if (!ttl_ms) return TIMEOUT_MAX_MS;
    return max_i64(TIMEOUT_MIN_MS, min_i64(ttl_ms / TIMEOUT_TTL_DIVISOR, TIMEOUT_MAX_MS));
}

static void send_request(struct backend_conn *conn, int i) {
    struct redlock_node *node = &conn->nodes[i];
    struct fanout *fanout = &conn->fanout;
    struct fanout_request *request = fanout->request;

    if (node_send(node, request->script, &request->args, request->key_count)) {
        fanout->sent |= node_set_of(i);
        fanout->ever_sent |= node_set_of(i);
    } else if (node->state == NODE_READY) {
        fanout->failed |= node_set_of(i); /* Too many replies are pending. */
    }
}

void fanout_start(struct backend_conn *conn, struct fanout_request *request, node_set targets,
                  int64_t ttl_ms, struct deadline deadline) {
    int64_t now = clock_now_ns();
    conn->fanout = (struct fanout){
        .request = request,
        .targets = targets,
        .required_replies = conn->backend->quorum,
        .ttl_ms = ttl_ms,
        .started_ns = now,
        .slow_at_ns = clock_after_ms(now, node_timeout_ms(conn->backend, ttl_ms)),
        .deadline = deadline,
    };

    for (int i = 0; i < conn->backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];

        node->stale_replies = node->pending_replies;
        if (node->stale_replies >= DRAIN_THRESHOLD ||
            (node->stale_replies > 0 && is_slow(conn, i))) {
            redisReply *unused; /* All pending replies are stale, so none is returned. */
            (void)node_receive(node, &unused);
        }
        if (node_set_has(targets, i) && node->state == NODE_READY) send_request(conn, i);
    }
    conn->fanout.runnable = targets & ~conn->fanout.sent;
}

/* Reconnects at most once per request. Returns false if the instance now counts as failed. */
static bool reconnect(struct backend_conn *conn, int i) {
    struct redlock_node *node = &conn->nodes[i];
    struct fanout *fanout = &conn->fanout;

    fanout->interrupted |= fanout->sent & node_set_of(i);
    fanout->sent &= ~node_set_of(i);
    if (node_set_has(fanout->reconnected, i) || clock_now_ns() < node->reconnect_at_ns) {
        fanout->failed |= node_set_of(i);
        return false;
    }

    /* An unresponsive DNS server must not use up the whole deadline. */
    struct deadline resolve_deadline = fanout->deadline;
    resolve_deadline.at_ns = min_i64(resolve_deadline.at_ns, fanout->slow_at_ns);
    fanout->reconnected |= node_set_of(i);
    node_connect(node, resolve_deadline);
    return true;
}

/* Connects, sends and receives as far as possible. Returns the reply, or NULL if there is none. */
static redisReply *advance_node(struct backend_conn *conn, int i) {
    struct redlock_node *node = &conn->nodes[i];
    struct fanout *fanout = &conn->fanout;

    for (;;) {
        if (node->state == NODE_CLOSED && !reconnect(conn, i)) return NULL;
        node_continue_connect(node, fanout->deadline);
        if (node->state == NODE_READY && !node_set_has(fanout->sent, i)) send_request(conn, i);
        if (node_set_has(fanout->failed, i)) return NULL;

        redisReply *reply;
        enum op_result result = node_receive(node, &reply);
        if (result == OP_REJECTED && node->state != NODE_CLOSED) return NULL;
        if (result != OP_OK) continue;

        if (reply->type == REDIS_REPLY_ERROR && resp_error_has_code(reply->str, "NOSCRIPT")) {
            freeReplyObject(reply);
            node->loaded_scripts = 0;
            fanout->sent &= ~node_set_of(i);
            continue;
        }

        fanout->replied |= node_set_of(i);
        node->error.code = PAWL_OK;
        if (node->stale_replies == 0) set_slow(conn, i, false);
        return reply;
    }
}

static void record_timeouts(struct backend_conn *conn, node_set pending) {
    int64_t now = clock_now_ns();
    long long elapsed_ms = (now - conn->fanout.started_ns) / NS_PER_MS;
    char reason[48] = TIMED_OUT;
    if (elapsed_ms < UNRESPONSIVE_MS)
        snprintf(reason, sizeof reason, TIMED_OUT_AFTER " %lld ms", elapsed_ms);

    for (int i = 0; i < conn->backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];
        if (!node_set_has(pending, i)) continue;

        if (now >= conn->fanout.slow_at_ns) set_slow(conn, i, true);
        error_set(&node->error, PAWL_EUNREACHABLE, node->name, "%s: %s", node->name, reason);
    }
}

static enum wait_result wait_for_nodes(struct backend_conn *conn, node_set pending,
                                       int64_t end_ns) {
    struct pollfd fds[NODES_MAX + 1];
    int node_index[NODES_MAX];
    nfds_t n = 0;

    for (int i = 0; i < conn->backend->node_count; i++) {
        if (!node_set_has(pending, i)) continue;
        fds[n].fd = node_fd(&conn->nodes[i], &fds[n].events);
        fds[n].revents = 0;
        node_index[n++] = i;
    }
    fds[n] = (struct pollfd){.fd = conn->fanout.deadline.cancel_fd, .events = POLLIN};

    /* Poll even after the deadline. Replies may have arrived while this process was paused. */
    int ready = poll(fds, n + 1, clock_poll_ms(clock_now_ns(), end_ns));
    if (ready < 0) return errno == EINTR ? WAIT_READY : WAIT_CANCELLED;
    if (ready == 0 && clock_now_ns() >= end_ns) return WAIT_TIMED_OUT;

    for (nfds_t i = 0; i < n; i++)
        if (fds[i].revents) conn->fanout.runnable |= node_set_of(node_index[i]);
    return fds[n].revents ? WAIT_CANCELLED : WAIT_READY;
}

redisReply *fanout_next(struct backend_conn *conn, int *ret_index) {
    struct fanout *fanout = &conn->fanout;

    for (;;) {
        for (int i = 0; i < conn->backend->node_count; i++) {
            if (!node_set_has(fanout->runnable & ~(fanout->replied | fanout->failed), i)) continue;
            fanout->runnable &= ~node_set_of(i);

            redisReply *reply = advance_node(conn, i);
            if (reply) {
                *ret_index = i;
                return reply;
            }
        }

        node_set pending = fanout->targets & ~(fanout->replied | fanout->failed);
        if (!pending) return NULL;

        int64_t end_ns = fanout->deadline.at_ns;
        if (node_set_count(fanout->replied & ~fanout->nonvoters) >= fanout->required_replies) {
            if (are_all_slow(conn, pending)) return NULL;
            end_ns = min_i64(end_ns, fanout->slow_at_ns);
        } else if (node_set_count(fanout->replied) >= fanout->required_replies) {
            end_ns = min_i64(end_ns, clock_after_ms(fanout->slow_at_ns, MISSING_VOTE_GRACE_MS));
        }

        enum wait_result result = wait_for_nodes(conn, pending, end_ns);
        if (result == WAIT_TIMED_OUT) record_timeouts(conn, pending);
        if (result != WAIT_READY) return NULL;
    }
}

bool fanout_check_abstention(struct backend_conn *conn, int i, const redisReply *reply,
                             bool *ret_newer_epoch) {
    struct redlock_node *node = &conn->nodes[i];
    char code = reply->type == REDIS_REPLY_STRING && reply->len ? reply->str[0] : 0;

    node->needs_recovery = code == REPLY_EMPTY || code == REPLY_RESTARTED;
    if (node->needs_recovery) {
        node->empty = code == REPLY_EMPTY;
        conn->fanout.nonvoters |= node_set_of(i);
        node_record_abstention(node);
        return true;
    }

    /* An instance that did not reject the request's epoch is in that epoch. */
    if (code != REPLY_WRONG_EPOCH && conn->fanout.request->has_epoch)
        memcpy(node->epoch, conn->epoch, EPOCH_LEN);

    if (code == REPLY_WAITING) {
        node->votes_at_ns = clock_after_ms(clock_now_ns(), strtoll(reply->str + 1, NULL, 10));
        conn->fanout.nonvoters |= node_set_of(i);
        node_record_abstention(node);
        return true;
    }
    node->votes_at_ns = 0;

    if (code == REPLY_WRONG_EPOCH && reply->len == 1 + EPOCH_LEN) {
        memcpy(node->epoch, reply->str + 1, EPOCH_LEN);
        if (ret_newer_epoch && epoch_compare(node->epoch, conn->epoch) > 0) *ret_newer_epoch = true;
        error_set(&node->error, PAWL_EUNREACHABLE, node->name,
                  "%s: is in a different recovery epoch", node->name);
        return true;
    }
    return false;
}

void fanout_free_replies(redisReply *replies[NODES_MAX]) {
    for (int i = 0; i < NODES_MAX; i++)
        if (replies[i]) freeReplyObject(replies[i]);
}
