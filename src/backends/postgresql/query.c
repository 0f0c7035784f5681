/* Sends statements and reads their replies within a deadline, using libpq's non-blocking API. */
#include "backends/postgresql/errors.h"
#include "backends/postgresql/postgresql.h"
#include "os/clock.h"
#include <poll.h>
#include <stdio.h>
#include <string.h>

/* Sets the error for a failed connection and returns `status`. */
static enum op_result connection_error(const struct backend_conn *conn, const char *summary,
                                       enum op_result status, pawl_error *error) {
    char reason[sizeof conn->close_reason];
    if (*conn->close_reason)
        strcpy(reason, conn->close_reason);
    else
        pg_error_last_message(conn->pq, reason, sizeof reason);

    error_set(error, PAWL_EUNREACHABLE, conn->node, "%s: %s: %s", conn->node, summary,
              *reason ? reason : "the connection was closed");
    return status;
}

static enum op_result send_error(const struct backend_conn *conn, enum op_result status,
                                 pawl_error *error) {
    return connection_error(conn, "cannot send the request", status, error);
}

static enum op_result read_error(const struct backend_conn *conn, pawl_error *error) {
    return connection_error(conn, "cannot read the reply", OP_INDETERMINATE, error);
}

/* Sets the error for a timeout or a cancellation. `ready` is the result of clock_wait_fd. */
static enum op_result wait_error(const struct backend_conn *conn, int ready, pawl_error *error) {
    if (ready == -1)
        error_set(error, PAWL_ECANCELLED, conn->node, "cancelled while waiting for %s", conn->node);
    else
        error_set(error, PAWL_EUNREACHABLE, conn->node, "timed out waiting for a reply from %s",
                  conn->node);
    return OP_INDETERMINATE;
}

/* Also reads input while it waits. Otherwise both sides could block on full socket buffers. */
static enum op_result flush_output(struct backend_conn *conn, struct deadline deadline,
                                   pawl_error *error) {
    for (;;) {
        int unsent = PQflush(conn->pq);
        if (unsent == 0) return OP_OK;
        if (unsent < 0) return send_error(conn, OP_INDETERMINATE, error);

        int ready =
            clock_wait_fd(PQsocket(conn->pq), POLLIN | POLLOUT, deadline.at_ns, deadline.cancel_fd);
        if (ready != 1) return wait_error(conn, ready, error);
        if (!PQconsumeInput(conn->pq)) return send_error(conn, OP_INDETERMINATE, error);
    }
}

static enum op_result send_unprepared(struct backend_conn *conn, const char *sql, int n,
                                      const char *const values[], struct deadline deadline,
                                      pawl_error *error) {
    conn->pending = PENDING_QUERY;
    if (PQsendQueryParams(conn->pq, sql, n, NULL, values, NULL, NULL, 0))
        return flush_output(conn, deadline, error);
    conn->pending = PENDING_NONE;
    return send_error(conn, OP_FAILED, error);
}

/* Sends the unlock for a try that succeeded after its caller had timed out. */
static enum op_result unlock_abandoned_try(struct backend_conn *conn, struct deadline deadline,
                                           pawl_error *error) {
    bool shared = conn->pending_statement == STATEMENT_TRY_SHARED;
    const char *sql = conn->backend->sql[shared ? STATEMENT_UNLOCK_SHARED : STATEMENT_UNLOCK];
    const char *values[] = {conn->pending_key[0], conn->pending_key[1]};
    int n = key_parameter_count(conn->backend->key_mode);

    enum op_result status = send_unprepared(conn, sql, n, values, deadline, error);
    if (conn->pending) conn->pending = PENDING_UNLOCK;
    return status == OP_FAILED ? OP_FAILED : OP_OK;
}

enum op_result query_drain(struct backend_conn *conn, struct deadline deadline, pawl_error *error) {
    if (conn->broken)
        return connection_error(conn, "cannot reuse the connection", OP_FAILED, error);

    while (conn->pending) {
        AUTO_RESULT result = NULL;
        enum pending_reply pending = conn->pending;
        if (query_read_reply(conn, deadline, &result, error) != OP_OK) {
            if (conn->pending && PQstatus(conn->pq) == CONNECTION_OK) return OP_FAILED;

            /* After a failed prepare, try or unlock, the session's state is unknown. */
            if (pending != PENDING_QUERY) conn->broken = true;
            if (conn->broken || PQstatus(conn->pq) != CONNECTION_OK) return OP_FAILED;
        }

        if (pending == PENDING_PREPARE) conn->prepared |= 1u << conn->pending_statement;
        if (pending == PENDING_TRY && result && !PQgetisnull(result, 0, GRANT_TOKEN) &&
            unlock_abandoned_try(conn, deadline, error) != OP_OK)
            return OP_FAILED;
    }
    return OP_OK;
}

/* Sends an empty query, which needs no snapshot or lock and leaves no log entry. */
enum op_result query_ping(struct backend_conn *conn, pawl_error *error) {
    struct deadline immediate = {.at_ns = 0, .cancel_fd = -1};
    if (!conn->pending) {
        /* PQisBusy parses the input, which may contain the server's reason for disconnecting. */
        if (PQconsumeInput(conn->pq)) (void)PQisBusy(conn->pq);
        if (conn->broken)
            return connection_error(conn, "the server closed the connection", OP_INDETERMINATE,
                                    error);
        if (!PQsendQuery(conn->pq, "")) return send_error(conn, OP_INDETERMINATE, error);
        conn->pending = PENDING_QUERY;
    }

    if (PQflush(conn->pq) < 0 || !PQconsumeInput(conn->pq)) return read_error(conn, error);
    enum op_result result = query_drain(conn, immediate, error);
    if (result == OP_OK) return OP_OK;
    return conn->broken || PQstatus(conn->pq) != CONNECTION_OK ? OP_INDETERMINATE : OP_REJECTED;
}

static enum op_result ensure_prepared(struct backend_conn *conn, enum statement statement,
                                      struct deadline deadline, pawl_error *error) {
    char name[16];
    AUTO_RESULT result = NULL;
    snprintf(name, sizeof name, STATEMENT_NAME_FORMAT, (int)statement);

    enum op_result status = query_drain(conn, deadline, error);
    if (status != OP_OK || conn->prepared & 1u << statement) return status;

    conn->pending_statement = statement;
    if (!PQsendPrepare(conn->pq, name, conn->backend->sql[statement], 0, NULL))
        return send_error(conn, OP_FAILED, error);
    conn->pending = PENDING_PREPARE;

    status = flush_output(conn, deadline, error);
    if (status == OP_OK) status = query_read_reply(conn, deadline, &result, error);
    if (status == OP_OK) conn->prepared |= 1u << statement;

    /* Preparing cannot acquire a lock, so even a timeout is a definite failure. */
    return status == OP_INDETERMINATE ? OP_FAILED : status;
}

enum op_result query_send(struct backend_conn *conn, enum statement statement, int n,
                          const char *const values[], struct deadline deadline, pawl_error *error) {
    char name[16];
    enum op_result result = ensure_prepared(conn, statement, deadline, error);
    if (result != OP_OK) return result;

    snprintf(name, sizeof name, STATEMENT_NAME_FORMAT, (int)statement);
    if (!PQsendQueryPrepared(conn->pq, name, n, values, NULL, NULL, 0))
        return send_error(conn, OP_FAILED, error);

    conn->pending = PENDING_QUERY;
    if (statement == STATEMENT_TRY || statement == STATEMENT_TRY_SHARED) {
        conn->pending = PENDING_TRY;
        conn->pending_statement = statement;
        for (int i = 0; i < n; i++)
            snprintf(conn->pending_key[i], sizeof conn->pending_key[i], "%s", values[i]);
    }
    return flush_output(conn, deadline, error);
}

enum op_result query_read_reply(struct backend_conn *conn, struct deadline deadline, PGresult **ret,
                                pawl_error *error) {
    AUTO_RESULT result = NULL;
    for (;;) {
        while (PQisBusy(conn->pq)) {
            int ready =
                clock_wait_fd(PQsocket(conn->pq), POLLIN, deadline.at_ns, deadline.cancel_fd);
            if (ready != 1) return wait_error(conn, ready, error);
            if (!PQconsumeInput(conn->pq)) return read_error(conn, error);
        }

        PGresult *next = PQgetResult(conn->pq);
        if (!next) break;

        /* Keep the first error, or else the last result. */
        if (result && PQresultStatus(result) == PGRES_FATAL_ERROR) {
            PQclear(next);
        } else {
            PQclear(result);
            result = next;
        }
    }
    conn->pending = PENDING_NONE;

    ExecStatusType status = PQresultStatus(result);
    if (status == PGRES_TUPLES_OK || status == PGRES_COMMAND_OK || status == PGRES_EMPTY_QUERY) {
        *ret = result;
        result = NULL;
        return OP_OK;
    }

    if (!result || PQstatus(conn->pq) != CONNECTION_OK) return read_error(conn, error);
    pg_error_from_result(result, conn->node, error);
    return OP_FAILED;
}

enum op_result query_prepared(struct backend_conn *conn, enum statement statement, int n,
                              const char *const values[], struct deadline deadline, PGresult **ret,
                              pawl_error *error) {
    enum op_result result = query_send(conn, statement, n, values, deadline, error);
    return result == OP_OK ? query_read_reply(conn, deadline, ret, error) : result;
}

enum op_result query_unprepared(struct backend_conn *conn, const char *sql, int n,
                                const char *const values[], struct deadline deadline,
                                PGresult **ret, pawl_error *error) {
    enum op_result result = query_drain(conn, deadline, error);
    if (result == OP_OK) result = send_unprepared(conn, sql, n, values, deadline, error);
    return result == OP_OK ? query_read_reply(conn, deadline, ret, error) : result;
}

enum op_result query_send_script(struct backend_conn *conn, const char *sql,
                                 struct deadline deadline, pawl_error *error) {
    enum op_result result = query_drain(conn, deadline, error);
    if (result != OP_OK) return result;
    if (!PQsendQuery(conn->pq, sql)) return send_error(conn, OP_FAILED, error);
    conn->pending = PENDING_QUERY;
    return flush_output(conn, deadline, error);
}

enum op_result query_script(struct backend_conn *conn, const char *sql, struct deadline deadline,
                            PGresult **ret, pawl_error *error) {
    enum op_result result = query_send_script(conn, sql, deadline, error);
    return result == OP_OK ? query_read_reply(conn, deadline, ret, error) : result;
}
