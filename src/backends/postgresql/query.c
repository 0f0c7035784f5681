/* query.c: one statement and its answer over a non-blocking connection. libpq never blocks here: it
 * is told when the socket is ready. A statement that was sent and whose answer did not come may
 * have been executed: UNKNOWN. */
#include "backends/postgresql/errors.h"
#include "backends/postgresql/postgresql.h"
#include "os/clock.h"
#include <poll.h>
#include <stdio.h>
#include <string.h>

static void lost(const struct backend_conn *s, const char *what, pawl_error *error) {
    char text[300];
    if (*s->goodbye)
        snprintf(text, sizeof text, "%s", s->goodbye);
    else
        refusal_text(s->conn, text, sizeof text);
    error_set(error, PAWL_EUNREACHABLE, s->node, "%s: %s: %s", s->node, what,
              *text ? text : "the connection ended");
}

static enum op_result timed_out(const struct backend_conn *s, int ready, enum op_result result,
                                pawl_error *error) {
    if (ready == -1)
        error_set(error, PAWL_ECANCELLED, s->node, "cancelled while waiting for %s", s->node);
    else
        error_set(error, PAWL_EUNREACHABLE, s->node, "%s does not answer (timed out)", s->node);
    return result;
}

/* Until everything is handed to the kernel; reads what comes meanwhile, or both ends may fill up.
 */
static enum op_result flush(struct backend_conn *s, struct deadline deadline, pawl_error *error) {
    for (;;) {
        int left = PQflush(s->conn);
        if (left == 0) return OP_OK;
        if (left < 0) return lost(s, "sending failed", error), OP_INDETERMINATE;
        int ready =
            clock_wait_fd(PQsocket(s->conn), POLLIN | POLLOUT, deadline.at_ns, deadline.cancel_fd);
        if (ready != 1) return timed_out(s, ready, OP_INDETERMINATE, error);
        if (!PQconsumeInput(s->conn)) return lost(s, "sending failed", error), OP_INDETERMINATE;
    }
}

static enum op_result send_once(struct backend_conn *s, const char *sql, int n,
                                const char *const values[], struct deadline deadline,
                                pawl_error *error) {
    s->owes = OWES_ANSWER;
    if (PQsendQueryParams(s->conn, sql, n, NULL, values, NULL, NULL, 0))
        return flush(s, deadline, error);
    s->owes = OWES_NOTHING;
    return lost(s, "sending failed", error), OP_FAILED;
}

static enum op_result give_back(struct backend_conn *s, struct deadline deadline,
                                pawl_error *error) {
    const char *sql = s->backend->sql[s->owed == TRY_S ? UNLOCK_S : UNLOCK_X], *const values[2] = {
                                                                                   s->owed_key[0],
                                                                                   s->owed_key[1]};
    enum op_result result =
        send_once(s, sql, s->backend->key == KEY_INT4X2 ? 2 : 1, values, deadline, error);
    if (s->owes) s->owes = OWES_BACK;
    return result == OP_FAILED ? OP_FAILED : OP_OK;
}

enum op_result query_settle(struct backend_conn *s, struct deadline deadline, pawl_error *error) {
    if (s->gone) return lost(s, "its state is not known", error), OP_FAILED;
    while (s->owes) {
        AUTO_RESULT result = NULL;
        int owes = s->owes;
        if (query_read_reply(s, deadline, &result, error) != OP_OK) {
            if (s->owes && PQstatus(s->conn) == CONNECTION_OK) return OP_FAILED; /* still to come */
            /* who knows what it took, or what is prepared */
            if (owes != OWES_ANSWER) s->gone = true;
            if (s->gone || PQstatus(s->conn) != CONNECTION_OK) return OP_FAILED;
        }
        if (owes == OWES_PREPARED) s->prepared |= 1u << s->owed;
        if (owes == OWES_TRY && result && !PQgetisnull(result, 0, 0) &&
            give_back(s, deadline, error) != OP_OK)
            return OP_FAILED;
    }
    return OP_OK;
}

/* An empty query: no snapshot, no lock, nothing in the log. */
enum op_result query_ping(struct backend_conn *s, pawl_error *error) {
    struct deadline immediate = {.at_ns = 0, .cancel_fd = -1};
    if (!s->owes) {
        if (PQconsumeInput(s->conn)) (void)PQisBusy(s->conn); /* hears why it was ended */
        if (s->gone) return lost(s, "the server ended the connection", error), OP_INDETERMINATE;
        if (!PQsendQuery(s->conn, "")) return lost(s, "sending failed", error), OP_INDETERMINATE;
        s->owes = OWES_ANSWER;
    }
    if (PQflush(s->conn) < 0 || !PQconsumeInput(s->conn))
        return lost(s, "no answer", error), OP_INDETERMINATE;
    enum op_result result = query_settle(s, immediate, error);
    if (result == OP_OK) return OP_OK;
    return s->gone || PQstatus(s->conn) != CONNECTION_OK ? OP_INDETERMINATE : OP_REJECTED;
}

static enum op_result prepare(struct backend_conn *s, enum statement statement,
                              struct deadline deadline, pawl_error *error) {
    char name[16];
    AUTO_RESULT result = NULL;
    snprintf(name, sizeof name, "pawl%d", (int)statement);
    enum op_result status = query_settle(s, deadline, error);
    if (status != OP_OK || s->prepared & 1u << statement) return status;
    s->owed = statement;
    if (!PQsendPrepare(s->conn, name, s->backend->sql[statement], 0, NULL))
        return lost(s, "sending failed", error), OP_FAILED;
    s->owes = OWES_PREPARED;
    status = flush(s, deadline, error);
    if (status == OP_OK) status = query_read_reply(s, deadline, &result, error);
    if (status == OP_OK) s->prepared |= 1u << statement;
    /* a statement that was only prepared did nothing */
    return status == OP_INDETERMINATE ? OP_FAILED : status;
}

enum op_result query_send(struct backend_conn *s, enum statement statement, int n,
                          const char *const values[], struct deadline deadline, pawl_error *error) {
    char name[16];
    enum op_result result = prepare(s, statement, deadline, error);
    if (result != OP_OK) return result;
    snprintf(name, sizeof name, "pawl%d", (int)statement);
    if (!PQsendQueryPrepared(s->conn, name, n, values, NULL, NULL, 0))
        return lost(s, "sending failed", error), OP_FAILED;
    s->owes = OWES_ANSWER;
    if (statement == TRY_X || statement == TRY_S) {
        s->owes = OWES_TRY;
        s->owed = statement;
        for (int i = 0; i < n; i++)
            snprintf(s->owed_key[i], sizeof s->owed_key[i], "%s", values[i]);
    }
    return flush(s, deadline, error);
}

enum op_result query_read_reply(struct backend_conn *s, struct deadline deadline, PGresult **ret,
                                pawl_error *error) {
    PGresult *last = NULL, *next;
    for (;;) {
        while (PQisBusy(s->conn)) {
            int ready =
                clock_wait_fd(PQsocket(s->conn), POLLIN, deadline.at_ns, deadline.cancel_fd);
            if (ready != 1 || !PQconsumeInput(s->conn)) {
                PQclear(last);
                if (ready != 1) return timed_out(s, ready, OP_INDETERMINATE, error);
                return lost(s, "no answer", error), OP_INDETERMINATE;
            }
        }
        next = PQgetResult(s->conn);
        if (!next) break;
        /* the first error counts */
        if (last && PQresultStatus(last) == PGRES_FATAL_ERROR)
            PQclear(next);
        else {
            PQclear(last);
            last = next;
        }
    }
    s->owes = OWES_NOTHING;
    ExecStatusType status = PQresultStatus(last);
    if (status == PGRES_TUPLES_OK || status == PGRES_COMMAND_OK || status == PGRES_EMPTY_QUERY) {
        *ret = last;
        return OP_OK;
    }
    enum op_result result = OP_INDETERMINATE;
    if (last && PQstatus(s->conn) == CONNECTION_OK) {
        refusal(last, s->node, error); /* nothing of the statement remains, but for an advisory
                                          lock, as the callers know */
        result = OP_FAILED;
    } else
        lost(s, "no answer", error);
    PQclear(last);
    return result;
}

enum op_result query(struct backend_conn *s, enum statement statement, int n,
                     const char *const values[], struct deadline deadline, PGresult **ret,
                     pawl_error *error) {
    enum op_result result = query_send(s, statement, n, values, deadline, error);
    return result == OP_OK ? query_read_reply(s, deadline, ret, error) : result;
}

enum op_result query_once(struct backend_conn *s, const char *sql, int n,
                          const char *const values[], struct deadline deadline, PGresult **ret,
                          pawl_error *error) {
    enum op_result result = query_settle(s, deadline, error);
    if (result == OP_OK) result = send_once(s, sql, n, values, deadline, error);
    return result == OP_OK ? query_read_reply(s, deadline, ret, error) : result;
}

enum op_result query_send_script(struct backend_conn *s, const char *sql, struct deadline deadline,
                                 pawl_error *error) {
    enum op_result result = query_settle(s, deadline, error);
    if (result != OP_OK) return result;
    if (!PQsendQuery(s->conn, sql)) return lost(s, "sending failed", error), OP_FAILED;
    s->owes = OWES_ANSWER;
    return flush(s, deadline, error);
}

enum op_result query_script(struct backend_conn *s, const char *sql, struct deadline deadline,
                            PGresult **ret, pawl_error *error) {
    enum op_result result = query_send_script(s, sql, deadline, error);
    return result == OP_OK ? query_read_reply(s, deadline, ret, error) : result;
}
