/* Tests that a held lock reaches every healthy instance, and then survives the loss of another. */
#include "backends/redlock/layout.h"
#include "os/clock.h"
#include "pawl_private.h"
#include "tests/c/system/redlock/cluster.h"
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#define NO_RENEWAL_TTL_MS 600000
#define SHORT_TTL_MS 4000

static void initialize(void) {
    pawl_client *client = open_client(cluster_url, SHORT_TTL_MS);
    assert_ok(pawl_init(client, 30000, &error));
    pawl_close(client);
}

/* Only a renewal that the instance confirms can increase the remaining time of an existing key. */
static void await_renewal(int i) {
    int64_t previous_ms = -1;

    for (int64_t start_ns = clock_now_ns(); ms_since(start_ns) < 60000; poll(NULL, 0, 20)) {
        int64_t remaining_ms = server_redis_int(servers[i].port, "PTTL pawl:job");
        if (previous_ms > 0 && remaining_ms > previous_ms) return;
        previous_ms = remaining_ms;
    }
    fail_msg("instance %d does not renew the lock", i);
}

/* Waits until the first two instances have raised their counters to the proposal of the third. */
static void await_ceiling(void) {
    await_key(2, "pawl:job", true);
    int64_t proposal = server_redis_int(servers[2].port, "GET pawl:%%c:job");
    int64_t start_ns = clock_now_ns();

    for (int i = 0; i < 2; i++)
        while (server_redis_int(servers[i].port, "GET pawl:%%c:job") < proposal) {
            assert_true(ms_since(start_ns) < 30000);
            poll(NULL, 0, 5);
        }
}

static int store_token(const pawl_entry *entry, void *data) {
    *(int64_t *)data = entry->token;
    return 0;
}

static void assert_held_without_first_instance(pawl_client *client, pawl_lock *lock) {
    int64_t listed_token = 0;

    server_kill(&servers[0], SIGKILL);
    for (int64_t start_ns = clock_now_ns(); pawl_verify(lock, 10000, &error); poll(NULL, 0, 20))
        if (ms_since(start_ns) > 30000) fail_msg("%s", error.message);
    assert_ok(pawl_inspect(client, "job", 30000, store_token, &listed_token, &error));
    assert_int_equal(listed_token, pawl_token(lock));

    must_release(lock);
    await_key(2, "pawl:job", false);
    pawl_close(client);
}

/* Guarantees: redlock-10 */
static void test_lock_reaches_instance_that_connects_late(void **state) {
    (void)state;
    initialize();
    proxy_freeze(proxies[2], true);
    pawl_client *client = open_client(cluster_url, NO_RENEWAL_TTL_MS);
    pawl_lock *lock = must_acquire(client, "job");

    proxy_freeze(proxies[2], false);
    await_ceiling();
    assert_held_without_first_instance(client, lock);
}

/* The key and the counter stand for a competitor that won only the third instance. */
/* Guarantees: redlock-10 */
static void test_lock_reaches_contended_instance(void **state) {
    (void)state;
    initialize();
    long long counter = clock_wall_us() + 600000000;
    free(server_redis(servers[2].port, "SET pawl:job competitor"));
    free(server_redis(servers[2].port, "SET pawl:%%c:job %lld", counter));
    pawl_client *client = open_client(cluster_url, NO_RENEWAL_TTL_MS);
    pawl_lock *lock = must_acquire(client, "job");

    /* The second script call is a repair, which must leave the competitor's key alone. */
    int64_t start_ns = clock_now_ns();
    while (read_statistic(2, "commandstats", "cmdstat_pttl:calls=") < 2) {
        assert_true(ms_since(start_ns) < 30000);
        poll(NULL, 0, 5);
    }
    assert_int_equal(server_redis_int(servers[2].port, "STRLEN pawl:job"), strlen("competitor"));

    free(server_redis(servers[2].port, "DEL pawl:job"));
    await_ceiling();
    assert_true(pawl_token(lock) < counter);
    assert_held_without_first_instance(client, lock);
}

/* The holder is the only client, so its renewals must also recover the instances. */
/* Guarantees: redlock-4 */
static void test_lock_survives_rolling_restart(void **state) {
    (void)state;
    int restarts = getenv("PAWL_TEST_FULL") ? INSTANCE_COUNT : 1;
    initialize();
    pawl_client *client = open_client(cluster_url, SHORT_TTL_MS);
    pawl_lock *lock = must_acquire(client, "job");
    await_key_everywhere("pawl:job");

    for (int i = INSTANCE_COUNT - restarts; i < INSTANCE_COUNT; i++) {
        server_restart(&servers[i]);
        await_renewal(i);
    }
    assert_held_without_first_instance(client, lock);
}

/* Renewals keep succeeding on the other instances, so only the backend can notice the fault. */
/* Guarantees: redlock-11 */
static void test_dead_connection_to_one_instance_is_replaced(void **state) {
    (void)state;
    initialize();
    pawl_client *client = open_client(cluster_url, SHORT_TTL_MS);
    pawl_lock *lock = must_acquire(client, "job");
    await_renewal(2);

    proxy_half_open(proxies[2]);
    await_renewal(2);
    assert_held_without_first_instance(client, lock);
}

/* Guarantees: redlock-11 */
static void test_lock_survives_death_of_all_connections(void **state) {
    (void)state;
    initialize();
    pawl_client *client = open_client(cluster_url, 2 * SHORT_TTL_MS);
    pawl_lock *lock = must_acquire(client, "job");

    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxy_half_open(proxies[i]);
    await_renewal(2);
    assert_int_equal(pawl_check(lock), PAWL_OK);
    pawl_close(client);
}

static void test_close_delivers_releases_to_lagging_instance(void **state) {
    (void)state;
    initialize();
    pawl_client *client = open_client(cluster_url, NO_RENEWAL_TTL_MS);
    char key[256];
    for (int i = 0; i < 500; i++) {
        sprintf(key, "pawl:%0150d", i);
        must_acquire(client, key + strlen("pawl:"));
    }
    await_key_everywhere(key);

    proxy_delay(proxies[2], PROXY_TO_SERVER, 300);
    int64_t start_ns = clock_now_ns();
    pawl_close(client);

    /* On a busy machine, the client may give up, but not within a second. */
    bool gave_up = ms_since(start_ns) >= 1000;
    int64_t left = server_redis_int(servers[2].port, "EVAL return#redis.call('KEYS','pawl:0*') 0");
    assert_true(left == 0 || gave_up);
}

static void test_holder_is_not_listed_as_a_waiter(void **state) {
    (void)state;
    int entries = 0;
    pawl_client *client = open_long_timeout_client(NO_RENEWAL_TTL_MS, NULL, NULL);
    must_acquire(client, "job");
    await_key_everywhere("pawl:job");

    /* A request stays in the queue of an instance that was busy. */
    char *owner = server_redis(servers[0].port, "GETRANGE pawl:job %d %d", RESP_VALUE_OWNER_OFFSET,
                               RESP_GRANT_LEN - 1);
    free(server_redis(servers[0].port, "ZADD pawl:%%l:job 1 %s", owner));
    free(owner);

    assert_ok(pawl_inspect(client, "job", 30000, count_entry, &entries, &error));
    assert_int_equal(entries, 1);
    pawl_close(client);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CLUSTER_TEST(test_lock_reaches_instance_that_connects_late),
        CLUSTER_TEST(test_lock_reaches_contended_instance),
        CLUSTER_TEST(test_lock_survives_rolling_restart),
        CLUSTER_TEST(test_dead_connection_to_one_instance_is_replaced),
        CLUSTER_TEST(test_lock_survives_death_of_all_connections),
        CLUSTER_TEST(test_close_delivers_releases_to_lagging_instance),
        CLUSTER_TEST(test_holder_is_not_listed_as_a_waiter),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
