/* Tests how waiters leave the server's queue and how they affect other sessions. */
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/postgresql/locking.h"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

/* Starts `n` processes that acquire and release the lock in a loop. */
static void start_waiters(pid_t pids[], int n, const char *name) {
    for (int i = 0; i < n; i++) {
        pids[i] = fork();
        if (pids[i]) continue;
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        pawl_client *client = open_client(primary.url, 0);
        for (pawl_lock *lock; acquire(client, name, PAWL_FOREVER, &lock) == PAWL_OK;)
            pawl_release(lock, 1000, NULL);
        _exit(1);
    }
    wait_for_waiters(n);
}

static void kill_all(const pid_t pids[], int n) {
    for (int i = 0; i < n; i++)
        kill(pids[i], SIGKILL);
    for (int i = 0; i < n; i++)
        waitpid(pids[i], NULL, 0);
}

/* Only a waiter's third and later statements run for more than 2 s. They time out after 5 s. */
static bool in_long_statement(void *conn) {
    return sql_int(conn, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'advisory' "
                         "AND query_start > backend_start + '3s' "
                         "AND query_start > clock_timestamp() - interval '500ms'") > 0;
}

/* Guarantees: pg-16 */
static void test_a_killed_waiter_leaves_the_queue(void **state) {
    (void)state;
    pawl_client *client = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(client, "killed");
    pid_t pids[3];
    start_waiters(pids, 3, "killed");
    PGconn *conn = sql_connect(primary.port, "");
    assert_true(poll_until(in_long_statement, conn, 60000));
    PQfinish(conn);

    int64_t start = active_clock_ns();
    kill_all(pids, 3);
    wait_for_waiters(0);

    /* The limit is below 5 s, so the statement's timeout cannot have removed the waiters. */
    assert_in_range(active_elapsed_ms(start), 0, 4000);
    release(held);
    release(acquire_within(client, "killed", 30000));
    pawl_close(client);
}

/* CREATE INDEX CONCURRENTLY waits for all older snapshots, including those of waiting
 * statements. */
/* Guarantees: pg-16 */
static void test_waiters_do_not_block_create_index_concurrently(void **state) {
    (void)state;
    pawl_client *client = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(client, "migration");
    pid_t pids[3];
    PGconn *conn = sql_connect(primary.port, "");
    sql_exec(conn, "CREATE TABLE big AS SELECT i FROM generate_series(1, 1000) i");
    sql_exec(conn, "SET statement_timeout = '60s'");
    start_waiters(pids, 3, "migration");
    assert_true(poll_until(in_long_statement, conn, 60000));

    int64_t start = clock_now_ns();
    sql_exec(conn, "CREATE INDEX CONCURRENTLY big_i ON big (i)");
    assert_elapsed_ms(ms_since(start), 0, 5500);
    assert_ok(pawl_verify(held, 5000, &last_error));
    kill_all(pids, 3);
    wait_for_waiters(0);
    release(held);

    PQfinish(conn);
    pawl_close(client);
}

static int acquire_shared(pawl_client *client, int64_t wait_ms, pawl_lock **ret) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.shared = true;
    options.wait_ms = wait_ms;
    return pawl_acquire(client, "report", &options, ret, &last_error);
}

static void assert_writer_keeps_priority(const char *url) {
    pawl_client *reader = open_client(url, 0);
    pawl_client *writer = open_client(url, 0);
    pawl_client *late_reader = open_client(url, 0);
    pawl_lock *reading;
    pawl_lock *lock;
    assert_ok(acquire_shared(reader, 10000, &reading));
    pawl_lock *writing = acquire_async(writer, "report");
    wait_for_waiters(1);

    /* This wait outlasts the writer's first slice. The server would also let the first reader's
     * session pass the queue. */
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.shared = true;
    options.wait_ms = 1500;
    assert_times_out_with(late_reader, "report", options);
    assert_int_equal(acquire_shared(reader, 0, &lock), PAWL_EBUSY);

    release(reading);
    wait_for_grant(writer);
    release(writing);
    assert_ok(acquire_shared(late_reader, 10000, &reading));

    /* A writer that gives up admits readers again. */
    assert_times_out(writer, "report", 300);
    assert_ok(acquire_shared(reader, 10000, &lock));

    pawl_close(late_reader);
    pawl_close(writer);
    pawl_close(reader);
}

/* Guarantees: pg-14 */
static void test_later_readers_do_not_overtake_a_waiting_writer(void **state) {
    (void)state;
    assert_writer_keeps_priority(primary.url);
    assert_writer_keeps_priority(url_with(primary.url, "token=off"));
}

static int note_other_holder(const pawl_entry *entry, void *data) {
    if (entry->held && entry->pid != getpid()) *(bool *)data = true;
    return 0;
}

static bool writer_is_listed_as_holder(void *client) {
    bool found = false;
    assert_ok(pawl_inspect(client, "report", 30000, note_other_holder, &found, &last_error));
    return found;
}

static void test_a_paused_writer_blocks_readers_until_it_is_broken(void **state) {
    (void)state;
    pawl_client *reader = open_client(primary.url, 0);
    pawl_lock *lock;
    pid_t writer;
    assert_ok(acquire_shared(reader, 10000, &lock));
    start_waiters(&writer, 1, "report");
    kill(writer, SIGSTOP);

    assert_true(poll_until(writer_is_listed_as_holder, reader, 60000));
    release(lock);
    assert_int_equal(acquire_shared(reader, 0, &lock), PAWL_EBUSY);

    pawl_break_result result = PAWL_BREAK_RESULT_INIT;
    assert_ok(pawl_break(reader, "report", 0, 30000, &result, &last_error));
    assert_ok(acquire_shared(reader, 10000, &lock));
    kill_all(&writer, 1);
    pawl_close(reader);
}

/* The reader tries again if it arrived in the moment between two of the writer's slices. */
static bool sql_reader_times_out(void *conn) {
    sql_exec(conn, "BEGIN");
    int64_t token = sql_int(conn, "SELECT pawl.try_lock_shared('report', '5100ms')");
    sql_exec(conn, "ROLLBACK");
    return token == 0;
}

static void test_a_reader_in_sql_waits_behind_a_writer(void **state) {
    (void)state;
    pawl_client *reader = open_client(primary.url, 0);
    PGconn *conn = sql_connect(primary.port, "");
    pawl_lock *lock;
    pid_t writer;
    assert_ok(acquire_shared(reader, 10000, &lock));
    start_waiters(&writer, 1, "report");

    assert_true(poll_until(sql_reader_times_out, conn, 30000));
    kill_all(&writer, 1);
    wait_for_waiters(0);
    PQfinish(conn);
    pawl_close(reader);
}

/* Guarantees: pg-9 */
static void test_a_waiter_receives_its_token_after_the_lock(void **state) {
    (void)state;
    pawl_client *holder = open_client(primary.url, 0);
    pawl_client *waiter = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "token");
    int64_t first = pawl_token(held);
    pawl_lock *next = acquire_async(waiter, "token");
    wait_for_waiters(1);
    assert_int_equal(pawl_token(acquire_now(holder, "meanwhile")), first + 1);

    release(held);
    wait_for_grant(waiter);
    assert_int_equal(pawl_token(next), first + 2);

    pawl_close(waiter);
    pawl_close(holder);
}

/* An open transaction could block CREATE INDEX CONCURRENTLY for as long as the lock is held. */
static void test_a_held_lock_keeps_no_transaction_open(void **state) {
    (void)state;
    pawl_client *client = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(client, "own");
    PGconn *conn = sql_connect(primary.port, "");
    assert_int_equal(sql_int(conn,
                             "SELECT count(*) FROM pg_locks l JOIN pg_stat_activity a USING (pid) "
                             "WHERE l.locktype = 'advisory' AND a.state <> 'idle'"),
                     0);
    release(held);

    PQfinish(conn);
    pawl_close(client);
}

/* The waiter acquires the lock but has no permission to issue a token. Its session must not keep
 * the lock. Without `read_error`, the waiter cancels instead and also cannot read pg_locks. */
static void assert_released_after_token_error(bool shared, bool read_error) {
    pawl_client *holder = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "refused");
    pawl_lock *lock;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    PGconn *conn = sql_connect(primary.port, "");
    sql_exec(conn, "GRANT USAGE ON SEQUENCE pawl.token TO PUBLIC; "
                   "GRANT SELECT ON pg_catalog.pg_locks TO PUBLIC");

    pawl_client *contender = open_client(database_url("bob", "postgres"), 0);
    options.shared = shared;
    assert_ok(pawl_acquire_async(contender, "refused", &options, NULL, &lock, &last_error));
    wait_for_waiters(1);

    sql_exec(conn, "REVOKE ALL ON SEQUENCE pawl.token FROM PUBLIC");
    if (!read_error) sql_exec(conn, "REVOKE ALL ON pg_catalog.pg_locks FROM PUBLIC");
    release(held);
    if (!read_error) pawl_release(lock, 5000, NULL);

    /* A wait outlasts a denial, so only a new request reports it. */
    assert_ok(acquire(holder, "refused", 20000, &held));
    if (read_error) pawl_release(lock, 5000, NULL);
    release(held);
    if (read_error) assert_int_equal(acquire(contender, "other", 20000, &lock), PAWL_EDENIED);
    sql_exec(conn, "GRANT USAGE, SELECT ON SEQUENCE pawl.token TO PUBLIC; "
                   "GRANT SELECT ON pg_catalog.pg_locks TO PUBLIC");

    PQfinish(conn);
    pawl_close(contender);
    pawl_close(holder);
}

static void test_a_lock_is_released_if_issuing_its_token_fails(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    sql_exec(conn, "CREATE ROLE bob LOGIN");
    PQfinish(conn);
    for (int i = 0; i < 4; i++)
        assert_released_after_token_error(i & 1, i & 2);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_killed_waiter_leaves_the_queue),
        cmocka_unit_test(test_waiters_do_not_block_create_index_concurrently),
        cmocka_unit_test(test_a_held_lock_keeps_no_transaction_open),
        cmocka_unit_test(test_later_readers_do_not_overtake_a_waiting_writer),
        cmocka_unit_test(test_a_paused_writer_blocks_readers_until_it_is_broken),
        cmocka_unit_test(test_a_reader_in_sql_waits_behind_a_writer),
        cmocka_unit_test(test_a_waiter_receives_its_token_after_the_lock),
        cmocka_unit_test(test_a_lock_is_released_if_issuing_its_token_fails),
    };
    sql_settings = "log_lock_waits = off\n";
    return cmocka_run_group_tests_name("postgresql queue", tests, sql_group_setup,
                                       sql_group_teardown);
}
