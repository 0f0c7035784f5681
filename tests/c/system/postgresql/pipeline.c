/* Tests that calls which share a session do not affect each other. */
#include "lab/harness/proxy.h"
#include "tests/c/system/postgresql/locking.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

enum { BURST = 64, LONG_TTL_MS = 120000, LONG_WAIT_MS = 120000 };

static struct proxy *proxy;
static PGconn *admin;

struct attempt {
    pawl_lock *lock;
    int code;
};

static int setup(void **state) {
    (void)state;
    proxy = proxy_start(primary.port);
    admin = sql_connect(primary.port, "");
    wait_for_holders(0);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    PQfinish(admin);
    proxy_stop(proxy);
    return 0;
}

static pawl_client *connect_through_proxy(const char *path, int64_t ttl_ms) {
    char url[160];
    snprintf(url, sizeof url, "postgresql://postgres@127.0.0.1:%d/%s", proxy_port(proxy), path);
    pawl_client *client = open_client(url, ttl_ms);
    assert_ok(pawl_connect(client, 30000, &last_error));
    return client;
}

static void start(pawl_client *client, const char *name, int64_t wait_ms, struct attempt *ret) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    assert_ok(pawl_acquire_async(client, name, &options, ret, &ret->lock, &last_error));
}

static void start_burst(pawl_client *client, struct attempt attempts[BURST]) {
    for (int i = 0; i < BURST; i++) {
        char name[16];
        snprintf(name, sizeof name, "burst%d", i);
        start(client, name, LONG_WAIT_MS, &attempts[i]);
    }
}

/* Stores the result of each attempt, and returns the number of grants. */
static int finish_burst(pawl_client *client) {
    int granted = 0;
    for (int i = 0; i < BURST; i++) {
        pawl_event event = wait_for_event(client);
        assert_true(event.type == PAWL_EVENT_GRANTED || event.type == PAWL_EVENT_FAILED);
        ((struct attempt *)event.user)->code = event.code;
        granted += event.type == PAWL_EVENT_GRANTED;
    }
    return granted;
}

static void verify_and_release(struct attempt attempts[BURST]) {
    for (int i = 0; i < BURST; i++) {
        if (attempts[i].code) continue;
        assert_ok(pawl_verify(attempts[i].lock, 30000, &last_error));
        release(attempts[i].lock);
    }
}

/* Guarantees: pg-7 */
static void test_a_failed_statement_does_not_affect_its_batch(void **state) {
    (void)state;
    sql_exec(admin, "CREATE DATABASE latin ENCODING LATIN1 TEMPLATE template0");
    sql_install(database_url("postgres", "latin"));
    pawl_client *client = connect_through_proxy("latin", LONG_TTL_MS);

    /* The server cannot convert the euro sign in every eighth name. */
    struct attempt attempts[BURST];
    proxy_freeze(proxy, true);
    for (int i = 0; i < BURST; i++) {
        char name[32];
        snprintf(name, sizeof name, "%d%s", i, i % 8 == 7 ? "\xe2\x82\xac" : "");
        start(client, name, LONG_WAIT_MS, &attempts[i]);
    }
    proxy_freeze(proxy, false);

    int granted = finish_burst(client);
    for (int i = 0; i < BURST; i++)
        assert_int_equal(attempts[i].code, i % 8 == 7 ? PAWL_EINVALID : PAWL_OK);
    assert_int_equal(count_holders(), granted);
    verify_and_release(attempts);
    assert_int_equal(count_holders(), 0);
    pawl_close(client);
}

/* "Aa" and "BB" have the same Java hash, and so has every sequence of six of them. */
/* Guarantees: pg-1 */
static void test_concurrent_names_with_one_key_get_one_grant(void **state) {
    (void)state;
    pawl_client *client = connect_through_proxy("postgres?key=java31", LONG_TTL_MS);
    struct attempt attempts[BURST];

    proxy_freeze(proxy, true);
    for (int i = 0; i < BURST; i++) {
        char name[16] = "";
        for (int bit = 0; bit < 6; bit++)
            strcat(name, i >> bit & 1 ? "Aa" : "BB");
        start(client, name, 0, &attempts[i]);
    }
    proxy_freeze(proxy, false);

    assert_int_equal(finish_burst(client), 1);
    assert_int_equal(count_holders(), 1);
    verify_and_release(attempts);
    assert_int_equal(count_holders(), 0);
    pawl_close(client);
}

static void test_a_connection_that_fails_in_a_pipeline_leaks_no_lock(void **state) {
    (void)state;
    pawl_client *client = connect_through_proxy("postgres", LONG_TTL_MS);
    struct attempt attempts[BURST];
    release(acquire_now(client, "contact"));

    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    start_burst(client, attempts);
    sql_wait_until(&primary, "SELECT (" COUNT_ADVISORY_SQL ") > 1");
    proxy_cut(proxy, true);
    wait_for_holders(0);
    int64_t last_unread_token = sql_int(admin, "SELECT last_value FROM pawl.token");
    proxy_drop(proxy, PROXY_TO_CLIENT, false);
    proxy_cut(proxy, false);

    assert_int_equal(finish_burst(client), BURST);
    for (int i = 0; i < BURST; i++)
        assert_true(pawl_token(attempts[i].lock) > last_unread_token);
    verify_and_release(attempts);
    assert_int_equal(count_holders(), 0);
    pawl_close(client);
}

static bool has_logged_more_errors(void *count) {
    return count_logged_errors(&primary) > *(int *)count;
}

static void test_a_cancelled_reader_does_not_cost_another_reader_its_lock(void **state) {
    (void)state;
    pawl_client *client = connect_through_proxy("postgres", LONG_TTL_MS);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.shared = true;
    pawl_lock *first;
    pawl_lock *second;
    assert_ok(pawl_acquire(client, "read", &options, &first, &last_error));

    int errors_before = count_logged_errors(&primary);
    sql_exec(admin, "BEGIN; SELECT pawl.advance()");
    assert_ok(pawl_acquire_async(client, "read", &options, NULL, &second, &last_error));
    assert_true(poll_until(has_logged_more_errors, &errors_before, 30000));
    sql_exec(admin, "COMMIT");

    wait_for_grant(client);
    release(first);
    assert_int_equal(count_holders(), 1);
    release(second);
    assert_int_equal(count_holders(), 0);
    pawl_close(client);
}

static void test_cancelled_unlocks_of_readers_leave_no_lock(void **state) {
    (void)state;
    enum { READERS = 3 };
    sql_exec(admin, "CREATE DATABASE cancelling");
    PGconn *conn = sql_connect(primary.port, "dbname=cancelling");
    sql_exec(conn, "CREATE SEQUENCE calls;"
                   "ALTER FUNCTION pg_advisory_unlock_shared(bigint) RENAME TO original;"
                   "CREATE FUNCTION pg_catalog.pg_advisory_unlock_shared(key bigint) "
                   "RETURNS boolean LANGUAGE plpgsql AS $$BEGIN"
                   "  IF nextval('public.calls') <= 2 THEN RAISE query_canceled; END IF;"
                   "  RETURN original(key);"
                   "END$$");
    PQfinish(conn);

    pawl_client *client = connect_through_proxy("cancelling?token=off", LONG_TTL_MS);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.shared = true;
    pawl_lock *readers[READERS];
    for (int i = 0; i < READERS; i++)
        assert_ok(pawl_acquire(client, "read", &options, &readers[i], &last_error));

    for (int i = 0; i < READERS; i++) {
        assert_true(count_holders() > 0);
        release(readers[i]);
    }
    assert_int_equal(count_holders(), 0);
    pawl_close(client);
}

/* Guarantees: pg-7 */
static void test_blocked_statements_do_not_cost_held_locks(void **state) {
    (void)state;
    enum { TTL_MS = 6000 };
    pawl_client *client = connect_through_proxy("postgres", TTL_MS);
    pawl_lock *kept = acquire_now(client, "kept");
    pawl_lock *released = acquire_now(client, "released");
    struct attempt attempts[BURST];

    sql_exec(admin, "BEGIN; SELECT pawl.advance()");
    start_burst(client, attempts);
    sql_wait_until(&primary, "SELECT true FROM pg_stat_activity WHERE wait_event = 'relation'");
    release(released);
    assert_false(lost_within(kept, TTL_MS + 500));
    assert_ok(pawl_verify(kept, 30000, &last_error));
    sql_exec(admin, "COMMIT");

    assert_int_equal(finish_burst(client), BURST);
    verify_and_release(attempts);
    release(kept);
    wait_for_holders(0);
    pawl_close(client);
}

/* Guarantees: pg-7 */
static void test_a_blocked_caller_does_not_hold_back_pings(void **state) {
    (void)state;
    enum { TTL_MS = 6000 };
    pawl_client *client = connect_through_proxy("postgres", TTL_MS);
    pawl_lock *kept = acquire_now(client, "kept");
    pawl_lock *blocked;

    sql_exec(admin, "BEGIN; SELECT pawl.advance()");
    assert_int_not_equal(acquire(client, "blocked", TTL_MS, &blocked), PAWL_OK);
    sql_exec(admin, "COMMIT");

    assert_ok(pawl_verify(kept, 30000, &last_error));
    release(kept);
    pawl_close(client);
}

/* The setting takes effect asynchronously. The first token after a checkpoint writes WAL. */
static bool a_commit_was_cancelled(void *client) {
    pawl_lock *lock;
    sql_exec(admin, "CHECKPOINT");
    if (acquire(client, "blocked", 0, &lock) == PAWL_OK) release(lock);
    return count_log_lines(&primary, "canceling wait for synchronous replication") > 0;
}

/* Guarantees: pg-7 */
static void test_a_missing_synchronous_standby_does_not_cost_held_locks(void **state) {
    (void)state;
    pawl_client *client = connect_through_proxy("postgres", 0);
    pawl_lock *kept = acquire_now(client, "kept");
    sql_exec(admin, "ALTER SYSTEM SET synchronous_standby_names = missing");
    sql_exec(admin, "SELECT pg_reload_conf()");

    bool cancelled = poll_until(a_commit_was_cancelled, client, 30000);
    int code = pawl_verify(kept, 30000, &last_error);
    sql_exec(admin, "ALTER SYSTEM RESET synchronous_standby_names");
    sql_exec(admin, "SELECT pg_reload_conf()");

    assert_ok(code);
    assert_true(cancelled);
    release(kept);
    pawl_close(client);
}

static int64_t bytes_before_ping;

static bool ping_was_sent(void *unused) {
    (void)unused;
    return proxy_bytes(proxy, PROXY_TO_SERVER) > bytes_before_ping;
}

/* Guarantees: pg-5 */
static void test_a_reply_that_takes_over_a_third_of_the_ttl_keeps_the_lock(void **state) {
    (void)state;
    pawl_client *client = connect_through_proxy("postgres", 15000);
    pawl_lock *held = acquire_now(client, "stalled");

    proxy_delay(proxy, PROXY_TO_CLIENT, 6000);
    bytes_before_ping = proxy_bytes(proxy, PROXY_TO_SERVER);
    assert_true(poll_until(ping_was_sent, NULL, 20000));
    assert_false(lost_within(held, 5800));
    proxy_delay(proxy, PROXY_TO_CLIENT, 0);

    assert_ok(pawl_verify(held, 30000, &last_error));
    release(held);
    pawl_close(client);
}

static int store_pid(const pawl_entry *entry, void *data) {
    *(int64_t *)data = entry->pid;
    return 0;
}

static void test_a_child_that_inherits_an_unused_client_is_listed_as_holder(void **state) {
    (void)state;
    pawl_client *client = open_client(primary.url, 0);
    pid_t child = fork();
    if (child == 0) {
        pawl_lock *lock;
        int64_t listed = 0;
        if (acquire(client, "forked", 30000, &lock) == PAWL_OK)
            pawl_inspect(client, "forked", 30000, store_pid, &listed, NULL);
        _exit(listed == getpid() ? 0 : 1);
    }

    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
    pawl_close(client);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
#define PROXY_TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
        cmocka_unit_test(test_a_child_that_inherits_an_unused_client_is_listed_as_holder),
        PROXY_TEST(test_a_failed_statement_does_not_affect_its_batch),
        PROXY_TEST(test_concurrent_names_with_one_key_get_one_grant),
        PROXY_TEST(test_a_reply_that_takes_over_a_third_of_the_ttl_keeps_the_lock),
        PROXY_TEST(test_a_missing_synchronous_standby_does_not_cost_held_locks),
        PROXY_TEST(test_a_cancelled_reader_does_not_cost_another_reader_its_lock),
        PROXY_TEST(test_cancelled_unlocks_of_readers_leave_no_lock),
        PROXY_TEST(test_blocked_statements_do_not_cost_held_locks),
        PROXY_TEST(test_a_blocked_caller_does_not_hold_back_pings),
        PROXY_TEST(test_a_connection_that_fails_in_a_pipeline_leaks_no_lock),
    };
    return cmocka_run_group_tests_name("postgresql pipeline", tests, sql_group_setup,
                                       sql_group_teardown);
}
