/* Blocking queries, for the handshake, administration and fences. */
#include "backends/postgresql/errors.h"
#include "backends/postgresql/pooled.h"
#include "backends/postgresql/postgresql.h"
#include "net/drive.h"

void pg_explain_timeout(struct backend_conn *conn, const struct call *call, pawl_error *error) {
    (void)call;
    const char *advice = "";
    if (conn->backend->pooler == POOLER_TRANSACTION && pg_held_is_empty(&conn->held))
        advice = "; the pool may be full, because each held lock occupies one of its connections: "
                 "enlarge the pool, hold fewer names at once, or use the server's direct endpoint";

    error_set(error, PAWL_EUNREACHABLE, conn->node, "timed out waiting for a reply from %s%s",
              conn->node, advice);
}

static enum conn_status process(struct backend_conn *conn, const struct wait_set *ready,
                                pawl_error *error) {
    (void)ready;
    return pg_pipeline_process(conn, error);
}

static bool is_idle(const void *conn) {
    return pg_pipeline_is_idle(conn);
}

bool pg_query_wait(struct backend_conn *conn, struct deadline deadline, pawl_error *error) {
    static const struct conn_ops ops = {
        .flush = pg_pipeline_flush, .wait_set = pg_pipeline_wait_set, .process = process};

    pg_pipeline_detach_cancel(conn);
    int code = drive_conn(&ops, conn, is_idle, conn, deadline, NULL);
    if (code == PAWL_EUNREACHABLE) error_copy(error, &conn->failure);
    if (code == PAWL_ETIMEOUT) pg_explain_timeout(conn, NULL, error);
    if (code == PAWL_ECANCELLED)
        error_set(error, code, conn->node, "cancelled while waiting for %s", conn->node);
    return code == PAWL_OK;
}

static enum op_result run_query(struct backend_conn *conn, const char *sql, int n,
                                const char *const values[], struct deadline deadline,
                                PGresult **ret, pawl_error *error) {
    if (pg_is_broken(conn)) {
        error_copy(error, &conn->failure);
        return OP_FAILED;
    }

    struct pg_query *query = &conn->blocking_query;
    query->sql = sql;
    query->values = values;
    query->n_values = n;
    pg_pipeline_submit(conn, query);
    if (!pg_query_wait(conn, deadline, error)) {
        pg_pipeline_fail(conn, "an earlier request received no reply");
        return OP_INDETERMINATE;
    }

    if (!pg_query_succeeded(query)) {
        pg_error_from_result(query->result, conn->node, error);
        return OP_FAILED;
    }
    *ret = query->result;
    query->result = NULL;
    return OP_OK;
}

enum op_result pg_query_unprepared(struct backend_conn *conn, const char *sql, int n,
                                   const char *const values[], struct deadline deadline,
                                   PGresult **ret, pawl_error *error) {
    if (!conn->local_settings) return run_query(conn, sql, n, values, deadline, ret, error);

    char *script = pg_pooled_wrap(conn, sql, n, values);
    if (!script) {
        error_set(error, PAWL_EINTERNAL, conn->node, "out of memory");
        return OP_FAILED;
    }

    enum op_result status = run_query(conn, script, 0, NULL, deadline, ret, error);
    free(script);
    return status;
}

enum op_result pg_query_script(struct backend_conn *conn, const char *sql, struct deadline deadline,
                               PGresult **ret, pawl_error *error) {
    return pg_query_unprepared(conn, sql, 0, NULL, deadline, ret, error);
}
