/* Sends one request to several instances in parallel.
 *
 * The caller reads replies until it knows the result. After a quorum has replied, the other
 * instances get a short timeout. An instance that exceeds it is marked as slow, and delays no
 * further requests until it has caught up. */
#ifndef PAWL_BACKENDS_REDLOCK_FANOUT_H
#define PAWL_BACKENDS_REDLOCK_FANOUT_H
#include "backends/redlock/redlock.h"

#define DECIMAL_SIZE 24

/* The request and its arguments must stay valid until the last call of fanout_next. */
struct fanout_request {
    const struct resp_script *script; /* NULL for an ordinary command */
    struct resp_args args;
    int key_count;
    bool has_epoch;
};

#define FANOUT_SCRIPT(name, keys)                                                                  \
    { .script = &(name), .key_count = (keys), .args.n = SCRIPT_HEADER_ARGS }

/* Appends the connection's epoch as an argument. */
void fanout_add_epoch(struct fanout_request *request, const struct backend_conn *conn);

/* Formats `value` in `buffer` and appends it as an argument. */
void fanout_add_number(struct fanout_request *request, uint64_t value, char buffer[DECIMAL_SIZE]);

/* Returns a deadline after 1/parts of the remaining time, which leaves time for later requests. */
struct deadline fanout_split_deadline(struct deadline deadline, int parts);

/* Returns the deadline, shortened to at most `limit_ms` from now. */
struct deadline fanout_limit_deadline(struct deadline deadline, int64_t limit_ms);

/* Sends the request and marks all earlier replies as stale. `ttl_ms` is the lock's TTL, or 0. */
void fanout_start(struct backend_conn *conn, struct fanout_request *request, node_set targets,
                  int64_t ttl_ms, struct deadline deadline);

/* Returns the next reply, which the caller frees, and the index of its instance. Returns NULL when
 * all remaining instances have failed or timed out, or when the request is cancelled. */
redisReply *fanout_next(struct backend_conn *conn, int *ret_index);

/* Updates the voting state of instance i. Returns true if check_voter.lua refused the request. If
 * the instance is in a newer epoch, sets the optional *ret_newer_epoch to true. */
bool fanout_check_abstention(struct backend_conn *conn, int i, const redisReply *reply,
                             bool *ret_newer_epoch);

void fanout_free_replies(redisReply *replies[NODES_MAX]);
#endif
