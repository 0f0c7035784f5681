#include "backends/redlock/node.h"
#include "backends/redlock/redlock.h"
#include "base/backoff.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define BACKOFF_INITIAL_MS 20
#define BACKOFF_MAX_MS 1000

#define SLOW_RTT_MS 500 /* a slow instance has caught up when it replies faster than this */
#define RTT_SMOOTHING 4

/* A link may be silent for a fraction of the TTL. The time doubles with each replacement. */
#define STALL_TTL_DIVISOR 6
#define STALL_MIN_MS 1000
#define STALL_MAX_MS 10000
#define STALL_DOUBLINGS_MAX 4
#define STALL_RTT_FACTOR 4

/* Applies the same identity check as check_voter.lua. */
static bool owns_metadata(const struct resp_handshake *server, const char *meta) {
    if (memcmp(meta + META_REPL_ID_OFFSET, server->replication_id, RESP_SERVER_ID_LEN) == 0)
        return true;
    return memcmp(meta + META_RUN_ID_OFFSET, server->run_id, RESP_SERVER_ID_LEN) == 0 &&
           !server->promoted;
}

static bool check_identity(struct redlock_node *node) {
    const struct backend_conn *conn = node->conn;
    struct resp_link *link = &node->link;

    if (strlen(link->handshake.replication_id) != RESP_SERVER_ID_LEN) {
        error_set(&link->error, PAWL_EUNSUPPORTED, link->name,
                  "%s does not report master_replid in INFO, which Redlock needs; use redis://",
                  link->name);
        return false;
    }

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *other = &conn->nodes[i];
        if (other == node || strcmp(other->run_id, link->handshake.run_id) != 0) continue;

        node->duplicate = true;
        error_set(&link->error, PAWL_EUNSAFE, link->name,
                  "%s and %s are the same Redis instance, which would vote twice; list each "
                  "instance once",
                  other->link.name, link->name);
        return false;
    }

    strcpy(node->run_id, link->handshake.run_id);
    return true;
}

static bool read_metadata(struct redlock_node *node, const redisReply *meta) {
    struct resp_link *link = &node->link;
    bool empty = meta->type == REDIS_REPLY_NIL;

    if (meta->type == REDIS_REPLY_ERROR && !resp_error_has_code(meta->str, "WRONGTYPE")) {
        resp_map_error(&link->resp, meta->str, &link->error);
        return false;
    }
    if (!empty && (meta->type != REDIS_REPLY_STRING || meta->len != META_LEN)) {
        resp_map_error(&link->resp, "PAWLMETA", &link->error);
        return false;
    }

    node_update_metadata(node, empty ? NULL : meta->str);
    node->needs_recovery = empty || !owns_metadata(&link->handshake, meta->str);
    return true;
}

/* An established link can break while the instance is healthy, so only a failed setup backs off. */
static void back_off(struct redlock_node *node) {
    node->backoff_ms = backoff_next(node->backoff_ms, BACKOFF_INITIAL_MS, BACKOFF_MAX_MS);
    node->reconnect_at_ns = clock_after_ms(clock_now_ns(), backoff_jitter(node->backoff_ms));
}

static void on_metadata(struct resp_outcome *outcome, void *data) {
    struct redlock_node *node = data;

    if (outcome->reply && check_identity(node) && read_metadata(node, outcome->reply)) {
        node->ready = true;
        node->backoff_ms = 0;
        node_record_progress(node, node->waiting_since_ns);
    } else {
        back_off(node);
        resp_link_close(&node->link, CLOSE_ABORT);
    }
}

void node_connect(struct redlock_node *node) {
    const struct backend *backend = node->conn->backend;
    const char *const get_metadata[] = {"GET", backend->meta_key, NULL};

    node->ready = false;
    node->waiting_since_ns = clock_now_ns();
    if (resp_link_open(&node->link, &backend->config, node->host, RESP_PRIMARY) &&
        resp_link_send_argv(&node->link, get_metadata, on_metadata, node))
        resp_link_join_handshake(&node->link);
    else
        back_off(node);
}

void node_record_progress(struct redlock_node *node, int64_t sent_ns) {
    struct backend *backend = node->conn->backend;
    node_set self = node_set_of((int)(node - node->conn->nodes));
    int64_t now = clock_now_ns();
    int64_t sample_ns = now - sent_ns;

    node->waiting_since_ns = now;
    node->stalls = 0;
    node->rtt_ns += node->rtt_ns ? (sample_ns - node->rtt_ns) / RTT_SMOOTHING : sample_ns;
    if (sample_ns < SLOW_RTT_MS * NS_PER_MS && (atomic_load(&backend->slow) & self))
        atomic_fetch_and(&backend->slow, ~self);
}

int64_t node_stalled_at_ns(const struct redlock_node *node) {
    if (node->link.n_pending == 0) return INT64_MAX;

    int64_t limit_ms = max_i64(STALL_MIN_MS, node->conn->backend->ttl_ms / STALL_TTL_DIVISOR);
    limit_ms = min_i64(limit_ms << min_i64(node->stalls, STALL_DOUBLINGS_MAX), STALL_MAX_MS);
    if (!node->ready) limit_ms = max_i64(limit_ms, node->conn->backend->connect_timeout_ms);
    int64_t limit_ns = max_i64(limit_ms * NS_PER_MS, STALL_RTT_FACTOR * node->rtt_ns);
    return max_i64(node->waiting_since_ns + limit_ns, node->keep_until_ns);
}

void node_update_voting_state(struct redlock_node *node, const redisReply *reply,
                              const char *epoch) {
    char code = redlock_reply_code(reply);

    node->empty = code == REPLY_EMPTY;
    node->needs_recovery = code == REPLY_EMPTY || code == REPLY_RESTARTED;
    node->votes_at_ns = 0;
    if (node->needs_recovery || reply->type == REDIS_REPLY_ERROR) return;

    if (code == REPLY_WAITING)
        node->votes_at_ns =
            clock_after_ms(clock_now_ns(), max_i64(strtoll(reply->str + 1, NULL, 10), 0));

    /* An instance that did not reject the request's epoch is in that epoch. */
    if (code == REPLY_WRONG_EPOCH) epoch = reply->str + 1;
    if (strlen(epoch) == EPOCH_LEN) strcpy(node->epoch, epoch);
}

void node_update_metadata(struct redlock_node *node, const char *meta) {
    node->empty = !meta;
    node->floor = meta ? resp_parse_digits(meta + META_FLOOR_OFFSET, RESP_TOKEN_LEN) : 0;
    snprintf(node->epoch, sizeof node->epoch, "%.*s", EPOCH_LEN,
             meta ? meta + META_EPOCH_OFFSET : "");
}

const char *node_describe_data_loss(const struct redlock_node *node) {
    return node->empty ? "is empty and does not vote"
                       : "was restarted or promoted and does not vote";
}

const char *node_describe_delay(const struct redlock_node *node, char ret[NODE_DELAY_TEXT_SIZE]) {
    int64_t remaining_ns = max_i64(node->votes_at_ns - clock_now_ns(), 0);
    snprintf(ret, NODE_DELAY_TEXT_SIZE, "votes again in %lld s",
             (long long)((remaining_ns + NS_PER_S - 1) / NS_PER_S));
    return ret;
}

void node_explain_abstention(const struct redlock_node *node, pawl_error *error) {
    if (node->needs_recovery) {
        const char *advice = "";
        if (node->clock_differs)
            advice = " (its clock and the local clock are over a day apart; correct that first)";
        error_set(error, PAWL_EUNSAFE, node->link.name, "%s: %s%s", node->link.name,
                  node_describe_data_loss(node), advice);
    } else {
        char delay[NODE_DELAY_TEXT_SIZE];
        error_set(error, PAWL_EUNREACHABLE, node->link.name, "%s: lost its data and %s",
                  node->link.name, node_describe_delay(node, delay));
    }
}
