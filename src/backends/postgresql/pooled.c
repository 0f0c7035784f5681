#include "backends/postgresql/pooled.h"
#include "backends/postgresql/errors.h"
#include "backends/postgresql/postgresql.h"
#include "os/clock.h"
#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define POLL_MS 100 /* a waiter in the server's queue would occupy one of the pool's sessions */

enum { GRANT_READ_ONLY = GRANT_KEY + 1 };

/* --- scripts --- */

struct script {
    FILE *file;
    char *text;
    size_t length;
    bool failed;
};

static FILE *script_open(struct script *script) {
    *script = (struct script){0};
    script->file = open_memstream(&script->text, &script->length);
    return script->file;
}

/* Returns the allocated text, or NULL after a failure. */
static char *script_close(struct script *script) {
    if (fclose(script->file) == 0 && !script->failed) return script->text;

    free(script->text);
    return NULL;
}

static void script_quote(struct script *script, PGconn *pq, const char *value) {
    FILE *file = script->file;
    if (!value) {
        fputs("NULL", file);
        return;
    }

    char *literal = PQescapeLiteral(pq, value, strlen(value));
    if (!literal || fputs(literal, file) < 0) script->failed = true;
    PQfreemem(literal);
}

/* Appends `sql` with literals in place of the parameters $1 to $n. */
static void script_bind(struct script *script, PGconn *pq, const char *sql, int n,
                        const char *const values[]) {
    FILE *file = script->file;
    for (; *sql; sql++) {
        int index = *sql == '$' ? sql[1] - '1' : -1;
        if (index < 0 || index >= n) {
            fputc(*sql, file);
            continue;
        }

        script_quote(script, pq, values[index]);
        sql++;
    }
}

char *pg_script_bind(const struct backend_conn *conn, const char *sql, int n,
                     const char *const values[]) {
    struct script script;
    if (!script_open(&script)) return NULL;

    script_bind(&script, conn->pq, sql, n, values);
    return script_close(&script);
}

char *pg_pooled_wrap(const struct backend_conn *conn, const char *sql, int n,
                     const char *const values[]) {
    struct script script;
    FILE *file = script_open(&script);
    if (!file) return NULL;

    fputs(conn->local_settings, file);
    script_bind(&script, conn->pq, sql, n, values);
    fputs("; RESET pawl.admitted", file);
    return script_close(&script);
}

static void append_with_key(struct script *script, const struct backend_conn *conn,
                            const struct lock_request *request, const char *sql) {
    struct key key;
    if (pg_request_key(conn, request, &key, NULL))
        script_bind(script, conn->pq, sql, key.count, key.values);
    else
        script->failed = true;
}

/* Builds the script that pooled.h describes. The setting pawl.issued carries the token from the
 * first transaction to the second. */
static char *build_acquire(const struct backend_conn *conn, const struct lock_request *request,
                           const char *application) {
    const struct backend *backend = conn->backend;
    struct script script;
    FILE *file = script_open(&script);
    if (!file) return NULL;

    /* The pooler may have switched to another server since the handshake. */
    fprintf(file, "BEGIN; %s", conn->local_settings);
    if (backend->tokens)
        fprintf(file, "SELECT pawl.admit(%" PRId64 "); RESET pawl.admitted;", clock_wall_us());

    fputs("SELECT set_config('pawl.issued', concat(token), false) FROM (", file);
    append_with_key(&script, conn, request,
                    conn->sql[statement_for_mode(STATEMENT_TRY, request->shared)]);
    fprintf(file, ") attempt (token); COMMIT AND CHAIN; %s", conn->local_settings);

    char take_over[1024];
    const char *suffix = request->shared ? "_shared" : "";
    const char *arguments = pg_key_arguments_sql(backend->key_mode);
    snprintf(take_over, sizeof take_over,
             "SELECT CASE WHEN current_setting('pawl.issued') = '' THEN NULL "
             "WHEN NOT pg_try_advisory_xact_lock%s(%s) THEN NULL "
             "WHEN pg_advisory_unlock%s(%s) THEN current_setting('pawl.issued') END, "
             "%s, current_setting('transaction_read_only')::bool;",
             suffix, arguments, suffix, arguments, pg_key_packed_sql(backend->key_mode));
    append_with_key(&script, conn, request, take_over);

    fprintf(file, "RESET pawl.issued; SET LOCAL application_name = '%s'", application);
    return script_close(&script);
}

static char *build_find_holder_and_commit(const struct backend_conn *conn,
                                          const struct lock_request *request) {
    struct script script;
    FILE *file = script_open(&script);
    if (!file) return NULL;

    append_with_key(&script, conn, request, conn->sql[STATEMENT_HOLDER]);
    fputs("; COMMIT", file);
    return script_close(&script);
}

/* --- calls --- */

/* Takes ownership of `script`, which is NULL if memory ran out. */
static void send_script(struct backend_conn *conn, struct pg_call *state, char *script,
                        pg_reply_fn *on_reply) {
    if (!script) {
        pg_pipeline_fail(conn, "out of memory");
        return;
    }

    free(state->script);
    state->script = script;
    state->query.sql = script;
    state->query.on_reply = on_reply;
    pg_pipeline_submit(conn, &state->query);
}

/* Any error closes the connection. The pooler then closes the session, because it is in a
 * transaction. A ROLLBACK could return the session to the pool with a lock. */
static bool check_reply(struct backend_conn *conn, const struct pg_query *query,
                        bool in_transaction) {
    if (pg_is_broken(conn)) return false;

    if (!pg_query_succeeded(query))
        pg_error_from_lock_result(query->result, conn->node, &conn->failure);
    else if (in_transaction && PQtransactionStatus(conn->pq) != PQTRANS_INTRANS)
        pg_pipeline_fail(conn, "the transaction that held the lock has ended");
    return !pg_is_broken(conn);
}

static void on_busy_commit(struct backend_conn *conn, struct pg_query *query) {
    struct pg_call *state = pg_call_of(query);
    if (check_reply(conn, query, false))
        pg_holder_format(query->result, 0, state->call->busy.holder);

    state->call->busy.retry_after_ms = POLL_MS;
    pg_call_finish(conn, state, OP_REJECTED);
}

static void on_acquire(struct backend_conn *conn, struct pg_query *query) {
    struct pg_call *state = pg_call_of(query);
    if (!check_reply(conn, query, true)) return;

    if (result_bool(query->result, 0, GRANT_READ_ONLY))
        pg_pipeline_fail(conn, "the pooler has switched to a standby or a read-only server");
    else if (!result_is_grant(query->result))
        send_script(conn, state, build_find_holder_and_commit(conn, state->request),
                    on_busy_commit);
    else if (!pg_call_check_token(conn, state, query->result))
        error_copy(&conn->failure, &state->call->error);
    else if (pg_call_track_lock(conn, state, query->result))
        pg_call_grant(conn, state);
}

void pg_pooled_acquire(struct backend_conn *conn, struct pg_call *state) {
    assert(pg_held_is_empty(&conn->held));

    char application[PG_NAME_SIZE];
    if (pg_application_format(state->request->holder_info, application, &state->call->error))
        send_script(conn, state, build_acquire(conn, state->request, application), on_acquire);
    else
        pg_call_finish(conn, state, OP_FAILED);
}

static void on_simple_reply(struct backend_conn *conn, struct pg_query *query) {
    if (check_reply(conn, query, !pg_held_is_empty(&conn->held)))
        pg_call_finish(conn, pg_call_of(query), OP_OK);
}

void pg_pooled_release(struct backend_conn *conn, struct pg_call *state) {
    pg_held_remove(&conn->held, state->key, state->request->shared);
    assert(pg_held_is_empty(&conn->held)); /* the COMMIT would release any other lock too */
    send_script(conn, state, strdup("COMMIT"), on_simple_reply);
}

void pg_pooled_ping(struct backend_conn *conn, struct pg_call *state) {
    send_script(conn, state, strdup(conn->sql[STATEMENT_PING]), on_simple_reply);
}
