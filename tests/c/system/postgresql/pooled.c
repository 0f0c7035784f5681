/* Tests locks with ?pooler=transaction, through PgBouncer. */
#include "tests/c/system/postgresql/locking.h"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

static struct server pooler;
static char pooled_url[256];

static int start_pooler(void **state) {
    (void)state;
    server_start_pgbouncer(&pooler, &primary, "transaction", "default_pool_size = 2");
    snprintf(pooled_url, sizeof pooled_url, "%s", url_with(pooler.url, "pooler=transaction"));
    wait_for_holders(0);
    return 0;
}

static int stop_pooler(void **state) {
    (void)state;
    server_stop(&pooler);
    return 0;
}

/* Guarantees: pg-24 */
static void test_pooled_and_direct_holders_exclude_each_other(void **state) {
    (void)state;
    static const char *const cases[][2] = {
        {"flush=off", "it's $1 \\'; COMMIT; -- \xc3\xa9"},
        {"key=int4x2", "orders/-7"},
        {"key=int8", "-9223372036854775808"},
        {"token=off&selftest=on", "tokenless"},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        const char *name = cases[i][1];
        pawl_client *pooled =
            open_client(url_with(pooler.url, "pooler=transaction&%s", cases[i][0]), 0);
        pawl_client *direct = open_client(url_with(primary.url, "%s", cases[i][0]), 0);

        pawl_lock *lock = acquire_within(pooled, name, 30000);
        int64_t token = pawl_token(lock);
        assert_busy(direct, name);
        release(lock);

        lock = acquire_now(direct, name);
        assert_int_equal(pawl_token(lock), token ? token + 1 : 0);
        assert_busy(pooled, name);
        release(lock);

        assert_int_equal(count_holders(), 0);
        pawl_close(direct);
        pawl_close(pooled);
    }
}

/* One token in 32 needs a transaction ID. */
/* Guarantees: pg-25 */
static void test_a_pooled_lock_has_no_snapshot_or_transaction_id(void **state) {
    (void)state;
    pawl_client *client = open_client(pooled_url, 0);
    PGconn *conn = sql_connect(primary.port, "");

    for (int i = 0; i < 40; i++) {
        pawl_lock *lock = acquire_within(client, "vacuum", 30000);
        if (i % 3 == 0) assert_ok(pawl_verify(lock, 30000, &last_error));
        assert_int_equal(sql_int(conn,
                                 "SELECT count(*) FROM pg_stat_activity "
                                 "WHERE application_name LIKE 'pawl %%' AND xact_start IS NOT NULL "
                                 "AND backend_xid IS NULL AND backend_xmin IS NULL"),
                         1);
        release(lock);
    }

    pawl_lock *lock = acquire_now(client, "migration");
    sql_exec(conn, "SET statement_timeout = '60s'; CREATE TABLE migrated (id int)");
    sql_exec(conn, "CREATE INDEX CONCURRENTLY ON migrated (id)");
    sql_exec(conn, "SELECT pawl.advance()");
    release(lock);

    PQfinish(conn);
    pawl_close(client);
}

/* Guarantees: pg-25 */
static void test_a_full_pool_does_not_affect_held_locks(void **state) {
    (void)state;
    enum { TTL_MS = 4000 };
    pawl_client *client = open_client(pooled_url, TTL_MS);
    pawl_lock *first = acquire_within(client, "first", 30000);
    pawl_lock *second = acquire_within(client, "second", 30000);
    pawl_lock *third;

    assert_int_equal(acquire(client, "third", TTL_MS + 500, &third), PAWL_EUNREACHABLE);
    assert_ok(pawl_verify(first, 30000, &last_error));
    release(second);
    release(acquire_within(client, "third", 30000));
    release(first);
    wait_for_holders(0);
    pawl_close(client);
}

/* Guarantees: pg-24 */
static void test_a_paused_pooled_holder_loses_its_lock_and_knows_it(void **state) {
    (void)state;
    pid_t holder = fork();
    if (holder == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        pawl_lock *lock;
        if (acquire(open_client(pooled_url, 2000), "paused", 30000, &lock)) _exit(2);
        raise(SIGSTOP);
        _exit(pawl_check(lock) == PAWL_ELOST ? 0 : 1);
    }

    int status;
    assert_int_equal(waitpid(holder, &status, WUNTRACED), holder);
    assert_true(WIFSTOPPED(status));

    /* The stopped pooler cannot tell the holder that its session has ended. */
    server_kill(&pooler, SIGSTOP);
    pawl_client *contender = open_client(primary.url, 0);
    release(acquire_within(contender, "paused", 30000));
    kill(holder, SIGCONT);
    assert_int_equal(waitpid(holder, &status, 0), holder);
    server_kill(&pooler, SIGCONT);

    assert_int_equal(status, 0);
    pawl_close(contender);
}

static void test_a_killed_pooler_ends_its_locks(void **state) {
    (void)state;
    pawl_client *client = open_client(pooled_url, 0);
    pawl_lock *lock = acquire_within(client, "killed", 30000);

    server_kill(&pooler, SIGKILL);
    assert_true(lost_within(lock, 30000));
    wait_for_holders(0);
    pawl_close(client);
}

/* The acquisition fails at the point where the lock belongs to the session. */
/* Guarantees: pg-25 */
static void test_a_failed_acquisition_leaves_no_lock_in_the_pool(void **state) {
    (void)state;
    create_database("faulty");
    PGconn *conn = sql_connect(primary.port, "dbname=faulty");
    sql_exec(conn, "ALTER FUNCTION pg_advisory_unlock(bigint) RENAME TO original;"
                   "CREATE FUNCTION pg_catalog.pg_advisory_unlock(bigint) "
                   "RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RAISE ''injected''; END'");
    PQfinish(conn);

    pawl_client *client =
        open_client(url_with(pooler.url, "dbname=faulty&pooler=transaction&token=off"), 0);
    pawl_lock *lock;
    assert_int_equal(acquire(client, "faulty", 30000, &lock), PAWL_EINTERNAL);
    assert_non_null(strstr(last_error.message, "injected"));
    wait_for_holders(0);
    pawl_close(client);
}

int main(void) {
    sql_require_server();
    if (!server_has_pgbouncer()) {
        printf("1..0 # SKIP needs PgBouncer\n");
        return 0;
    }

    const struct CMUnitTest tests[] = {
#define POOLER_TEST(name) cmocka_unit_test_setup_teardown(name, start_pooler, stop_pooler)
        POOLER_TEST(test_pooled_and_direct_holders_exclude_each_other),
        POOLER_TEST(test_a_pooled_lock_has_no_snapshot_or_transaction_id),
        POOLER_TEST(test_a_full_pool_does_not_affect_held_locks),
        POOLER_TEST(test_a_paused_pooled_holder_loses_its_lock_and_knows_it),
        POOLER_TEST(test_a_killed_pooler_ends_its_locks),
        POOLER_TEST(test_a_failed_acquisition_leaves_no_lock_in_the_pool),
    };
    return cmocka_run_group_tests_name("postgresql pooled", tests, sql_group_setup,
                                       sql_group_teardown);
}
