/* Tests failovers and Sentinel errors with one primary, two replicas and three sentinels. */
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"
#include "os/clock.h"
#include "pawl_guard.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/redis/assertions.h"
#include "tests/c/system/redis/contenders.h"
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* After a stall of two seconds, a sentinel does nothing for 30 seconds. */
enum { FAILOVER_MS = 120000 };

static struct server redis[3], sentinel[3];
static pawl_client *client;
static pawl_error error = PAWL_ERROR_INIT;
static char url[256];

static int primary_port(void) {
    char *text = server_redis(sentinel[0].port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    char *line = text ? strchr(text, '\n') : NULL;
    int port = line ? atoi(line + 1) : -1;
    free(text);
    return port;
}

static bool field_is_at_least(int port, const char *command, const char *key, int minimum) {
    char *text = server_redis(port, "%s", command);
    char *field = text ? strstr(text, key) : NULL;
    bool ok = field && atoi(field + strlen(key)) >= minimum;
    free(text);
    return ok;
}

/* Returns whether both replicas are connected and every sentinel has discovered all other nodes. */
static bool topology_is_ready(void *data) {
    (void)data;
    for (int i = 0; i < 3; i++)
        if (!field_is_at_least(sentinel[i].port, "SENTINEL MASTER mymaster", "num-slaves\n", 2) ||
            !field_is_at_least(sentinel[i].port, "SENTINEL MASTER mymaster",
                               "num-other-sentinels\n", 2))
            return false;
    return field_is_at_least(redis[0].port, "INFO replication", "connected_slaves:", 2);
}

static int setup(void **state) {
    (void)state;
    char primary_address[32];
    server_start_redis(&redis[0], NULL);
    snprintf(primary_address, sizeof primary_address, "127.0.0.1 %d", redis[0].port);
    const char *options[] = {"--replicaof", primary_address, NULL};

    for (int i = 1; i < 3; i++)
        server_start_redis(&redis[i], options);

    for (int i = 0; i < 3; i++)
        server_start_sentinel(&sentinel[i], redis[0].port,
                              "sentinel down-after-milliseconds mymaster 60000");
    assert_true(poll_until(topology_is_ready, NULL, 60000));
    snprintf(url, sizeof url, "redis+sentinel://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d/mymaster",
             sentinel[0].port, sentinel[1].port, sentinel[2].port);
    error = (pawl_error)PAWL_ERROR_INIT;
    pawl_options client_options = PAWL_OPTIONS_INIT;
    client_options.ttl_ms = 3000;
    assert_ok(pawl_open(url, &client_options, &client, &error));
    return 0;
}

static int teardown(void **state) {
    (void)state;
    pawl_close(client);

    for (int i = 0; i < 3; i++)
        server_stop(&sentinel[i]);

    for (int i = 0; i < 3; i++)
        server_stop(&redis[i]);
    return 0;
}

/* The timeout is long until now, so that a stall of the machine cannot cause a failover. */
static void fail_primary(int signal) {
    for (int i = 0; i < 3; i++)
        run_redis(&sentinel[i], "SENTINEL SET mymaster down-after-milliseconds 2000");
    server_kill(&redis[0], signal);
}

static bool primary_has_moved(void *data) {
    (void)data;
    int port = primary_port();
    return port > 0 && port != redis[0].port;
}

static int64_t next_token(void) {
    pawl_lock *lock;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = 20000;
    assert_ok(pawl_acquire(client, "n", &options, &lock, &error));

    int64_t token = pawl_token(lock);
    pawl_release(lock, 10000, &error);
    return token;
}

static pawl_lock *acquire_lock(void) {
    pawl_lock *lock;
    assert_ok(pawl_acquire(client, "n", NULL, &lock, &error));
    return lock;
}

static void test_tokens_increase_after_primary_dies(void **state) {
    (void)state;
    int64_t before = next_token();
    fail_primary(SIGKILL);
    int64_t start = clock_now_ns(), after = 0;

    /* Each attempt must fail within its timeout until the failover completes. */
    while (after == 0 && clock_now_ns() < clock_after_ms(start, FAILOVER_MS)) {
        pawl_lock *lock;
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        options.wait_ms = 1000;
        int64_t attempt_start = active_clock_ns();
        int code = pawl_acquire(client, "n", &options, &lock, &error);
        assert_elapsed_ms(active_elapsed_ms(attempt_start), 0, 2500);
        if (code == PAWL_OK) {
            after = pawl_token(lock);
            assert_ok(pawl_release(lock, 10000, &error));
        } else if (code != PAWL_EUNREACHABLE) {
            fail_msg("expected success or PAWL_EUNREACHABLE, got %d: %s", code, error.message);
        } else {
            poll(NULL, 0, 50);
        }
    }

    print_message("# recovered after %lld ms, token %lld -> %lld\n",
                  (long long)((clock_now_ns() - start) / NS_PER_MS), (long long)before,
                  (long long)after);
    assert_true(after > before);
    assert_true(next_token() > after);
}

static bool all_queued(void *data) {
    (void)data;
    return server_redis_int(redis[0].port, "ZCARD pawl:%%q:n") == 4;
}

static void test_waiters_follow_failover(void **state) {
    (void)state;
    struct contenders *group = contenders_new();
    struct contender_options options = {.url = url, .name = "n", .ttl_ms = 3000, .hold_ms = 20};
    pawl_lock *lock = acquire_lock();
    int64_t token = pawl_token(lock);

    for (int i = 0; i < 4; i++)
        contenders_add(group, &options);
    assert_true(poll_until(all_queued, NULL, 20000));
    fail_primary(SIGKILL);
    assert_true(poll_until(primary_has_moved, NULL, FAILOVER_MS));
    pawl_release(lock, 5000, NULL); /* The lock survives only if it was replicated. */
    assert_true(contenders_await_grants(group, 4, 20000));
    assert_int_equal(group->overlaps, 0);

    for (int i = 0; i < 4; i++)
        assert_true(group->member[i].token > token);
    contenders_free(group);
}

/* A paused primary keeps accepting writes for about ten seconds after it resumes. */
static void test_resumed_old_primary_issues_lower_tokens(void **state) {
    (void)state;
    pawl_client *stale_client;
    pawl_lock *lock;
    char direct[64];
    snprintf(direct, sizeof direct, "redis://127.0.0.1:%d", redis[0].port);
    assert_ok(pawl_open(direct, NULL, &stale_client, &error));
    assert_ok(pawl_acquire(stale_client, "z", NULL, &lock, &error));
    assert_ok(pawl_release(lock, 10000, &error));

    int64_t before = next_token();
    fail_primary(SIGSTOP);
    assert_true(poll_until(primary_has_moved, NULL, FAILOVER_MS));
    int64_t promoted = next_token();
    assert_true(promoted > before);

    server_kill(&redis[0], SIGCONT);
    int stale_grants = 0;

    for (int i = 0; i < 100; i++) {
        if (pawl_acquire(stale_client, "z", NULL, &lock, &error) != PAWL_OK) break;

        assert_true(pawl_token(lock) < promoted);
        stale_grants++;
        pawl_release(lock, 10000, &error);
        assert_true(next_token() > promoted);
    }

    print_message("# the old primary issued %d tokens, all below those of the new primary\n",
                  stale_grants);
    pawl_close(stale_client);
    skip_unless(stale_grants > 0, "the old primary was demoted before it granted a lock");
}

/* Returns `guard` if a server has replied, and otherwise NULL. */
static void *read_missing_record(void *guard) {
    pawl_guard_record *record;
    return pawl_guard_get(guard, "missing", &record, NULL) == PAWL_GNORECORD ? guard : NULL;
}

/* Guards have no timeout but their deadline, so only a sentinel can end these waits in time. */
static void test_request_and_connect_leave_a_hung_primary(void **state) {
    (void)state;
    pawl_guard *connected, *unconnected;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    options.wait_ms = FAILOVER_MS;
    assert_ok(pawl_guard_open(url, &options, &connected, &error));
    assert_ok(pawl_guard_open(url, &options, &unconnected, &error));
    assert_non_null(read_missing_record(connected));

    pthread_t thread;
    void *after_connect;
    fail_primary(SIGSTOP);
    assert_int_equal(pthread_create(&thread, NULL, read_missing_record, unconnected), 0);
    void *after_request = read_missing_record(connected);
    pthread_join(thread, &after_connect);
    server_kill(&redis[0], SIGCONT);

    assert_non_null(after_request);
    assert_non_null(after_connect);
    pawl_guard_close(connected);
    pawl_guard_close(unconnected);
}

static bool is_lost(void *lock) {
    return pawl_check(lock) == PAWL_ELOST;
}

/* Sentinel refuses the command until it has found a suitable replica. */
static bool failover_started(void *unused) {
    (void)unused;
    char *reply = server_redis(sentinel[0].port, "SENTINEL FAILOVER mymaster");
    bool started = reply && strcmp(reply, "OK") == 0;
    free(reply);
    return started;
}

/* The old primary stays writable, but the holder must stop renewing there. */
static void test_holder_leaves_old_primary_on_failover(void **state) {
    (void)state;
    pawl_lock *lock = acquire_lock();
    int64_t token = pawl_token(lock);
    assert_true(poll_until(failover_started, NULL, FAILOVER_MS));
    assert_true(poll_until(primary_has_moved, NULL, FAILOVER_MS));

    /* The lock is either renewed on the new primary or reported as lost. */
    bool was_lost = poll_until(is_lost, lock, 5000);
    print_message("# the holder %s\n", was_lost ? "lost the lock" : "kept the lock");
    if (!was_lost) {
        char *value = server_redis(primary_port(), "GET pawl:n");
        assert_true(value && atoll(value) == token);
        free(value);
    }

    pawl_release(lock, 10000, &error);
    assert_true(next_token() > token);
}

static void assert_connect_result(const char *text, int code, const char *expected) {
    pawl_client *other;
    assert_ok(pawl_open(text, NULL, &other, &error));
    int got = pawl_connect(other, 10000, &error);
    if (got != code || !strstr(error.message, expected))
        fail_msg("%s: %d %s", text, got, error.message);
    pawl_close(other);
}

static void test_discovery_errors_name_their_cause(void **state) {
    (void)state;
    char text[256];
    int closed_port = server_free_port();
    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d/other", sentinel[0].port);
    assert_connect_result(text, PAWL_EINVALID, "does not monitor a master named 'other'");

    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d/mymaster", redis[0].port);
    assert_connect_result(text, PAWL_EINVALID, "check that the server is a sentinel");
    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d/mymaster", closed_port);
    assert_connect_result(text, PAWL_EUNREACHABLE, "refused");

    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d,127.0.0.1:%d/mymaster", closed_port,
             sentinel[1].port);
    assert_connect_result(text, PAWL_OK, "");
    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d/mymaster?sentinel-password=x",
             sentinel[0].port);
    assert_connect_result(text, PAWL_EDENIED, "sentinel");

    server_kill(&sentinel[0], SIGSTOP); /* A hung sentinel must leave time to try the others. */
    assert_connect_result(url, PAWL_OK, "");

    server_kill(&redis[0], SIGSTOP);
    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d/mymaster", sentinel[1].port);
    char expected[64];
    snprintf(expected, sizeof expected, "reports that 'mymaster' is at 127.0.0.1:%d",
             redis[0].port);
    assert_connect_result(text, PAWL_EUNREACHABLE, expected);
    server_kill(&redis[0], SIGCONT);
    server_kill(&sentinel[0], SIGCONT);
}

static void test_sentinel_uses_its_own_password(void **state) {
    (void)state;
    struct server with_password = {0};
    char text[256];
    server_start_sentinel(&with_password, redis[0].port, "requirepass sesame");
    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d/mymaster", with_password.port);
    assert_connect_result(text, PAWL_EDENIED, "requires a password");

    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d/mymaster?sentinel-password=sesame",
             with_password.port);
    assert_connect_result(text, PAWL_OK, "");
    snprintf(text, sizeof text, "redis+sentinel://127.0.0.1:%d/mymaster/2?sentinel-password=wrong",
             with_password.port);
    assert_connect_result(text, PAWL_EDENIED, "password is wrong");
    assert_null(strstr(error.message, "sesame"));
    server_stop(&with_password);
}

/* Behind NAT, a sentinel reports addresses that the client cannot reach. */
static void test_map_translates_primary_address(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(redis[0].port);
    char text[512];
    snprintf(text, sizeof text,
             "redis+sentinel://127.0.0.1:%d/mymaster?map=10.9.9.9:1>h:2,127.0.0.1:%d>localhost:%d",
             sentinel[0].port, redis[0].port, proxy_port(proxy));
    assert_connect_result(text, PAWL_OK, "");
    assert_int_equal(proxy_connections(proxy), 1);
    proxy_stop(proxy);
}

int main(int argc, char **argv) {
    contenders_main(argc, argv);
    const struct CMUnitTest tests[] = {
        CASE(request_and_connect_leave_a_hung_primary),
        CASE(tokens_increase_after_primary_dies),
        CASE(waiters_follow_failover),
        CASE(resumed_old_primary_issues_lower_tokens),
        CASE(holder_leaves_old_primary_on_failover),
        CASE(discovery_errors_name_their_cause),
        CASE(sentinel_uses_its_own_password),
        CASE(map_translates_primary_address),
    };
    return cmocka_run_group_tests_name("redis sentinel", tests, NULL, NULL);
}
