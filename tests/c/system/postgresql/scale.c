/* Tests many locks and waiters, and servers that run out of connections or lock table entries. */
#include "tests/c/system/postgresql/locking.h"
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MAX_LOCKS = 10000, LOCKS_PER_CONNECTION = 1500, CLIENTS = 4, NAMES = 50, WAITERS = 5 };

static int start_large_server(void **state) {
    sql_settings = "max_locks_per_transaction = 256\n";
    return sql_group_setup(state);
}

/* No other session may free a connection or an entry of the lock table during the test. */
static int start_small_server(void **state) {
    sql_settings = "max_locks_per_transaction = 10\nmax_connections = 20\nautovacuum = off\n";
    return sql_group_setup(state);
}

static bool is_only_session(void *conn) {
    return sql_int(conn, "SELECT count(client_port) FROM pg_stat_activity") == 1;
}

static int64_t count_pawl_connections(void) {
    return sql_server_int(
        &primary, "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'pawl%'");
}

/* Guarantees: pg-17 */
static void test_thousands_of_locks_share_few_connections(void **state) {
    (void)state;
    int n = getenv("PAWL_TEST_FULL") ? MAX_LOCKS : 2560;
    pawl_client *client = open_client(primary.url, 0);
    pawl_lock **locks = calloc(MAX_LOCKS, sizeof *locks);
    char name[32];
    for (int i = 0; i < n; i++) {
        snprintf(name, sizeof name, "many:%d", i);
        locks[i] = acquire_now(client, name);
    }

    int64_t used = count_pawl_connections();
    assert_int_equal(count_holders(), n);
    assert_true(used <= (n + LOCKS_PER_CONNECTION - 1) / LOCKS_PER_CONNECTION);

    for (int i = 0; i < n; i += 999)
        assert_ok(pawl_verify(locks[i], 5000, &last_error));
    for (int i = 0; i < n; i++)
        assert_ok(pawl_release(locks[i], 5000, &last_error));
    assert_int_equal(count_holders(), 0);

    pawl_close(client);
    free(locks);
}

/* Guarantees: pg-7 */
static void test_a_full_lock_table_does_not_affect_held_locks(void **state) {
    (void)state;
    pawl_client *client = open_client(primary.url, 0);
    pawl_client *other = open_client(primary.url, 0);
    pawl_lock *other_lock = acquire_now(other, "other");
    pawl_lock **locks = calloc(MAX_LOCKS, sizeof *locks);
    pawl_lock *lock;
    char name[32];
    int n = 0;
    int code = PAWL_OK;
    PGconn *filler = sql_connect(primary.port, "");
    PGconn *observer = sql_connect(primary.port, "");
    for (; n < 100; n++) {
        snprintf(name, sizeof name, "full:%d", n);
        locks[n] = acquire_now(client, name);
    }

    sql_int(observer, COUNT_ADVISORY_SQL);
    assert_sql_fails(filler, "SELECT count(pg_advisory_lock(i)) FROM generate_series(1, 100000) i",
                     "53200", "");
    int64_t total = sql_int(observer, COUNT_ADVISORY_SQL);
    for (; n < MAX_LOCKS && code == PAWL_OK; n += code == PAWL_OK) {
        snprintf(name, sizeof name, "full:%d", n);
        code = acquire(client, name, 0, &locks[n]);
    }
    assert_int_equal(code, PAWL_EUNREACHABLE);
    assert_non_null(strstr(last_error.message, "53200"));
    assert_non_null(strstr(last_error.message, "max_locks_per_transaction"));
    assert_int_equal(acquire(client, "waiting", 1500, &lock), PAWL_EUNREACHABLE);

    /* The failed requests have neither leaked nor lost a lock. */
    assert_int_equal(sql_int(observer, COUNT_ADVISORY_SQL), total + n - 100);
    for (int i = 0; i < n; i++)
        assert_int_equal(pawl_check(locks[i]), PAWL_OK);

    PQfinish(filler);
    assert_ok(acquire(client, "recovered", 5000, &lock));
    release(lock);
    assert_ok(pawl_verify(locks[0], 5000, &last_error));
    assert_ok(pawl_verify(other_lock, 5000, &last_error));
    release(other_lock);
    while (n > 0)
        release(locks[--n]);
    assert_int_equal(count_holders(), 0);

    PQfinish(observer);
    pawl_close(client);
    pawl_close(other);
    free(locks);
}

/* Guarantees: pg-7 */
static void test_the_connection_limit_does_not_affect_connected_clients(void **state) {
    (void)state;
    PGconn *fillers[20];
    int n = 0;
    PGconn *admin = sql_connect(primary.port, "");
    sql_exec(admin, "CREATE ROLE app LOGIN");
    assert_true(poll_until(is_only_session, admin, 60000));

    const char *url = database_url("app", "postgres");
    pawl_client *client = open_client(url, 0);
    pawl_client *late = open_client(url, 0);
    pawl_client *holder = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(client, "held");
    pawl_lock *other_lock = acquire_now(holder, "other");
    pawl_lock *lock;

    for (; n < 20; n++) {
        fillers[n] = PQconnectdb(url);
        if (PQstatus(fillers[n]) != CONNECTION_OK) break;
    }
    assert_true(n > 5 && n < 20);
    PQfinish(fillers[n]);

    assert_int_equal(pawl_connect(late, 2000, &last_error), PAWL_EUNREACHABLE);
    assert_non_null(strstr(last_error.message, "53300"));
    assert_non_null(strstr(last_error.message, "max_connections"));
    assert_int_equal(acquire(late, "free", 500, &lock), PAWL_EUNREACHABLE);

    /* A client that is already connected can still acquire locks. */
    release(acquire_now(client, "free"));

    /* It can also wait, although it cannot open another connection. */
    assert_times_out(client, "other", 1500);
    lock = acquire_async(client, "other");
    struct pollfd pollfd = {.fd = pawl_event_fd(client), .events = POLLIN};
    assert_int_equal(poll(&pollfd, 1, 1200), 0);
    release(other_lock);
    wait_for_grant(client);
    release(lock);

    other_lock = acquire_now(holder, "other");
    assert_ok(pawl_verify(held, 5000, &last_error));
    assert_ok(pawl_verify(other_lock, 5000, &last_error));
    assert_int_equal(sql_int(admin, COUNT_ADVISORY_SQL " AND granted"), 2);

    while (n > 0)
        PQfinish(fillers[--n]);
    assert_ok(acquire(late, "free", 5000, &lock));
    release(lock);
    release(held);
    release(other_lock);

    PQfinish(admin);
    pawl_close(client);
    pawl_close(late);
    pawl_close(holder);
}

struct thread {
    pthread_t id;
    pawl_client *client;
    int name;
    int code;
    pawl_error error;
};

static void *acquire_and_release(void *data) {
    struct thread *thread = data;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    char name[32];
    snprintf(name, sizeof name, "crowd:%d", thread->name);
    options.wait_ms = 120000;
    thread->code = pawl_acquire(thread->client, name, &options, &lock, &thread->error);
    if (thread->code == PAWL_OK) thread->code = pawl_release(lock, 30000, &thread->error);
    return NULL;
}

/* The server can list a closed connection for a moment, so this is polled. */
static bool within_connection_limit(void *unused) {
    (void)unused;

    /* Each client has up to 9 connections for other requests, and the blocker has one. */
    return count_pawl_connections() <= CLIENTS * (WAITERS + 9) + 1;
}

/* Guarantees: pg-17 */
static void test_waiting_threads_use_a_bounded_number_of_connections(void **state) {
    (void)state;
    pawl_client *blocker = open_client(primary.url, 0);
    pawl_client *clients[CLIENTS];
    pawl_lock *held[NAMES];
    int n = getenv("PAWL_TEST_FULL") ? 1000 : 400;
    struct thread *threads = calloc((size_t)n, sizeof *threads);
    pthread_attr_t attributes;
    char name[32];

    for (int i = 0; i < NAMES; i++) {
        snprintf(name, sizeof name, "crowd:%d", i);
        held[i] = acquire_now(blocker, name);
    }
    for (int i = 0; i < CLIENTS; i++)
        clients[i] = open_client(url_with(primary.url, "max_waiters=%d", WAITERS), 0);

    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, 256 << 10);
    for (int i = 0; i < n; i++) {
        threads[i].client = clients[i % CLIENTS];
        threads[i].name = i / CLIENTS % NAMES;
        threads[i].error = (pawl_error)PAWL_ERROR_INIT;
        assert_int_equal(
            pthread_create(&threads[i].id, &attributes, acquire_and_release, &threads[i]), 0);
    }

    wait_for_waiters(CLIENTS * WAITERS);
    assert_true(poll_until(within_connection_limit, NULL, 10000));

    for (int i = 0; i < NAMES; i++)
        release(held[i]);
    for (int i = 0; i < n; i++) {
        pthread_join(threads[i].id, NULL);
        if (threads[i].code) fail_msg("%d: %s", threads[i].code, threads[i].error.message);
    }
    assert_int_equal(sql_server_int(&primary, COUNT_ADVISORY_SQL), 0);
    for (int i = 0; i < CLIENTS; i++)
        pawl_close(clients[i]);

    pawl_close(blocker);
    free(threads);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_thousands_of_locks_share_few_connections,
                                        start_large_server, sql_group_teardown),
        cmocka_unit_test_setup_teardown(test_a_full_lock_table_does_not_affect_held_locks,
                                        start_small_server, sql_group_teardown),
        cmocka_unit_test_setup_teardown(test_the_connection_limit_does_not_affect_connected_clients,
                                        start_small_server, sql_group_teardown),
        cmocka_unit_test_setup_teardown(test_waiting_threads_use_a_bounded_number_of_connections,
                                        start_large_server, sql_group_teardown),
    };
    return cmocka_run_group_tests_name("postgresql scale", tests, NULL, NULL);
}
