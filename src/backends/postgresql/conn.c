/* conn.c: prepares a connection for session locks.
 *
 * Behind a pooler, other clients use the same server session. So the server is checked first, with
 * queries that change nothing. Settings are changed only in a session that belongs to pawl. */
#include "backends/postgresql/errors.h"
#include "backends/postgresql/postgresql.h"
#include "os/clock.h"
#include "os/random.h"
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#define POOLER_WAIT_MS 200 /* for replies that pawl can do without */

enum how { BARE, GREETED, INSTALLS, ADMITTED };

static struct deadline within_ms(struct deadline deadline, int64_t ms) {
    int64_t limit_ns = clock_after_ms(clock_now_ns(), ms);
    deadline.at_ns = MIN(deadline.at_ns, limit_ns);
    return deadline;
}

static int backend_pid(const PGresult *result) {
    return PQntuples(result) == 1 ? atoi(PQgetvalue(result, 0, 0)) : 0;
}

/* Checks ?pooler=session. In session mode, this connection keeps its server process and a second
 * connection never gets that process. A full pool leaves the second one waiting, which is fine. */
static enum op_result check_pool_mode(struct backend_conn *s, int pid, struct deadline deadline,
                                      pawl_error *error) {
    static const char query[] = "SELECT pg_catalog.pg_backend_pid()";
    struct backend_conn *other = NULL;
    AUTO_RESULT other_result = NULL;
    int64_t half_ms = (deadline.at_ns - clock_now_ns()) / NS_PER_MS / 2;
    if (session_bare(s->backend, within_ms(deadline, MIN(half_ms, 5000)), &other, NULL) == OP_OK)
        query_script(other, query, within_ms(deadline, MIN(half_ms / 2, POOLER_WAIT_MS)),
                     &other_result, NULL);

    /* Repeat, because a pooler that rotates its connections can return to the same one. */
    enum op_result status = OP_OK;
    bool shared = false;
    for (int i = 0; i < 4 && status == OP_OK && !shared; i++) {
        AUTO_RESULT result = NULL;
        status = query_script(s, query, deadline, &result, error);
        shared = status == OP_OK && backend_pid(result) != pid;
    }

    if (other && other->owes && PQconsumeInput(other->conn))
        query_read_reply(other, within_ms(deadline, 0), &other_result, NULL);
    if (other) session_drop(other, false);
    if (shared || backend_pid(other_result) == pid) {
        error_set(error, PAWL_EUNSAFE, s->node, "%s: " REFUSAL_POOLER, s->node);
        return OP_FAILED;
    }

    if (status == OP_OK) atomic_store(&s->backend->pool_mode_checked, true);
    return status;
}

static enum op_result check_server(struct backend_conn *s, enum how how, struct deadline deadline,
                                   pawl_error *error) {
    static const char query[] =
        "SELECT pg_catalog.pg_backend_pid(), pg_catalog.pg_is_in_recovery(), "
        "pg_catalog.current_setting('default_transaction_read_only')";
    AUTO_RESULT result = NULL;
    enum op_result status = query_script(s, query, deadline, &result, error);
    if (status != OP_OK) return status;

    bool standby = strcmp(PQgetvalue(result, 0, 1), "t") == 0;
    if (standby || strcmp(PQgetvalue(result, 0, 2), "on") == 0) {
        error_set(error, PAWL_EUNREACHABLE, s->node,
                  "%s is %s; name the primary, or several hosts with "
                  "target_session_attrs=read-write",
                  s->node,
                  standby ? "a standby: its advisory locks are not those of the primary"
                          : "read-only: default_transaction_read_only is on");
        return OP_FAILED;
    }

    /* A pooler invents the process ID that it reports at login. */
    int pid = backend_pid(result);
    if (pid == PQbackendPID(s->conn) || atomic_load(&s->backend->pool_mode_checked)) return OP_OK;
    if (s->backend->pooler) return check_pool_mode(s, pid, deadline, error);

    error_set(error, PAWL_EUNSAFE, s->node,
              "%s is a pooler: it may give the session and its locks to another client. "
              "Connect to the server itself; or %s; or, in session mode, add ?pooler=session",
              s->node,
              how == INSTALLS ? "run pawl init --print URL | psql -1 URL"
                              : "lock inside a transaction with pawl.lock(name)");
    return OP_FAILED;
}

/* Writes a query that returns the SQL to restore `settings` and synchronous_commit. */
static void write_restore_query(FILE *file, const struct setting settings[]) {
    static const char start[] =
        "SELECT pg_catalog.string_agg(pg_catalog.format("
        "CASE WHEN source OPERATOR(pg_catalog.=) 'session' "
        "THEN 'SELECT pg_catalog.set_config(%L, %L, false)' ELSE 'RESET %I' END, "
        "name, setting), ';') "
        "FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) ANY ('{synchronous_commit";
    fputs(start, file);
    for (; settings->name; settings++)
        fprintf(file, ",%s", settings->name);
    fputs("}')", file);
}

static void write_set_commands(FILE *file, const struct setting settings[]) {
    for (; settings->name; settings++)
        if (settings->value) fprintf(file, "SET %s = %s;", settings->name, settings->value);
    fprintf(file, "SELECT set_config('synchronous_commit', 'on', false) "
                  "WHERE current_setting('synchronous_commit') = 'off'");
}

static enum op_result run_generated(struct backend_conn *s,
                                    void (*write_sql)(FILE *, const struct setting[]),
                                    const struct setting settings[], struct deadline deadline,
                                    PGresult **ret, pawl_error *error) {
    char *sql = NULL;
    size_t length;
    FILE *file = open_memstream(&sql, &length);
    if (file) write_sql(file, settings);

    enum op_result status = OP_FAILED;
    if (file && fclose(file) == 0 && sql)
        status = query_script(s, sql, deadline, ret, error);
    else
        error_set(error, PAWL_EINTERNAL, s->node, "out of memory");
    free(sql);
    return status;
}

/* Overrides the defaults that would end a lock early or change the meaning of a statement. The
 * keepalive times are longer than the client's (connect.c). */
static enum op_result apply_settings(struct backend_conn *s, struct deadline deadline,
                                     pawl_error *error) {
    char escaped[2 * sizeof s->backend->application];
    char application[sizeof escaped + 2];
    char idle_s[24];
    char timeout_ms[24];
    PQescapeStringConn(s->conn, escaped, s->backend->application, strlen(s->backend->application),
                       NULL);
    snprintf(application, sizeof application, "'%s'", escaped);
    snprintf(idle_s, sizeof idle_s, "%lld", (long long)MAX(s->backend->ttl_ms / 2000, 2));
    snprintf(timeout_ms, sizeof timeout_ms, "%lld", (long long)MAX(s->backend->ttl_ms, 2000));

    int version = PQserverVersion(s->conn);
    const struct setting settings[] = {
        {"application_name", application},
        {"client_min_messages", "error"},
        {"statement_timeout", "0"},
        {"lock_timeout", "0"},
        {"idle_in_transaction_session_timeout", "0"},
        {"default_transaction_isolation", "'read committed'"},
        {"search_path", "pg_catalog, pg_temp"},
        {"plan_cache_mode", "force_generic_plan"},
        {"tcp_keepalives_idle", idle_s},
        {"tcp_keepalives_interval", "1"},
        {"tcp_keepalives_count", "9"},
        {"tcp_user_timeout", timeout_ms},
        {"idle_session_timeout", version >= 140000 ? "0" : NULL},
        {"client_connection_check_interval", version >= 140000 ? "'1s'" : NULL},
        {"transaction_timeout", version >= 170000 ? "0" : NULL},
        {NULL, NULL},
    };

    if (s->backend->pooler) {
        AUTO_RESULT saved = NULL;
        enum op_result status =
            run_generated(s, write_restore_query, settings, deadline, &saved, error);
        if (status != OP_OK) return status;
        if (!(s->restore_sql = strdup(PQgetvalue(saved, 0, 0)))) {
            error_set(error, PAWL_EINTERNAL, s->node, "out of memory");
            return OP_FAILED;
        }
    }

    AUTO_RESULT result = NULL;
    return run_generated(s, write_set_commands, settings, deadline, &result, error);
}

/* Cleans up for a session pooler that has no reset query. A pooler closes the server connection if
 * its client disconnects during a query or a transaction. That covers a late reply, and a session
 * whose state is unknown. */
static void restore_session(struct backend_conn *s) {
    if (!list_is_empty(&s->held) || s->gone || s->owes) {
        PQconsumeInput(s->conn);
        for (PGresult *unread; !PQisBusy(s->conn) && (unread = PQgetResult(s->conn));)
            PQclear(unread);
        PQsendQuery(s->conn, "BEGIN");
        return;
    }

    char *sql = NULL;
    size_t length;
    FILE *file = open_memstream(&sql, &length);
    if (!file) return;

    fputs("RESET pawl.admitted; RESET pawl.wait;", file);
    for (int i = 0; i < N_STATEMENTS; i++)
        if (s->prepared & 1u << i) fprintf(file, "DEALLOCATE pawl%d;", i);
    fputs(s->restore_sql, file);

    AUTO_RESULT result = NULL;
    struct deadline deadline = {clock_after_ms(clock_now_ns(), POOLER_WAIT_MS), -1};
    if (fclose(file) == 0 && sql) query_script(s, sql, deadline, &result, NULL);
    free(sql);
}

static enum op_result handshake(struct backend_conn *s, enum how how, struct deadline deadline,
                                pawl_error *error) {
    enum op_result result = check_server(s, how, deadline, error);
    if (result == OP_OK) result = apply_settings(s, deadline, error);
    if (result != OP_OK || how != ADMITTED) return result;
    return schema_check(s, true, deadline, error);
}

static enum op_result connect_and_handshake(struct backend *backend, enum how how,
                                            struct deadline deadline, struct backend_conn **ret,
                                            pawl_error *error) {
    struct backend_conn *s = calloc(1, sizeof *s);
    if (!s) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    s->backend = backend;

    enum op_result status = connect_to_server(s, deadline, error);
    if (status == OP_OK && how != BARE) status = handshake(s, how, deadline, error);
    if (status != OP_OK) {
        session_drop(s, false);
        return OP_FAILED;
    }
    *ret = s;
    return OP_OK;
}

/* One question about one value, one short answer. false: none, see *error. */
static bool ask(struct backend_conn *s, const char *sql, const char *value,
                struct deadline deadline, char ret[32], pawl_error *error) {
    AUTO_RESULT result = NULL;
    const char *values[] = {value};
    if (query_once(s, sql, 1, values, deadline, &result, error) != OP_OK) return false;
    snprintf(ret, 32, "%s", PQgetvalue(result, 0, 0));
    return true;
}

static enum op_result lock_by_turns(struct backend_conn *a, struct backend_conn *b, const char *key,
                                    struct deadline deadline, pawl_error *error) {
    static const char lock[] = "SELECT pg_try_advisory_lock($1::int8)",
                      unlock[] = "SELECT pg_advisory_unlock($1::int8)";
    const struct {
        struct backend_conn *who;
        const char *sql;
    } steps[] = {{a, lock}, {b, lock}, {a, unlock}, {b, lock}, {b, unlock}};
    char answers[6] = "", answer[32] = "";
    for (int i = 0; i < 5; i++) {
        if (!ask(steps[i].who, steps[i].sql, key, deadline, answer, error)) return OP_FAILED;
        answers[i] = *answer;
    }
    if (strcmp(answers, "tfttt") == 0) return OP_OK;
    /* whoever has it */
    for (int i = 0; i < 4; i++)
        ask(i % 2 ? b : a, unlock, key, deadline, answer, NULL);
    error_set(error, PAWL_EUNSAFE, a->node,
              "%s only pretends to lock: of two connections that tried, freed and tried again the "
              "same advisory lock, "
              "it said %s and not tfttt; use PostgreSQL itself",
              a->node, answers);
    return OP_FAILED;
}

/* There are servers, and things between, that say yes to every lock. */
enum op_result session_exclusion(struct backend_conn *a, struct deadline deadline,
                                 pawl_error *error) {
    struct backend_conn *b;
    int64_t number;
    char key[24];
    random_bytes(&number, sizeof number);
    snprintf(key, sizeof key, "%lld", (long long)number);
    enum op_result result = connect_and_handshake(a->backend, GREETED, deadline, &b, error);
    if (result != OP_OK) return result;
    result = lock_by_turns(a, b, key, deadline, error);
    session_drop(b, false);
    return result;
}

enum op_result session_connect(struct backend *backend, struct deadline deadline,
                               struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *s;
    enum op_result result =
        connect_and_handshake(backend, backend->tokens ? ADMITTED : GREETED, deadline, &s, error);
    if (result != OP_OK) return result;
    if (backend->selftest && !atomic_load(&backend->tested))
        result = session_exclusion(s, deadline, error);
    if (result == OP_OK) {
        atomic_store(&backend->tested, true);
        *ret = s;
    } else {
        session_drop(s, false);
    }
    return result;
}

enum op_result session_bare(struct backend *backend, struct deadline deadline,
                            struct backend_conn **ret, pawl_error *error) {
    return connect_and_handshake(backend, BARE, deadline, ret, error);
}

enum op_result session_init(struct backend *backend, struct deadline deadline, pawl_error *error) {
    struct backend_conn *s;
    PGresult *result = NULL;
    enum op_result status = connect_and_handshake(backend, INSTALLS, deadline, &s, error);
    if (status != OP_OK) return status;
    status = query_script(s, pawl_sql, deadline, &result, error);
    PQclear(result);
    session_drop(s, false);
    return status;
}

void session_drop(struct backend_conn *s, bool forked) {
    int null = forked ? open("/dev/null", O_RDWR | O_CLOEXEC) : -1;
    if (null >= 0) { /* libpq says goodbye: not on our parent's connection */
        if (PQsocket(s->conn) >= 0) dup2(null, PQsocket(s->conn));
        close(null);
    }
    if (!forked && s->restore_sql && PQstatus(s->conn) == CONNECTION_OK) restore_session(s);
    free(s->restore_sql);
    PQfinish(s->conn);
    list_for_each_safe (h, &s->held, link)
        free(h);
    free(s);
}

int session_fds(struct backend_conn *s, const struct lock_grant *grant, int *ret, int max) {
    (void)grant;
    if (!s || max < 1 || PQsocket(s->conn) < 0) return 0;
    *ret = PQsocket(s->conn);
    return 1;
}
