/* Queues requests, assigns them to connections, and replaces connections that fail.
 *
 * A request waits in the queue of its class until the dispatcher, a task, has found a connection
 * for it (route.h). There it becomes a call. The result goes to the request's `complete` function,
 * and the task of its owner runs next. The pool never repeats a request, because only the owner
 * knows whether that is safe.
 *
 * A connection with calls in flight has exactly one driver, the thread that does its I/O. If the
 * request has a blocked caller and a connection is idle, that caller becomes the driver. It writes,
 * polls and reads by itself, so an uncontended lock needs no thread switch. The worker drives all
 * other connections, and pipelines their calls. A caller that stops waiting hands its connection
 * to the worker, which then receives the late reply.
 *
 * Silence does not show whether a connection is dead or the service is slow. Closing at a fixed
 * timeout would make a slow service unusable, because every retry would be cut off too. Never
 * closing would hang on a connection that a NAT has forgotten. The pool therefore closes a silent
 * connection only when a later request has overtaken it, and sends a probe to provide such a
 * request. With a ttl of 15 s and a short round-trip time:
 *
 *     0 s   An acquire is sent on connection A. No reply arrives.
 *     1 s   New requests avoid A.
 *     3 s   A is stalled. The probe opens connection B.
 *           If B replies, A is dead. It closes, and the acquire completes as indeterminate.
 *           If B is silent too, the service is slow or down, and A stays open.
 *     15 s  A closes in any case.
 *
 * If A had been idle for 30 s, it is already stalled after 500 ms.
 *
 * Three kinds of connection follow other rules. A renewal is repeated elsewhere (renew.h), so its
 * connection stays open until the lease's deadline. A session that holds locks stays open until
 * session_deadline_ns. A connection whose callers have all given up closes after 250 ms.
 *
 * A connect normally has 5 s. But a database that has scaled to zero can need longer. A connect
 * therefore has the URL's connect timeout, or 20 s until the client has connected once. It may
 * also be dead, so after 5 s another one starts beside it, and ends it by succeeding
 * first. A caller's own timeout limits all this. A caller without one has only the default deadline
 * of 5 s. Its request has `connect_ms`, and its owner postpones that deadline during a slow connect
 * or a slow lookup (pool_extend_ns). The deadlines of leases and sessions never move. */
#ifndef PAWL_CORE_POOL_H
#define PAWL_CORE_POOL_H
#include "core/route.h"
#include "core/rtt.h"

struct pool {
    const struct service *service;
    struct scheduler *scheduler;
    size_t n_queued; /* includes requests that are bound to a connection */
    struct task dispatcher;
    struct request_queue queues[N_CLASSES];
    struct routes routes;
    struct rtt rtt;
    int64_t progress_ns;         /* when a call or a connect last succeeded */
    int64_t connected_ns;        /* when a connect that may be slow last succeeded, or 0 */
    int64_t reply_ns[N_CLASSES]; /* when the service last replied to each class */
    int64_t answered_ns;         /* the latest send time of a request that got a reply */
    struct request probe;        /* tests whether a new connection is faster than a stalled one */
    int64_t probe_started_ns;
    uint64_t worker_pass;
    bool closed;
};

/* Returns false if memory is exhausted. */
bool pool_init(struct pool *pool, const struct service *service, struct scheduler *scheduler);

/* Fails all requests and closes the connections. A connection that an application thread is using
 * closes when that thread returns it. For the worker; unlocks the mutex. */
void pool_close(struct pool *pool);
void pool_close_after_fork(struct pool *pool);

/* --- requests --- */

/* Queues an idle request. Its completion never runs inside this function. */
void pool_submit(struct pool *pool, struct request *request);

/* Makes a queued request idle, without a completion. Does nothing in other states. */
void pool_withdraw(struct pool *pool, struct request *request);

/* Notes that no caller waits for a request in flight. It still completes, but a connection that has
 * only such requests is replaced sooner. Does nothing in other states. */
void pool_abandon(struct pool *pool, struct request *request);

/* Returns when the owner should give up a request. This is slightly after `deadline_ns` if a more
 * specific error is about to arrive. */
int64_t pool_give_up_ns(const struct pool *pool, const struct request *request, int64_t deadline_ns,
                        int64_t now_ns);
void pool_explain_timeout(const struct pool *pool, const struct request *request,
                          pawl_error *error);

/* Returns the time for one connect, unless a request limits it. */
int64_t pool_connect_timeout_ns(const struct pool *pool);

/* Returns the deadline to which a slow connect or lookup entitles a caller that has waited since
 * `since_ns`, or 0. Ask again when that deadline has come. */
int64_t pool_extend_ns(const struct pool *pool, int64_t since_ns, int connect_ms, int64_t now_ns);

/* Directs further renewals away from connections that have made no progress after `since_ns`. */
void pool_avoid_silent(struct pool *pool, int64_t since_ns);

/* --- pins --- */

/* With `exclusive`, the connection accepts only requests that name it, and is not polled. */
void pool_pin(struct pool *pool, struct pin *pin, struct conn *conn, bool exclusive);
void pool_unpin(struct pool *pool, struct pin *pin);

/* Ends an exclusive pin whose owner has used the connection directly. Unlocks the mutex. */
void pool_return(struct pool *pool, struct pin *pin, bool broken);

/* Makes the driver close the connection. */
void pool_discard(struct pool *pool, struct conn *conn);

/* --- driving connections --- */

/* Returns when to call pool_drive, unless a descriptor of conn->wait_set becomes ready earlier. */
int64_t pool_drive_at_ns(const struct pool *pool, const struct conn *conn);

/* Does the pending I/O and runs completions. Unlocks the mutex. If no call remains, the thread is
 * no longer the driver, and `conn` may have been freed. */
void pool_drive(struct pool *pool, struct conn *conn, int64_t now_ns);

/* Passes a caller's connection, with its call in flight, to the worker. May unlock the mutex. */
void pool_hand_over(struct pool *pool, struct conn *conn);

/* Finishes connects, sends pings and drives the worker's connections once. Unlocks the mutex. */
void pool_run(struct pool *pool);
int64_t pool_next_ns(const struct pool *pool);
#endif
