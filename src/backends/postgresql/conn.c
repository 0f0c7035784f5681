/* conn.c: prepares a connection for session locks.
 *
 * Behind a pooler, other clients use the same server session. So the server is checked first, with
 * queries that change nothing. Settings are changed only in a session that belongs to pawl. */
#include "os/clock.h"
#include "backends/postgresql/postgresql.h"
#include "os/random.h"
#include "backends/postgresql/errors.h"
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#define POOLER_WAIT_MS 200 /* for replies that pawl can do without */

enum how { BARE, GREETED, INSTALLS, ADMITTED };

static struct bk_until within_ms(struct bk_until until, int64_t ms) {
    int64_t limit_ns = clock_after_ms(clock_now_ns(), ms);
    until.at_ns = MIN(until.at_ns, limit_ns);
    return until;
}

static int backend_pid(const PGresult *result) {
    return PQntuples(result) == 1 ? atoi(PQgetvalue(result, 0, 0)) : 0;
}

/* Checks ?pooler=session. In session mode, this connection keeps its server process and a second
 * connection never gets that process. A full pool leaves the second one waiting, which is fine. */
static enum bk_says check_pool_mode(struct bk_session *s, int pid, struct bk_until until,
                                    pawl_error *error) {
    static const char query[] = "SELECT pg_catalog.pg_backend_pid()";
    struct bk_session *other = NULL;
    AUTO_RESULT other_result = NULL;
    int64_t half_ms = (until.at_ns - clock_now_ns()) / NS_PER_MS / 2;
    if (session_bare(s->bk, within_ms(until, MIN(half_ms, 5000)), &other, NULL) == BK_YES)
        question_script(other, query, within_ms(until, MIN(half_ms / 2, POOLER_WAIT_MS)),
                        &other_result, NULL);

    /* Repeat, because a pooler that rotates its connections can return to the same one. */
    enum bk_says status = BK_YES;
    bool shared = false;
    for (int i = 0; i < 4 && status == BK_YES && !shared; i++) {
        AUTO_RESULT result = NULL;
        status = question_script(s, query, until, &result, error);
        shared = status == BK_YES && backend_pid(result) != pid;
    }

    if (other && other->owes && PQconsumeInput(other->conn))
        question_answer(other, within_ms(until, 0), &other_result, NULL);
    if (other) session_drop(other, false);
    if (shared || backend_pid(other_result) == pid) {
        error_set(error, PAWL_EUNSAFE, s->node, "%s: " REFUSAL_POOLER, s->node);
        return BK_FAULT;
    }

    if (status == BK_YES) atomic_store(&s->bk->pool_mode_checked, true);
    return status;
}

static enum bk_says check_server(struct bk_session *s, enum how how, struct bk_until until,
                                 pawl_error *error) {
    static const char query[] =
        "SELECT pg_catalog.pg_backend_pid(), pg_catalog.pg_is_in_recovery(), "
        "pg_catalog.current_setting('default_transaction_read_only')";
    AUTO_RESULT result = NULL;
    enum bk_says status = question_script(s, query, until, &result, error);
    if (status != BK_YES) return status;

    bool standby = strcmp(PQgetvalue(result, 0, 1), "t") == 0;
    if (standby || strcmp(PQgetvalue(result, 0, 2), "on") == 0) {
        error_set(error, PAWL_EUNREACHABLE, s->node,
                  "%s is %s; name the primary, or several hosts with "
                  "target_session_attrs=read-write",
                  s->node,
                  standby ? "a standby: its advisory locks are not those of the primary"
                          : "read-only: default_transaction_read_only is on");
        return BK_FAULT;
    }

    /* A pooler invents the process ID that it reports at login. */
    int pid = backend_pid(result);
    if (pid == PQbackendPID(s->conn) || atomic_load(&s->bk->pool_mode_checked)) return BK_YES;
    if (s->bk->pooler) return check_pool_mode(s, pid, until, error);

    error_set(error, PAWL_EUNSAFE, s->node,
              "%s is a pooler: it may give the session and its locks to another client. "
              "Connect to the server itself; or %s; or, in session mode, add ?pooler=session",
              s->node,
              how == INSTALLS ? "run pawl init --print URL | psql -1 URL"
                              : "lock inside a transaction with pawl.lock(name)");
    return BK_FAULT;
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
    for (; settings->name; settings++) fprintf(file, ",%s", settings->name);
    fputs("}')", file);
}

static void write_set_commands(FILE *file, const struct setting settings[]) {
    for (; settings->name; settings++)
        if (settings->value) fprintf(file, "SET %s = %s;", settings->name, settings->value);
    fprintf(file, "SELECT set_config('synchronous_commit', 'on', false) "
                  "WHERE current_setting('synchronous_commit') = 'off'");
}

static enum bk_says run_generated(struct bk_session *s,
                                  void (*write_sql)(FILE *, const struct setting[]),
                                  const struct setting settings[], struct bk_until until,
                                  PGresult **ret, pawl_error *error) {
    char *sql = NULL;
    size_t length;
    FILE *file = open_memstream(&sql, &length);
    if (file) write_sql(file, settings);

    enum bk_says status = BK_FAULT;
    if (file && fclose(file) == 0 && sql) status = question_script(s, sql, until, ret, error);
    else error_set(error, PAWL_EINTERNAL, s->node, "out of memory");
    free(sql);
    return status;
}

/* Overrides the defaults that would end a lock early or change the meaning of a statement. The
 * keepalive times are longer than the client's (connect.c). */
static enum bk_says apply_settings(struct bk_session *s, struct bk_until until, pawl_error *error) {
    char escaped[2 * sizeof s->bk->application];
    char application[sizeof escaped + 2];
    char idle_s[24];
    char timeout_ms[24];
    PQescapeStringConn(s->conn, escaped, s->bk->application, strlen(s->bk->application), NULL);
    snprintf(application, sizeof application, "'%s'", escaped);
    snprintf(idle_s, sizeof idle_s, "%lld", (long long)MAX(s->bk->ttl_ms / 2000, 2));
    snprintf(timeout_ms, sizeof timeout_ms, "%lld", (long long)MAX(s->bk->ttl_ms, 2000));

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

    if (s->bk->pooler) {
        AUTO_RESULT saved = NULL;
        enum bk_says status = run_generated(s, write_restore_query, settings, until, &saved, error);
        if (status != BK_YES) return status;
        if (!(s->restore_sql = strdup(PQgetvalue(saved, 0, 0)))) {
            error_set(error, PAWL_EINTERNAL, s->node, "out of memory");
            return BK_FAULT;
        }
    }

    AUTO_RESULT result = NULL;
    return run_generated(s, write_set_commands, settings, until, &result, error);
}

/* Cleans up for a session pooler that has no reset query. A pooler closes the server connection if
 * its client disconnects during a query or a transaction. That covers a late reply, and a session
 * whose state is unknown. */
static void restore_session(struct bk_session *s) {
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
    struct bk_until until = {clock_after_ms(clock_now_ns(), POOLER_WAIT_MS), -1};
    if (fclose(file) == 0 && sql) question_script(s, sql, until, &result, NULL);
    free(sql);
}

static enum bk_says greet(struct bk_session *s, enum how how, struct bk_until until, pawl_error *error) {
    enum bk_says says = check_server(s, how, until, error);
    if (says == BK_YES) says = apply_settings(s, until, error);
    if (says != BK_YES || how != ADMITTED) return says;
    return schema_check(s, true, until, error);
}

static enum bk_says connect_and_greet(struct bk *bk, enum how how, struct bk_until until,
                                      struct bk_session **ret, pawl_error *error) {
    struct bk_session *s = calloc(1, sizeof *s);
    if (!s) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return BK_FAULT;
    }
    s->bk = bk;

    enum bk_says status = connect_to_server(s, until, error);
    if (status == BK_YES && how != BARE) status = greet(s, how, until, error);
    if (status != BK_YES) {
        session_drop(s, false);
        return BK_FAULT;
    }
    *ret = s;
    return BK_YES;
}

/* One question about one value, one short answer. false: none, see *error. */
static bool ask(struct bk_session *s, const char *sql, const char *value, struct bk_until until, char ret[32],
                pawl_error *error) {
    AUTO_RESULT result = NULL;
    const char *values[] = {value};
    if (question_once(s, sql, 1, values, until, &result, error) != BK_YES) return false;
    snprintf(ret, 32, "%s", PQgetvalue(result, 0, 0));
    return true;
}

static enum bk_says lock_by_turns(struct bk_session *a, struct bk_session *b, const char *key, struct bk_until until,
                                  pawl_error *error) {
    static const char lock[] = "SELECT pg_try_advisory_lock($1::int8)",
                      unlock[] = "SELECT pg_advisory_unlock($1::int8)";
    const struct {
        struct bk_session *who;
        const char *sql;
    } steps[] = {{a, lock}, {b, lock}, {a, unlock}, {b, lock}, {b, unlock}};
    char answers[6] = "", answer[32] = "";
    for (int i = 0; i < 5; i++) {
        if (!ask(steps[i].who, steps[i].sql, key, until, answer, error)) return BK_FAULT;
        answers[i] = *answer;
    }
    if (strcmp(answers, "tfttt") == 0) return BK_YES;
    for (int i = 0; i < 4; i++) ask(i % 2 ? b : a, unlock, key, until, answer, NULL); /* whoever has it */
    error_set(error, PAWL_EUNSAFE, a->node,
              "%s only pretends to lock: of two connections that tried, freed and tried again the same advisory lock, "
              "it said %s and not tfttt; use PostgreSQL itself",
              a->node, answers);
    return BK_FAULT;
}

/* There are servers, and things between, that say yes to every lock. */
enum bk_says session_exclusion(struct bk_session *a, struct bk_until until, pawl_error *error) {
    struct bk_session *b;
    int64_t number;
    char key[24];
    random_bytes(&number, sizeof number);
    snprintf(key, sizeof key, "%lld", (long long)number);
    enum bk_says says = connect_and_greet(a->bk, GREETED, until, &b, error);
    if (says != BK_YES) return says;
    says = lock_by_turns(a, b, key, until, error);
    session_drop(b, false);
    return says;
}

enum bk_says session_connect(struct bk *bk, struct bk_until until, struct bk_session **ret, pawl_error *error) {
    struct bk_session *s;
    enum bk_says says = connect_and_greet(bk, bk->tokens ? ADMITTED : GREETED, until, &s, error);
    if (says != BK_YES) return says;
    if (bk->selftest && !atomic_load(&bk->tested)) says = session_exclusion(s, until, error);
    if (says == BK_YES) {
        atomic_store(&bk->tested, true);
        *ret = s;
    } else {
        session_drop(s, false);
    }
    return says;
}

enum bk_says session_bare(struct bk *bk, struct bk_until until, struct bk_session **ret, pawl_error *error) {
    return connect_and_greet(bk, BARE, until, ret, error);
}

enum bk_says session_init(struct bk *bk, struct bk_until until, pawl_error *error) {
    struct bk_session *s;
    PGresult *result = NULL;
    enum bk_says says = connect_and_greet(bk, INSTALLS, until, &s, error);
    if (says != BK_YES) return says;
    says = question_script(s, pawl_sql, until, &result, error);
    PQclear(result);
    session_drop(s, false);
    return says;
}

void session_drop(struct bk_session *s, bool forked) {
    int null = forked ? open("/dev/null", O_RDWR | O_CLOEXEC) : -1;
    if (null >= 0) { /* libpq says goodbye: not on our parent's connection */
        if (PQsocket(s->conn) >= 0) dup2(null, PQsocket(s->conn));
        close(null);
    }
    if (!forked && s->restore_sql && PQstatus(s->conn) == CONNECTION_OK) restore_session(s);
    free(s->restore_sql);
    PQfinish(s->conn);
    list_for_each_safe(h, &s->held, link) free(h);
    free(s);
}

int session_fds(struct bk_session *s, const struct bk_grant *grant, int *ret, int max) {
    (void)grant;
    if (!s || max < 1 || PQsocket(s->conn) < 0) return 0;
    *ret = PQsocket(s->conn);
    return 1;
}
