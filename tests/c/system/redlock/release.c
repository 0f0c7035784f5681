/* A release succeeds only if a quorum still had the lock. */
#include "backends/redlock/layout.h"
#include "os/clock.h"
#include "tests/c/system/redlock/cluster.h"
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>

#include <cmocka.h>

#define WAIT_MS 60000
#define RELEASE_TEST(name) cmocka_unit_test_setup_teardown(name, cluster_start, teardown)

static pawl_client *client;
static pawl_lock *lock;

static int teardown(void **state) {
    proxy_cut(proxies[2], false);
    pawl_close(client);
    return cluster_stop(state);
}

static void acquire_job(const char *query) {
    client = open_client_with(query, 600000);
    lock = must_acquire(client, "job");
    await_key_everywhere("pawl:job");
}

static void expire_job(int i) {
    free(server_redis(servers[i].port, "DEL pawl:job"));
}

/* The lock expires early on a quorum, and then reappears on the second instance. */
static void restore_expired_lock(void) {
    acquire_job("");
    free(server_redis(servers[1].port, "SAVE"));
    expire_job(1);
    expire_job(2);
    server_restart(&servers[1]);
}

static bool has_voting_delay(int i) {
    return server_redis_int(servers[i].port, "GETRANGE pawl:%%r %d -1", META_VOTES_AT_OFFSET) > 0;
}

static void *reconnect_after_release(void *unused) {
    await_key(0, "pawl:job", false);
    proxy_cut(proxies[2], false);
    return unused;
}

/* The first two instances disagree, so the result depends on the last one. */
static int release_while_last_instance_returns(void) {
    pthread_t thread;
    proxy_cut(proxies[2], true);
    acquire_and_release(client, "other"); /* notices the reset */
    expire_job(1);

    assert_int_equal(pthread_create(&thread, NULL, reconnect_after_release, NULL), 0);
    int code = pawl_release(lock, WAIT_MS, &error);
    pthread_join(thread, NULL);
    return code;
}

static void *withdraw_competitor(void *unused) {
    await_key(1, "pawl:job", true);
    expire_job(0);
    return unused;
}

/* Each of two clients gets one of the two reachable instances, and releases it again. */
static void test_try_succeeds_when_a_competitor_releases_its_vote(void **state) {
    (void)state;
    pthread_t thread;
    client = open_long_timeout_client(600000, NULL, NULL);
    warm_up(client);
    proxy_cut(proxies[2], true);
    free(server_redis(servers[0].port, "SET pawl:job competitor PX 600000"));
    assert_int_equal(try_acquire(client, "job", 0, &lock), PAWL_EBUSY);

    await_key(1, "pawl:job", false);
    delay_all_replies(300);
    assert_int_equal(pthread_create(&thread, NULL, withdraw_competitor, NULL), 0);
    int code = try_acquire(client, "job", 0, &lock);
    pthread_join(thread, NULL);
    delay_all_replies(0);
    assert_ok(code);
}

/* Guarantees: redlock-16 */
static void test_lock_from_snapshot_is_lost(void **state) {
    (void)state;
    restore_expired_lock();
    assert_int_equal(pawl_release(lock, WAIT_MS, &error), PAWL_ELOST);
    await_key(1, "pawl:job", false);
}

static void test_lock_from_snapshot_is_lost_after_recovery(void **state) {
    (void)state;
    restore_expired_lock();

    /* The recovery starts a voting delay. */
    int64_t start_ns = clock_now_ns();
    while (!has_voting_delay(1)) {
        assert_true(ms_since(start_ns) < WAIT_MS);
        acquire_and_release(client, "other");
    }
    assert_int_equal(pawl_release(lock, WAIT_MS, &error), PAWL_ELOST);
}

static void test_lock_on_promoted_instance_is_lost(void **state) {
    (void)state;
    acquire_job("?durable=yes");
    expire_job(2);
    free(server_redis(servers[1].port, "REPLICAOF 127.0.0.1 1"));
    free(server_redis(servers[1].port, "REPLICAOF NO ONE"));
    assert_int_equal(pawl_release(lock, WAIT_MS, &error), PAWL_ELOST);
}

static void test_lock_is_lost_if_a_majority_restarts_empty(void **state) {
    (void)state;
    acquire_job("");
    server_restart(&servers[1]);
    server_restart(&servers[2]);
    assert_int_equal(pawl_release(lock, WAIT_MS, &error), PAWL_ELOST);
}

static void test_durable_restart_is_not_a_loss(void **state) {
    (void)state;
    acquire_job("?durable=yes");
    for (int i = 1; i < INSTANCE_COUNT; i++) {
        free(server_redis(servers[i].port, "SAVE"));
        server_restart(&servers[i]);
    }
    assert_ok(pawl_release(lock, WAIT_MS, &error));
}

/* Guarantees: redlock-16 */
static void test_unreachable_instance_does_not_hide_a_loss(void **state) {
    (void)state;
    acquire_job("");
    expire_job(1);
    expire_job(2);
    proxy_cut(proxies[2], true);
    assert_int_equal(pawl_release(lock, 1500, &error), PAWL_EUNREACHABLE);
}

/* Guarantees: redlock-16 */
static void test_slow_instance_does_not_hide_a_loss(void **state) {
    (void)state;
    acquire_job("?timeout=1");
    expire_job(1);
    expire_job(2);
    proxy_delay(proxies[2], PROXY_TO_CLIENT, 200);
    assert_int_equal(pawl_release(lock, WAIT_MS, &error), PAWL_ELOST);
}

/* Guarantees: redlock-16 */
static void test_error_reply_does_not_hide_a_loss(void **state) {
    (void)state;
    acquire_job("");
    expire_job(1);
    expire_job(2);
    free(server_redis(servers[1].port, "ACL SETUSER default -mget"));
    proxy_delay(proxies[2], PROXY_TO_CLIENT, 100);
    assert_int_equal(pawl_release(lock, 2000, &error), PAWL_EUNREACHABLE);
}

static void test_returning_instance_reveals_a_loss(void **state) {
    (void)state;
    acquire_job("");
    expire_job(2);
    assert_int_equal(release_while_last_instance_returns(), PAWL_ELOST);
}

static void test_returning_instance_confirms_the_release(void **state) {
    (void)state;
    acquire_job("");
    assert_ok(release_while_last_instance_returns());
}

/* The retry arrives after the delay, when a successful request would have left no lock either. */
/* Guarantees: redlock-16 */
static void test_retry_of_delayed_release_does_not_hide_a_loss(void **state) {
    (void)state;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = WAIT_MS;
    options.fixed = true;
    client = open_client(cluster_url, 600000);
    warm_up(client);
    assert_ok(pawl_acquire(client, "job", &options, &lock, &error));
    await_key_everywhere("pawl:job");

    proxy_cut(proxies[2], true);
    acquire_and_release(client, "other"); /* notices the reset */
    expire_job(1);
    expire_job(2);
    assert_int_equal(pawl_release_after(lock, 1, WAIT_MS, &error), PAWL_ELOST);
    pawl_lock_unref(lock);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        RELEASE_TEST(test_try_succeeds_when_a_competitor_releases_its_vote),
        RELEASE_TEST(test_lock_from_snapshot_is_lost),
        RELEASE_TEST(test_lock_from_snapshot_is_lost_after_recovery),
        RELEASE_TEST(test_lock_on_promoted_instance_is_lost),
        RELEASE_TEST(test_lock_is_lost_if_a_majority_restarts_empty),
        RELEASE_TEST(test_durable_restart_is_not_a_loss),
        RELEASE_TEST(test_unreachable_instance_does_not_hide_a_loss),
        RELEASE_TEST(test_slow_instance_does_not_hide_a_loss),
        RELEASE_TEST(test_error_reply_does_not_hide_a_loss),
        RELEASE_TEST(test_returning_instance_reveals_a_loss),
        RELEASE_TEST(test_returning_instance_confirms_the_release),
        RELEASE_TEST(test_retry_of_delayed_release_does_not_hide_a_loss),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
