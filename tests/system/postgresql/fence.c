/* Tests that no earlier holder of a lock can write after a seal. */
#include "pawl_private.h"
#include "tests/system/postgresql/fenced.h"
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static void *seal_in_background(void *code) {
    *(int *)code = seal_within("r", "l", 8, 60000);
    return NULL;
}

/* Runs both steps of a seal with a timeout that only the server enforces. */
static void assert_seal_times_out(const char *lock, int token, const char *advice) {
    char sql[200];
    snprintf(sql, sizeof sql,
             "SELECT pawl.guard_step('seal', '%s', '%s', %d, '', 'w', '', false, NULL, 50)", lock,
             lock, token);
    sql_exec(admin, "%s", sql);
    assert_sql_fails(admin, sql, "PW010", advice);
}

static void test_a_seal_fences_every_resource_of_its_lock(void **state) {
    (void)state;
    assert_accepted(7, "UPDATE a SET v = 7 WHERE id = 1; SELECT pawl.guard('r', 'l', 7)");
    seal(8);

    assert_stale(7, "UPDATE a SET v = 0 WHERE id = 1");
    assert_stale(7, "DELETE FROM a WHERE id = 2");
    assert_stale(1, "INSERT INTO a VALUES (3, 0)");
    assert_stale(7, "SELECT pawl.guard('r', 'l', 7)");
    if (PQserverVersion(admin) >= 150000)
        assert_stale(7, "MERGE INTO a USING (SELECT) s ON true WHEN MATCHED THEN DELETE");
    assert_int_equal(sql_int(admin, "SELECT mark_token FROM pawl.guard_step('put', 'p', 'l', 7, "
                                    "'', 'w', '', false, '', NULL) WHERE answer = 'stale'"),
                     8);
    assert_int_equal(seal_within("other", "l", 7, 30000), PAWL_GSTALE);
    assert_accepted(8, "UPDATE a SET v = 8; SELECT pawl.guard('s', 'another lock', 1)");

    assert_int_equal(seal_within("a:1", "l", 9, 30000), PAWL_OK);
    assert_stale(8, "UPDATE a SET v = 0 WHERE id = 2");
}

static void test_a_busy_holder_cannot_starve_a_seal(void **state) {
    (void)state;
    static int code;
    pthread_t thread;
    sql_exec(writer, "SELECT pawl.guard('r', 'l', 7)");
    begin_with(writer, 7);
    sql_exec(writer, "SELECT pawl.guard('r', 'l', 7)");
    assert_int_equal(pthread_create(&thread, NULL, seal_in_background, &code), 0);
    sql_wait_until(&primary, "SELECT true FROM pg_stat_activity WHERE wait_event = 'PgSleep'");

    assert_sql_fails(admin, "SELECT pawl.guard('r', 'l', 7)", "PW001", "current is 8");
    sql_exec(writer, "UPDATE a SET v = 7; COMMIT");
    pthread_join(thread, NULL);
    assert_int_equal(code, PAWL_OK);
}

static void test_a_busy_holder_cannot_starve_a_later_write(void **state) {
    (void)state;
    PGconn *later = sql_connect(primary.port, "");
    sql_exec(writer, "SELECT pawl.guard('r', 'l', 7)");
    sql_exec(writer, "BEGIN; SELECT pawl.guard('r', 'l', 7)");
    assert_true(PQsendQuery(later, "SELECT pawl.guard('r', 'l', 8)"));
    sql_wait_until_blocked(later);

    assert_sql_fails(admin, "SELECT pawl.guard('r', 'l', 7)", "PW001", "a later holder");
    sql_exec(writer, "SELECT pawl.guard('r', 'l', 7); COMMIT");
    sql_await(later, "");
    PQfinish(later);
}

static void test_a_seal_names_the_transaction_that_blocks_it(void **state) {
    (void)state;
    char advice[64];
    snprintf(advice, sizeof advice, "pg_terminate_backend(%d)", PQbackendPID(writer));
    begin_with(writer, 7);
    sql_exec(writer, "SAVEPOINT s; INSERT INTO a VALUES (3, 0); RELEASE s");
    assert_seal_times_out("l", 8, advice);
    assert_int_equal(seal_within("m", "m", 8, 30000), PAWL_OK);

    sql_exec(writer, "PREPARE TRANSACTION 'old'");
    assert_seal_times_out("l", 9, "ROLLBACK PREPARED");
    sql_exec(writer, "ROLLBACK PREPARED 'old'");
    seal(9);
}

static void test_old_snapshots_and_savepoints_do_not_hide_a_seal(void **state) {
    (void)state;
    static const char *const levels[] = {"REPEATABLE READ", "SERIALIZABLE", "REPEATABLE READ"};
    for (int i = 0; i < 3; i++) {
        sql_exec(writer, "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL %s",
                 levels[i]);
        assert_accepted(i + 1, "UPDATE a SET v = 1");
        begin_with(writer, i + 1);
        sql_exec(writer, "SELECT count(*) FROM a");
        seal(i + 2);
        assert_sql_fails(writer, "UPDATE a SET v = 2", "40001", "serialize");
        sql_exec(writer, "ROLLBACK");
        assert_stale(i + 1, "UPDATE a SET v = 2");
    }

    begin_with(admin, 7);
    sql_exec(admin, "SAVEPOINT s; UPDATE a SET v = 7; ROLLBACK TO s");
    seal(8);
    assert_sql_fails(admin, "UPDATE a SET v = 7", "PW001", "current is 8");
}

static void test_connections_of_one_holder_do_not_block_each_other(void **state) {
    (void)state;
    begin_with(admin, 7);
    sql_exec(admin, "UPDATE a SET v = 7 WHERE id = 1");
    assert_accepted(7, "UPDATE a SET v = 7 WHERE id = 2");
    seal(7);

    sql_exec(admin, "SELECT pawl.guard('l', 'l', 7)");
    seal(7);
    assert_accepted(7, "SELECT pawl.guard('l', 'l', 7)");
}

static void test_bulk_writes_use_few_server_locks(void **state) {
    (void)state;
    begin_with(writer, 7);
    sql_exec(writer, "INSERT INTO a SELECT generate_series(3, 500);"
                     "SELECT pawl.guard('r' || id, 'l' || id, 7) FROM a");
    assert_in_range(sql_int(admin, "SELECT count(*) FROM pg_locks"), 1, 300);
    assert_seal_times_out("l500", 8, "open transaction");
}

static void test_copied_advisory_keys_block_nothing(void **state) {
    (void)state;
    PGconn *stranger = sql_connect(primary.port, "user=app");
    begin_with(writer, 7);
    sql_exec(writer, "UPDATE a SET v = 7");
    sql_exec(stranger, "CREATE TABLE seen AS SELECT * FROM pg_locks WHERE locktype = 'advisory'");
    sql_exec(writer, "COMMIT");
    sql_exec(stranger, "BEGIN; SELECT txid_current(), pg_advisory_lock(classid::int, objid::int) "
                       "FROM seen");

    assert_accepted(7, "UPDATE a SET v = 7");
    seal(8);
    PQfinish(stranger);
}

static void test_only_a_reset_of_the_seal_lowers_the_fence(void **state) {
    (void)state;
    assert_int_equal(seal_within("r", "l", 200, 30000), PAWL_OK);
    assert_accepted(200, "UPDATE a SET v = 1");
    sql_exec(admin, "SELECT pawl.guard_reset('a:1', 1)");
    assert_stale(100, "INSERT INTO a VALUES (3, 0)");

    sql_exec(admin, "SELECT pawl.guard_reset('r', 100)");
    assert_accepted(100, "INSERT INTO a VALUES (3, 0)");
    sql_exec(admin, "SELECT pawl.guard_reset('l', 50)");
    assert_accepted(50, "INSERT INTO a VALUES (4, 0)");
    assert_stale(49, "INSERT INTO a VALUES (5, 0)");
}

/* On a stalled machine, the client can time out before the server. */
static void assert_timed_out(int code) {
    assert_true(code == PAWL_ETIMEOUT || code == PAWL_EUNREACHABLE);
}

static void test_a_timed_out_reset_or_protect_has_no_later_effect(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE t (id int PRIMARY KEY); SELECT pawl.guard('r', 'l', 7)");
    sql_exec(writer, "BEGIN; INSERT INTO t VALUES (1); SELECT pawl.guard('r', 'l', 7)");

    pawl_guard *guard;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    options.wait_ms = 1000;
    assert_int_equal(pawl_guard_open(primary.url, &options, &guard, NULL), PAWL_OK);
    assert_timed_out(pawl_guard_reset(guard, "r", 1, NULL, NULL));
    assert_timed_out(pawl_guard_protect(guard, "t", NULL, NULL));
    pawl_guard_close(guard);

    /* Only the fixture's two sessions and that of this query remain. */
    sql_wait_until(&primary, "SELECT count(client_port) = 3 FROM pg_stat_activity");
    sql_exec(writer, "COMMIT; INSERT INTO t VALUES (2)");
    assert_stale(6, "SELECT pawl.guard('r', 'l', 6)");
}

static void test_every_guarded_write_commits_synchronously(void **state) {
    (void)state;
    static const char *const writes[] = {"UPDATE a SET v = 1", "SELECT pawl.guard('r', 'l', 8)"};
    sql_exec(writer, "SET synchronous_commit = off");
    for (int i = 0; i < 4; i++) {
        begin_with(writer, 8);
        sql_exec(writer, "%s", writes[i % 2]);
        char *position = sql_value(writer, "SELECT pg_current_wal_insert_lsn()");
        sql_exec(writer, "COMMIT");
        assert_true(sql_int(admin, "SELECT pg_current_wal_flush_lsn() - '%s'", position) > 0);
        free(position);
    }
}

static void test_an_unknown_rule_is_refused(void **state) {
    (void)state;
    assert_sql_fails(admin,
                     "SELECT pawl.guard_step('put', 'r', 'l', 7, 'x', 'w', '', false, '', 1)",
                     "22023", "unknown rule");
}

int main(void) {
    sql_settings = "max_prepared_transactions = 1\nwal_writer_delay = 10s\n";
    const struct CMUnitTest tests[] = {
        FENCED_TEST(test_a_seal_fences_every_resource_of_its_lock),
        FENCED_TEST(test_a_busy_holder_cannot_starve_a_seal),
        FENCED_TEST(test_a_busy_holder_cannot_starve_a_later_write),
        FENCED_TEST(test_a_seal_names_the_transaction_that_blocks_it),
        FENCED_TEST(test_old_snapshots_and_savepoints_do_not_hide_a_seal),
        FENCED_TEST(test_connections_of_one_holder_do_not_block_each_other),
        FENCED_TEST(test_bulk_writes_use_few_server_locks),
        FENCED_TEST(test_copied_advisory_keys_block_nothing),
        FENCED_TEST(test_only_a_reset_of_the_seal_lowers_the_fence),
        FENCED_TEST(test_a_timed_out_reset_or_protect_has_no_later_effect),
        FENCED_TEST(test_every_guarded_write_commits_synchronously),
        FENCED_TEST(test_an_unknown_rule_is_refused),
    };
    return cmocka_run_group_tests_name("fence", tests, sql_group_setup, sql_group_teardown);
}
