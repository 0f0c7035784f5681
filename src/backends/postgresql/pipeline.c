#include "backends/postgresql/pipeline.h"
#include "backends/postgresql/cancel.h"
#include "backends/postgresql/errors.h"
#include "backends/postgresql/postgresql.h"
#include "os/clock.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_TOKEN_BATCHES 4
#define MIN_STALL_MS 250
#define MAX_STALL_MS 1000
#define FRESH_REPLY_MS 10 /* after a slower reply, check that the session is still alive */

_Static_assert(STATEMENT_COUNT <= 32, "each statement needs a bit in pg_pipeline.prepared");

static struct pg_query *first_query(const struct pg_query_list *list) {
    return list_first(&list->queries);
}

static void move_query(struct pg_query *query, struct pg_query_list *from,
                       struct pg_query_list *to) {
    list_remove(&from->queries, query, link);
    list_append(&to->queries, query, link);
}

static bool issues_token(const struct pg_query *query) {
    if (query->sql) return false;
    return query->statement == STATEMENT_TRY || query->statement == STATEMENT_TRY_SHARED ||
           query->statement == STATEMENT_COMMIT_TOKEN;
}

/* --- failures --- */

void pg_pipeline_fail(struct backend_conn *conn, const char *reason) {
    if (pg_is_broken(conn)) return;
    error_set(&conn->failure, PAWL_EUNREACHABLE, conn->node, "%s: %s", conn->node, reason);
}

void pg_pipeline_refuse_reply(struct backend_conn *conn) {
    pg_pipeline_fail(conn, "the server sent an unexpected reply; check that it is PostgreSQL, and "
                           "that schema pawl is as pawl init creates it");
}

static void fail_with_libpq_error(struct backend_conn *conn, const char *summary) {
    if (pg_is_broken(conn)) return;

    char reason[300];
    pg_error_last_message(conn->pq, reason, sizeof reason);
    error_set(&conn->failure, PAWL_EUNREACHABLE, conn->node, "%s: %s: %s", conn->node, summary,
              *reason ? reason : "the connection was closed");
}

bool pg_query_succeeded(const struct pg_query *query) {
    ExecStatusType status = PQresultStatus(query->result);
    return status == PGRES_TUPLES_OK || status == PGRES_COMMAND_OK || status == PGRES_EMPTY_QUERY;
}

bool pg_query_was_skipped(const struct pg_query *query) {
    return PQresultStatus(query->result) == PGRES_PIPELINE_ABORTED;
}

bool pg_query_was_cancelled(const struct pg_query *query) {
    return pg_error_has_state(query->result, SQLSTATE_QUERY_CANCELED);
}

bool pg_query_repeat_if_aborted(struct backend_conn *conn, struct pg_query *query) {
    if (!pg_query_was_skipped(query) && !pg_query_was_cancelled(query)) return false;

    pg_pipeline_submit(conn, query);
    return true;
}

/* --- cancelling --- */

/* Returns when something that starts now counts as stalled. */
static int64_t stall_time(const struct backend_conn *conn, int64_t now) {
    int64_t stall_ms = max_i64(conn->backend->ttl_ms / 10, MIN_STALL_MS);
    return clock_after_ms(now, min_i64(stall_ms, MAX_STALL_MS));
}

static int64_t next_cancel_time(const struct backend_conn *conn) {
    const struct pg_query *oldest = first_query(&conn->pipeline.sent);
    if (!oldest || conn->pipeline.cancel) return INT64_MAX;

    bool endangers_no_lock = issues_token(oldest) && pg_held_is_empty(&conn->held);
    return endangers_no_lock ? INT64_MAX : oldest->cancel_at_ns;
}

void pg_pipeline_interrupt(struct backend_conn *conn) {
    struct pg_query *oldest = first_query(&conn->pipeline.sent);
    if (oldest) oldest->cancel_at_ns = 0;
}

void pg_pipeline_detach_cancel(struct backend_conn *conn) {
    pg_cancel_free(conn->pipeline.cancel);
    conn->pipeline.cancel = NULL;
    conn->pipeline.resume_ns = 0;
}

static void check_cancel_progress(struct backend_conn *conn) {
    struct pg_pipeline *pipeline = &conn->pipeline;
    if (!pipeline->cancel) return;

    if (clock_now_ns() >= pipeline->resume_ns) pipeline->resume_ns = 0;
    if (pg_cancel_is_done(pipeline->cancel)) pg_pipeline_detach_cancel(conn);
}

static void cancel_if_due(struct backend_conn *conn) {
    struct pg_pipeline *pipeline = &conn->pipeline;
    int64_t due_ns = next_cancel_time(conn);
    if (due_ns == INT64_MAX || clock_now_ns() < due_ns) return;

    /* The server ignores a cancellation that overtakes its statement, so plan another one. */
    int64_t retry_ns = stall_time(conn, clock_now_ns());
    first_query(&pipeline->sent)->cancel_at_ns = retry_ns;
    assert(!pipeline->cancel);
    pipeline->cancel = pg_cancel_start(conn->pq);
    if (pipeline->cancel) pipeline->resume_ns = retry_ns;
}

/* --- sending --- */

void pg_pipeline_submit(struct backend_conn *conn, struct pg_query *query) {
    struct pg_pipeline *pipeline = &conn->pipeline;
    PQclear(query->result);
    query->result = NULL;
    query->has_committed = false;

    struct pg_query_list *list = issues_token(query) ? &pipeline->unsent_tokens : &pipeline->unsent;
    list_append(&list->queries, query, link);
}

static bool send_sql(struct backend_conn *conn, const struct pg_query *query) {
    char *sql = NULL;
    if (!PQexitPipelineMode(conn->pq) || asprintf(&sql, PRIMARY_HINT "%s", query->sql) < 0)
        return false;

    bool sent;
    if (query->n_values == 0)
        sent = PQsendQuery(conn->pq, sql);
    else
        sent =
            PQsendQueryParams(conn->pq, sql, query->n_values, NULL, query->values, NULL, NULL, 0);
    free(sql);
    return sent;
}

/* Prepares the statement on first use, in the same round trip. */
static bool send_prepared(struct backend_conn *conn, struct pg_query *query, int n,
                          const char *const values[]) {
    struct pg_pipeline *pipeline = &conn->pipeline;
    const char *sql = conn->sql[query->statement];
    unsigned bit = 1u << query->statement;

    /* A preparation in flight can still fail, and would take this query with it. So the query
     * carries its own text. */
    if (pipeline->preparing & bit)
        return PQsendQueryParams(conn->pq, sql, n, NULL, values, NULL, NULL, 0);

    char name[16];
    snprintf(name, sizeof name, STATEMENT_NAME_FORMAT, (int)query->statement);
    if (!(pipeline->prepared & bit)) {
        if (!PQsendPrepare(conn->pq, name, sql, 0, NULL)) return false;
        pipeline->preparing |= bit;
        query->preparing = true;
    }
    return PQsendQueryPrepared(conn->pq, name, n, values, NULL, NULL, 0);
}

static bool send_statement(struct backend_conn *conn, struct pg_query *query) {
    struct key key;
    const char *values[3] = {NULL};
    int n = 0;
    if (query->request) {
        if (!pg_request_key(conn, query->request, &key, NULL)) return false;
        for (; n < key.count; n++)
            values[n] = key.values[n];
    }
    if (query->argument) values[n++] = query->argument;

    if (!PQenterPipelineMode(conn->pq) || !send_prepared(conn, query, n, values)) return false;
    return !query->ends_batch || PQpipelineSync(conn->pq);
}

/* Outside pipeline mode, only one query can be in flight. */
static bool can_send(const struct backend_conn *conn, const struct pg_query *query) {
    const struct pg_query *oldest = first_query(&conn->pipeline.sent);
    return !pg_is_broken(conn) && (!oldest || (!oldest->sql && !query->sql));
}

static void send_list(struct backend_conn *conn, struct pg_query_list *list) {
    struct pg_pipeline *pipeline = &conn->pipeline;
    for (struct pg_query *query; (query = first_query(list)) && can_send(conn, query);) {
        const struct pg_query *next = list_next(query, link);
        query->ends_batch = query->sql || query->alone || !next || next->sql || next->alone;
        query->sent_ns = clock_now_ns();
        query->cancel_at_ns = issues_token(query) ? stall_time(conn, query->sent_ns) : INT64_MAX;
        if (issues_token(query) && query->ends_batch) pipeline->token_batches++;
        move_query(query, list, &pipeline->sent);

        bool sent = query->sql ? send_sql(conn, query) : send_statement(conn, query);
        if (!sent) fail_with_libpq_error(conn, "cannot send the request");
    }
}

static void send_queries(struct backend_conn *conn) {
    struct pg_pipeline *pipeline = &conn->pipeline;
    if (pipeline->resume_ns == 0) {
        send_list(conn, &pipeline->unsent);
        if (pipeline->token_batches < MAX_TOKEN_BATCHES) send_list(conn, &pipeline->unsent_tokens);
    }

    int unsent = PQflush(conn->pq);
    pipeline->output_pending = unsent > 0;
    if (unsent < 0) fail_with_libpq_error(conn, "cannot send the request");
}

/* --- receiving --- */

/* Returns the query that the next result belongs to, or NULL if the end of the batch is next. */
static struct pg_query *query_being_read(const struct pg_pipeline *pipeline) {
    if (!pipeline->last_read) return first_query(&pipeline->sent);
    return pipeline->last_read->ends_batch ? NULL : list_next(pipeline->last_read, link);
}

static bool has_shape(const PGresult *result, const char *shape) {
    int n_rows = PQntuples(result);
    int n_columns = PQnfields(result);
    if (!shape_admits_size(shape, (size_t)n_rows, (size_t)n_columns)) return false;

    for (int row = 0; row < n_rows; row++) {
        for (int column = 0; column < n_columns; column++) {
            bool is_null = PQgetisnull(result, row, column);
            const char *value = is_null ? NULL : PQgetvalue(result, row, column);
            if (!shape_admits_value(shape, (size_t)column, value)) return false;
        }
    }
    return true;
}

static bool has_valid_reply(const struct backend_conn *conn, const struct pg_query *query) {
    if (!pg_query_succeeded(query)) return query->result && conn->pipeline.rolled_back;

    const char *shape =
        query->sql ? query->shape : pg_statement_shape(conn->backend, query->statement);
    return shape == SHAPE_IGNORED || has_shape(query->result, shape);
}

static bool batch_has_valid_replies(const struct backend_conn *conn) {
    const struct pg_query *query = first_query(&conn->pipeline.sent);
    for (; has_valid_reply(conn, query); query = list_next(query, link))
        if (query->ends_batch) return true;
    return false;
}

static void end_batch(struct backend_conn *conn) {
    if (!batch_has_valid_replies(conn)) {
        pg_pipeline_refuse_reply(conn);
        return;
    }

    struct pg_pipeline *pipeline = &conn->pipeline;
    struct pg_query *query;
    do {
        query = first_query(&pipeline->sent);
        query->rolled_back = pipeline->rolled_back;
        query->interrupted = pipeline->interrupted;
        move_query(query, &pipeline->sent, &pipeline->answered);
    } while (!query->ends_batch);

    if (issues_token(query)) pipeline->token_batches--;
    assert(pipeline->token_batches >= 0);
    pipeline->last_read = NULL;
    pipeline->rolled_back = false;
    pipeline->interrupted = false;
}

static void end_command(struct backend_conn *conn, struct pg_query *query) {
    struct pg_pipeline *pipeline = &conn->pipeline;
    if (query->sql) {
        end_batch(conn);
    } else if (query->preparing) {
        query->preparing = false;
        pipeline->preparing &= ~(1u << query->statement);
        if (pg_query_succeeded(query)) pipeline->prepared |= 1u << query->statement;
    } else {
        pipeline->last_read = query;
    }
}

static bool supersedes(const PGresult *result, const struct pg_query *query) {
    if (!query->result) return true;
    return pg_query_succeeded(query) && PQresultStatus(result) != PGRES_COMMAND_OK;
}

/* `query` is NULL for an error during the commit. */
static void store_result(struct backend_conn *conn, struct pg_query *query, PGresult *result) {
    ExecStatusType status = PQresultStatus(result);

    /* libpq would return the start of a COPY again and again. */
    if (status == PGRES_COPY_IN || status == PGRES_COPY_OUT || status == PGRES_COPY_BOTH)
        pg_pipeline_refuse_reply(conn);

    if (status == PGRES_FATAL_ERROR) {
        conn->pipeline.rolled_back = true;
        conn->pipeline.interrupted = pg_error_has_state(result, SQLSTATE_QUERY_CANCELED);
        pg_error_check_session(result, conn->node, &conn->failure);
    }

    if (query && query->sql && strcmp(PQcmdStatus(result), "COMMIT") == 0)
        query->has_committed = true;
    if (!query || !supersedes(result, query)) {
        PQclear(result);
    } else {
        PQclear(query->result);
        query->result = result;
    }
}

/* Collects the results that libpq has buffered, and returns whether there were any. On an idle
 * connection, PQisBusy passes the server's reason for disconnecting to the notice receiver. */
static bool collect_results(struct backend_conn *conn) {
    struct pg_pipeline *pipeline = &conn->pipeline;
    bool found = false;
    int consecutive_nulls = 0;

    while (!pg_is_broken(conn) && !PQisBusy(conn->pq) && first_query(&pipeline->sent)) {
        struct pg_query *query = query_being_read(pipeline);
        PGresult *result = PQgetResult(conn->pq);
        consecutive_nulls = result ? 0 : consecutive_nulls + 1;
        found = true;

        if (PQresultStatus(result) == PGRES_PIPELINE_SYNC) {
            PQclear(result);
            end_batch(conn);
        } else if (result) {
            store_result(conn, query, result);
        } else if (query) {
            end_command(conn, query);
        }

        if (consecutive_nulls > 1 || PQstatus(conn->pq) != CONNECTION_OK)
            fail_with_libpq_error(conn, "cannot read the reply");
    }
    return found;
}

static bool must_read_again(const struct backend_conn *conn) {
    /* TLS can buffer input that poll does not report. */
    if (first_query(&conn->pipeline.sent) && PQsslInUse(conn->pq)) return true;

    /* If this process was paused, the session may have ended since the server sent this reply.
     * Another read finds that out before a grant is reported. */
    const struct pg_query *oldest = first_query(&conn->pipeline.answered);
    return oldest && clock_now_ns() - oldest->sent_ns > FRESH_REPLY_MS * NS_PER_MS;
}

static void read_input(struct backend_conn *conn) {
    do {
        if (!PQconsumeInput(conn->pq)) fail_with_libpq_error(conn, "cannot read the reply");
    } while (collect_results(conn) && must_read_again(conn));
}

static void run_handlers(struct backend_conn *conn) {
    struct pg_query_list *answered = &conn->pipeline.answered;
    for (struct pg_query *query; (query = first_query(answered));) {
        list_remove(&answered->queries, query, link);
        if (query->on_reply) query->on_reply(conn, query);
    }
}

/* --- operations --- */

enum conn_status pg_pipeline_flush(struct backend_conn *conn, pawl_error *error) {
    check_cancel_progress(conn);

    /* libpq also reads while it sends, if the socket is full. poller_wait would not report those
     * replies, so collect them here. */
    do {
        run_handlers(conn);
        send_queries(conn);
    } while (collect_results(conn));

    if (!pg_is_broken(conn)) return CONN_OK;
    error_copy(error, &conn->failure);
    return CONN_BROKEN;
}

enum conn_status pg_pipeline_process(struct backend_conn *conn, pawl_error *error) {
    read_input(conn);
    enum conn_status status = pg_pipeline_flush(conn, error);
    if (status == CONN_OK) cancel_if_due(conn);
    return status;
}

bool pg_pipeline_is_idle(const struct backend_conn *conn) {
    const struct pg_pipeline *pipeline = &conn->pipeline;
    return !first_query(&pipeline->sent) && !first_query(&pipeline->unsent) &&
           !first_query(&pipeline->unsent_tokens);
}

void pg_pipeline_wait_set(struct backend_conn *conn, struct wait_set *set) {
    const struct pg_pipeline *pipeline = &conn->pipeline;
    short events = pipeline->output_pending ? POLLER_READ | POLLER_WRITE : POLLER_READ;
    set->fds[set->n_fds++] = (struct poll_entry){.fd = PQsocket(conn->pq), .events = events};
    set->wake_at_ns = pg_is_broken(conn) ? 0 : next_cancel_time(conn);
    if (!pipeline->cancel || pg_pipeline_is_idle(conn)) return;

    int cancel_fd = pg_cancel_fd(pipeline->cancel);
    set->fds[set->n_fds++] = (struct poll_entry){.fd = cancel_fd, .events = POLLER_READ};
    if (pipeline->resume_ns) set->wake_at_ns = min_i64(set->wake_at_ns, pipeline->resume_ns);
}
