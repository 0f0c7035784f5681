/* Evaluates the replies of acquire.lua. */
#ifndef PAWL_BACKENDS_REDLOCK_VOTES_H
#define PAWL_BACKENDS_REDLOCK_VOTES_H
#include "backends/redlock/redlock.h"

struct votes {
    const struct backend *backend;
    node_set granted;
    node_set busy;
    node_set queued;
    uint64_t tokens[NODES_MAX]; /* the proposal, or the counter of a busy instance */
    int64_t remaining_ms[NODES_MAX];
    redisReply *busy_replies[NODES_MAX];
};

/* Returns false if the reply is not a vote. May take ownership of it and set *reply to NULL. */
bool votes_record(struct votes *votes, int node, redisReply **reply, int64_t ttl_ms);
void votes_record_grant(struct votes *votes, int node, uint64_t token, int64_t remaining_ms);

/* Returns the proposal of a quorum, or otherwise the highest proposal. */
uint64_t votes_choose_token(const struct votes *votes);

/* Returns the instances that have proposed or committed the token. */
node_set votes_supporters(const struct votes *votes, uint64_t token);
bool votes_have_quorum(const struct votes *votes, uint64_t token);

/* Returns the instances that would renew the lock, because their proposal is not higher. */
node_set votes_confirming(const struct votes *votes, uint64_t token);

/* Returns the longest time for which a quorum still has the lock with this token. */
int64_t votes_remaining_ms(const struct votes *votes, uint64_t token);

/* Returns the RESP_OWNER_LEN characters of the owner that made an instance busy, or NULL. */
const char *votes_busy_owner(const struct votes *votes, int node);

/* Describes the holder, and chooses the time of the next attempt. */
void votes_fill_busy_info(const struct votes *votes, unsigned attempt, struct lock_busy_info *ret);
#endif
