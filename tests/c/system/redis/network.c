/* Tests lost replies, broken connections and clock steps. A lock must never be wrongly reported as
 * held or lost, and every call must respect its timeout. */
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"
#include "lab/harness/skew.h"
#include "os/clock.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/redis/assertions.h"
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "pawl_private.h"

static struct server server;
static struct proxy *proxy;
static pawl_client *direct, *proxied;
static pawl_error error = PAWL_ERROR_INIT;

static void open_clients(int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    char url[64];
    options.ttl_ms = ttl_ms;
    proxy = proxy_start(server.port);
    snprintf(url, sizeof url, "redis://127.0.0.1:%d", proxy_port(proxy));
    error = (pawl_error)PAWL_ERROR_INIT;
    assert_ok(pawl_open(server.url, &options, &direct, &error));
    assert_ok(pawl_open(url, &options, &proxied, &error));
}

static int setup(void **state) {
    (void)state;
    server.preload = skew_library();
    server_start_redis(&server, NULL);
    open_clients(30000);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    pawl_close(proxied);
    pawl_close(direct);
    proxy_stop(proxy);
    server_stop(&server);
    return 0;
}

static void reopen(int64_t ttl_ms) {
    pawl_close(proxied);
    pawl_close(direct);
    proxy_stop(proxy);
    open_clients(ttl_ms);
}

static int acquire(pawl_client *client, const char *name, int64_t wait_ms, pawl_lock **ret) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    return pawl_acquire(client, name, &options, ret, &error);
}

static void sleep_until(int64_t at_ns) {
    for (int64_t now; (now = clock_now_ns()) < at_ns;)
        poll(NULL, 0, clock_poll_ms(now, at_ns));
}

static void test_grant_with_lost_reply_is_cleaned_up(void **state) {
    (void)state;
    pawl_lock *lock;
    assert_ok(acquire(proxied, "warm", 10000, &lock));
    assert_ok(pawl_release(lock, 10000, &error));

    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    int64_t start = active_clock_ns();
    assert_int_equal(acquire(proxied, "n", 1500, &lock), PAWL_EUNREACHABLE);
    assert_elapsed_ms(active_elapsed_ms(start), 0, 4000);

    /* The server granted the lock. */
    assert_int_equal(server_redis_int(server.port, "EXISTS pawl:n"), 1);
    proxy_drop(proxy, PROXY_TO_CLIENT, false);

    /* Background cleanup frees the lock long before its 30 s TTL ends. */
    assert_ok(acquire(direct, "n", 10000, &lock));
    print_message("# the lock was cleaned up after %lld ms\n", (long long)active_elapsed_ms(start));
    assert_ok(pawl_release(lock, 10000, &error));
    assert_ok(acquire(proxied, "n", 10000, &lock));
    assert_ok(pawl_release(lock, 10000, &error));
}

static void test_lock_is_lost_when_server_hangs(void **state) {
    (void)state;
    pawl_lock *lock;
    reopen(2000);
    assert_ok(acquire(proxied, "held", 10000, &lock));

    server_kill(&server, SIGSTOP);
    int64_t expiry_ns = clock_after_ms(clock_now_ns(), 2000);
    pawl_lock *other;
    int64_t start = active_clock_ns();
    assert_int_equal(acquire(direct, "n", 500, &other), PAWL_EUNREACHABLE);
    assert_elapsed_ms(active_elapsed_ms(start), 0, 2000);
    assert_non_null(strstr(error.message, "127.0.0.1"));
    sleep_until(expiry_ns);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);

    server_kill(&server, SIGCONT);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    pawl_release(lock, 2000, &error);
    assert_ok(acquire(direct, "held", 5000, &lock));
    assert_ok(pawl_release(lock, 10000, &error));

    /* The server runs the timed-out request on resuming. That grant is cancelled or expires. */
    assert_ok(acquire(direct, "n", 5000, &lock));
    assert_ok(pawl_release(lock, 10000, &error));
}

static void test_renewal_replaces_half_open_connection(void **state) {
    (void)state;
    pawl_lock *lock;
    reopen(6000);
    assert_ok(acquire(proxied, "n", 10000, &lock));

    proxy_half_open(proxy); /* Existing connections hang, but new ones work. */
    sleep_until(clock_now_ns() + 8000 * NS_PER_MS);
    assert_ok(pawl_check(lock));
    assert_ok(pawl_verify(lock, 10000, &error));
    assert_ok(pawl_release(lock, 10000, &error));
}

enum { OUTAGE_TTL_MS = 9000 };

static bool was_just_renewed(void *lock) {
    return pawl_remaining_ms(lock) > OUTAGE_TTL_MS * 5 / 6;
}

/* Each outage starts soon after a renewal, and lasts until the next one is overdue. */
static void assert_lock_survives(void (*set_outage)(struct proxy *, bool), int outage_ms) {
    pawl_lock *lock;
    reopen(OUTAGE_TTL_MS);
    assert_ok(acquire(proxied, "n", 10000, &lock));

    for (int i = 0; i < 2; i++) {
        set_outage(proxy, true);
        sleep_until(clock_after_ms(clock_now_ns(), outage_ms));
        set_outage(proxy, false);
        assert_true(poll_until(was_just_renewed, lock, 60000));
        assert_ok(pawl_check(lock));
    }

    assert_ok(pawl_verify(lock, 10000, &error));
    run_redis(&server, "CLIENT KILL TYPE normal");
    assert_ok(pawl_release(lock, 10000, &error));
}

static void test_lock_survives_short_outage(void **state) {
    (void)state;
    assert_lock_survives(proxy_freeze, 5000);
}

static void test_lock_survives_connection_resets(void **state) {
    (void)state;
    assert_lock_survives(proxy_cut, 3500);
}

/* Writing to a closed Unix socket raises SIGPIPE by default, which would kill this process. */
static void test_closed_socket_raises_no_sigpipe(void **state) {
    (void)state;
    char url[160];
    const char *options[] = {"--unixsocket", "socket", NULL};
    struct server local = {0};
    pawl_client *client;
    pawl_lock *lock;
    server_start_redis(&local, options);
    snprintf(url, sizeof url, "redis+unix://%s/socket", local.dir);
    assert_ok(pawl_open(url, NULL, &client, &error));
    assert_ok(acquire(client, "n", 10000, &lock));

    for (int i = 0; i < 50; i++) {
        free(server_redis(local.port, "CLIENT KILL TYPE normal"));
        assert_ok(pawl_verify(lock, 10000, &error));
    }

    assert_ok(pawl_release(lock, 10000, &error));
    pawl_close(client);
    server_stop(&local);
}

static void disconnect_on_wait(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    if (event->type == PAWL_EVENT_WAITING) proxy_cut(proxy, true);
}

/* The lock's state is unknown when the wait ends, so the result must not be "busy". */
static void test_outage_during_wait_is_unreachable(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    char url[64];
    pawl_client *waiter;
    pawl_lock *lock, *other;
    snprintf(url, sizeof url, "redis://127.0.0.1:%d", proxy_port(proxy));
    options.observe = disconnect_on_wait;
    assert_ok(pawl_open(url, &options, &waiter, &error));
    assert_ok(acquire(direct, "n", 10000, &lock));

    int64_t start = clock_now_ns(), active_start = active_clock_ns();
    assert_int_equal(acquire(waiter, "n", 1500, &other), PAWL_EUNREACHABLE);
    assert_true(clock_now_ns() - start >= 1400 * NS_PER_MS &&
                active_elapsed_ms(active_start) <= latency_limit_ms(4000));
    assert_non_null(strstr(error.message, "127.0.0.1"));

    proxy_cut(proxy, false);
    pawl_close(waiter);
    assert_ok(pawl_release(lock, 10000, &error));
}

/* A grant that expires in transit must not be reported as contention, or leave the lock held. */
static void test_ttl_below_round_trip_is_reported(void **state) {
    (void)state;
    pawl_lock *lock;
    reopen(300);
    proxy_delay(proxy, PROXY_TO_SERVER, 200);
    proxy_delay(proxy, PROXY_TO_CLIENT, 200);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(acquire(proxied, "n", i * 5000, &lock), PAWL_EUNREACHABLE);
        if (!strstr(error.message, "granted too late: the reply took ") ||
            !strstr(error.message, "use a larger ttl"))
            fail_msg("%s", error.message);
    }

    assert_ok(acquire(direct, "n", 30000, &lock));
    pawl_release(lock, 10000, NULL); /* So short a lease may have ended already. */
}

static void test_lock_reacquired_after_loss_is_renewed(void **state) {
    (void)state;
    pawl_lock *lock;
    reopen(3000);
    assert_ok(acquire(proxied, "n", 10000, &lock));

    int64_t token = pawl_token(lock);
    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    proxy_cut(proxy, true);
    assert_int_equal(poll(&lost, 1, 10000), 1);

    proxy_cut(proxy, false);

    /* The key may still exist, because the client gives up a lease before it expires on the server.
     */
    int code = pawl_release(lock, 10000, &error);
    assert_true(code == PAWL_OK || code == PAWL_ELOST);
    assert_ok(acquire(proxied, "n", 10000, &lock));
    assert_true(pawl_token(lock) > token);
    sleep_until(clock_now_ns() + 6000 * NS_PER_MS);
    assert_ok(pawl_check(lock));
    assert_ok(pawl_release(lock, 10000, &error));
}

static void test_latency_is_deducted_from_lease(void **state) {
    (void)state;
    pawl_lock *lock;
    reopen(3000);
    proxy_delay(proxy, PROXY_TO_SERVER, 100);
    proxy_delay(proxy, PROXY_TO_CLIENT, 100);
    assert_ok(acquire(proxied, "n", 10000, &lock));

    int64_t remaining = pawl_remaining_ms(lock);

    /* The lease is counted from the time when the request was sent. */
    if (remaining > 3000 - 200 || remaining < 500)
        fail_msg("expected 500 to 2800 ms of remaining lease, got %lld", (long long)remaining);
    sleep_until(clock_now_ns() + 4000 * NS_PER_MS);
    assert_ok(pawl_check(lock));
    assert_ok(pawl_release(lock, 10000, &error));

    reopen(1000);
    proxy_delay(proxy, PROXY_TO_CLIENT, 1100); /* Every grant expires before its reply arrives. */
    int code = acquire(proxied, "n", 6000, &lock);
    assert_true(code == PAWL_ETIMEOUT || code == PAWL_EUNREACHABLE);
}

static bool script_was_run(void *unused) {
    (void)unused;
    return count_script_calls(&server) > 0;
}

/* Guarantees: redis-11 */
static void test_duplicate_release_spares_next_holder(void **state) {
    (void)state;
    pawl_lock *lock, *next;
    assert_ok(acquire(proxied, "n", 10000, &lock));
    assert_ok(pawl_release(lock, 10000, &error));
    assert_ok(acquire(direct, "n", 10000, &next));

    free(server_redis(server.port, "CONFIG RESETSTAT"));
    assert_true(proxy_replay(proxy)); /* Replay the release. */
    assert_true(poll_until(script_was_run, NULL, 30000));
    assert_ok(pawl_verify(next, 10000, &error));
    assert_ok(pawl_release(next, 10000, &error));
}

static bool has_one_waiter(void *data) {
    (void)data;
    return server_redis_int(server.port, "ZCARD pawl:%%q:n") == 1;
}

static bool has_reconnected(void *connections) {
    return proxy_connections(proxy) > *(int *)connections;
}

static void await_grant_and_release(pawl_lock *waiting) {
    pawl_event event = PAWL_EVENT_INIT;
    struct pollfd events = {.fd = pawl_event_fd(proxied), .events = POLLIN};
    assert_int_equal(poll(&events, 1, 30000), 1);
    assert_int_equal(pawl_next_event(proxied, &event), 1);
    if (event.type != PAWL_EVENT_GRANTED)
        fail_msg("expected a grant, got event %d: %s", event.type, event.message);
    assert_ok(pawl_verify(waiting, 10000, &error));
    assert_ok(pawl_release(waiting, 10000, &error));
}

static void test_duplicate_request_queues_once(void **state) {
    (void)state;
    pawl_lock *lock, *waiting;
    assert_ok(acquire(direct, "n", 10000, &lock));
    assert_ok(pawl_acquire_async(proxied, "n", NULL, NULL, &waiting, &error));

    /* The client is now subscribed, so its next acquire joins the queue immediately. */
    assert_true(poll_until(has_one_waiter, NULL, 30000));
    assert_ok(pawl_release(lock, 10000, &error));
    await_grant_and_release(waiting);
    assert_ok(acquire(direct, "n", 10000, &lock));
    int connections = proxy_connections(proxy);
    proxy_delay(proxy, PROXY_TO_CLIENT, 1000);
    assert_ok(pawl_acquire_async(proxied, "n", NULL, NULL, &waiting, &error));

    /* The client has not received the reply yet. */
    assert_true(poll_until(has_one_waiter, NULL, 30000));
    proxy_cut(proxy, false);
    proxy_delay(proxy, PROXY_TO_CLIENT, 0);
    assert_true(poll_until(has_reconnected, &connections, 30000));

    /* Replay the client's last request. */
    proxy_replay(proxy);
    assert_true(poll_until(has_one_waiter, NULL, 30000));
    assert_ok(pawl_release(lock, 10000, &error));
    await_grant_and_release(waiting);
    assert_ok(acquire(direct, "n", 10000, &lock)); /* The queue must be empty now. */
    assert_ok(pawl_release(lock, 10000, &error));
    assert_int_equal(server_redis_int(server.port, "EXISTS pawl:n pawl:%%q:n"), 0);
}

static double reported_skew_s(void) {
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    assert_ok(pawl_tokens_get(direct, 10000, &tokens, &error));
    return (double)(tokens.clock_us - clock_wall_us()) / 1e6;
}

/* Guarantees: redis-2 */
static void test_only_forward_clock_step_loses_lock(void **state) {
    (void)state;
    pawl_lock *lock, *next;
    reopen(4000);
    assert_ok(acquire(direct, "n", 10000, &lock));

    int64_t before = server_time_s(&server);
    skew_set(&server, -3600 * 1000);
    int64_t after = server_time_s(&server);
    if (before - after < 3590 || before - after > 3610)
        fail_msg("the server's clock was not shifted");
    double skew = reported_skew_s();
    if (skew < -3610 || skew > -3590) fail_msg("expected a skew of about -3600 s, got %f", skew);
    sleep_until(clock_now_ns() + 5000 * NS_PER_MS);
    assert_ok(pawl_check(lock));

    int64_t remaining = server_redis_int(server.port, "PTTL pawl:n");
    assert_true(remaining > 0 && remaining <= 4000); /* A renewal has corrected the expiry time. */
    skew_set(&server, 3600 * 1000);                  /* This expires every lock. */
    assert_ok(acquire(proxied, "n", 10000, &next));
    assert_true(pawl_token(next) > pawl_token(lock));
    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};

    /* The next renewal detects the loss. */
    assert_int_equal(poll(&lost, 1, (int)latency_limit_ms(3500)), 1);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_ok(pawl_verify(next, 10000, &error));
    pawl_release(lock, 1000, &error);
    assert_ok(pawl_release(next, 10000, &error));
}

static void test_failed_release_stops_renewal(void **state) {
    (void)state;
    pawl_lock *lock, *next;
    reopen(3000);
    assert_ok(acquire(proxied, "n", 10000, &lock));

    proxy_cut(proxy, true);
    assert_int_equal(pawl_release(lock, 300, &error), PAWL_EUNREACHABLE);
    int64_t remaining = server_redis_int(server.port, "PTTL pawl:n");
    assert_true(remaining <= 3000); /* On a slow machine the key may have expired already. */
    proxy_cut(proxy, false);
    int64_t start = active_clock_ns();
    assert_ok(acquire(direct, "n", 30000, &next));
    assert_elapsed_ms(active_elapsed_ms(start), 0, 2 * 3000);
    sleep_until(clock_now_ns() + 3500 * NS_PER_MS);

    /* The delayed cleanup must not release the next holder's lock. */
    assert_ok(pawl_verify(next, 10000, &error));
    assert_ok(pawl_release(next, 10000, &error));
}

static void test_reconnect_respects_timeout(void **state) {
    (void)state;
    pawl_lock *lock;
    assert_ok(acquire(proxied, "n", 10000, &lock));

    proxy_cut(proxy, false);
    proxy_freeze(proxy, true);

    for (int i = 0; i < 3; i++) {
        int64_t start = active_clock_ns();
        assert_int_equal(pawl_verify(lock, 500, &error), PAWL_EUNREACHABLE);
        assert_elapsed_ms(active_elapsed_ms(start), 0, 2000);
    }

    proxy_freeze(proxy, false);
    assert_ok(pawl_verify(lock, 10000, &error));
    assert_ok(pawl_release(lock, 10000, &error));
}

static void cycle_until_killed(void) {
    pawl_client *client;
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = 3000;
    alarm(60);
    if (pawl_open(server.url, &options, &client, NULL)) _exit(1);

    for (int i = 0;; i++) {
        char name[16];
        pawl_lock *lock;
        snprintf(name, sizeof name, "n%d", i % 7);
        if (pawl_acquire(client, name, NULL, &lock, NULL) == PAWL_OK)
            pawl_release(lock, 1000, NULL);
    }
}

static bool none_is_held(void *data) {
    (void)data;
    return server_redis_int(server.port,
                            "EXISTS pawl:n0 pawl:n1 pawl:n2 pawl:n3 pawl:n4 pawl:n5 pawl:n6") == 0;
}

/* Skips the token counter's keys, which are meant to be permanent. */
static int count_keys_without_ttl(void) {
    char *keys = server_redis(server.port, "KEYS pawl:*"), *cursor = keys;
    int n = 0;

    for (char *key; (key = strsep(&cursor, "\n"));) {
        char *remaining = *key && strncmp(key, "pawl:%n", 7) != 0
                              ? server_redis(server.port, "PTTL %s", key)
                              : NULL;
        n += remaining && strcmp(remaining, "-1") == 0;
        free(remaining);
    }

    free(keys);
    return n;
}

/* Guarantees: redis-7 */
static void test_killed_client_leaves_no_key_without_ttl(void **state) {
    (void)state;
    free(server_redis(server.port, "SET pawl:mark x"));
    assert_int_equal(count_keys_without_ttl(), 1); /* Check that the helper finds such a key. */
    free(server_redis(server.port, "DEL pawl:mark"));

    for (int i = 0; i < 40; i++) {
        pid_t pids[2];
        free(server_redis(server.port, "CONFIG RESETSTAT"));
        for (int j = 0; j < 2; j++) {
            pids[j] = fork();
            assert_true(pids[j] >= 0);
            if (pids[j] == 0) cycle_until_killed();
        }
        assert_true(poll_until(script_was_run, NULL, 30000));
        sleep_until(clock_now_ns() + (20 + i % 10) * NS_PER_MS + i * 70000);
        for (int j = 0; j < 2; j++)
            kill(pids[j], SIGKILL);
        for (int j = 0; j < 2; j++)
            assert_int_equal(waitpid(pids[j], NULL, 0), pids[j]);
        assert_int_equal(count_keys_without_ttl(), 0);
    }

    /* The children acquired at least one lock. */
    assert_int_equal(server_redis_int(server.port, "EXISTS pawl:%%n"), 1);
    assert_true(poll_until(none_is_held, NULL, 20000));
}

static void test_handshake_respects_timeout(void **state) {
    (void)state;
    pawl_lock *lock;
    proxy_freeze(proxy, true);

    int64_t start = active_clock_ns();
    assert_int_equal(acquire(proxied, "n", 2500, &lock), PAWL_EUNREACHABLE);
    assert_elapsed_ms(active_elapsed_ms(start), 0, 4000);
    assert_non_null(strstr(error.message, "did not reply in time ("));
    proxy_freeze(proxy, false);
}

int main(void) {
    signal(SIGPIPE, SIG_DFL);
    if (getenv("ONLY")) cmocka_set_test_filter(getenv("ONLY"));
    const struct CMUnitTest tests[] = {
        CASE(grant_with_lost_reply_is_cleaned_up),
        CASE(lock_is_lost_when_server_hangs),
        CASE(renewal_replaces_half_open_connection),
        CASE(lock_survives_short_outage),
        CASE(lock_survives_connection_resets),
        CASE(closed_socket_raises_no_sigpipe),
        CASE(lock_reacquired_after_loss_is_renewed),
        CASE(latency_is_deducted_from_lease),
        CASE(duplicate_release_spares_next_holder),
        CASE(only_forward_clock_step_loses_lock),
        CASE(handshake_respects_timeout),
        CASE(outage_during_wait_is_unreachable),
        CASE(ttl_below_round_trip_is_reported),
        CASE(duplicate_request_queues_once),
        CASE(failed_release_stops_renewal),
        CASE(reconnect_respects_timeout),
        CASE(killed_client_leaves_no_key_without_ttl),
    };
    return cmocka_run_group_tests_name("redis network", tests, NULL, NULL);
}
