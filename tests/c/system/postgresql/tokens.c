/* Tests that each grant issues one durable token, and that a restart reseeds the counter once. */
#include "backends/postgresql/postgresql.h"
#include "tests/c/system/postgresql/locking.h"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Settings that could change the order in which a statement is evaluated. */
static const char *const planner_settings[] = {
    "RESET ALL",
    "SELECT set_config(name, 'on', false) FROM pg_settings " /* renamed in PostgreSQL 16 */
    "WHERE name IN ('force_parallel_mode', 'debug_parallel_query'); "
    "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; "
    "SET min_parallel_table_scan_size = 0; "
    "SET max_parallel_workers_per_gather = 4",
    "SET jit = on; SET jit_above_cost = 0; SET jit_inline_above_cost = 0; "
    "SET jit_optimize_above_cost = 0",
    "SET from_collapse_limit = 1; SET join_collapse_limit = 1; SET geqo_threshold = 2",
    "SET from_collapse_limit = 100; SET join_collapse_limit = 100; SET cursor_tuple_fraction = 0",
    "SET enable_seqscan = off; SET enable_material = off; "
    "SET enable_hashagg = off; SET enable_sort = off; SET enable_nestloop = off",
    "SET plan_cache_mode = force_generic_plan",
    "SET plan_cache_mode = force_custom_plan",
};
enum { PLANNER_COUNT = sizeof planner_settings / sizeof *planner_settings };

/* Returns the output of EXPLAIN in a static buffer. */
static const char *explain_plan(PGconn *conn, const char *sql, const char *arguments) {
    static char text[4096];
    FILE *stream = fmemopen(text, sizeof text, "w");
    sql_exec(conn, "PREPARE p AS %s", sql);
    char explain[128];
    snprintf(explain, sizeof explain, "EXPLAIN (VERBOSE, COSTS OFF) EXECUTE p(%s)", arguments);
    PGresult *result = PQexec(conn, explain);
    if (PQresultStatus(result) != PGRES_TUPLES_OK) fail_msg("%s", PQerrorMessage(conn));
    for (int i = 0; i < PQntuples(result); i++)
        fprintf(stream, "%s\n", PQgetvalue(result, i, 0));
    fclose(stream);
    PQclear(result);
    sql_exec(conn, "DEALLOCATE p");
    return text;
}

/* Asserts that the plan is a single CASE expression that locks, issues a token and then flushes. */
static void assert_evaluation_order(const char *text, bool flush) {
    const char *const steps[] = {"Output: CASE WHEN ", "pg_try_advisory_xact_lock",
                                 "nextval('pawl.token'",
                                 "(pg_current_wal_flush_lsn() < pg_current_wal_insert_lsn())",
                                 "pg_logical_emit_message(true, 'pawl'"};
    const char *cursor = text;
    for (int i = 0; i < (flush ? 5 : 3); i++) {
        const char *found = strstr(cursor, steps[i]);
        if (!found || strstr(found + 1, steps[i])) fail_msg("step %d:\n%s", i, text);
        cursor = found;
    }
    assert_non_null(strstr(cursor, "WHEN pg_try_advisory_lock")); /* the session lock is last */
    assert_int_equal(strncmp(text, "Result\n", 7), 0);
    assert_true(cursor < strchr(strstr(text, "Output:"), '\n'));

    /* The only other node is the check for a standby, which runs first. */
    assert_non_null(strstr(text, "One-Time Filter:"));
    const char *other = strstr(text, "->");
    assert_non_null(strstr(other, "pg_is_in_recovery()"));
    assert_null(strstr(other + 1, "->"));
}

/* Guarantees: pg-9 */
static void test_every_plan_locks_before_issuing_the_token(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    for (int flush = 0; flush < 2; flush++)
        for (enum key_mode key = KEY_HASHTEXTEXTENDED; key <= KEY_INT4X2; key++) {
            struct backend backend = {.key_mode = key, .tokens = true, .flush = flush};
            assert_true(pg_statements_build(&backend));
            for (int i = 0; i < PLANNER_COUNT; i++)
                for (int shared = 0; shared < 2; shared++) {
                    sql_exec(conn, "%s", planner_settings[i]);
                    assert_evaluation_order(
                        explain_plan(conn,
                                     backend.sql[shared ? STATEMENT_TRY_SHARED : STATEMENT_TRY],
                                     key == KEY_INT4X2 ? "'7', '8'" : "'7'"),
                        flush);
                    sql_exec(conn, "RESET ALL");
                }
            pg_statements_free(&backend);
        }
    PQfinish(conn);
}

/* Guarantees: pg-9 */
static void test_a_grant_issues_one_token_and_a_busy_lock_none(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    PGconn *holder = sql_connect(primary.port, "");
    struct backend backend = {.key_mode = KEY_HASHTEXTEXTENDED, .tokens = true, .flush = true};
    assert_true(pg_statements_build(&backend));
    sql_exec(conn, "SELECT pawl.admit()");
    sql_exec(holder, "SELECT pg_advisory_lock(hashtextextended('held', 0))");

    for (int i = 0; i < PLANNER_COUNT; i++) {
        sql_exec(conn, "%s", planner_settings[i]);
        sql_exec(conn, "PREPARE t AS %s", backend.sql[STATEMENT_TRY]);
        int64_t last = sql_int(conn, "SELECT last_value FROM pawl.token");
        assert_int_equal(sql_int(conn, "EXECUTE t('held')"), 0);
        assert_int_equal(sql_int(conn, "SELECT last_value FROM pawl.token"), last);
        assert_int_equal(sql_int(conn, "EXECUTE t('free')"), last + 1);
        assert_int_equal(sql_int(conn, "SELECT last_value FROM pawl.token"), last + 1);
        if (sql_int(conn, COUNT_ADVISORY_SQL) != 2) fail_msg("%s", planner_settings[i]);
        sql_exec(conn, "SELECT pg_advisory_unlock_all()");

        sql_exec(conn, "DEALLOCATE t; BEGIN");
        assert_int_equal(sql_int(conn, "SELECT pawl.try_lock('held')"), 0);
        assert_int_equal(sql_int(conn, "SELECT pawl.try_lock('free')"), last + 2);
        sql_exec(conn, "COMMIT; RESET ALL");
    }
    pg_statements_free(&backend);

    PQfinish(conn);
    PQfinish(holder);
}

/* Runs the statements of one slice and returns whether it was granted. `key` is a number or a pair
 * with a comma. */
static bool wait_without_token(PGconn *conn, const char *key, bool shared) {
    struct backend backend = {.key_mode = strchr(key, ',') ? KEY_INT4X2 : KEY_INT8};
    assert_true(pg_statements_build(&backend));
    sql_exec(conn, "DEALLOCATE ALL; PREPARE held AS %s",
             backend.sql[statement_for_mode(STATEMENT_HELD, shared)]);
    sql_exec(conn, "SET pawl.wait = '%d,50,%s'", shared, key);
    free(sql_value(conn, backend.sql[STATEMENT_WAIT_TOKENLESS]));
    pg_statements_free(&backend);

    char sql[64];
    snprintf(sql, sizeof sql, "EXECUTE held(%s)", key);
    char *token = sql_value(conn, sql);
    bool granted = *token != 0;
    if (granted) assert_string_equal(token, "0");
    free(token);
    return granted;
}

/* The wait must not mistake another key, or the same key in the other mode, for its grant. */
static void test_a_tokenless_wait_reports_only_the_requested_lock(void **state) {
    (void)state;
    static const char *const keys[] = {"7", "-5000000007", "-7,2147483647"};
    PGconn *conn = sql_connect(primary.port, "");
    PGconn *holder = sql_connect(primary.port, "");
    for (size_t i = 0; i < sizeof keys / sizeof *keys; i++)
        for (int shared = 0; shared < 2; shared++) {
            sql_exec(conn, "SELECT pg_advisory_lock_shared(4711), pg_advisory_lock(4712), "
                           "pg_advisory_lock(0, 7)");
            sql_exec(holder, "SELECT pg_advisory_lock(%s)", keys[i]);
            assert_false(wait_without_token(conn, keys[i], shared));

            sql_exec(holder, "SELECT pg_advisory_unlock_all()");
            assert_true(wait_without_token(conn, keys[i], shared));
            sql_exec(holder, "SELECT pg_try_advisory_lock_shared(%s)", keys[i]);

            /* Upgrading a shared lock blocks on the other reader. Adding a shared lock to an
             * exclusive one succeeds. */
            assert_int_equal(wait_without_token(conn, keys[i], !shared), !shared);

            sql_exec(holder, "SELECT pg_advisory_unlock_all()");
            sql_exec(conn, "SELECT pg_advisory_unlock_all()");
        }

    PQfinish(conn);
    PQfinish(holder);
}

static int64_t next_transaction_id(PGconn *conn) {
    return sql_int(conn, "SELECT pg_snapshot_xmax(pg_current_snapshot())");
}

/* A sequence logs 32 values ahead. The other values need no transaction ID and no flush. */
/* Guarantees: pg-10 */
static void test_an_idle_server_uses_one_transaction_id_per_32_tokens(void **state) {
    (void)state;
    enum { GRANTS = 320 };
    PGconn *conn = sql_connect(primary.port, "");
    pawl_client *client = open_client(primary.url, 0);
    assert_ok(pawl_connect(client, 5000, &last_error));
    sql_exec(conn, "CHECKPOINT");
    int64_t before = next_transaction_id(conn);

    for (int i = 0; i < GRANTS; i++)
        release(acquire_within(client, "n", PAWL_FOREVER));
    int64_t after = next_transaction_id(conn);
    assert_in_range(after - before, GRANTS / 32 - 1, GRANTS / 32 + 5);

    for (int i = 0; i < GRANTS; i++) {
        sql_exec(conn, "BEGIN");
        sql_exec(conn, "SELECT pawl.lock('n')");
        sql_exec(conn, "COMMIT");
    }
    assert_in_range(next_transaction_id(conn) - after, GRANTS / 32 - 1, GRANTS / 32 + 5);

    pawl_close(client);
    PQfinish(conn);
}

/* A grant that writes a WAL record to force a flush is assigned a transaction ID. */
static bool grant_writes_wal(PGconn *conn, const char *sql) {
    sql_exec(conn, "BEGIN");
    sql_exec(conn, "%s", sql);
    bool wrote_wal = sql_int(conn, "SELECT txid_current_if_assigned()") > 0;
    sql_exec(conn, "COMMIT");
    return wrote_wal;
}

static void assert_flushes_only_if_needed(PGconn *conn, const char *sql) {
    enum { GRANTS = 10 };
    PGconn *other = sql_connect(primary.port, "");
    for (int i = 0; i < GRANTS; i++) {
        int64_t position =
            sql_int(other, "BEGIN; SELECT pg_logical_emit_message(true, 'not', 'flushed') - '0/0'");
        grant_writes_wal(conn, sql);
        assert_true(sql_int(conn, "SELECT pg_current_wal_flush_lsn() - '0/0'") >= position);
        sql_exec(other, "COMMIT");
    }
    PQfinish(other);

    /* The sequence and the server's background processes occasionally write WAL too. */
    int writes = 0;
    for (int i = 0; i < GRANTS; i++)
        writes += grant_writes_wal(conn, sql);
    assert_in_range(writes, 0, GRANTS / 2);
}

/* Guarantees: pg-10 */
static void test_a_grant_flushes_only_if_there_is_unflushed_wal(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    struct backend backend = {.key_mode = KEY_HASHTEXTEXTENDED, .tokens = true, .flush = true};
    assert_true(pg_statements_build(&backend));
    sql_exec(conn, "PREPARE t AS %s", backend.sql[STATEMENT_TRY]);
    pg_statements_free(&backend);

    assert_flushes_only_if_needed(conn, "EXECUTE t('n')");
    assert_flushes_only_if_needed(conn, "SELECT pawl.lock('n')");
    PQfinish(conn);
}

/* Guarantees: pg-13 */
static void test_reseeding_in_an_open_transaction_blocks_no_session(void **state) {
    (void)state;
    PGconn *conns[8];
    server_restart(&primary);
    conns[0] = sql_connect(primary.port, "");
    sql_exec(conns[0], "SET lock_timeout = '5s'; BEGIN");
    int64_t first = sql_int(conns[0], "SELECT pawl.lock('n0')");
    int64_t since = sql_int(conns[0], "SELECT last_value FROM pawl.since");
    assert_int_equal(first, since + 1);
    assert_int_equal(sql_int(conns[0], COUNT_ADVISORY_SQL), 2); /* the lock and its fence */

    for (int i = 1; i < 8; i++) {
        conns[i] = sql_connect(primary.port, "");
        sql_exec(conns[i], "SET lock_timeout = '5s'; BEGIN");
        assert_int_equal(sql_int(conns[i], "SELECT pawl.lock('n%d')", i), first + i);
    }

    /* A rollback does not undo the reseed. */
    sql_exec(conns[0], "ROLLBACK");
    assert_int_equal(sql_int(conns[0], "SELECT last_value FROM pawl.since"), since);
    sql_exec(conns[0], "BEGIN");
    assert_int_equal(sql_int(conns[0], "SELECT pawl.lock('n0')"), first + 8);
    for (int i = 0; i < 8; i++)
        PQfinish(conns[i]);
}

/* The eight sessions must receive exactly the eight tokens that follow the reseed. */
static void test_concurrent_sessions_reseed_only_once(void **state) {
    (void)state;
    PGconn *conns[8];
    int64_t tokens[8];
    for (int round = 0; round < 3; round++) {
        server_restart(&primary);
        for (int i = 0; i < 8; i++)
            conns[i] = sql_connect(primary.port, "");
        for (int i = 0; i < 8; i++)
            assert_int_equal(PQsendQuery(conns[i], "SELECT pawl.next_token()"), 1);
        for (int i = 0; i < 8; i++)
            tokens[i] = sql_await(conns[i], "");

        int64_t since = sql_int(conns[0], "SELECT last_value FROM pawl.since");
        uint64_t seen = 0;
        for (int i = 0; i < 8; i++) {
            assert_in_range(tokens[i], since + 1, since + 8);
            seen |= UINT64_C(1) << (tokens[i] - since);
        }
        assert_int_equal(seen, 0x1fe);
        for (int i = 0; i < 8; i++)
            PQfinish(conns[i]);
    }
}

/* A wrong clock would raise the counter permanently. */
static void test_reseeding_is_refused_if_clocks_are_a_day_apart(void **state) {
    (void)state;
    server_restart(&primary);
    PGconn *conn = sql_connect(primary.port, "");
    int64_t before = sql_int(conn, "SELECT last_value FROM pawl.token");
    assert_sql_fails(conn, "SELECT pawl.admit(pawl.clock_us() - 86500000000)", "PW006",
                     "more than a day apart");
    assert_sql_fails(conn, "SELECT pawl.admit(pawl.clock_us() + 86500000000)", "PW006",
                     "more than a day apart");
    assert_int_equal(sql_int(conn, "SELECT last_value FROM pawl.token"), before);
    sql_exec(conn, "SELECT pawl.admit(pawl.clock_us() - 80000000000)");
    assert_true(sql_int(conn, "SELECT last_value FROM pawl.token") > before);
    PQfinish(conn);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_every_plan_locks_before_issuing_the_token),
        cmocka_unit_test(test_a_grant_issues_one_token_and_a_busy_lock_none),
        cmocka_unit_test(test_a_tokenless_wait_reports_only_the_requested_lock),
        cmocka_unit_test(test_an_idle_server_uses_one_transaction_id_per_32_tokens),
        cmocka_unit_test(test_a_grant_flushes_only_if_there_is_unflushed_wal),
        cmocka_unit_test(test_reseeding_in_an_open_transaction_blocks_no_session),
        cmocka_unit_test(test_concurrent_sessions_reseed_only_once),
        cmocka_unit_test(test_reseeding_is_refused_if_clocks_are_a_day_apart),
    };
    sql_settings = "autovacuum = off\nwal_writer_delay = 10s\nmax_worker_processes = 8\n";
    return cmocka_run_group_tests_name("tokens", tests, sql_group_setup, sql_group_teardown);
}
