/* Sends one request to several instances in parallel. Many fanouts can share a connection.
 *
 * The hard part is when to stop waiting. Waiting for every instance would let one stalled instance
 * delay every call. Stopping at the first quorum of replies would fail calls whose first replies
 * disagree. So a `reply` handler finishes the operation as soon as the votes decide it. Otherwise
 * the fanout ends when every target has replied or failed, at its deadline, or after a grace period
 * that starts with `required_replies` replies. An instance that exceeds the grace period is marked
 * as slow. It still receives every request, but gets no grace period until it has caught up. If too
 * few of the replies are votes, the fanout waits longer, even for a slow instance.
 *
 * For example, an acquire on three instances requires two replies:
 *
 *     0 ms     the request is sent to A, B and C
 *     1 ms     A grants the lock and B is busy; C could decide, so the grace period starts
 *     52 ms    C is marked as slow, and the `end` handler runs
 *     later    a request with the same two replies ends without waiting for C
 *
 * A link cannot take back a request, so the request can outlive its fanout. It is kept in a
 * reference-counted copy, which is sent again if a link breaks or an instance lacks the script.
 * Every request must therefore be safe to run twice. After its fanout has stopped, only a release
 * is sent again. */
#ifndef PAWL_BACKENDS_REDLOCK_FANOUT_H
#define PAWL_BACKENDS_REDLOCK_FANOUT_H
#include "backends/redlock/redlock.h"

#define DECIMAL_SIZE 24
#define ALL_REPLIES NODES_MAX /* as `required_replies`, this disables the grace period */

/* fanout_start copies the request and its arguments. */
struct fanout_request {
    const struct resp_script *script; /* NULL for an ordinary command */
    int key_count;
    /* For a script that returns the replies of check_voter.lua, its epoch. Otherwise NULL. */
    const char *epoch;
    struct resp_args args;
};

/* Each handler is optional. They run only in redlock_flush and redlock_process, and when the
 * connection closes. They may restart or free their fanout. */
struct fanout_handlers {
    /* To keep the reply, the handler sets *reply to NULL. */
    void (*reply)(void *data, int node, redisReply **reply);
    void (*end)(void *data);
};

void fanout_request_init(struct fanout_request *request, const struct resp_script *script,
                         int key_count);

/* Appends the epoch (recovery.h) in which an instance must be to vote on this request. An empty
 * string accepts any epoch. */
void fanout_add_epoch(struct fanout_request *request, const char *epoch);

/* Formats `value` in `buffer` and appends it as an argument. */
void fanout_add_number(struct fanout_request *request, uint64_t value, char buffer[DECIMAL_SIZE]);

/* Errors will start with "cannot ACTION 'LOCK_NAME'". The handlers receive `data`. */
void fanout_init(struct fanout *fanout, struct backend_conn *conn, const char *action,
                 const char *lock_name, void *data);

/* Like fanout_init, for the fanout that serves a call of the core. */
void fanout_init_call(struct fanout *fanout, struct backend_conn *conn, struct call *call,
                      const char *action, const struct lock_request *request, void *data);
void fanout_complete_call(struct call *call, enum op_result result);

/* Both stop the handlers, and fanout_destroy also frees the errors. The request is still sent. */
void fanout_stop(struct fanout *fanout);
void fanout_destroy(struct fanout *fanout);

/* Replaces the fanout's previous request. No handler runs before this function returns, even if
 * `targets` is empty or nothing could be sent. */
void fanout_start(struct fanout *fanout, const struct fanout_request *request, node_set targets,
                  int required_replies, const struct fanout_handlers *handlers);

/* Stops waiting for the instances outside `nodes`. */
void fanout_narrow(struct fanout *fanout, node_set nodes);

/* Passes the remaining replies to other handlers, without a time limit. For use after the call that
 * needed the fanout has completed. If no reply remains, the `end` handler runs at once. */
void fanout_continue_in_background(struct fanout *fanout, const struct fanout_handlers *handlers);

/* Runs the `end` handler at this time, without a request. */
void fanout_sleep(struct fanout *fanout, int64_t until_ns, const struct fanout_handlers *handlers);

/* Makes a sleeping fanout due. */
void fanout_wake(struct fanout *fanout);

/* Ends the fanouts that are due at `now`. With 0, ends those that wait for nothing. */
void fanout_run_timers(struct backend_conn *conn, int64_t now);

/* Lets the requests in flight wait at least until `until_ns`. */
void fanout_postpone_deadlines(struct backend_conn *conn, int64_t until_ns);

static inline node_set fanout_pending(const struct fanout *fanout) {
    return fanout->targets & ~(fanout->replied | fanout->failed);
}

/* Returns the place for the error of instance i, or NULL if out of memory. */
pawl_error *fanout_error(struct fanout *fanout, int i);

/* Stores an error reply or a malformed reply as the error of instance i. */
void fanout_record_bad_reply(struct fanout *fanout, int i, const redisReply *reply);

/* Returns true if check_voter.lua refused the request on instance i. */
static inline bool fanout_abstained(const struct fanout *fanout, int i) {
    return node_set_has(fanout->nonvoters | fanout->wrong_epoch, i);
}

void fanout_free_replies(redisReply *replies[NODES_MAX]);
#endif
