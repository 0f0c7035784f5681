/* Tests transaction-level locks in SQL and through pawl_postgres.h, directly and with PgBouncer. */
#include "pawl_postgres.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/postgresql/locking.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static struct server pooler;

static int teardown(void **state) {
    (void)state;
    server_stop(&pooler);
    return 0;
}

/* --- SQL --- */

/* Guarantees: pg-26 */
static void test_a_lock_ends_with_its_transaction(void **state) {
    (void)state;
    PGconn *first_conn = sql_connect(primary.port, "");
    PGconn *second_conn = sql_connect(primary.port, "");
    sql_exec(first_conn, "BEGIN");
    int64_t first = sql_int(first_conn, "SELECT pawl.lock('n')");
    assert_true(first > 0);

    /* The lock is reentrant within a transaction. */
    assert_true(sql_int(first_conn, "SELECT pawl.lock('n')") > first);
    sql_exec(second_conn, "BEGIN");
    assert_int_equal(sql_int(second_conn, "SELECT pawl.try_lock('n')"), 0);
    assert_int_equal(sql_int(second_conn, "SELECT pawl.try_lock_shared('n')"), 0);

    sql_exec(first_conn, "COMMIT");
    int64_t second = sql_int(second_conn, "SELECT pawl.try_lock_shared('n')");
    assert_true(second > first);
    sql_exec(first_conn, "BEGIN");
    assert_true(sql_int(first_conn, "SELECT pawl.lock_shared('n')") > second);
    assert_int_equal(sql_int(first_conn, "SELECT pawl.try_lock('n')"), 0);

    sql_exec(first_conn, "ROLLBACK");
    sql_exec(second_conn, "ROLLBACK");
    assert_int_equal(sql_int(first_conn, COUNT_ADVISORY_SQL), 0);

    PQfinish(first_conn);
    PQfinish(second_conn);
}

/* Guarantees: pg-28 */
static void test_a_timed_out_wait_leaves_no_lock_or_setting(void **state) {
    (void)state;
    PGconn *holder = sql_connect(primary.port, "application_name=payroll");
    PGconn *waiter = sql_connect(primary.port, "");
    sql_exec(holder, "BEGIN");
    sql_int(holder, "SELECT pawl.lock('n')");
    sql_exec(waiter, "BEGIN");
    sql_exec(waiter, "SET LOCAL lock_timeout = '77s'");
    int64_t start_ns = clock_now_ns();

    /* A timeout of try_lock does not abort the transaction. */
    assert_int_equal(sql_int(waiter, "SELECT pawl.try_lock('n', '200ms')"), 0);
    assert_elapsed_ms(ms_since(start_ns), 190, 5000);
    assert_sql_value(waiter, "SHOW lock_timeout", "77s");
    assert_int_equal(sql_int(waiter, COUNT_ADVISORY_SQL " AND pid = pg_backend_pid()"), 0);

    /* A timeout of pawl.lock raises an error that names the holder. */
    assert_sql_fails(waiter, "SELECT pawl.lock('n', '100ms')", "55P03", "payroll");
    sql_exec(waiter, "ROLLBACK");
    sql_exec(waiter, "BEGIN; SET LOCAL lock_timeout = '100ms'");

    /* Without a wait argument, the caller's lock_timeout applies. */
    assert_sql_fails(waiter, "SELECT pawl.lock('n')", "55P03", "");
    sql_exec(waiter, "ROLLBACK");
    sql_exec(waiter, "BEGIN; SET LOCAL statement_timeout = '100ms'");
    assert_sql_fails(waiter, "SELECT pawl.try_lock('n', '1 hour')", "57014", "");
    sql_exec(waiter, "ROLLBACK");

    sql_exec(holder, "COMMIT");
    sql_exec(waiter, "BEGIN");
    assert_true(sql_int(waiter, "SELECT pawl.try_lock('n', '1 hour')") > 0);

    /* This wait exceeds the maximum of lock_timeout. */
    assert_true(sql_int(waiter, "SELECT pawl.lock('other', '100 years')") > 0);
    sql_exec(waiter, "COMMIT");

    PQfinish(holder);
    PQfinish(waiter);
}

/* Guarantees: pg-26 */
static void test_the_next_holder_sees_committed_writes(void **state) {
    (void)state;
    PGconn *holder = sql_connect(primary.port, "");
    PGconn *waiter = sql_connect(primary.port, "");
    sql_exec(holder, "CREATE TABLE account (balance bigint); INSERT INTO account VALUES (1000)");
    sql_exec(holder, "BEGIN");
    int64_t first = sql_int(holder, "SELECT pawl.lock('n')");
    sql_exec(waiter, "BEGIN; SET LOCAL lock_timeout = '7ms'");
    assert_int_equal(sql_int(waiter, "SELECT balance FROM account"), 1000);
    assert_int_equal(PQsendQuery(waiter, "SELECT pawl.lock('n', '1 minute')"), 1);
    wait_for_waiters(1);

    sql_exec(holder, "UPDATE account SET balance = 900");
    sql_exec(holder, "COMMIT");
    assert_true(sql_await(waiter, "") > first);
    assert_int_equal(sql_int(waiter, "SELECT balance FROM account"), 900);
    assert_int_equal(sql_int(waiter, "SHOW lock_timeout"), 7); /* the setting was restored */
    sql_exec(waiter, "COMMIT; DROP TABLE account");

    PQfinish(holder);
    PQfinish(waiter);
}

static void test_autocommit_is_refused_with_nonstandard_strings(void **state) {
    (void)state;
    PGconn *legacy = sql_connect(primary.port, "options=-cstandard_conforming_strings=off");
    assert_sql_fails(legacy, "SELECT pawl.lock('legacy')", "PW007", "no transaction");
    PQfinish(legacy);
}

/* Guarantees: pg-27 */
static void test_unsafe_transactions_and_invalid_names_are_refused(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    static const char *const levels[] = {"REPEATABLE READ", "SERIALIZABLE"};
    for (int i = 0; i < 2; i++) {
        sql_exec(conn, "BEGIN ISOLATION LEVEL %s", levels[i]);
        assert_sql_fails(conn, "SELECT pawl.try_lock('n')", "PW005", "READ COMMITTED");
        assert_sql_fails(conn, "SELECT pawl.lock('n')", "25P02", "aborted");
        sql_exec(conn, "ROLLBACK");
    }

    /* PostgreSQL treats READ UNCOMMITTED as READ COMMITTED. */
    sql_exec(conn, "BEGIN ISOLATION LEVEL READ UNCOMMITTED");
    assert_true(sql_int(conn, "SELECT pawl.lock('n')") > 0);
    sql_exec(conn, "ROLLBACK");

    static const char *const autocommit_queries[] = {
        "SELECT pawl.lock('n')",
        "SELECT pawl.try_lock_shared('n', '1s') AS t;",
        "WITH l AS (SELECT \"pawl\" . \"lock\" ('n') AS t) SELECT t FROM l",
        "SELECT pawl.lock('n'); -- comment",
        "SELECT pawl.lock('n'); /* comment */",
        "SELECT pawl.lock('order;7')",
        "SELECT pawl.lock($$order;7$$)",
        "SELECT pawl.lock('n');;",
        "SELECT pawl.lock(E'it\\'s;7')",
        "-- don't; stop\nSELECT pawl.lock('a;b') -- ; it's"};
    for (size_t i = 0; i < sizeof autocommit_queries / sizeof *autocommit_queries; i++)
        assert_sql_fails(conn, autocommit_queries[i], "PW007", "BEGIN first");

    /* A query with several statements is one transaction, so it may lock without BEGIN. */
    assert_true(sql_int(conn, "BEGIN; SELECT pawl.lock('n')") > 0);
    sql_exec(conn, "COMMIT");
    sql_exec(conn, "DO $$ BEGIN PERFORM pawl.lock('n'); PERFORM 1; END $$");
    assert_int_equal(sql_int(conn, "SELECT pawl.lock('n'); SELECT 7"), 7);
    assert_int_equal(
        sql_int(conn,
                "-- don't\nSELECT pawl.lock('a--b'), pawl.lock('/*'), pawl.lock(E'\\''); SELECT 7"),
        7);

    sql_exec(conn, "BEGIN READ ONLY");
    assert_sql_fails(conn, "SELECT pawl.lock('n')", "25006", "read-only");
    sql_exec(conn, "ROLLBACK");
    sql_exec(conn, "BEGIN");

    /* A NULL name must raise an error, because a NULL result would mean busy. */
    assert_sql_fails(conn, "SELECT pawl.try_lock(NULL)", "22023", "1 to 512 bytes");
    sql_exec(conn, "ROLLBACK; BEGIN");
    assert_sql_fails(conn, "SELECT pawl.lock(repeat('x', 513))", "22023", "1 to 512 bytes");
    sql_exec(conn, "ROLLBACK; BEGIN");
    assert_sql_fails(conn, "SELECT pawl.lock('n', key => 'md5')", "22023", "hashtextextended");
    sql_exec(conn, "ROLLBACK; BEGIN");

    /* A number is not implicitly converted to a name or key. */
    assert_sql_fails(conn, "SELECT pawl.lock(7)", "42883", "does not exist");
    PQfinish(conn);
}

/* Some drivers send BEGIN and the first statement in one batch. */
static void test_a_pipelined_begin_is_not_mistaken_for_autocommit(void **state) {
    (void)state;
    const char *const values[] = {"n"};
    PGconn *conn = sql_connect(primary.port, "");
    for (int i = 0; i < 100; i++) {
        assert_int_equal(PQenterPipelineMode(conn), 1);
        assert_int_equal(PQsendQueryParams(conn, "BEGIN", 0, NULL, NULL, NULL, NULL, 0), 1);
        assert_int_equal(
            PQsendQueryParams(conn, "SELECT pawl.lock($1)", 1, NULL, values, NULL, NULL, 0), 1);
        assert_int_equal(PQsendQueryParams(conn, "COMMIT", 0, NULL, NULL, NULL, NULL, 0), 1);
        assert_int_equal(PQpipelineSync(conn), 1);
        for (int seen = 0; seen < 4;) { /* three results and the sync */
            PGresult *result = PQgetResult(conn);
            if (!result) continue;
            ExecStatusType status = PQresultStatus(result);
            if (status != PGRES_COMMAND_OK && status != PGRES_TUPLES_OK &&
                status != PGRES_PIPELINE_SYNC)
                fail_msg("%s", PQerrorMessage(conn));
            PQclear(result);
            seen++;
        }
        assert_int_equal(PQexitPipelineMode(conn), 1);
    }
    PQfinish(conn);
}

/* Guarantees: pg-26 */
static void test_transaction_and_session_locks_exclude_each_other(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    pawl_client *client = open_client(primary.url, 0);
    pawl_lock *lock = acquire_now(client, "n");
    sql_exec(conn, "BEGIN");
    assert_int_equal(sql_int(conn, "SELECT pawl.try_lock('n')"), 0);
    release(lock);

    int64_t token = sql_int(conn, "SELECT pawl.try_lock('n')");
    assert_true(token > 0);
    assert_busy(client, "n");

    sql_exec(conn, "COMMIT");
    lock = acquire_now(client, "n");
    assert_true(pawl_token(lock) > token);
    release(lock);

    pawl_close(client);
    PQfinish(conn);
}

/* --- PgBouncer --- */

/* Guarantees: pg-26 pg-27 */
static void test_sql_locks_work_through_a_transaction_pooler(void **state) {
    (void)state;
    if (!server_has_pgbouncer()) skip();
    server_start_pgbouncer(&pooler, &primary, "transaction", "default_pool_size = 2\n");
    PGconn *first_conn = sql_connect(pooler.port, "");
    PGconn *second_conn = sql_connect(pooler.port, "");
    PGconn *direct = sql_connect(primary.port, "");
    int64_t last = 0;

    for (int i = 0; i < 20; i++) {
        PGconn *holder = i % 2 ? first_conn : second_conn;
        PGconn *other = i % 2 ? second_conn : first_conn;
        sql_exec(holder, "BEGIN");
        int64_t token = sql_int(holder, "SELECT pawl.lock('n')");
        assert_true(token > last);
        last = token;
        sql_exec(other, "BEGIN");
        assert_int_equal(sql_int(other, "SELECT pawl.try_lock('n')"), 0);
        sql_exec(other, "COMMIT");
        sql_exec(holder, i % 3 ? "COMMIT" : "ROLLBACK");
    }
    assert_sql_fails(first_conn, "SELECT pawl.lock('n')", "PW007", "transaction mode");
    assert_int_equal(sql_int(direct, COUNT_ADVISORY_SQL), 0);
    PQfinish(first_conn);
    PQfinish(second_conn);

    server_stop(&pooler);
    server_start_pgbouncer(&pooler, &primary, "statement", "");
    first_conn = sql_connect(pooler.port, "");
    assert_sql_fails(first_conn, "SELECT pawl.lock('n')", "PW007", "transaction mode");

    PQfinish(first_conn);
    PQfinish(direct);
}

/* --- C --- */

static int lock_within(PGconn *conn, const char *name, int64_t wait_ms, int64_t *token) {
    pawl_postgres_options options = PAWL_POSTGRES_INIT;
    options.wait_ms = wait_ms;
    return pawl_postgres_lock(conn, name, &options, token, &last_error);
}

/* Guarantees: pg-28 */
static void test_c_lock_preserves_the_transaction_and_its_settings(void **state) {
    (void)state;
    PGconn *first_conn = sql_connect(primary.port, "");
    PGconn *second_conn = sql_connect(primary.port, "client_encoding=LATIN1");
    int64_t token = 0;
    int64_t later = 0;

    sql_exec(first_conn, "BEGIN");
    assert_ok(pawl_postgres_lock(first_conn, "zażółć", NULL, &token, &last_error));
    assert_int_equal(PQtransactionStatus(first_conn), PQTRANS_INTRANS);
    sql_exec(second_conn, "BEGIN");

    /* The connections have different client encodings but compute the same key. */
    assert_int_equal(lock_within(second_conn, "zażółć", 0, &later), PAWL_EBUSY);
    sql_exec(second_conn, "SET LOCAL lock_timeout = '77s'");
    int64_t start_ns = clock_now_ns();
    assert_int_equal(lock_within(second_conn, "zażółć", 1000, &later), PAWL_ETIMEOUT);
    assert_elapsed_ms(ms_since(start_ns), 990, 2000);
    assert_int_equal(sql_int(second_conn, "SHOW lock_timeout"), 77);
    assert_int_equal(sql_int(second_conn,
                             "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' "
                             "AND pid = pg_backend_pid()"),
                     0);
    assert_int_equal(PQtransactionStatus(second_conn), PQTRANS_INTRANS);
    assert_int_equal(later, 0);

    sql_exec(first_conn, "COMMIT");
    PQsetnonblocking(second_conn, 1);
    assert_int_equal(lock_within(second_conn, "zażółć", 10000, &later), PAWL_OK);
    assert_int_equal(PQisnonblocking(second_conn), 1);
    PQsetnonblocking(second_conn, 0);
    assert_true(later > token);

    sql_exec(first_conn, "BEGIN");
    pawl_postgres_options shared = PAWL_POSTGRES_INIT;
    shared.shared = 1;
    shared.wait_ms = 0;
    assert_int_equal(pawl_postgres_lock(first_conn, "zażółć", &shared, &later, &last_error),
                     PAWL_EBUSY);
    sql_exec(second_conn, "ROLLBACK");
    sql_exec(second_conn, "BEGIN");
    assert_int_equal(pawl_postgres_lock(first_conn, "zażółć", &shared, &later, &last_error),
                     PAWL_OK);
    assert_int_equal(pawl_postgres_lock(second_conn, "zażółć", &shared, &later, &last_error),
                     PAWL_OK);
    sql_exec(second_conn, "COMMIT");

    PQfinish(first_conn);
    PQfinish(second_conn);
}

/* Guarantees: pg-27 */
static void test_c_lock_maps_each_failure_to_its_error_code(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    PGconn *other = sql_connect(primary.port, "");
    int64_t token = 0;
    assert_int_equal(lock_within(NULL, "n", 0, &token), PAWL_EINVALID);
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EINVALID);
    assert_non_null(strstr(last_error.message, "BEGIN first"));

    sql_exec(conn, "BEGIN");
    assert_int_equal(lock_within(conn, "", 0, &token), PAWL_EINVALID);
    assert_int_equal(lock_within(conn, "n", -1, &token), PAWL_EINVALID);
    free(sql_value(conn, "SELECT 1 / 0"));
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EINVALID);
    assert_non_null(strstr(last_error.message, "ROLLBACK first"));

    sql_exec(conn, "ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ");
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EUNSAFE);
    assert_non_null(strstr(last_error.message, "PW005"));

    sql_exec(conn, "ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE");
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EUNSAFE);

    sql_exec(conn, "ROLLBACK; BEGIN");
    assert_int_equal(lock_within(conn, "bad \xff", 0, &token), PAWL_EINVALID);

    sql_exec(conn, "ROLLBACK; BEGIN");
    assert_int_equal(PQsendQuery(conn, "SELECT 1"), 1);
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EINVALID);
    PQclear(PQgetResult(conn));
    assert_null(PQgetResult(conn));
    assert_int_equal(PQenterPipelineMode(conn), 1);
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EINVALID);
    assert_non_null(strstr(last_error.message, "pipeline"));
    assert_int_equal(PQexitPipelineMode(conn), 1);

    sql_exec(other, "BEGIN");
    assert_int_equal(lock_within(other, "n", 0, &token), PAWL_OK);
    sql_exec(conn, "SET LOCAL lock_timeout = '100ms'");
    assert_int_equal(lock_within(conn, "n", PAWL_FOREVER, &token), PAWL_ETIMEOUT);
    assert_int_equal(last_error.code, PAWL_ETIMEOUT);

    sql_exec(conn, "ROLLBACK; BEGIN; SET LOCAL statement_timeout = '100ms'");
    assert_int_equal(lock_within(conn, "n", PAWL_FOREVER, &token), PAWL_ECANCELLED);

    sql_exec(conn, "ROLLBACK; BEGIN");
    sql_exec(other, "SELECT pg_terminate_backend(%d)", PQbackendPID(conn));
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EUNREACHABLE);
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EUNREACHABLE);

    PQfinish(conn);
    PQfinish(other);
}

static void test_c_lock_times_out_on_an_incomplete_reply(void **state) {
    (void)state;
    skip_unless(getenv("PAWL_TEST_FULL"), "takes 10 s; set PAWL_TEST_FULL=1");
    PGconn *conn = sql_connect(primary.port, "");
    sql_exec(conn, "BEGIN");

    /* Replace the server with a socket that sends CommandComplete, but no ReadyForQuery. */
    static const char reply[] = "C\0\0\0\015SELECT 1";
    int sockets[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, sockets), 0);
    assert_true(dup2(sockets[0], PQsocket(conn)) >= 0);
    assert_int_equal(write(sockets[1], reply, sizeof reply), sizeof reply);

    int64_t token;
    int64_t start_ns = clock_now_ns();
    assert_int_equal(lock_within(conn, "n", 0, &token), PAWL_EUNREACHABLE);
    assert_elapsed_ms(ms_since(start_ns), 10000, 11000);

    PQfinish(conn);
    close(sockets[0]);
    close(sockets[1]);
}

/* Guarantees: pg-26 */
static void test_c_lock_works_through_a_transaction_pooler(void **state) {
    (void)state;
    if (!server_has_pgbouncer()) skip();
    server_start_pgbouncer(&pooler, &primary, "transaction", "");
    PGconn *first_conn = sql_connect(pooler.port, "");
    PGconn *second_conn = sql_connect(pooler.port, "");
    int64_t token = 0;
    int64_t later = 0;
    sql_exec(first_conn, "BEGIN");
    assert_int_equal(lock_within(first_conn, "n", 0, &token), PAWL_OK);
    sql_exec(second_conn, "BEGIN");
    assert_int_equal(lock_within(second_conn, "n", 1000, &later), PAWL_ETIMEOUT);
    sql_exec(first_conn, "COMMIT");
    assert_int_equal(lock_within(second_conn, "n", 10000, &later), PAWL_OK);
    assert_true(later > token);
    sql_exec(second_conn, "COMMIT");
    assert_int_equal(lock_within(second_conn, "n", 0, &later), PAWL_EINVALID);
    PQfinish(first_conn);
    PQfinish(second_conn);

    server_stop(&pooler);
    server_start_pgbouncer(&pooler, &primary, "statement", "");
    first_conn = sql_connect(pooler.port, "");

    /* In statement mode, PgBouncer rejects BEGIN and closes the connection. */
    char *reply = sql_value(first_conn, "BEGIN");
    assert_non_null(strstr(reply, "statement pooling mode"));
    free(reply);
    assert_int_equal(lock_within(first_conn, "n", 0, &token), PAWL_EUNREACHABLE);
    PQfinish(first_conn);
}

static void test_rolling_back_a_subtransaction_releases_its_lock(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    PGconn *other = sql_connect(primary.port, "");
    static const char *const scripts[] = {
        "BEGIN; SAVEPOINT s; SELECT pawl.lock('sp'); ROLLBACK TO SAVEPOINT s",
        "BEGIN; DO $$ BEGIN PERFORM pawl.lock('sp'); RAISE 'x'; EXCEPTION WHEN OTHERS THEN NULL; "
        "END $$"};
    for (int i = 0; i < 2; i++) {
        sql_exec(conn, "%s", scripts[i]);
        sql_exec(other, "BEGIN");
        assert_true(sql_int(other, "SELECT pawl.try_lock('sp')") > 0);
        sql_exec(other, "COMMIT");
        sql_exec(conn, "COMMIT");
    }

    PQfinish(conn);
    PQfinish(other);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_lock_ends_with_its_transaction),
        cmocka_unit_test(test_a_timed_out_wait_leaves_no_lock_or_setting),
        cmocka_unit_test(test_the_next_holder_sees_committed_writes),
        cmocka_unit_test(test_autocommit_is_refused_with_nonstandard_strings),
        cmocka_unit_test(test_unsafe_transactions_and_invalid_names_are_refused),
        cmocka_unit_test(test_a_pipelined_begin_is_not_mistaken_for_autocommit),
        cmocka_unit_test(test_rolling_back_a_subtransaction_releases_its_lock),
        cmocka_unit_test(test_transaction_and_session_locks_exclude_each_other),
        cmocka_unit_test_teardown(test_sql_locks_work_through_a_transaction_pooler, teardown),
        cmocka_unit_test(test_c_lock_preserves_the_transaction_and_its_settings),
        cmocka_unit_test(test_c_lock_maps_each_failure_to_its_error_code),
        cmocka_unit_test(test_c_lock_times_out_on_an_incomplete_reply),
        cmocka_unit_test_teardown(test_c_lock_works_through_a_transaction_pooler, teardown),
    };
    return cmocka_run_group_tests_name("transaction", tests, sql_group_setup, sql_group_teardown);
}
