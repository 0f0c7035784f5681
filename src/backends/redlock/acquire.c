/* An attempt to acquire a lock has up to three steps:
 *
 * 1. Run acquire.lua on all instances. Each instance that grants the lock proposes a token. If a
 *    quorum proposes the same token and no higher proposal has arrived, the attempt succeeds.
 * 2. Otherwise, if a quorum granted the lock, send the highest proposal to commit.lua. The attempt
 *    succeeds if a quorum has proposed or committed that token.
 * 3. If the attempt fails, release the lock wherever it may have been granted.
 *
 * Safety does not depend on which proposals arrive in time. However, all votes must come from one
 * epoch, so a failed attempt that discovers a newer epoch is repeated in that epoch. */
#include "backends/redlock/acquire.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/fanout.h"
#include "backends/redlock/keys.h"
#include "backends/redlock/lock.h"
#include "backends/redlock/recovery.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define EPOCH_ATTEMPTS_MAX 3

/* These constants determine when a waiter retries if it receives no notification. */
#define POLL_INTERVAL_MS 75
#define QUEUED_RETRY_MAX_MS 5000
#define NO_HOLDER_RETRY_MS 500
#define EXPIRY_SLACK_MS 2
#define STAGGER_MS 100 /* per queue position */
#define STAGGER_POSITIONS_MAX 1000
#define SPLIT_RETRY_MIN_MS 3
#define SPLIT_RETRY_BASE_MS INT64_C(12)
#define SPLIT_RETRY_DOUBLINGS_MAX 4

/* The elements of the reply of acquire.lua for a busy lock. */
enum { BUSY_COUNTER, BUSY_REMAINING_MS, BUSY_POSITION, BUSY_VALUE, BUSY_FIELDS };

enum vote_type { VOTE_NONE, VOTE_GRANTED, VOTE_BUSY, VOTE_ABSTAINED, VOTE_ERROR };

struct vote {
    enum vote_type type;
    uint64_t token;
    int64_t remaining_ms;
};

struct attempt {
    struct backend_conn *conn;
    struct lock_request *request;
    bool queue;
    unsigned number;

    struct redlock_keys keys;
    char value[RESP_OWNER_LEN + RESP_TIME_LEN + HOLDER_INFO_SIZE];
    char member[QUEUE_MEMBER_SIZE];
    char score[DECIMAL_SIZE];

    node_set reached; /* acquire.lua was sent to these instances */
    struct vote votes[NODES_MAX];
    redisReply *busy_replies[NODES_MAX];
    int granted_count;
    int busy_count;
    int queued_count;
    bool epoch_changed; /* an immediate retry may succeed */
    uint64_t token;     /* 0 until a quorum agrees */
};

static void remember_token(struct backend *backend, uint64_t token) {
    /* As a hint, a value far ahead of the clock would waste the token range. */
    if (token > (uint64_t)(clock_wall_us() + TOKEN_DAY_US)) return;

    uint64_t highest = atomic_load_explicit(&backend->highest_token, memory_order_relaxed);
    while (token > highest &&
           !atomic_compare_exchange_weak(&backend->highest_token, &highest, token))
        continue;
}

/* Returns a value above all known tokens, so that all instances propose the same one. An instance
 * that proposes a higher token than the final one cannot renew the lock, which reduces the number
 * of failures that the lock survives. */
static uint64_t token_hint(const struct backend_conn *conn) {
    uint64_t highest = atomic_load_explicit(&conn->backend->highest_token, memory_order_relaxed);

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        if (!node->needs_recovery && node->floor > highest) highest = node->floor;
    }
    return highest ? highest + 1 : 0;
}

static bool is_busy_reply(const redisReply *reply) {
    return reply->type == REDIS_REPLY_ARRAY && reply->elements == BUSY_FIELDS &&
           reply->element[BUSY_COUNTER]->str && reply->element[BUSY_VALUE]->str;
}

/* Takes ownership of the reply. */
static void record_vote(struct attempt *attempt, int i, redisReply *reply) {
    struct backend_conn *conn = attempt->conn;
    struct vote *vote = &attempt->votes[i];

    if (fanout_check_abstention(conn, i, reply, &attempt->epoch_changed)) {
        vote->type = VOTE_ABSTAINED;
    } else if (reply->type == REDIS_REPLY_STRING && reply->str[0] == REPLY_GRANTED) {
        char *end;
        vote->type = VOTE_GRANTED;
        vote->token = strtoull(reply->str + 1, &end, 10);
        vote->remaining_ms = *end == ' ' ? strtoll(end, NULL, 10) : attempt->request->ttl_ms;
        attempt->granted_count++;
        remember_token(conn->backend, vote->token);
    } else if (is_busy_reply(reply)) {
        vote->type = VOTE_BUSY;
        attempt->busy_count++;
        attempt->queued_count += reply->element[BUSY_POSITION]->integer >= 0;
        attempt->busy_replies[i] = reply;
        remember_token(conn->backend, strtoull(reply->element[BUSY_COUNTER]->str, NULL, 10));
        return;
    } else {
        vote->type = VOTE_ERROR;
        redlock_record_bad_reply(conn, i, reply);
    }
    freeReplyObject(reply);
}

static node_set find_supporters(const struct attempt *attempt, uint64_t token) {
    node_set supporters = 0;
    for (int i = 0; i < attempt->conn->backend->node_count; i++)
        if (attempt->votes[i].type == VOTE_GRANTED && attempt->votes[i].token == token)
            supporters |= node_set_of(i);
    return supporters;
}

static bool has_quorum(const struct attempt *attempt, uint64_t token) {
    return node_set_count(find_supporters(attempt, token)) >= attempt->conn->backend->quorum;
}

static uint64_t highest_proposal(const struct attempt *attempt) {
    uint64_t highest = 0;
    for (int i = 0; i < attempt->conn->backend->node_count; i++)
        if (attempt->votes[i].token > highest) highest = attempt->votes[i].token;
    return highest;
}

/* Returns the instances that granted the lock or have not replied to the request. */
static node_set find_possible_grants(const struct attempt *attempt) {
    node_set nodes = 0;
    for (int i = 0; i < attempt->conn->backend->node_count; i++) {
        enum vote_type type = attempt->votes[i].type;
        if (type == VOTE_GRANTED || (type == VOTE_NONE && node_set_has(attempt->reached, i)))
            nodes |= node_set_of(i);
    }
    return nodes;
}

/* Returns the instances that abstained because they are in an older epoch. */
static node_set find_outdated(const struct attempt *attempt) {
    const struct backend_conn *conn = attempt->conn;
    node_set nodes = 0;

    for (int i = 0; i < conn->backend->node_count; i++)
        if (attempt->votes[i].type == VOTE_ABSTAINED && !conn->nodes[i].needs_recovery &&
            epoch_compare(conn->nodes[i].epoch, conn->epoch) < 0)
            nodes |= node_set_of(i);
    return nodes;
}

static void add_queue_args(struct attempt *attempt, struct fanout_request *call) {
    if (!attempt->queue) return;
    resp_arg_string(&call->args, attempt->member);
    fanout_add_number(call, redlock_queued_at_ms(attempt->request), attempt->score);
}

static void request_proposals(struct attempt *attempt, struct deadline deadline) {
    struct backend_conn *conn = attempt->conn;
    struct fanout_request call = FANOUT_SCRIPT(script_acquire, 5);
    char meta_key[INTERNAL_KEY_SIZE];
    char ttl[DECIMAL_SIZE];
    char hint[DECIMAL_SIZE];

    keys_add_lock(&call.args, &attempt->keys);
    keys_add_counter(&call.args, &attempt->keys);
    resp_arg_string(&call.args, keys_metadata(&conn->backend->config, meta_key));
    keys_add_queue_and_turn(&call.args, &attempt->keys);
    resp_arg_string(&call.args, attempt->value);
    fanout_add_number(&call, (uint64_t)attempt->request->ttl_ms, ttl);
    fanout_add_number(&call, token_hint(conn), hint);
    fanout_add_epoch(&call, conn);
    add_queue_args(attempt, &call);

    fanout_start(conn, &call, redlock_all_nodes(conn), attempt->request->ttl_ms, deadline);
    while (!attempt->token && !redlock_blocks_quorum(conn->backend, attempt->busy_count)) {
        int i;
        redisReply *reply = fanout_next(conn, &i);
        if (!reply) break;

        record_vote(attempt, i, reply);
        if (has_quorum(attempt, attempt->votes[i].token)) attempt->token = attempt->votes[i].token;
    }
    attempt->reached = conn->fanout.ever_sent;

    /* Commit a higher proposal instead, so that its instance can renew the lock too. */
    if (highest_proposal(attempt) > attempt->token) attempt->token = 0;
}

static void commit_highest_proposal(struct attempt *attempt, struct deadline deadline) {
    struct backend_conn *conn = attempt->conn;
    uint64_t token = highest_proposal(attempt);
    node_set supporters = find_supporters(attempt, token);
    int64_t ttl_ms = attempt->request->ttl_ms;
    struct fanout_request call = FANOUT_SCRIPT(script_commit, 3);
    char meta_key[INTERNAL_KEY_SIZE];
    char ttl_text[DECIMAL_SIZE];
    char token_text[DECIMAL_SIZE];

    resp_arg_string(&call.args, keys_metadata(&conn->backend->config, meta_key));
    keys_add_lock(&call.args, &attempt->keys);
    keys_add_counter(&call.args, &attempt->keys);
    fanout_add_epoch(&call, conn);
    resp_arg(&call.args, attempt->value, RESP_OWNER_LEN);
    fanout_add_number(&call, (uint64_t)ttl_ms, ttl_text);
    fanout_add_number(&call, token, token_text);

    fanout_start(conn, &call, find_possible_grants(attempt) & ~supporters, ttl_ms, deadline);
    conn->fanout.required_replies = conn->backend->quorum - node_set_count(supporters);
    while (!has_quorum(attempt, token)) {
        int i;
        AUTO_REPLY reply = fanout_next(conn, &i);
        if (!reply) return;
        if (fanout_check_abstention(conn, i, reply, &attempt->epoch_changed)) continue;

        /* A commit restarts the lease, so the full TTL remains. */
        if (redlock_is_status_reply(reply, 1) && reply->str[1] == STATUS_HELD)
            attempt->votes[i] = (struct vote){VOTE_GRANTED, token, ttl_ms};
    }
    attempt->token = token;
}

static void roll_back(struct attempt *attempt, struct deadline deadline) {
    struct backend_conn *conn = attempt->conn;
    struct lock_request *request = attempt->request;
    node_set targets = find_possible_grants(attempt);

    /* The next attempt needs a new owner value. Otherwise a delayed release could delete its lock,
     * or a delayed grant of this attempt could be counted in another epoch. */
    if (targets || attempt->epoch_changed)
        redlock_set_request_state(request, attempt->number + 1, redlock_queued_at_ms(request));
    if (!targets) return;

    struct fanout_request call = FANOUT_SCRIPT(script_release, 3);
    char channel[INTERNAL_KEY_SIZE];
    keys_add_lock(&call.args, &attempt->keys);
    keys_add_queue_and_turn(&call.args, &attempt->keys);
    resp_arg(&call.args, attempt->value, RESP_OWNER_LEN);
    resp_arg_string(&call.args, "");
    resp_arg_string(&call.args, keys_channel(&conn->backend->config, "", channel));
    add_queue_args(attempt, &call);

    fanout_start(conn, &call, targets, request->ttl_ms, deadline);
    conn->fanout.required_replies = 0;
    redisReply *reply;
    int i;
    while ((reply = fanout_next(conn, &i)))
        freeReplyObject(reply);
}

/* Returns the longest time for which a quorum still has the lock. */
static int64_t quorum_remaining_ms(const struct attempt *attempt) {
    const struct backend *backend = attempt->conn->backend;
    node_set supporters = find_supporters(attempt, attempt->token);
    int64_t longest_ms = 0;

    for (int i = 0; i < backend->node_count; i++) {
        if (!node_set_has(supporters, i)) continue;

        int64_t candidate_ms = attempt->votes[i].remaining_ms;
        int count = 0;
        for (int j = 0; j < backend->node_count; j++)
            count += node_set_has(supporters, j) && attempt->votes[j].remaining_ms >= candidate_ms;
        if (count >= backend->quorum) longest_ms = max_i64(longest_ms, candidate_ms);
    }
    return longest_ms;
}

static enum op_result fill_grant(const struct attempt *attempt, struct lock_grant *ret,
                                 pawl_error *error) {
    struct redlock_grant *state = malloc(sizeof *state);
    if (!state) return redlock_out_of_memory(error);

    snprintf(state->owner, sizeof state->owner, "%.*s", RESP_OWNER_LEN, attempt->value);
    ret->token = attempt->token;
    ret->remaining_ms = quorum_remaining_ms(attempt);
    ret->pinned_conn = NULL;
    ret->priv = state;
    return OP_OK;
}

/* Compares two lock values. All attempts of one request count as the same holder. */
static bool is_same_holder(const redisReply *left, const redisReply *right) {
    if (left->len < RESP_GRANT_LEN || right->len < RESP_GRANT_LEN)
        return strcmp(left->str, right->str) == 0;
    return memcmp(left->str + RESP_VALUE_OWNER_OFFSET, right->str + RESP_VALUE_OWNER_OFFSET,
                  OWNER_PREFIX_LEN) == 0;
}

struct busy_summary {
    const redisReply *holder; /* the most frequent lock value, or NULL */
    int holder_votes;
    int64_t max_remaining_ms;
    int64_t max_position;
};

static struct busy_summary summarize_busy_replies(const struct attempt *attempt) {
    redisReply *const *replies = attempt->busy_replies;
    int node_count = attempt->conn->backend->node_count;
    struct busy_summary summary = {.max_position = -1};

    for (int i = 0; i < node_count; i++) {
        if (!replies[i]) continue;

        redisReply **fields = replies[i]->element;
        int votes = 0;
        for (int j = 0; j < node_count; j++)
            votes +=
                replies[j] && is_same_holder(fields[BUSY_VALUE], replies[j]->element[BUSY_VALUE]);
        if (votes > summary.holder_votes) {
            summary.holder = fields[BUSY_VALUE];
            summary.holder_votes = votes;
        }
        summary.max_remaining_ms =
            max_i64(summary.max_remaining_ms, fields[BUSY_REMAINING_MS]->integer);
        summary.max_position = max_i64(summary.max_position, fields[BUSY_POSITION]->integer);
    }
    return summary;
}

static void fill_busy_info(const struct attempt *attempt, struct lock_busy_info *ret) {
    const struct backend *backend = attempt->conn->backend;
    struct busy_summary busy = summarize_busy_replies(attempt);
    bool foreign = busy.holder && !resp_value_is_lock(busy.holder->str, busy.holder->len);

    *ret =
        (struct lock_busy_info){.wake_fd = -1, .queued = attempt->queued_count >= backend->quorum};
    ret->foreign = foreign;
    if (busy.holder && !foreign)
        snprintf(ret->holder, sizeof ret->holder, "%s", busy.holder->str + RESP_VALUE_INFO_OFFSET);

    int64_t stagger_ms = min_i64(busy.max_position, STAGGER_POSITIONS_MAX) * STAGGER_MS;
    if (attempt->granted_count) {
        /* Competing clients split the votes. A random delay lets one of them win next time. */
        int64_t doublings = min_i64(attempt->number, SPLIT_RETRY_DOUBLINGS_MAX);
        ret->retry_after_ms = random_between(SPLIT_RETRY_MIN_MS, SPLIT_RETRY_BASE_MS << doublings);
    } else if (ret->queued && !redlock_blocks_quorum(backend, busy.holder_votes)) {
        ret->retry_after_ms = NO_HOLDER_RETRY_MS + stagger_ms;
    } else if (ret->queued && !foreign) {
        ret->retry_after_ms =
            min_i64(busy.max_remaining_ms, QUEUED_RETRY_MAX_MS) + EXPIRY_SLACK_MS + stagger_ms;
    } else if (busy.max_remaining_ms < POLL_INTERVAL_MS) {
        ret->retry_after_ms = busy.max_remaining_ms + EXPIRY_SLACK_MS;
    } else {
        ret->retry_after_ms = POLL_INTERVAL_MS;
    }
}

static enum op_result run_attempt(struct attempt *attempt, struct deadline deadline,
                                  struct lock_grant *ret, struct lock_busy_info *ret_busy,
                                  pawl_error *error) {
    struct backend_conn *conn = attempt->conn;
    const struct deadline no_wait = {.at_ns = 0, .cancel_fd = deadline.cancel_fd};
    int quorum = conn->backend->quorum;

    request_proposals(attempt, deadline);
    bool cancelled = redlock_check_cancelled(conn, error);
    if (!attempt->token && !cancelled && attempt->granted_count >= quorum)
        commit_highest_proposal(attempt, deadline);

    if (attempt->token) {
        if (fill_grant(attempt, ret, error) != OP_OK) {
            roll_back(attempt, no_wait);
            return OP_INDETERMINATE;
        }
        remember_token(conn->backend, attempt->token);
        return OP_OK;
    }

    /* Build the error first, because the rollback overwrites the errors of the nodes. */
    int votes = attempt->granted_count + attempt->busy_count;
    if (!cancelled && (votes < quorum || attempt->epoch_changed))
        redlock_report_no_quorum(conn, votes, error);

    node_set outdated = find_outdated(attempt);
    roll_back(attempt, cancelled ? no_wait : deadline);
    if (outdated) recovery_update_epoch(conn, outdated);

    if (attempt->epoch_changed || cancelled) return OP_INDETERMINATE;
    if (votes >= quorum) {
        fill_busy_info(attempt, ret_busy);
        return OP_REJECTED;
    }
    attempt->epoch_changed = outdated != 0;
    return find_possible_grants(attempt) ? OP_INDETERMINATE : OP_FAILED;
}

static void prepare_attempt(struct attempt *attempt) {
    const struct backend *backend = attempt->conn->backend;
    struct lock_request *request = attempt->request;
    int64_t now_ms = clock_wall_us() / 1000;

    attempt->number = redlock_attempt_number(request);
    if (attempt->queue && !redlock_queued_at_ms(request))
        redlock_set_request_state(request, attempt->number, (uint64_t)now_ms);

    keys_for_lock(backend, request, &attempt->keys);
    keys_format_member(backend, request, attempt->member);
    keys_format_owner(backend, request, attempt->number, attempt->value);
    snprintf(attempt->value + RESP_OWNER_LEN, sizeof attempt->value - RESP_OWNER_LEN, "%0*lld%s",
             RESP_TIME_LEN, (long long)now_ms, request->holder_info ? request->holder_info : "");
}

enum op_result redlock_acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                               struct deadline deadline, struct lock_grant *ret,
                               struct lock_busy_info *ret_busy, pawl_error *error) {
    enum op_result result = OP_INDETERMINATE;
    pawl_error last_error = PAWL_ERROR_INIT;

    redlock_set_action(conn, "acquire", request->name);
    recovery_run(conn, deadline);

    for (int n = 0; n < EPOCH_ATTEMPTS_MAX; n++) {
        struct attempt attempt = {.conn = conn, .request = request, .queue = queue};
        prepare_attempt(&attempt);
        result = run_attempt(&attempt, deadline, ret, ret_busy, &last_error);
        fanout_free_replies(attempt.busy_replies);

        if (result == OP_OK && *conn->warning) {
            error_set(error, PAWL_OK, NULL, "%s", conn->warning);
            *conn->warning = 0;
        }
        if (result == OP_OK || result == OP_REJECTED) return result;
        if (!attempt.epoch_changed || clock_now_ns() >= deadline.at_ns) break;

        for (int i = 0; i < conn->backend->node_count; i++)
            epoch_adopt(conn, conn->nodes[i].epoch);
    }
    error_copy(error, &last_error);
    return result;
}
