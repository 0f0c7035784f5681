/* Blocking queries, for the handshake, administration and guards. */
#include "backends/postgresql/errors.h"
#include "backends/postgresql/pooled.h"
#include "backends/postgresql/postgresql.h"
#include "os/clock.h"

void pg_explain_timeout(struct backend_conn *conn, const struct call *call, pawl_error *error) {
    (void)call;
    const char *advice = "";
    if (conn->backend->pooler == POOLER_TRANSACTION && pg_held_is_empty(&conn->held))
        advice = "; the pool may be full, because each held lock occupies one of its connections";

    error_set(error, PAWL_EUNREACHABLE, conn->node, "timed out waiting for a reply from %s%s",
              conn->node, advice);
}

bool pg_query_wait(struct backend_conn *conn, struct deadline deadline, pawl_error *error) {
    pg_pipeline_detach_cancel(conn);
    pg_pipeline_flush(conn, NULL);

    while (!pg_pipeline_is_idle(conn)) {
        if (pg_is_broken(conn)) {
            error_copy(error, &conn->failure);
            return false;
        }

        struct wait_set set = WAIT_SET_INIT;
        pg_pipeline_wait_set(conn, &set);
        int ready = clock_wait_fd(set.fds->fd, set.fds->events, deadline.at_ns, deadline.cancel_fd);
        if (ready == -1) {
            error_set(error, PAWL_ECANCELLED, conn->node, "cancelled while waiting for %s",
                      conn->node);
            return false;
        }
        if (ready != 1) {
            pg_explain_timeout(conn, NULL, error);
            return false;
        }
        pg_pipeline_process(conn, NULL);
    }
    return true;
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
