/* Tests the basic behaviour of session locks: setup errors, loss, cancellation and failover. */
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/postgresql/locking.h"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

static struct server standby;

static int teardown(void **state) {
    (void)state;
    server_stop(&standby);
    return 0;
}

static void test_connect_distinguishes_its_failures(void **state) {
    (void)state;
    assert_connect_fails(create_database("bare"), PAWL_EUNSAFE, "pawl init");
    assert_connect_fails("postgresql://127.0.0.1:1/x", PAWL_EUNREACHABLE, "");
    assert_connect_fails(database_url("postgres:s3cret", "nowhere"), PAWL_EDENIED, "nowhere");
    assert_null(strstr(last_error.message, "s3cret"));
}

/* Guarantees: pg-4 */
static void test_a_closed_session_is_detected_immediately(void **state) {
    (void)state;
    pawl_client *client = open_client(primary.url, 600000); /* no ping is due during the test */
    pawl_lock *lock = acquire_now(client, "n");
    assert_int_equal(pawl_remaining_ms(lock), PAWL_FOREVER);

    int64_t start = active_clock_ns();
    assert_int_equal(
        sql_try_int(
            &primary,
            "SELECT count(pg_terminate_backend(pid)) FROM pg_locks WHERE locktype = 'advisory'"),
        1);
    assert_true(lost_within(lock, 10000));
    assert_elapsed_ms(active_elapsed_ms(start), 0, 3000);
    assert_int_equal(pawl_release(lock, 10000, &last_error), PAWL_ELOST);

    /* The client remains usable. */
    lock = acquire_within(client, "n", 10000);
    start = active_clock_ns();
    server_kill(&primary, SIGQUIT);
    assert_true(lost_within(lock, 10000));
    assert_elapsed_ms(active_elapsed_ms(start), 0, 3000);
    pawl_release(lock, 0, NULL);
    pawl_close(client);
    server_run(&primary);
}

/* Guarantees: pg-15 */
static void test_a_cancelled_wait_leaves_no_trace(void **state) {
    (void)state;
    pawl_client *holder = open_client(primary.url, 0);
    pawl_client *waiter = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "n");
    pawl_lock *lock;

    assert_ok(pawl_connect(waiter, 30000, &last_error));
    int64_t start_ns = active_clock_ns();
    assert_int_equal(acquire(waiter, "n", 2000, &lock), PAWL_ETIMEOUT);
    assert_elapsed_ms(active_elapsed_ms(start_ns), 0, 3000);
    wait_for_waiters(0);

    release(held);
    lock = acquire_now(waiter, "n");
    release(lock);
    assert_int_equal(sql_try_int(&primary, COUNT_ADVISORY_SQL), 0);

    pawl_close(holder);
    pawl_close(waiter);
}

static int count_unscheduled_log_lines(void) {
    char command[128];
    snprintf(command, sizeof command, "grep -vc ' checkpoint' %s/log", primary.dir);
    FILE *output = popen(command, "r");
    int lines;
    assert_int_equal(fscanf(output, "%d", &lines), 1);
    pclose(output);
    return lines;
}

/* Guarantees: pg-15 */
static void test_waiting_adds_nothing_to_the_server_log(void **state) {
    (void)state;
    pawl_client *holder = open_client(primary.url, 0);
    pawl_client *waiter = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "n");
    pawl_lock *lock;
    int lines = count_unscheduled_log_lines();

    /* The first two waiting statements time out, after 1 s and 2 s. */
    assert_int_equal(acquire(waiter, "n", 4500, &lock), PAWL_ETIMEOUT);
    wait_for_waiters(0); /* the cancellation has arrived */
    assert_int_equal(count_unscheduled_log_lines(), lines);
    pawl_release(held, 10000, NULL);

    pawl_close(holder);
    pawl_close(waiter);
}

/* Guarantees: pg-6 */
static void test_killing_the_holder_frees_the_lock(void **state) {
    (void)state;
    pid_t holder = fork();
    if (holder == 0) {
        acquire_now(open_client(primary.url, 0), "n");
        raise(SIGSTOP);
        _exit(0);
    }

    assert_int_equal(waitpid(holder, NULL, WUNTRACED), holder);
    pawl_client *client = open_client(primary.url, 0);
    assert_busy(client, "n");

    kill(holder, SIGKILL);
    waitpid(holder, NULL, 0);
    release(acquire_within(client, "n", 10000));
    pawl_close(client);
}

/* Guarantees: pg-11 */
static void test_tokens_increase_after_a_restart(void **state) {
    (void)state;
    int64_t before = next_token(primary.url);
    assert_int_equal(next_token(primary.url), before + 1);

    server_restart(&primary);
    int64_t after = next_token(primary.url);
    assert_true(after > before + 1000);
}

/* Guarantees: pg-3 pg-11 pg-19 */
static void test_failover_loses_locks_but_increases_tokens(void **state) {
    (void)state;
    server_start_standby(&standby, &primary, "");
    sql_wait_until(&standby, "SELECT true FROM pawl.meta");
    assert_connect_fails(standby.url, PAWL_EUNREACHABLE, "standby");

    /* The standby misses the following tokens. */
    standby_disconnect(&standby);
    pawl_client *old_side = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(old_side, "held");
    char both_hosts_url[256];
    snprintf(
        both_hosts_url, sizeof both_hosts_url,
        "postgresql://postgres@127.0.0.1:%d,127.0.0.1:%d/postgres?target_session_attrs=read-write",
        primary.port, standby.port);
    pawl_client *failover_client = open_client(both_hosts_url, 0);
    pawl_lock *moved = acquire_now(failover_client, "moved");
    int64_t moved_token = pawl_token(moved);
    sql_server_int(&primary, ISSUE_100_TOKENS_SQL);
    int64_t before = next_token(primary.url);
    assert_true(sql_try_int(&standby, "SELECT last_value FROM pawl.token") < before);

    standby_promote(&standby);
    int64_t after = next_token(standby.url);
    int64_t old_primary_token = next_token(primary.url);
    assert_true(after > before);

    /* The old primary still issues tokens, but they are lower, so a guard rejects them. */
    assert_true(old_primary_token < after);
    pawl_client *new_side = open_client(standby.url, 0);

    /* The new primary has an empty lock table, so it grants the held lock again. */
    pawl_lock *duplicate = acquire_now(new_side, "held");
    assert_true(pawl_token(duplicate) > pawl_token(held));
    pawl_release(duplicate, 10000, NULL);
    pawl_release(held, 10000, NULL);
    pawl_close(new_side);
    pawl_close(old_side);

    /* When the old primary stops, its holder detects the loss and moves to the new primary. */
    assert_int_equal(pawl_check(moved), PAWL_OK);
    server_kill(&primary, SIGQUIT);
    assert_true(lost_within(moved, 10000));
    assert_int_equal(pawl_release(moved, 1000, NULL), PAWL_ELOST);
    moved = acquire_within(failover_client, "moved", 20000);
    assert_true(pawl_token(moved) > after && after > moved_token);
    assert_int_equal(sql_try_int(&standby, COUNT_ADVISORY_SQL), 1);
    release(moved);
    pawl_close(failover_client);
    server_run(&primary);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
#define SERVER_TEST(name) cmocka_unit_test_teardown(name, teardown)
        SERVER_TEST(test_connect_distinguishes_its_failures),
        SERVER_TEST(test_a_closed_session_is_detected_immediately),
        SERVER_TEST(test_a_cancelled_wait_leaves_no_trace),
        SERVER_TEST(test_waiting_adds_nothing_to_the_server_log),
        SERVER_TEST(test_killing_the_holder_frees_the_lock),
        SERVER_TEST(test_tokens_increase_after_a_restart),
        SERVER_TEST(test_failover_loses_locks_but_increases_tokens),
    };
    return cmocka_run_group_tests_name("postgresql", tests, sql_group_setup, sql_group_teardown);
}
