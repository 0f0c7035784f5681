#include "backends/redlock/votes.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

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
enum { BUSY_COUNTER, BUSY_REMAINING_MS, BUSY_POSITION, BUSY_VALUE };

void votes_record_grant(struct votes *votes, int node, uint64_t token, int64_t remaining_ms) {
    votes->granted |= node_set_of(node);
    votes->tokens[node] = token;
    votes->remaining_ms[node] = remaining_ms;
}

bool votes_record(struct votes *votes, int node, redisReply **reply, int64_t ttl_ms) {
    if (redlock_reply_code(*reply) == REPLY_GRANTED) {
        char *end;
        uint64_t token = strtoull((*reply)->str + 1, &end, 10);
        if (token == 0 || token > TOKEN_MAX || (*end && *end != ' ')) return false;

        votes_record_grant(votes, node, token, *end == ' ' ? strtoll(end, NULL, 10) : ttl_ms);
        return true;
    }
    if (!resp_is_array_of(*reply, "niis")) return false;

    redisReply **fields = (*reply)->element;
    votes->busy |= node_set_of(node);
    if (fields[BUSY_POSITION]->integer >= 0) votes->queued |= node_set_of(node);
    votes->tokens[node] = strtoull(fields[BUSY_COUNTER]->str, NULL, 10);
    votes->busy_replies[node] = *reply;
    *reply = NULL;
    return true;
}

node_set votes_supporters(const struct votes *votes, uint64_t token) {
    node_set supporters = 0;
    for (int i = 0; i < votes->backend->node_count; i++)
        if (node_set_has(votes->granted, i) && votes->tokens[i] == token)
            supporters |= node_set_of(i);
    return supporters;
}

bool votes_have_quorum(const struct votes *votes, uint64_t token) {
    return node_set_count(votes_supporters(votes, token)) >= votes->backend->quorum;
}

node_set votes_confirming(const struct votes *votes, uint64_t token) {
    node_set confirming = 0;
    for (int i = 0; i < votes->backend->node_count; i++)
        if (votes->tokens[i] <= token) confirming |= node_set_of(i);
    return confirming & votes->granted;
}

uint64_t votes_choose_token(const struct votes *votes) {
    uint64_t highest = 0;
    for (int i = 0; i < votes->backend->node_count; i++) {
        if (!node_set_has(votes->granted, i)) continue;
        if (votes_have_quorum(votes, votes->tokens[i])) return votes->tokens[i];
        if (votes->tokens[i] > highest) highest = votes->tokens[i];
    }
    return highest;
}

int64_t votes_remaining_ms(const struct votes *votes, uint64_t token) {
    const struct backend *backend = votes->backend;
    node_set supporters = votes_supporters(votes, token);
    int64_t longest_ms = 0;

    for (int i = 0; i < backend->node_count; i++) {
        if (!node_set_has(supporters, i)) continue;

        int64_t candidate_ms = votes->remaining_ms[i];
        int count = 0;
        for (int j = 0; j < backend->node_count; j++)
            count += node_set_has(supporters, j) && votes->remaining_ms[j] >= candidate_ms;
        if (count >= backend->quorum) longest_ms = max_i64(longest_ms, candidate_ms);
    }
    return longest_ms;
}

/* Compares two lock values. All attempts of one request count as the same holder. */
static bool is_same_holder(const redisReply *left, const redisReply *right) {
    if (left->len < RESP_GRANT_LEN || right->len < RESP_GRANT_LEN)
        return strcmp(left->str, right->str) == 0;
    return memcmp(left->str + RESP_VALUE_OWNER_OFFSET, right->str + RESP_VALUE_OWNER_OFFSET,
                  OWNER_PREFIX_LEN) == 0;
}

const char *votes_busy_owner(const struct votes *votes, int node) {
    if (!votes->busy_replies[node]) return NULL;

    const redisReply *value = votes->busy_replies[node]->element[BUSY_VALUE];
    return value->len < RESP_GRANT_LEN ? NULL : value->str + RESP_VALUE_OWNER_OFFSET;
}

struct busy_summary {
    const redisReply *holder; /* the most frequent lock value, or NULL */
    int holder_votes;
    int64_t max_remaining_ms;
    int64_t max_position;
};

static struct busy_summary summarize_busy_replies(const struct votes *votes) {
    redisReply *const *replies = votes->busy_replies;
    int node_count = votes->backend->node_count;
    struct busy_summary summary = {.max_position = -1};

    for (int i = 0; i < node_count; i++) {
        if (!replies[i]) continue;

        redisReply **fields = replies[i]->element;
        int count = 0;
        for (int j = 0; j < node_count; j++)
            count +=
                replies[j] && is_same_holder(fields[BUSY_VALUE], replies[j]->element[BUSY_VALUE]);
        if (count > summary.holder_votes) {
            summary.holder = fields[BUSY_VALUE];
            summary.holder_votes = count;
        }
        summary.max_remaining_ms =
            max_i64(summary.max_remaining_ms, fields[BUSY_REMAINING_MS]->integer);
        summary.max_position = max_i64(summary.max_position, fields[BUSY_POSITION]->integer);
    }
    return summary;
}

void votes_fill_busy_info(const struct votes *votes, unsigned attempt, struct lock_busy_info *ret) {
    const struct backend *backend = votes->backend;
    struct busy_summary busy = summarize_busy_replies(votes);
    bool foreign = busy.holder && !resp_value_is_lock(busy.holder->str, busy.holder->len);

    *ret = (struct lock_busy_info){.wake_fd = -1,
                                   .queued = node_set_count(votes->queued) >= backend->quorum};
    if (busy.holder && !foreign)
        snprintf(ret->holder, sizeof ret->holder, "%s", busy.holder->str + RESP_VALUE_INFO_OFFSET);

    int64_t stagger_ms = min_i64(busy.max_position, STAGGER_POSITIONS_MAX) * STAGGER_MS;
    if (votes->granted) {
        /* Competing clients split the votes. A random delay lets one of them win next time. */
        ret->tie = !redlock_blocks_quorum(backend, busy.holder_votes);
        int64_t doublings = min_i64(attempt, SPLIT_RETRY_DOUBLINGS_MAX);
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
