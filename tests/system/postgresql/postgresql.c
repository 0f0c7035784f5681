/* Tests the basic behaviour of session locks: setup errors, loss, cancellation and failover. */
#include "lab/harness/server.h"
#include "os/clock.h"
#include "pawl.h"
#include "tests/lib/active_clock.h"
#include "tests/lib/timing.h"
#include "tests/system/postgresql/locking.h"
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

static struct server standby;
static struct server pooler;

static int teardown(void **state) {
    (void)state;
    server_stop(&pooler);
    server_stop(&standby);
    return 0;
}

static void test_a_missing_schema_suggests_pawl_init(void **state) {
    (void)state;
    char bare[128];
    char url[160];
    free(server_sql(primary.port, "CREATE DATABASE bare"));
    snprintf(bare, sizeof bare, "postgresql://postgres@127.0.0.1:%d/bare", primary.port);
    pawl_client *client = open_client(bare, 0);
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_connect(client, 5000, &error), PAWL_EUNSAFE);
    assert_non_null(strstr(error.message, "pawl init"));
    pawl_close(client);

    snprintf(url, sizeof url, "%s?token=off", bare); /* token=off works without the schema */
    client = open_client(url, 0);
    pawl_lock *lock = acquire_within(client, "n", 0);
    assert_int_equal(pawl_token(lock), 0);
    assert_int_equal(pawl_release(lock, 10000, NULL), PAWL_OK);
    pawl_close(client);
}

static void test_connect_distinguishes_denied_from_unreachable(void **state) {
    (void)state;
    char url[256];
    pawl_error error = PAWL_ERROR_INIT;
    snprintf(url, sizeof url, "postgresql://postgres:s3cret@127.0.0.1:%d/nowhere", primary.port);
    pawl_client *client = open_client(url, 0);
    assert_int_equal(pawl_connect(client, 5000, &error), PAWL_EDENIED);
    assert_non_null(strstr(error.message, "nowhere"));
    assert_null(strstr(error.message, "s3cret"));
    pawl_close(client);

    client = open_client("postgresql://127.0.0.1:1/x", 0);
    assert_int_equal(pawl_connect(client, 5000, &error), PAWL_EUNREACHABLE);
    pawl_close(client);
}

static void test_a_closed_session_is_detected_immediately(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    options.ttl_ms = 600000; /* no heartbeat is due during the test */
    assert_int_equal(pawl_open(primary.url, &options, &client, NULL), PAWL_OK);
    pawl_lock *lock = acquire_within(client, "n", 0);
    assert_int_equal(pawl_remaining_ms(lock), PAWL_FOREVER);

    int64_t start = active_clock_ns();
    assert_int_equal(
        sql_try_int(
            &primary,
            "SELECT count(pg_terminate_backend(pid)) FROM pg_locks WHERE locktype = 'advisory'"),
        1);
    assert_true(lost_within(lock, 10000));
    assert_elapsed_ms(active_elapsed_ms(start), 0, 3000);
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_release(lock, 10000, &error), PAWL_ELOST);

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

static void test_a_cancelled_wait_leaves_no_trace(void **state) {
    (void)state;
    pawl_client *holder = open_client(primary.url, 0);
    pawl_client *waiter = open_client(primary.url, 0);
    pawl_lock *held = acquire_within(holder, "n", 0);
    pawl_lock *lock;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    options.wait_ms = 2000;

    int64_t start_ns = active_clock_ns();
    assert_int_equal(pawl_acquire(waiter, "n", &options, &lock, &error), PAWL_ETIMEOUT);
    assert_elapsed_ms(active_elapsed_ms(start_ns), 0, 3000);
    wait_for_waiters(0);

    assert_int_equal(pawl_release(held, 10000, NULL), PAWL_OK);
    lock = acquire_within(waiter, "n", 0);
    assert_int_equal(pawl_release(lock, 10000, NULL), PAWL_OK);
    assert_int_equal(sql_try_int(&primary, COUNT_ADVISORY_SQL), 0);

    pawl_close(holder);
    pawl_close(waiter);
}

static void test_waiting_adds_nothing_to_the_server_log(void **state) {
    (void)state;
    char command[128];
    pawl_client *holder = open_client(primary.url, 0);
    pawl_client *waiter = open_client(primary.url, 0);
    pawl_lock *held = acquire_within(holder, "n", 0);
    pawl_lock *lock;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    snprintf(command, sizeof command, "grep -vc ' checkpoint' %s/log", primary.dir);
    FILE *before = popen(command, "r");
    int lines = -1;
    int after_lines = -2;
    assert_int_equal(fscanf(before, "%d", &lines), 1);
    pclose(before);

    /* The first two waiting statements time out, after 1 s and 2 s. */
    options.wait_ms = 4500;
    assert_int_equal(pawl_acquire(waiter, "n", &options, &lock, NULL), PAWL_ETIMEOUT);
    wait_for_waiters(0); /* the cancellation has arrived */
    FILE *after = popen(command, "r");
    assert_int_equal(fscanf(after, "%d", &after_lines), 1);
    pclose(after);
    assert_int_equal(after_lines, lines);
    pawl_release(held, 10000, NULL);

    pawl_close(holder);
    pawl_close(waiter);
}

static void test_killing_the_holder_frees_the_lock(void **state) {
    (void)state;
    int ready[2];
    assert_int_equal(pipe(ready), 0);
    pid_t holder = fork();
    if (holder == 0) {
        pawl_client *client = open_client(primary.url, 0);
        acquire_within(client, "n", 0);
        if (write(ready[1], "x", 1) != 1) _exit(1);
        pause();
        _exit(0);
    }

    char byte;
    assert_int_equal(read(ready[0], &byte, 1), 1);
    pawl_client *client = open_client(primary.url, 0);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.wait_ms = 0;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_acquire(client, "n", &options, &lock, &error), PAWL_EBUSY);

    kill(holder, SIGKILL);
    waitpid(holder, NULL, 0);
    lock = acquire_within(client, "n", 10000);
    pawl_release(lock, 10000, NULL);

    pawl_close(client);
    close(ready[0]);
    close(ready[1]);
}

static void test_tokens_increase_after_a_restart(void **state) {
    (void)state;
    int64_t before = next_token(primary.url);
    assert_int_equal(next_token(primary.url), before + 1);

    server_restart(&primary);
    int64_t after = next_token(primary.url);
    assert_true(after > before + 1000);
}

static bool has_schema(void *data) {
    return sql_try_int(data, "SELECT count(*) FROM pawl.meta") == 1;
}

static void test_failover_loses_locks_but_increases_tokens(void **state) {
    (void)state;
    server_start_standby(&standby, &primary, "");
    assert_true(poll_until(has_schema, &standby, 10000));
    pawl_client *client = open_client(standby.url, 0);
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_connect(client, 5000, &error), PAWL_EUNREACHABLE);
    assert_non_null(strstr(error.message, "standby"));
    pawl_close(client);

    /* The standby misses the following tokens. */
    standby_disconnect(&standby);
    pawl_client *old_side = open_client(primary.url, 0);
    pawl_lock *held = acquire_within(old_side, "held", 0);
    char both_hosts_url[256];
    snprintf(
        both_hosts_url, sizeof both_hosts_url,
        "postgresql://postgres@127.0.0.1:%d,127.0.0.1:%d/postgres?target_session_attrs=read-write",
        primary.port, standby.port);
    pawl_client *failover_client = open_client(both_hosts_url, 0);
    pawl_lock *moved = acquire_within(failover_client, "moved", 0);
    int64_t moved_token = pawl_token(moved);
    for (int i = 0; i < 100; i++)
        next_token(primary.url);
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
    pawl_lock *duplicate = acquire_within(new_side, "held", 0);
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
    print_message(
        "# tokens: before %lld, old primary %lld, new primary %lld, after reconnecting %lld\n",
        (long long)before, (long long)old_primary_token, (long long)after,
        (long long)pawl_token(moved));
    assert_true(pawl_token(moved) > after && after > moved_token);
    assert_int_equal(sql_try_int(&standby, COUNT_ADVISORY_SQL), 1);
    assert_int_equal(pawl_release(moved, 5000, NULL), PAWL_OK);
    pawl_close(failover_client);
    server_run(&primary);
}

static void test_a_pooler_is_refused_by_default(void **state) {
    (void)state;
    if (!server_has_pgbouncer()) skip();
    server_start_pgbouncer(&pooler, &primary, "transaction", "");
    pawl_client *client = open_client(pooler.url, 0);
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_connect(client, 5000, &error), PAWL_EUNSAFE);
    assert_non_null(strstr(error.message, "pooler"));
    assert_non_null(strstr(error.message, "pooler=session"));
    pawl_close(client);

    server_stop(&pooler);
    server_start_pgbouncer(&pooler, &primary, "session", "");
    char url[256];
    snprintf(url, sizeof url, "%s?pooler=session", pooler.url);
    client = open_client(url, 0);
    pawl_lock *lock = acquire_within(client, "n", 0);
    assert_true(pawl_token(lock) > 0);
    assert_int_equal(pawl_release(lock, 10000, NULL), PAWL_OK);
    pawl_close(client);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
#define SERVER_TEST(name) cmocka_unit_test_teardown(name, teardown)
        SERVER_TEST(test_a_missing_schema_suggests_pawl_init),
        SERVER_TEST(test_connect_distinguishes_denied_from_unreachable),
        SERVER_TEST(test_a_closed_session_is_detected_immediately),
        SERVER_TEST(test_a_cancelled_wait_leaves_no_trace),
        SERVER_TEST(test_waiting_adds_nothing_to_the_server_log),
        SERVER_TEST(test_killing_the_holder_frees_the_lock),
        SERVER_TEST(test_tokens_increase_after_a_restart),
        SERVER_TEST(test_failover_loses_locks_but_increases_tokens),
        SERVER_TEST(test_a_pooler_is_refused_by_default),
    };
    return cmocka_run_group_tests_name("postgresql", tests, sql_group_setup, sql_group_teardown);
}
