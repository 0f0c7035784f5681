/* Tests locking while instances are down, slow or misconfigured. */
#include "os/clock.h"
#include "pawl_private.h"
#include "tests/c/lib/active_clock.h"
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
#include <unistd.h>

#include <cmocka.h>

static void assert_connect_result(int code, const char *expected_text, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
static void assert_connect_result(int code, const char *expected_text, const char *format, ...) {
    char text[400];
    pawl_client *client = NULL;
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    error = (pawl_error)PAWL_ERROR_INIT;
    int actual = pawl_open(text, NULL, &client, &error);
    if (!actual) actual = pawl_connect(client, 5000, &error);
    pawl_close(client);

    if (actual != code) fail_msg("%s: unexpected result %d: %s", text, actual, error.message);
    assert_error_contains(expected_text);
}

/* Guarantees: redlock-18 */
static void test_invalid_configurations_are_rejected(void **state) {
    (void)state;
    int port1 = servers[0].port;
    int port2 = servers[1].port;
    int port3 = servers[2].port;
    assert_connect_result(PAWL_EUNSAFE, "three independent", "redlock://127.0.0.1:%d,127.0.0.1:%d",
                          port1, port2);
    assert_connect_result(PAWL_EUNSAFE, "even number",
                          "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:1", port1,
                          port2, port3);
    assert_connect_result(PAWL_EUNSAFE, "more than half",
                          "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?quorum=1", port1, port2,
                          port3);
    assert_connect_result(PAWL_EUNSAFE, "named twice",
                          "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", port1, port2, port1);
    assert_connect_result(PAWL_EUNSAFE, "same Redis instance",
                          "redlock://127.0.0.1:%d,127.0.0.1:%d,localhost:%d?timeout=4000", port1,
                          port2, port1);
    assert_connect_result(PAWL_EINVALID, "timeout",
                          "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?timeout=0", port1,
                          port2, port3);
    assert_connect_result(PAWL_EINVALID, "expected redlock://HOST,HOST,HOST", "redlock:a,b,c");
    assert_connect_result(PAWL_EINVALID, "another URL", "redlock:redlock://127.0.0.1:%d", port1);
    assert_connect_result(PAWL_EINVALID, "bogus",
                          "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?bogus=1", port1, port2,
                          port3);
    assert_connect_result(PAWL_OK, "",
                          "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:1?quorum=3",
                          port1, port2, port3);

    free(server_redis(port3, "REPLICAOF 127.0.0.1 %d", port1));
    assert_connect_result(PAWL_EUNSAFE, "is a replica",
                          "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?timeout=4000", port1,
                          port2, port3);
}

/* A caller that skips its job on "busy" must not skip it because of an outage. */
/* Guarantees: redlock-13 */
static void test_missing_quorum_is_distinct_from_busy(void **state) {
    (void)state;
    pawl_client *holder = open_long_timeout_client(60000, NULL, NULL);
    pawl_client *waiter = open_long_timeout_client(60000, NULL, NULL);
    pawl_lock *lock = must_acquire(holder, "busy");
    pawl_lock *other_lock = NULL;
    await_key_everywhere("pawl:busy");
    assert_int_equal(try_acquire(waiter, "busy", 1500, &other_lock), PAWL_ETIMEOUT);
    assert_error_contains("busy, held by");

    server_kill(&servers[2], SIGKILL);

    /* The lock is still reported as busy while a minority is down. */
    assert_int_equal(try_acquire(waiter, "busy", 1500, &other_lock), PAWL_ETIMEOUT);
    assert_error_contains("busy, held by");
    must_release(lock);
    acquire_and_release(waiter, "busy");

    server_kill(&servers[1], SIGKILL);
    for (int64_t wait_ms = 0; wait_ms <= 1500; wait_ms += 1500) {
        pawl_client *fresh = open_client(cluster_url, 10000);
        int64_t start_ns = active_clock_ns();
        assert_int_equal(try_acquire(wait_ms ? waiter : fresh, "busy", wait_ms, &other_lock),
                         PAWL_EUNREACHABLE);
        assert_elapsed_ms(active_elapsed_ms(start_ns), 0, 5000 + wait_ms);

        /* A wait can end before the healthy instance has replied to the last attempt. */
        assert_error_contains(wait_ms ? "no quorum: " : "no quorum: 1 of 3");
        char node[32];
        for (int i = 1; i < INSTANCE_COUNT; i++) {
            snprintf(node, sizeof node, "127.0.0.1:%d", proxy_port(proxies[i]));
            assert_error_contains(node);
        }
        pawl_close(fresh);
    }

    server_restart(&servers[1]);
    server_restart(&servers[2]); /* Both instances restart empty. */
    assert_int_equal(try_acquire(waiter, "busy", 0, &other_lock), PAWL_EUNSAFE);
    assert_error_contains("is empty and does not vote");
    assert_error_contains("pawl init --floor");
    pawl_close(holder);
    pawl_close(waiter);
}

/* Guarantees: redlock-13 */
static void test_no_quorum_gives_a_reason_for_each_instance(void **state) {
    (void)state;
    char text[128];
    pawl_lock *lock;

    server_kill(&servers[1], SIGSTOP);
    snprintf(text, sizeof text, "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:1", servers[0].port,
             servers[1].port);
    pawl_client *client = open_client(text, 10000);

    assert_int_equal(try_acquire(client, "n", 1500, &lock), PAWL_EUNREACHABLE);
    snprintf(text, sizeof text, "127.0.0.1:%d: timed out", servers[1].port);
    assert_error_contains(text);
    assert_error_contains("127.0.0.1:1: ");
    assert_error_contains("refused");
    pawl_close(client);
}

/* Failed attempts leave one counter ahead of the others. The next lock must still be valid on
 * that instance, so that it survives the failure of another one. */
static void test_lock_is_valid_on_instance_with_higher_counter(void **state) {
    (void)state;
    pawl_lock *lock = NULL;
    pawl_client *client = open_client(cluster_url, 10000);
    warm_up(client);

    for (int i = 0; i < 2; i++)
        proxy_cut(proxies[i], true);
    for (int i = 0; i < 3; i++)
        assert_int_equal(try_acquire(client, "ahead", 0, &lock), PAWL_EUNREACHABLE);

    for (int i = 0; i < 2; i++)
        proxy_cut(proxies[i], false);
    proxy_delay(proxies[2], PROXY_TO_CLIENT, 30); /* The other two reply first. */
    pawl_client *other_client = open_client_with("?timeout=10000", 600000);
    pawl_lock *held = must_acquire(other_client, "ahead");
    await_key_everywhere("pawl:ahead");

    proxy_cut(proxies[0], true);
    assert_ok(pawl_verify(held, 5000, &error));
    must_release(held);
    await_key(2, "pawl:ahead", false);

    pawl_close(other_client);
    pawl_close(client);
}

/* Leftover partial grants would block other clients for a whole TTL. They must be released even
 * on an instance whose reply has not arrived. */
/* Guarantees: redlock-17 */
static void test_failed_acquisition_releases_partial_grants(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 600000); /* The long TTL rules out expiry. */
    pawl_lock *lock = NULL;
    warm_up(client);

    for (int i = 1; i < INSTANCE_COUNT; i++)
        free(server_redis(servers[i].port, "SET pawl:left foreign"));
    proxy_delay(proxies[0], PROXY_TO_CLIENT, 3000);
    for (int foreign_keys = 2; foreign_keys >= 1; foreign_keys--) {
        assert_int_equal(try_acquire(client, "left", 0, &lock), PAWL_EBUSY);
        int64_t start_ns = active_clock_ns();
        for (int i = 0; i < INSTANCE_COUNT - foreign_keys; i++)
            await_key(i, "pawl:left", false);
        assert_elapsed_ms(active_elapsed_ms(start_ns), 0, 1000);
        for (int i = INSTANCE_COUNT - foreign_keys; i < INSTANCE_COUNT; i++)
            assert_int_equal(server_redis_int(servers[i].port, "EXISTS pawl:left"), 1);
        free(server_redis(servers[1].port, "DEL pawl:left"));
    }

    pawl_close(client);
}

static void test_error_reply_does_not_end_the_wait_for_a_quorum(void **state) {
    (void)state;
    pawl_client *client = open_client_with("?timeout=1", 600000);
    pawl_lock *lock = NULL;
    initialize_cluster(600000);

    free(server_redis(servers[1].port, "CONFIG SET maxmemory 1"));
    proxy_delay(proxies[2], PROXY_TO_CLIENT, 100);
    assert_ok(try_acquire(client, "job", 30000, &lock));
    must_release(lock);
    pawl_close(client);
}

static void test_first_start_waits_for_slow_instance(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 10000);
    proxy_delay(proxies[1], PROXY_TO_CLIENT, 200);
    warm_up(client);

    proxy_delay(proxies[1], PROXY_TO_CLIENT, 0);
    flush_all_instances();
    pawl_client *other_client = open_client(cluster_url, 10000);
    assert_ok(pawl_connect(other_client, 10000, &error));

    /* An instance that stops during the first start must not be reported as data loss. */
    server_kill(&servers[2], SIGSTOP);
    pawl_lock *lock;
    assert_int_equal(try_acquire(other_client, "first", 0, &lock), PAWL_EUNREACHABLE);

    server_kill(&servers[2], SIGCONT);
    acquire_and_release(other_client, "first");
    pawl_close(client);
    pawl_close(other_client);
}

/* A grant that arrives after its TTL may already belong to another client. */
static void test_grant_that_arrives_after_ttl_is_rejected(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 1000);
    pawl_lock *lock = NULL;
    pawl_release(must_acquire(client, "late"), 10000, NULL); /* This warm-up lock may expire. */

    delay_all_replies(1020);
    assert_int_equal(try_acquire(client, "late", 0, &lock), PAWL_EUNREACHABLE);
    assert_error_contains("ttl is 1000 ms");
    assert_error_contains("margin");
    assert_error_contains("use a larger ttl");
    const char *duration = strstr(error.message, "the reply took ");
    assert_non_null(duration);
    assert_in_range(atoi(duration + strlen("the reply took ")), 1020, 60000);

    delay_all_replies(0);
    pawl_close(client);
}

/* Guarantees: redlock-17 */
static void test_late_grant_is_released_before_it_expires(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client = NULL;
    pawl_lock *lock = NULL;
    initialize_cluster(10000);

    options.ttl_ms = 4000;
    options.margin_ms = 2000;
    assert_ok(pawl_open(cluster_url, &options, &client, &error));

    /* The client measures the delay while it connects, and then waits for the grant. */
    delay_all_replies(2050);
    assert_ok(pawl_connect(client, 30000, &error));
    assert_int_equal(try_acquire(client, "late", 0, &lock), PAWL_EUNREACHABLE);
    assert_error_contains("granted too late");

    for (int i = 0; i < INSTANCE_COUNT; i++) {
        await_key(i, "pawl:late", false);
        assert_int_equal(read_statistic(i, "stats", "expired_keys:"), 0);
    }

    delay_all_replies(0);
    pawl_close(client);
}

/* The release of the late grant times out too. The error must still name the short TTL as the
 * cause. */
static void test_late_grant_is_reported_when_release_times_out(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 300);
    pawl_lock *lock = NULL;
    pawl_release(must_acquire(client, "late"), 10000, NULL); /* This warm-up lock may expire. */

    delay_all_replies(500);
    assert_int_equal(try_acquire(client, "late", 4000, &lock), PAWL_EUNREACHABLE);
    assert_error_contains("granted too late");
    assert_error_contains("ttl is 300 ms");
    pawl_close(client);
}

/* The remaining lease is shorter than the time that is reserved for stopping the command. */
static void test_late_grant_does_not_start_command(void **state) {
    (void)state;
    char command[600];
    char file[128];
    initialize_cluster(10000);

    delay_all_replies(200);
    snprintf(file, sizeof file, "%s/started", servers[0].dir);
    snprintf(command, sizeof command,
             "'%s' run -n -t 320ms --grace 106ms -u '%s' late -- touch %s 2>&1", getenv("PAWL_BIN"),
             cluster_url, file);
    FILE *output = popen(command, "r");
    error.message[fread(error.message, 1, sizeof error.message - 1, output)] = 0;
    assert_int_equal(pclose(output), 120 << 8);
    assert_error_contains("granted too late");
    assert_int_equal(access(file, F_OK), -1);
}

static int64_t time_100_cycles_ms(pawl_client *client) {
    int64_t start_ns = active_clock_ns();
    for (int i = 0; i < 100; i++)
        acquire_and_release(client, "hung");
    return active_elapsed_ms(start_ns);
}

/* A stopped or dead minority costs at most one timeout (2 s here), not one for each request. */
/* Guarantees: redlock-3 redlock-12 */
static void test_failed_minority_costs_one_timeout(void **state) {
    (void)state;
    static const int signals[] = {SIGSTOP, SIGKILL};
    pawl_client *holder = open_long_timeout_client(60000, NULL, NULL);
    pawl_client *contender = open_long_timeout_client(60000, NULL, NULL);
    pawl_lock *held = must_acquire(holder, "held");
    pawl_lock *other_lock = NULL;
    await_key_everywhere("pawl:held");
    acquire_and_release(contender, "hung");
    int64_t usual_ms = time_100_cycles_ms(holder);

    for (int i = 0; i < 2; i++) {
        server_kill(&servers[1], signals[i]);
        pawl_lock *later = must_acquire(holder, "later");
        int64_t start_ns = active_clock_ns();
        for (int attempt = 0; attempt < 10; attempt++) {
            assert_int_equal(try_acquire(contender, "held", 0, &other_lock), PAWL_EBUSY);
            assert_int_equal(try_acquire(contender, "later", 0, &other_lock), PAWL_EBUSY);
        }
        assert_elapsed_ms(active_elapsed_ms(start_ns), 0, 2500);
        must_release(later);

        assert_elapsed_ms(time_100_cycles_ms(holder), 0, 2 * usual_ms + 2500);
        assert_int_equal(pawl_verify(held, 10000, &error), PAWL_OK);
    }

    must_release(held);
    pawl_close(holder);
    pawl_close(contender);
}

static bool all_counters_equal(const char *name, int64_t token) {
    bool all = true;
    for (int i = 0; i < INSTANCE_COUNT; i++)
        all = all && server_redis_int(servers[i].port, "GET pawl:%%c:%s", name) == token;
    return all;
}

/* Two replies decide each request, but the third instance must keep receiving requests. */
static void test_requests_keep_reaching_all_instances(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 10000);
    int64_t end_ns = clock_after_ms(clock_now_ns(), 20000);
    int64_t token = 0;

    for (int i = 0; i < 1000 || (!all_counters_equal("part", token) && clock_now_ns() < end_ns);
         i++) {
        pawl_lock *lock = must_acquire(client, "part");
        token = pawl_token(lock);
        must_release(lock);
        if (i >= 1000) poll(NULL, 0, 10);
    }

    assert_true(all_counters_equal("part", token));
    pawl_close(client);
}

/* A cycle runs two scripts per instance. commit.lua must be rare, even if two clients with
 * different hints alternate. */
/* Guarantees: redlock-15 */
static void test_uncontended_acquisition_needs_one_round_trip(void **state) {
    (void)state;
    enum { CYCLES = 500 };
    pawl_client *clients[2] = {open_long_timeout_client(60000, NULL, NULL),
                               open_long_timeout_client(60000, NULL, NULL)};

    for (int i = 0; i < 2; i++)
        acquire_and_release(clients[i], "trip");
    for (int client_count = 1; client_count <= 2; client_count++) {
        int64_t before = count_script_calls();
        for (int i = 0; i < CYCLES; i++)
            acquire_and_release(clients[i % client_count], "trip");
        int64_t scripts_per_cycle = 2 * INSTANCE_COUNT;
        int64_t limit =
            CYCLES * scripts_per_cycle + CYCLES * INSTANCE_COUNT / (client_count == 1 ? 100 : 5);
        if (count_script_calls() - before > limit)
            fail_msg("%d cycles by %d clients ran too many scripts: %lld", CYCLES, client_count,
                     (long long)(count_script_calls() - before));
    }

    for (int i = 0; i < 2; i++)
        pawl_close(clients[i]);
}

/* Redis drops scripts on SCRIPT FLUSH, and may evict them since 7.4. The client must handle that
 * on a slow instance too, although it does not wait for that instance's replies. */
static void test_flushed_scripts_are_sent_again(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 600000);
    for (int i = 0; i < 2; i++) { /* Load the scripts on all instances. */
        pawl_lock *lock = must_acquire(client, "forgotten");
        assert_ok(pawl_verify(lock, 10000, &error));
        must_release(lock);
    }

    pawl_lock *lock = must_acquire(client, "forgotten");
    await_key(2, "pawl:forgotten", true);

    proxy_delay(proxies[2], PROXY_TO_CLIENT, 1000);
    free(server_redis(servers[2].port, "SCRIPT FLUSH"));
    int64_t before = read_statistic(2, "commandstats", "cmdstat_eval:calls=");
    int64_t after = before;

    for (int64_t end_ns = clock_after_ms(clock_now_ns(), 30000);
         after == before && clock_now_ns() < end_ns; poll(NULL, 0, 100)) {
        assert_ok(pawl_verify(lock, 10000, &error));
        after = read_statistic(2, "commandstats", "cmdstat_eval:calls=");
    }

    assert_true(after > before);
    free(server_redis(servers[2].port, "SCRIPT FLUSH"));
    must_release(lock);
    await_key(2, "pawl:forgotten", false);

    proxy_delay(proxies[2], PROXY_TO_CLIENT, 0);
    pawl_close(client);
}

static void test_scripts_are_loaded_before_evalsha(void **state) {
    (void)state;
    int entries = 0;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_client *client = open_client(cluster_url, 10000);
    assert_ok(pawl_inspect(client, "first", 10000, count_entry, &entries, &error));
    assert_ok(pawl_inspect(client, NULL, 10000, count_entry, &entries, &error));
    pawl_lock *lock = must_acquire(client, "first");
    assert_ok(pawl_inspect(client, "first", 10000, count_entry, &entries, &error));
    assert_ok(pawl_verify(lock, 10000, &error));
    assert_ok(pawl_tokens_get(client, 10000, &tokens, &error));
    must_release(lock);

    for (int i = 0; i < INSTANCE_COUNT; i++)
        assert_int_equal(read_statistic(i, "errorstats", "errorstat_NOSCRIPT:count="), 0);
    pawl_close(client);
}

static void test_example_program_prints_increasing_tokens(void **state) {
    (void)state;
    char command[512];
    char line[2][128] = {"", ""};
    long long token[2] = {0, 0};
    snprintf(command, sizeof command, REDLOCK_EXAMPLE " %s 100", cluster_url);
    FILE *output = popen(command, "r");

    for (int i = 0; i < 2; i++)
        if (fgets(line[i], sizeof line[i], output))
            sscanf(line[i], "turn %*d: token %lld", &token[i]);
    assert_int_equal(pclose(output), 0);
    assert_true(token[0] > 0 && token[1] > token[0]);
}

/* Guarantees: redlock-13 */
static void test_quorum_loss_is_reported_before_lease_expires(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    options.ttl_ms = 5000;
    options.margin_ms = 2500; /* This leaves the test time to inspect the instances. */
    assert_int_equal(pawl_open(cluster_url, &options, &client, &error), PAWL_OK);
    pawl_lock *lock = must_acquire(client, "quorum");
    await_key_everywhere("pawl:quorum");

    proxy_freeze(proxies[0], true);
    proxy_cut(proxies[1], true);
    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    assert_int_equal(poll(&lost, 1, 30000), 1);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);

    for (int i = 0; i < 2; i++)
        assert_int_equal(server_redis_int(servers[i].port, "EXISTS pawl:quorum"), 1);

    proxy_freeze(proxies[0], false);
    pawl_release(lock, 0, NULL);
    pawl_close(client);
}

static void *release_in_thread(void *data) {
    int *code = malloc(sizeof *code);
    *code = pawl_release(data, 60000, &error);
    return code;
}

/* The instances release the lock, but their replies are dropped. The repeated request finds no
 * lock, which must not be reported as a lost lock. */
static void test_release_succeeds_when_replies_are_lost(void **state) {
    (void)state;
    pthread_t thread;
    void *code;
    pawl_client *client = open_client(cluster_url, 600000);
    pawl_lock *lock = must_acquire(client, "dropped");
    await_key_everywhere("pawl:dropped");

    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxy_drop(proxies[i], PROXY_TO_CLIENT, true);
    assert_int_equal(pthread_create(&thread, NULL, release_in_thread, lock), 0);

    for (int i = 0; i < INSTANCE_COUNT; i++)
        await_key(i, "pawl:dropped", false);
    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxy_drop(proxies[i], PROXY_TO_CLIENT, false);
    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxy_cut(proxies[i], false);
    assert_int_equal(pthread_join(thread, &code), 0);
    if (*(int *)code) fail_msg("%s", error.message);
    free(code);
    acquire_and_release(client, "dropped");
    pawl_close(client);
}

/* Uses the ACL from docs/backends/redlock.md for a first start, a handover, a listing and a
 * recovery. */
static void test_documented_permissions_are_sufficient(void **state) {
    (void)state;
    static const char acl[] =
        "ACL SETUSER app on >secret ~pawl:* &pawl:* +info +evalsha +eval +time +get +mget "
        "+getrange +set +setrange +del "
        "+pexpire +pttl +zadd +zrem +zrange +zrank +publish +subscribe +scan";
    char app_url[300];
    int entries = 0;

    for (int i = 0; i < INSTANCE_COUNT; i++)
        free(server_redis(servers[i].port, "%s", acl));
    snprintf(app_url, sizeof app_url, "redlock://app:secret@%s",
             cluster_url + strlen("redlock://"));
    pawl_client *holder = open_client(app_url, 5000);
    pawl_client *waiter = open_client(app_url, 5000);
    pawl_lock *lock = must_acquire(holder, "acl");
    pawl_lock *next;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    assert_ok(pawl_acquire_async(waiter, "acl", &options, NULL, &next, &error));

    int64_t start_ns = clock_now_ns();
    while (entries < 2 && ms_since(start_ns) < 20000) {
        entries = 0;
        assert_ok(pawl_inspect(holder, NULL, 5000, count_entry, &entries, &error));
    }

    assert_int_equal(entries, 2); /* the holder and the waiter */
    assert_ok(pawl_verify(lock, 5000, &error));
    start_ns = active_clock_ns();
    must_release(lock);
    struct pollfd event_fd = {.fd = pawl_event_fd(waiter), .events = POLLIN};
    assert_int_equal(poll(&event_fd, 1, 10000), 1);
    pawl_event event = PAWL_EVENT_INIT;

    while (pawl_next_event(waiter, &event) == 1 && event.type != PAWL_EVENT_GRANTED) {
    }
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    assert_elapsed_ms(active_elapsed_ms(start_ns), 0, 2000); /* Polling would be slower. */
    must_release(next);

    server_restart(&servers[2]);
    free(server_redis(servers[2].port, "%s", acl));
    recover_instance(2, holder, "acl");
    pawl_close(holder);
    pawl_close(waiter);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CLUSTER_TEST(test_invalid_configurations_are_rejected),
        CLUSTER_TEST(test_missing_quorum_is_distinct_from_busy),
        CLUSTER_TEST(test_no_quorum_gives_a_reason_for_each_instance),
        CLUSTER_TEST(test_lock_is_valid_on_instance_with_higher_counter),
        CLUSTER_TEST(test_failed_acquisition_releases_partial_grants),
        CLUSTER_TEST(test_error_reply_does_not_end_the_wait_for_a_quorum),
        CLUSTER_TEST(test_first_start_waits_for_slow_instance),
        CLUSTER_TEST(test_grant_that_arrives_after_ttl_is_rejected),
        CLUSTER_TEST(test_late_grant_is_released_before_it_expires),
        CLUSTER_TEST(test_late_grant_is_reported_when_release_times_out),
        CLUSTER_TEST(test_release_succeeds_when_replies_are_lost),
        CLUSTER_TEST(test_late_grant_does_not_start_command),
        CLUSTER_TEST(test_failed_minority_costs_one_timeout),
        CLUSTER_TEST(test_requests_keep_reaching_all_instances),
        CLUSTER_TEST(test_uncontended_acquisition_needs_one_round_trip),
        CLUSTER_TEST(test_flushed_scripts_are_sent_again),
        CLUSTER_TEST(test_scripts_are_loaded_before_evalsha),
        CLUSTER_TEST(test_example_program_prints_increasing_tokens),
        CLUSTER_TEST(test_quorum_loss_is_reported_before_lease_expires),
        CLUSTER_TEST(test_documented_permissions_are_sufficient),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
