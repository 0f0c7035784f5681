/* Tests the first start and the recovery of instances that lost their data. */
#include "backends/redlock/layout.h"
#include "os/clock.h"
#include "pawl_private.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/redlock/cluster.h"
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

/* Guarantees: redlock-3 redlock-6 */
static void test_emptied_instance_votes_after_longest_ttl(void **state) {
    (void)state;
    struct events events = {0};
    pawl_client *client = open_observed_client(cluster_url, 5000, record_event, &events);
    pawl_client *other_client = open_long_timeout_client(4000, record_event, &events);
    pawl_lock *lock = must_acquire(client, "wiped");
    pawl_lock *other_lock = NULL;
    assert_non_null(strstr(events.warning, FIRST_START_WARNING));
    int64_t token = pawl_token(lock);
    must_release(lock);
    pawl_close(client);

    int64_t start_ns = clock_now_ns();
    server_restart(&servers[1]);

    /* The delay depends on the longest TTL of any client. */
    recover_instance(1, other_client, "any");
    assert_non_null(strstr(events.warning, "lost data and will vote again in 5 s"));

    server_kill(&servers[0], SIGSTOP); /* A quorum now needs the recovered instance. */
    int code = try_acquire(other_client, "wiped", 0, &other_lock);
    if (ms_since(start_ns) < 5000) {
        assert_int_equal(code, PAWL_EUNREACHABLE);
        assert_error_contains("no quorum: 1 of 3");
        assert_error_contains("lost its data and votes again in ");
    }

    if (!code) must_release(other_lock);
    lock = must_acquire(other_client, "wiped");
    assert_true(ms_since(start_ns) >= 5000);
    assert_true(pawl_token(lock) > token);
    must_release(lock);

    server_kill(&servers[0], SIGCONT);
    pawl_close(other_client);
}

/* The other two instances still have the lock. No other client may acquire it, before or after
 * the recovered instance starts to vote. */
/* Guarantees: redlock-4 */
static void test_held_lock_survives_recovery(void **state) {
    (void)state;
    struct events events = {0};
    pawl_client *holder = open_long_timeout_client(8000, record_event, &events);
    pawl_client *contender = open_client(cluster_url, 8000);
    pawl_lock *held = must_acquire(holder, "held");
    pawl_lock *other_lock = NULL;
    await_key_everywhere("pawl:held");

    server_restart(&servers[1]);
    recover_instance(1, contender, "any");
    int64_t start_ns = clock_now_ns();
    while (server_redis_int(servers[1].port, "EXISTS pawl:%%c:another") == 0 &&
           ms_since(start_ns) < 60000) {
        assert_int_not_equal(try_acquire(contender, "held", 0, &other_lock), PAWL_OK);
        acquire_and_release(contender, "another");
    }

    /* The counter shows that the instance votes again. */
    assert_int_equal(server_redis_int(servers[1].port, "EXISTS pawl:%%c:another"), 1);
    for (int i = 0; i < 20; i++)
        assert_int_not_equal(try_acquire(contender, "held", 0, &other_lock), PAWL_OK);
    assert_int_equal(events.lost, 0);
    assert_ok(pawl_verify(held, 5000, &error));
    must_release(held);
    acquire_and_release(contender, "held");
    pawl_close(holder);
    pawl_close(contender);
}

static void restart_with_data(int i) {
    free(server_redis(servers[i].port, "SAVE"));
    server_restart(&servers[i]);
}

static void must_set_floor(pawl_client *client, int64_t floor) {
    assert_ok(pawl_init_above(client, floor, 10000, &error));
}

/* Guarantees: redlock-7 redlock-9 */
static void test_majority_restart_requires_floor_or_durable_data(void **state) {
    (void)state;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_client *client = open_client(cluster_url, 10000);
    pawl_lock *lock = must_acquire(client, "many");
    int64_t token = pawl_token(lock);
    must_release(lock);
    pawl_close(client);

    for (int i = 0; i < 2; i++)
        server_restart(&servers[i]);
    client = open_long_timeout_client(10000, NULL, NULL);
    assert_int_equal(try_acquire(client, "many", 0, &lock), PAWL_EUNSAFE);
    assert_int_equal(pawl_init(client, 5000, &error), PAWL_EUNSAFE);
    int connections = proxy_connections(proxies[2]);
    assert_int_equal(pawl_tokens_advance(client, token + 1000, 5000, &tokens, &error),
                     PAWL_EUNSAFE);

    /* The result is final. A repetition on a new connection could time out and replace it. */
    assert_in_range(proxy_connections(proxies[2]), connections, connections + 1);
    assert_error_contains("pawl init --floor");
    assert_int_equal(pawl_init_above(client, (INT64_C(1) << 53) - 1, 5000, &error), PAWL_EINVALID);
    assert_error_contains("is more than ten years ahead of this clock");
    must_set_floor(client, token + 1000);
    lock = must_acquire(client, "many");
    assert_true(pawl_token(lock) > token + 1000);
    token = pawl_token(lock);
    must_release(lock);
    pawl_close(client);

    for (int i = 0; i < INSTANCE_COUNT; i++)
        restart_with_data(i);

    client = open_long_timeout_client(10000, NULL, NULL);
    assert_int_equal(try_acquire(client, "many", 0, &lock), PAWL_EUNSAFE);
    assert_error_contains("was restarted");
    pawl_close(client);

    client = open_client_with("?durable=yes&timeout=2000", 10000);

    /* With durable=yes there is no voting delay. */
    assert_int_equal(try_acquire(client, "restarted", 0, &lock), PAWL_OK);
    must_release(lock);
    lock = must_acquire(client, "many");
    assert_true(pawl_token(lock) > token);
    must_release(lock);
    pawl_close(client);
}

/* The first two replies are a quorum of replies, but only the late third one decides the result. */
static void test_late_instance_decides_between_unsafe_and_success(void **state) {
    (void)state;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_lock *lock;
    int entries = 0;

    /* After the first epoch, no client waits for a possible first start. */
    pawl_client *client = open_long_timeout_client(10000, NULL, NULL);
    assert_ok(pawl_init(client, 30000, &error));
    must_set_floor(client, 1);
    pawl_close(client);

    flush_instance(1);
    flush_instance(2);
    proxy_delay(proxies[2], PROXY_TO_CLIENT, 200);
    for (int operation = 0; operation < 5; operation++) {
        int code = PAWL_OK;
        client = open_client(cluster_url, 60000);
        if (operation == 0) code = pawl_tokens_advance(client, 1, 30000, &tokens, &error);
        if (operation == 1) code = pawl_tokens_get(client, 30000, &tokens, &error);
        if (operation == 2) code = pawl_init(client, 30000, &error);
        if (operation == 3) code = pawl_inspect(client, NULL, 30000, count_entry, &entries, &error);
        if (operation == 4) code = try_acquire(client, "job", 0, &lock);
        if (code != PAWL_EUNSAFE) fail_msg("operation %d: %d: %s", operation, code, error.message);
        pawl_close(client);
    }

    client = open_long_timeout_client(10000, NULL, NULL);
    must_set_floor(client, 1);
    pawl_close(client);

    flush_instance(1);
    client = open_client(cluster_url, 60000);
    assert_ok(pawl_tokens_get(client, 30000, &tokens, &error));
    assert_ok(pawl_inspect(client, NULL, 30000, count_entry, &entries, &error));
    pawl_close(client);
}

/* An instance that was briefly a replica keeps its run ID. A new client must still detect the
 * promotion during its first acquisition. */
static void test_promotion_without_restart_is_detected(void **state) {
    (void)state;
    struct events events = {0};
    initialize_cluster(5000);

    free(server_redis(servers[2].port, "REPLICAOF 127.0.0.1 1"));
    free(server_redis(servers[2].port, "REPLICAOF NO ONE"));
    pawl_client *client = open_long_timeout_client(5000, record_event, &events);
    acquire_and_release(client, "job");
    assert_non_null(strstr(events.warning, "lost data and will vote again in 5 s"));
    pawl_close(client);
}

/* Of five instances, one is stopped and one is emptied. Locking must work throughout. */
static void test_recovery_works_while_another_instance_is_stopped(void **state) {
    (void)state;
    add_extra_instances();
    pawl_client *client = open_client(cluster_url, 10000);
    acquire_and_release(client, "job");

    server_kill(&extra_servers[0], SIGSTOP);
    flush_instance(1);
    for (int64_t start_ns = clock_now_ns(); !has_metadata(1) && ms_since(start_ns) < 30000;) {
        pawl_lock *lock;
        assert_ok(try_acquire(client, "job", 0, &lock));
        must_release(lock);
    }

    assert_true(has_metadata(1));
    server_kill(&extra_servers[0], SIGCONT);
    pawl_close(client);
}

/* The client never waits for a slow instance, so only stale replies reveal the data loss. */
static void test_slow_instance_is_recovered(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 10000);
    acquire_and_release(client, "far");

    proxy_delay(proxies[2], PROXY_TO_CLIENT, 120);
    for (int i = 0; i < 100; i++)
        acquire_and_release(client, "far"); /* The client marks the instance as slow. */

    flush_instance(2);
    for (int64_t start_ns = clock_now_ns();
         !has_metadata(2) && ms_since(start_ns) < latency_limit_ms(15000);)
        acquire_and_release(client, "far");
    assert_true(has_metadata(2));
    pawl_close(client);
}

static void test_stopped_empty_instance_does_not_delay_every_request(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 10000);
    pawl_client *other_client = open_client(cluster_url, 10000);
    acquire_and_release(client, "hangs");

    flush_instance(1);
    assert_ok(pawl_connect(other_client, 10000, &error));
    server_kill(&servers[1], SIGSTOP);

    int64_t start_ns = clock_now_ns();
    for (int i = 0; i < 20; i++) {
        acquire_and_release(other_client, "hangs");
        poll(NULL, 0, 50); /* Spread the cycles over several recovery intervals. */
    }

    assert_elapsed_ms(ms_since(start_ns), 0, 4000);
    server_kill(&servers[1], SIGCONT);
    pawl_close(other_client);
    pawl_close(client);
}

/* Guarantees: redlock-3 redlock-9 */
static void test_durable_does_not_trust_promoted_replica(void **state) {
    (void)state;
    struct server replica = {0};
    pawl_lock *held;
    pawl_lock *other_lock = NULL;
    char url[300];
    server_start_redis(&replica, NULL);
    pawl_client *client = open_client(cluster_url, 600000);
    acquire_and_release(client, "acct");

    free(server_redis(replica.port, "REPLICAOF 127.0.0.1 %d", servers[2].port));
    await_info(replica.port, "master_link_status:up");

    /* The replica misses all later writes. */
    free(server_redis(replica.port, "REPLICAOF NO ONE"));
    proxy_cut(proxies[1], true);
    held = must_acquire(client, "acct");

    server_kill(&servers[2], SIGKILL);
    snprintf(url, sizeof url, "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?durable=yes",
             servers[0].port, servers[1].port, replica.port);
    pawl_client *other_client = open_client(url, 600000);
    assert_int_not_equal(try_acquire(other_client, "acct", 3000, &other_lock), PAWL_OK);
    assert_int_equal(pawl_check(held), PAWL_OK);
    pawl_close(other_client);
    pawl_close(client);

    server_stop(&replica);
}

/* Guarantees: redlock-7 */
static void test_total_data_loss_restarts_tokens_from_clock(void **state) {
    (void)state;
    struct events events = {0};
    pawl_client *client = open_client(cluster_url, 10000);
    pawl_client *other_client;
    pawl_lock *lock = must_acquire(client, "all");
    int64_t token = pawl_token(lock);
    must_release(lock);
    pawl_close(client);

    flush_all_instances();
    int64_t clock_us = clock_wall_us();
    other_client = open_observed_client(cluster_url, 10000, record_event, &events);
    lock = must_acquire(other_client, "all");
    assert_true(pawl_token(lock) > token);
    assert_in_range(pawl_token(lock), clock_us, clock_wall_us() + 2000000);
    must_release(lock);
    assert_non_null(strstr(events.warning, FIRST_START_WARNING));
    events.warning[0] = 0;
    acquire_and_release(other_client, "all");

    /* The warning is reported only once. */
    assert_null(strstr(events.warning, FIRST_START_WARNING));
    pawl_close(other_client);
}

static void test_init_reports_voting_delay(void **state) {
    (void)state;
    char expected[40];
    pawl_client *client = open_client_with("?timeout=10000", 600000);
    error = (pawl_error)PAWL_ERROR_INIT;
    assert_int_equal(pawl_init(client, 10000, &error), PAWL_OK);
    assert_error_contains(FIRST_START_WARNING);
    must_acquire(client, "long");
    await_key_everywhere("pawl:long");
    snprintf(expected, sizeof expected, "127.0.0.1:%d votes again in ", proxy_port(proxies[1]));

    server_restart(&servers[1]);
    for (int i = 0; i < 2; i++) {
        int64_t start_ns = clock_now_ns();
        do { /* On a busy machine, init may skip an instance that appears slow. */
            error = (pawl_error)PAWL_ERROR_INIT;
            assert_int_equal(pawl_init(client, 10000, &error), PAWL_OK);
        } while (!strstr(error.message, expected) && ms_since(start_ns) < 30000);
        assert_error_contains(expected);
        assert_error_contains("a client may still hold a lock from before the data loss");
    }

    must_set_floor(client, 1);
    error = (pawl_error)PAWL_ERROR_INIT;
    assert_int_equal(pawl_init(client, 10000, &error), PAWL_OK);
    assert_string_equal(error.message, "");
    pawl_close(client);
}

/* An unreachable instance may have the highest token and a held lock. It can be ignored only if
 * a majority is known to have lost its data. */
/* Guarantees: redlock-7 */
static void test_floor_is_refused_while_intact_quorum_may_exist(void **state) {
    (void)state;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_client *client = open_client(cluster_url, 60000);
    pawl_client *other_client;
    pawl_lock *held = must_acquire(client, "away");
    pawl_lock *lock = NULL;
    int64_t token = pawl_token(held);
    await_key_everywhere("pawl:away");

    proxy_cut(proxies[1], true);
    server_restart(&servers[2]);
    other_client = open_client(cluster_url, 60000);
    assert_int_equal(pawl_tokens_advance(other_client, 1, 5000, &tokens, &error),
                     PAWL_EUNREACHABLE);
    assert_int_equal(pawl_init_above(other_client, token, 5000, &error), PAWL_EUNREACHABLE);
    assert_int_equal(try_acquire(other_client, "away", 0, &lock), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_verify(held, 5000, &error), PAWL_EUNREACHABLE);

    server_restart(&servers[0]);
    assert_int_equal(pawl_init(other_client, 5000, &error), PAWL_EUNREACHABLE);
    assert_error_contains("pawl init --floor");
    assert_int_equal(pawl_tokens_advance(other_client, 1, 5000, &tokens, &error),
                     PAWL_EUNREACHABLE);
    must_set_floor(other_client, token);
    lock = must_acquire(other_client, "away");
    assert_true(pawl_token(lock) > token);
    must_release(lock);
    pawl_close(other_client);
    pawl_close(client);
}

/* Two instances restart empty in sequence, which blocks all locks while a long lease may be held.
 */
/* Guarantees: redlock-8 */
static void test_floor_ends_voting_delay(void **state) {
    (void)state;
    struct events events = {0};
    pawl_client *client = open_long_timeout_client(86400000, record_event, &events);
    assert_ok(pawl_init(client, 30000, &error));
    pawl_lock *held = must_acquire(client, "held");
    pawl_lock *lock;
    int64_t token = pawl_token(held);
    await_key_everywhere("pawl:held");
    assert_non_null(strstr(events.warning, "cannot vote until this lease of 86400 s ends"));

    for (int i = 0; i < 2; i++) {
        server_restart(&servers[i]);
        int64_t end_ns = clock_after_ms(clock_now_ns(), 30000);
        while (!has_metadata(i) && clock_now_ns() < end_ns)
            if (!try_acquire(client, "day", 0, &lock)) must_release(lock);
        assert_true(has_metadata(i));
    }
    pawl_release(held, 5000, &error);

    assert_int_equal(try_acquire(client, "day", 0, &lock), PAWL_EUNREACHABLE);
    assert_error_contains("pawl init --floor");
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_tokens_advance(client, token + 1000, 5000, &tokens, &error);

    /* Advancing the counter does not end the delay. */
    assert_int_equal(try_acquire(client, "day", 0, &lock), PAWL_EUNREACHABLE);
    must_set_floor(client, token);
    lock = must_acquire(client, "day");
    assert_true(pawl_token(lock) > token);
    must_release(lock);
    pawl_close(client);
}

static void *set_floor_in_thread(void *data) {
    pawl_client *client = data;
    pawl_error thread_error = PAWL_ERROR_INIT;
    return pawl_init_above(client, 1, 60000, &thread_error) ? strdup(thread_error.message) : NULL;
}

/* An instance is emptied a second time while init --floor waits for a stopped instance. The
 * operator's guarantee does not cover that second loss. */
static void test_floor_does_not_cover_later_data_loss(void **state) {
    (void)state;
    pthread_t thread;
    void *failure;
    pawl_client *client = open_client(cluster_url, 60000);
    pawl_client *admin = open_client(cluster_url, 10000);
    warm_up(client);

    flush_instance(0);
    server_kill(&servers[2], SIGSTOP);
    assert_int_equal(pthread_create(&thread, NULL, set_floor_in_thread, admin), 0);

    int64_t start_ns = clock_now_ns();
    int64_t marked = 0;
    while (!marked && ms_since(start_ns) < 15000)
        marked = server_redis_int(servers[0].port, "EXISTS pawl:%%r:mark");

    flush_instance(0);
    server_kill(&servers[2], SIGCONT);
    assert_int_equal(pthread_join(thread, &failure), 0);
    if (failure) fail_msg("%s", (char *)failure);
    assert_int_equal(marked, 1); /* The first request of init wrote the marker. */
    assert_false(has_metadata(0));
    recover_instance(0, client, "any");
    char *votes_at = server_redis(servers[0].port, "GETRANGE pawl:%%r %d -1", META_VOTES_AT_OFFSET);
    assert_string_not_equal(votes_at, "0000000000000");
    free(votes_at);
    pawl_close(admin);
    pawl_close(client);
}

static void assert_state_unknown(pawl_client *client, const char *name) {
    int n = 0;
    int code = pawl_inspect(client, name, 5000, count_entry, &n, &error);
    if (code != PAWL_EUNREACHABLE)
        fail_msg("inspecting %s: expected PAWL_EUNREACHABLE, got %d with %d entries",
                 name ? name : "all", code, n);
    assert_int_equal(n, 0);

    char command[400];
    snprintf(command, sizeof command, "\"$PAWL_BIN\" %s -u '%s' %s >/dev/null 2>&1",
             name ? "who" : "ls", cluster_url, name ? name : "");
    assert_int_equal(system(command), 120 << 8);
}

/* The lock exists on two instances, and one of them is emptied. */
/* Guarantees: redlock-14 */
static void test_held_lock_is_never_listed_as_free(void **state) {
    (void)state;
    int entries = 0;
    pawl_client *client = open_client(cluster_url, 600000);
    pawl_client *other_client = open_client_with("?timeout=10000", 60000);

    pawl_lock *held = must_acquire(client, "held");
    await_key_everywhere("pawl:held");
    free(server_redis(servers[2].port, "SET pawl:held foreign")); /* This prevents a repair. */
    assert_ok(pawl_inspect(other_client, "held", 5000, count_entry, &entries, &error));
    assert_int_equal(entries, 1);
    entries = 0;
    assert_ok(pawl_inspect(other_client, "free", 5000, count_entry, &entries, &error));
    assert_int_equal(entries, 0);

    flush_instance(1);
    assert_state_unknown(other_client, "held"); /* Only one of the two voters has the lock. */
    assert_state_unknown(other_client, NULL);

    proxy_cut(proxies[0], true);
    assert_state_unknown(other_client, "held"); /* Only one voter is reachable. */
    assert_state_unknown(other_client, NULL);

    proxy_cut(proxies[0], false);
    pawl_release(held, 5000, &error);
    pawl_close(client);
    pawl_close(other_client);
}

static int ignore_finding(const pawl_finding *finding, void *data) {
    (void)finding;
    (void)data;
    return 0;
}

static void test_read_only_operations_do_not_initialize(void **state) {
    (void)state;
    struct events events = {0};
    pawl_client *client = open_observed_client(cluster_url, 10000, record_event, &events);
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    int entries = 0;

    for (int i = 0; i < 2; i++)
        assert_ok(pawl_inspect(client, i ? "job" : NULL, 10000, count_entry, &entries, &error));
    assert_ok(pawl_tokens_get(client, 10000, &tokens, &error));
    assert_int_equal(entries, 0);
    assert_true(tokens.last == 0 && tokens.clock_us > 0);

    for (int i = 0; i < INSTANCE_COUNT; i++)
        assert_int_equal(server_redis_int(servers[i].port, "DBSIZE"), 0);
    error = (pawl_error)PAWL_ERROR_INIT;
    assert_ok(pawl_init(client, 10000, &error));
    assert_error_contains(FIRST_START_WARNING);

    flush_all_instances();
    assert_ok(pawl_doctor(client, 10000, ignore_finding, NULL, &error));
    assert_non_null(strstr(events.warning, FIRST_START_WARNING));
    pawl_close(client);

    /* Read-only operations do not recover an emptied instance either. */
    flush_instance(1);
    pawl_client *other_client = open_client_with("?timeout=10000", 10000);
    assert_ok(pawl_inspect(other_client, "job", 10000, count_entry, &entries, &error));
    assert_ok(pawl_tokens_get(other_client, 10000, &tokens, &error));
    assert_true(tokens.last > 0);
    assert_int_equal(server_redis_int(servers[1].port, "DBSIZE"), 0);
    pawl_close(other_client);
}

/* One instance is in its voting delay and another one is down. */
static void test_init_fails_without_quorum_of_voters(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 600000);
    must_acquire(client, "long");

    flush_instance(1);
    recover_instance(1, client, "recover");
    pawl_close(client);

    server_kill(&servers[2], SIGKILL);
    client = open_client(cluster_url, 10000);
    assert_int_equal(pawl_init(client, 10000, &error), PAWL_EUNREACHABLE);
    assert_error_contains("1 of 3 instances vote, 2 are needed");
    assert_error_contains("votes again in ");
    pawl_close(client);
}

/* The idle client last saw the instances when they were empty. */
/* Guarantees: redlock-7 */
static void test_restarted_instances_are_not_taken_for_a_first_start(void **state) {
    (void)state;
    pawl_lock *lock;
    pawl_client *idle_client = open_long_timeout_client(600000, NULL, NULL);
    pawl_client *holder = open_client(cluster_url, 600000);
    assert_ok(pawl_connect(idle_client, 30000, &error));
    acquire_and_release(holder, "first-start");

    for (int i = 0; i < INSTANCE_COUNT; i++)
        free(server_redis(servers[i].port, "SAVE"));
    must_acquire(holder, "job");
    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_restart(&servers[i]);

    assert_int_equal(try_acquire(idle_client, "job", 0, &lock), PAWL_EUNSAFE);
    pawl_close(idle_client);
    pawl_close(holder);
}

static pawl_lock *acquire_fixed_lease(pawl_client *client) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;

    options.fixed = 1;
    assert_ok(pawl_acquire(client, "job", &options, &lock, &error));
    await_key_everywhere("pawl:job");
    return lock;
}

static void test_extension_follows_a_new_epoch(void **state) {
    (void)state;
    struct events events = {0};
    pawl_client *holder = open_observed_client(cluster_url, 600000, record_event, &events);
    pawl_client *other_client = open_client(cluster_url, 600000);
    pawl_lock *lock = acquire_fixed_lease(holder);
    assert_ok(pawl_extend(lock, 700000, 30000, &error));

    flush_instance(1);
    recover_instance(1, other_client, "other");
    assert_ok(pawl_extend(lock, 8000000, 30000, &error));
    assert_non_null(strstr(events.warning, "cannot vote until this lease of 8000 s ends"));
    pawl_close(other_client);
    pawl_close(holder);
}

/* Restarts two instances in sequence. A quorum then needs one of them. */
static void test_ended_long_leases_do_not_delay_voting(void **state) {
    (void)state;
    pawl_client *holder = open_long_timeout_client(86400000, NULL, NULL);
    acquire_and_release(holder, "released");
    pawl_lock *lock = acquire_fixed_lease(holder);
    assert_ok(pawl_extend(lock, 86400000, 30000, &error));
    assert_ok(pawl_release_after(lock, 86400000, 30000, &error));
    pawl_lock_unref(lock);
    for (int i = 0; i < INSTANCE_COUNT; i++)
        await_key(i, "pawl:%r:leases", false); /* The calls wait only for a quorum. */
    pawl_close(holder);

    pawl_client *client = open_long_timeout_client(10000, NULL, NULL);
    for (int i = 0; i < 2; i++) {
        server_restart(&servers[i]);
        assert_ok(pawl_init(client, 30000, &error));
        assert_true(has_metadata(i));
    }
    assert_ok(try_acquire(client, "other", 30000, &lock));
    must_release(lock);
    pawl_close(client);
}

/* Guarantees: redlock-9 */
static void test_held_lock_survives_durable_restart_of_a_majority(void **state) {
    (void)state;
    pawl_client *client = open_client_with("?durable=yes", 600000);
    pawl_lock *lock = acquire_fixed_lease(client);

    restart_with_data(0);
    restart_with_data(1);
    assert_ok(pawl_extend(lock, 600000, 30000, &error));

    restart_with_data(1);
    restart_with_data(2);
    assert_ok(pawl_verify(lock, 30000, &error));
    must_release(lock);
    pawl_close(client);
}

static int64_t epoch_number(int i) {
    return server_redis_int(servers[i].port, "GETRANGE pawl:%%r %d %d", META_EPOCH_OFFSET,
                            META_EPOCH_OFFSET + EPOCH_NUMBER_LEN - 1);
}

/* An instance that is two epochs ahead could vote, lose its data and be restored in a lower epoch.
 * Its forgotten vote would count when the others reach the higher one. */
/* Guarantees: redlock-3 */
static void test_interrupted_recoveries_advance_at_most_one_epoch(void **state) {
    (void)state;
    pawl_client *client = open_long_timeout_client(60000, NULL, NULL);
    assert_ok(pawl_init(client, 30000, &error));

    /* Each recovery fails after it has moved the first instance to a new epoch. */
    flush_instance(2);
    free(server_redis(servers[1].port, "ACL SETUSER default -setrange"));
    for (int i = 0; i < 3; i++)
        pawl_init(client, 30000, &error);
    assert_int_equal(epoch_number(0), epoch_number(1) + 1);

    assert_int_not_equal(pawl_init_above(client, 1, 30000, &error), PAWL_OK);
    assert_int_equal(epoch_number(0), epoch_number(1) + 1);

    free(server_redis(servers[1].port, "ACL SETUSER default +setrange"));
    recover_instance(2, client, "job");
    pawl_close(client);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CLUSTER_TEST(test_interrupted_recoveries_advance_at_most_one_epoch),
        CLUSTER_TEST(test_read_only_operations_do_not_initialize),
        CLUSTER_TEST(test_init_fails_without_quorum_of_voters),
        CLUSTER_TEST(test_emptied_instance_votes_after_longest_ttl),
        CLUSTER_TEST(test_held_lock_survives_recovery),
        CLUSTER_TEST(test_majority_restart_requires_floor_or_durable_data),
        CLUSTER_TEST(test_late_instance_decides_between_unsafe_and_success),
        CLUSTER_TEST(test_promotion_without_restart_is_detected),
        CLUSTER_TEST(test_recovery_works_while_another_instance_is_stopped),
        CLUSTER_TEST(test_slow_instance_is_recovered),
        CLUSTER_TEST(test_stopped_empty_instance_does_not_delay_every_request),
        CLUSTER_TEST(test_durable_does_not_trust_promoted_replica),
        CLUSTER_TEST(test_held_lock_is_never_listed_as_free),
        CLUSTER_TEST(test_total_data_loss_restarts_tokens_from_clock),
        CLUSTER_TEST(test_init_reports_voting_delay),
        CLUSTER_TEST(test_floor_is_refused_while_intact_quorum_may_exist),
        CLUSTER_TEST(test_floor_ends_voting_delay),
        CLUSTER_TEST(test_floor_does_not_cover_later_data_loss),
        CLUSTER_TEST(test_restarted_instances_are_not_taken_for_a_first_start),
        CLUSTER_TEST(test_extension_follows_a_new_epoch),
        CLUSTER_TEST(test_ended_long_leases_do_not_delay_voting),
        CLUSTER_TEST(test_held_lock_survives_durable_restart_of_a_majority),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
