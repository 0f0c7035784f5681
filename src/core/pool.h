/* Queues requests, assigns them to connections, and replaces connections that fail.
 *
 * If a request has a blocked caller and a connection is idle, that caller drives the connection.
 * All other requests are pipelined on connections that the worker drives. route.c has the rules. */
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
    int64_t reply_ns[N_CLASSES]; /* when the service last replied to each class */
    int64_t answered_ns;         /* the latest send time of a request that got a reply */
    struct request probe;        /* tests whether a new connection is faster than a stalled one */
    int64_t probe_started_ns;
    uint64_t last_conn_id;
    uint64_t worker_pass;
    int hangup_fd; /* a set of the session sockets, or -1 */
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
void pool_drive(struct pool *pool, struct conn *conn);

/* Passes a caller's connection, with its call in flight, to the worker. May unlock the mutex. */
void pool_hand_over(struct pool *pool, struct conn *conn);

/* Finishes connects, sends pings and drives the worker's connections once. Unlocks the mutex. */
void pool_run(struct pool *pool);
int64_t pool_next_ns(const struct pool *pool);
void pool_read_hangups(struct pool *pool);
#endif
