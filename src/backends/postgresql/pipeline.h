/* Sends queries and dispatches their replies without blocking.
 *
 * Many locks share one session, and each token must reach the disk before its lock counts as held.
 * One transaction per lock would make them wait for one flush after another. So lock statements use
 * libpq's pipeline mode. Those that are submitted together form a batch, which is one transaction,
 * and their tokens share one commit. Their handlers run after that commit, in the order of
 * execution. After an error the server skips the rest of the batch. The earlier statements keep
 * their effect, because neither session locks nor sequences are rolled back. For example:
 *
 *     try A   granted   the session holds A, but its token was not flushed; lock.c commits again
 *     try B   error     the call fails
 *     try C   skipped   lock.c submits it again
 *
 * A statement that issues a token can block, on the sequence or on a synchronous standby. It would
 * delay the pings that the session's other locks depend on. So such statements have their own
 * batches, few of those are in flight, and one that stalls is cancelled if the session holds locks.
 * A cancellation can arrive late (cancel.h), so the handler of every lock statement must expect
 * one.
 *
 * No handler sees a reply of the wrong shape. Such a reply leaves the session's locks unknown, so
 * it breaks the connection.
 *
 * A query moves from `unsent` or `unsent_tokens` to `sent`, and with its whole batch to `answered`.
 * It must stay valid until its handler runs or the connection is closed. */
#ifndef PAWL_BACKENDS_POSTGRESQL_PIPELINE_H
#define PAWL_BACKENDS_POSTGRESQL_PIPELINE_H
#include "backend.h"
#include "backends/postgresql/statement.h"
#include "base/shape.h"
#include <libpq-fe.h>

struct pg_query;
typedef void pg_reply_fn(struct backend_conn *conn, struct pg_query *query);

struct pg_query {
    /* Either a lock statement... */
    enum statement statement;
    const struct lock_request *request; /* supplies the key, or NULL if the statement has none */
    const char *argument;               /* a parameter after the key, or NULL */
    bool alone;                         /* needs a batch of its own */

    /* ...or SQL that runs outside pipeline mode. Without values, it can be a script. */
    const char *sql;
    const char *const *values;
    int n_values;
    const char *shape; /* of the last result that has columns; see base/shape.h */

    pg_reply_fn *on_reply; /* may be NULL, and may submit or free the query */

    /* The reply. */
    PGresult *result;   /* the first error, or else the last rows; the submitter clears it */
    bool rolled_back;   /* the batch did not commit */
    bool interrupted;   /* a cancellation caused that */
    bool has_committed; /* a script has run COMMIT, so a later error has not undone all of it */

    /* Private to pipeline.c. */
    LIST_LINK(pg_query) link;
    bool preparing;
    bool ends_batch;
    int64_t sent_ns;
    int64_t cancel_at_ns;
};

struct pg_query_list {
    LIST_OF(pg_query) queries;
};

struct pg_pipeline {
    struct pg_query_list unsent;
    struct pg_query_list unsent_tokens; /* statements that issue or commit a token */
    struct pg_query_list sent;
    struct pg_query_list answered;
    int token_batches; /* in flight */
    bool output_pending;

    /* The first batch in `sent`. */
    struct pg_query *last_read; /* the last query with a complete result, or NULL */
    bool rolled_back;
    bool interrupted;

    /* One bit for each enum statement. */
    unsigned preparing;
    unsigned prepared;

    struct pg_cancel *cancel; /* the cancellation in progress, or NULL */
    int64_t resume_ns;        /* until then, new queries wait for that cancellation */
};

/* Queues a query until the next flush, and clears its previous result. */
void pg_pipeline_submit(struct backend_conn *conn, struct pg_query *query);

/* These implement the operations of struct conn_ops. `error` may be NULL. */
enum conn_status pg_pipeline_flush(struct backend_conn *conn, pawl_error *error);
enum conn_status pg_pipeline_process(struct backend_conn *conn, pawl_error *error);
void pg_pipeline_wait_set(struct backend_conn *conn, struct wait_set *set);

bool pg_pipeline_is_idle(const struct backend_conn *conn);

/* Cancels the first batch in flight, repeatedly if necessary. */
void pg_pipeline_interrupt(struct backend_conn *conn);

/* Stops waiting for a cancellation in progress. */
void pg_pipeline_detach_cancel(struct backend_conn *conn);

/* Marks the connection as broken, unless it already is. */
void pg_pipeline_fail(struct backend_conn *conn, const char *reason);

/* Likewise, for a reply that the statement cannot have produced. */
void pg_pipeline_refuse_reply(struct backend_conn *conn);

bool pg_query_succeeded(const struct pg_query *query);

/* The server did not run the statement, because an earlier one in its batch failed. */
bool pg_query_was_skipped(const struct pg_query *query);

/* The statement was cancelled, and may or may not have taken effect. */
bool pg_query_was_cancelled(const struct pg_query *query);

/* Submits an idempotent statement again if it was skipped or cancelled. Returns whether it was. */
bool pg_query_repeat_if_aborted(struct backend_conn *conn, struct pg_query *query);
#endif
