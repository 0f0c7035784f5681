/* Tests that "no quorum" errors name the failed instances and their reasons. */
#include "os/clock.h"
#include "tests/system/redlock/cluster.h"
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

static int count_occurrences(const char *text, const char *part) {
    int n = 0;
    for (const char *match = text; (match = strstr(match, part)); match += strlen(part))
        n++;
    return n;
}

/* Returns N from "and N more", or 0. */
static int count_omitted(const char *text) {
    const char *match = strstr(text, " more");
    if (!match) return 0;

    while (match > text && match[-1] >= '0' && match[-1] <= '9')
        match--;
    return atoi(match);
}

/* The message must account for every unreachable instance, even with 15 long host names. */
static void test_every_failed_instance_is_named_or_counted(void **state) {
    (void)state;
    static const char long_name[] =
        "an-instance-with-a-name-that-goes-on-and-on.in.a.domain.that.does.so.localhost";

    for (int is_long = 0; is_long <= 1; is_long++)
        for (int n = 5; n <= 15; n += 10) {
            char url[3000] = "redlock://";
            char port[120];
            int named = 0;
            for (int i = 0; i < n; i++)
                snprintf(url + strlen(url), sizeof url - strlen(url), "%s127.0.0.%d%s:%d",
                         i ? "," : "", i + 1, is_long ? long_name : "", 100 + i);
            pawl_client *client = open_client(url, 10000);
            pawl_lock *lock;
            assert_int_equal(try_acquire(client, "job", 0, &lock), PAWL_EUNREACHABLE);
            pawl_close(client);
            for (int i = 0; i < n; i++) {
                snprintf(port, sizeof port, "%s:%d", is_long ? "ost" : "", 100 + i);
                named += count_occurrences(error.message, port);
            }
            int counted = count_omitted(error.message);
            if (named == 0 || named + counted < n ||
                strlen(error.message) >= sizeof error.message - 1)
                fail_msg("the error names %d and counts %d of %d instances in %zu bytes: %s", named,
                         counted, n, strlen(error.message), error.message);
        }
}

/* Each length of the lock name leaves a different amount of space for the reasons. */
static void test_different_reasons_never_overflow_the_message(void **state) {
    (void)state;
    struct server extra_servers[2] = {{0}, {0}};
    char url[300];
    char name[121] = "";

    for (int i = 0; i < 2; i++)
        server_start_redis(&extra_servers[i], NULL);
    snprintf(url, sizeof url, "%s,127.0.0.1:%d,127.0.0.1:%d?timeout=10000", cluster_url,
             extra_servers[0].port, extra_servers[1].port);
    pawl_client *client = open_client(url, 60000);
    acquire_and_release(client, "job");

    free(server_redis(servers[0].port, "SET pawl:%%r damaged"));
    free(server_redis(servers[1].port, "ACL SETUSER default -time"));
    free(server_redis(servers[2].port, "ACL SETUSER default -eval -evalsha"));
    free(server_redis(extra_servers[0].port, "CONFIG SET min-replicas-to-write 1"));
    free(server_redis(extra_servers[1].port, "CONFIG SET maxmemory 1"));

    while (strlen(name) < sizeof name - 1) {
        pawl_lock *lock;
        strcat(name, "n");
        assert_int_not_equal(try_acquire(client, name, 0, &lock), PAWL_OK);
        if (count_occurrences(error.message, "127.0.0.1:") + count_omitted(error.message) != 5)
            fail_msg("the error does not account for 5 instances: %s", error.message);
    }

    pawl_close(client);
    for (int i = 0; i < 2; i++)
        server_stop(&extra_servers[i]);
}

static void test_shared_reason_is_reported_once(void **state) {
    (void)state;
    char url[200];
    char expected[120];
    snprintf(url, sizeof url, "redlock://127.0.0.1:%d,127.0.0.1:1,127.0.0.1:2", servers[0].port);
    pawl_client *client = open_client(url, 10000);
    pawl_lock *lock;
    assert_int_equal(try_acquire(client, "job", 0, &lock), PAWL_EUNREACHABLE);
    snprintf(
        expected, sizeof expected,
        "1 of 3 instances replied, 2 are needed: 127.0.0.1:1, 127.0.0.1:2: Connection refused");
    assert_error_contains(expected);
    assert_int_equal(count_occurrences(error.message, "Connection refused"), 1);
    pawl_close(client);
}

/* A name with an empty label fails without a DNS query. */
static void test_unresolved_hosts_share_one_reason(void **state) {
    (void)state;
    pawl_client *client = open_client("redlock://a..x:1,b..x:1,c..x:1", 10000);
    pawl_lock *lock;

    assert_int_equal(try_acquire(client, "job", 0, &lock), PAWL_EUNREACHABLE);
    assert_error_contains("a..x:1, b..x:1, c..x:1: cannot resolve the host name: ");
    pawl_close(client);
}

/* All instances reply, but two do not vote. The delay and the advice must fit in the message
 * even with the longest lock name. */
static void test_nonvoting_instances_are_reported_with_advice(void **state) {
    (void)state;
    char name[513];
    pawl_client *client = open_client(cluster_url, 600000);
    acquire_and_release(client, "recover");

    for (int i = 1; i < INSTANCE_COUNT; i++) {
        int64_t start_ns = clock_now_ns();
        flush_instance(i);
        while (!has_metadata(i) && ms_since(start_ns) < 30000) {
            pawl_lock *lock;
            if (try_acquire(client, "recover", 0, &lock) == PAWL_OK)
                must_release(lock);
            else
                poll(NULL, 0, 20);
        }
        if (i == 1) assert_true(has_metadata(i));
    }

    pawl_lock *lock;
    memset(name, 'n', 512);
    name[512] = 0;
    assert_int_not_equal(try_acquire(client, name, 0, &lock), PAWL_OK);
    assert_error_contains("instances vote, 2 are needed");
    assert_error_contains(" s");
    assert_error_contains("pawl init --floor");
    pawl_close(client);
}

static void test_verify_reports_instances_without_the_lock(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 10000);
    acquire_and_release(client, "had");

    free(server_redis(servers[2].port, "SET pawl:had foreign"));
    pawl_lock *held = must_acquire(client, "had");
    proxy_cut(proxies[0], true);
    assert_int_equal(pawl_verify(held, 5000, &error), PAWL_EUNREACHABLE);
    assert_error_contains("no quorum: 1 of 3 instances have the lock, 2 are needed: ");
    assert_error_contains(": does not have the lock");
    pawl_close(client);
}

/* One instance is in its voting delay, one is stopped, and the third is healthy. */
static void test_healthy_instance_is_not_named(void **state) {
    (void)state;
    char healthy_port[32];
    pawl_client *client = open_client(cluster_url, 60000);
    pawl_lock *lock;
    acquire_and_release(client, "job");

    flush_instance(1);
    recover_instance(1, client, "job");
    server_kill(&servers[0], SIGSTOP);
    assert_int_equal(try_acquire(client, "job", 500, &lock), PAWL_EUNREACHABLE);
    assert_error_contains("1 of 3 instances vote");
    assert_error_contains("timed out");
    assert_error_contains("votes again in");
    snprintf(healthy_port, sizeof healthy_port, ":%d", proxy_port(proxies[2]));
    if (strstr(error.message, healthy_port))
        fail_msg("the error names the healthy instance %s: %s", healthy_port, error.message);

    server_kill(&servers[0], SIGCONT);
    pawl_close(client);
}

/* The second client learns the new epoch from other instances, because the recovered one is
 * slow. It must not treat that instance as outdated and retry, which would replace the real
 * reasons with timeouts. */
static void test_reasons_are_correct_after_recovery_by_another_client(void **state) {
    (void)state;
    struct server extra_servers[2] = {{0}, {0}};
    char direct_url[300];
    char proxied_url[300];

    for (int i = 0; i < 2; i++)
        server_start_redis(&extra_servers[i], NULL);
    const int ports[] = {servers[0].port, servers[2].port, extra_servers[0].port,
                         extra_servers[1].port};

    for (int i = 0; i < 2; i++)
        snprintf(i ? proxied_url : direct_url, 300,
                 "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d",
                 i ? proxy_port(proxies[1]) : servers[1].port, ports[0], ports[1], ports[2],
                 ports[3]);
    pawl_client *client = open_client(direct_url, 60000);
    pawl_client *other_client = open_client(proxied_url, 60000);
    pawl_lock *lock;
    acquire_and_release(client, "job");
    acquire_and_release(other_client, "job");

    proxy_delay(proxies[1], PROXY_TO_CLIENT, 300);
    for (int i = 0; i < 3; i++)
        acquire_and_release(other_client, "job");

    flush_instance(1);
    recover_instance(1, client, "job");
    acquire_and_release(other_client, "job");

    proxy_delay(proxies[1], PROXY_TO_CLIENT, 0);
    for (int i = 0; i < 2; i++)
        server_kill(&extra_servers[i], SIGSTOP);
    assert_int_equal(try_acquire(other_client, "job", 500, &lock), PAWL_EUNREACHABLE);
    assert_error_contains("2 of 5 instances vote");
    assert_error_contains("timed out");
    assert_error_contains("votes again in");

    for (int i = 0; i < 2; i++)
        server_stop(&extra_servers[i]);
    pawl_close(other_client);
    pawl_close(client);
}

/* The client first waits for a possible concurrent first start. That wait must not turn the
 * error into a timeout. */
static void test_data_loss_is_not_reported_as_timeout(void **state) {
    (void)state;
    pawl_client *client = open_client(cluster_url, 10000);
    pawl_client *other_client;
    pawl_lock *lock;
    acquire_and_release(client, "lost");

    for (int i = 0; i < 2; i++)
        flush_instance(i);
    other_client = open_client(cluster_url, 10000);
    assert_int_equal(try_acquire(other_client, "lost", 500, &lock), PAWL_EUNSAFE);
    assert_error_contains("1 of 3 instances vote");
    assert_error_contains("is empty and does not vote");
    pawl_close(other_client);
    pawl_close(client);
}

struct degraded_event {
    char text[512];
};
static void record_degraded_event(const pawl_event *event, const char *name, void *data) {
    struct degraded_event *degraded_event = data;
    (void)name;
    if (event->type == PAWL_EVENT_DEGRADED)
        snprintf(degraded_event->text, sizeof degraded_event->text, "%s", event->message);
}

/* Asserts that the error names only the stopped instance and the emptied instance. */
static void assert_names_failed_instances(int code, const char *caller, const char *request) {
    char healthy_port[32];
    snprintf(healthy_port, sizeof healthy_port, ":%d", proxy_port(proxies[2]));
    if (code != PAWL_EUNREACHABLE ||
        !strstr(error.message, "1 of 3 instances vote, 2 are needed: ") ||
        !strstr(error.message, "timed out") ||
        !strstr(error.message, "is empty and does not vote") ||
        strstr(error.message, healthy_port) || strcasestr(error.message, "ttl"))
        fail_msg("%s, %s: unexpected error %d: %s", caller, request, code, error.message);
}

static int ignore_entry(const pawl_entry *entry, void *data) {
    (void)entry;
    (void)data;
    return 0;
}

static void test_all_operations_report_the_same_reasons(void **state) {
    (void)state;
    struct degraded_event degraded_event = {""};
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_client *client =
        open_observed_client(cluster_url, 6000, record_degraded_event, &degraded_event);
    pawl_client *other_client = open_client(cluster_url, 6000);
    pawl_lock *lock = must_acquire(client, "alike");
    acquire_and_release(other_client, "other");

    server_kill(&servers[0], SIGSTOP);
    flush_instance(1);
    pawl_client *clients[] = {other_client, open_client(cluster_url, 10000)};

    for (int i = 0; i < 2; i++) {
        const char *caller = i ? "new client" : "connected client";
        assert_names_failed_instances(
            pawl_inspect(clients[i], "alike", 2000, ignore_entry, NULL, &error), caller, "who");
        assert_names_failed_instances(
            pawl_inspect(clients[i], NULL, 2000, ignore_entry, NULL, &error), caller, "ls");
        assert_names_failed_instances(pawl_tokens_get(clients[i], 2000, &tokens, &error), caller,
                                      "token show");
        assert_names_failed_instances(pawl_init(clients[i], 2000, &error), caller, "init");
    }

    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    assert_int_equal(poll(&lost, 1, 60000), 1);
    snprintf(error.message, sizeof error.message, "%s", degraded_event.text);
    assert_names_failed_instances(PAWL_EUNREACHABLE, "the holder", "renewing");
    pawl_release(lock, 0, NULL);

    server_kill(&servers[0], SIGCONT);
    for (int i = 0; i < 2; i++)
        pawl_close(clients[i]);
    pawl_close(client);
}

static void test_slow_renewal_suggests_longer_ttl(void **state) {
    (void)state;
    struct degraded_event degraded_event = {""};
    pawl_client *client =
        open_observed_client(cluster_url, 1200, record_degraded_event, &degraded_event);
    pawl_lock *lock = must_acquire(client, "slow");

    delay_all_replies(3000);
    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    assert_int_equal(poll(&lost, 1, 60000), 1);
    pawl_release(lock, 0, NULL);
    pawl_close(client);

    snprintf(error.message, sizeof error.message, "%s", degraded_event.text);
    assert_error_contains("0 of 3 instances replied, 2 are needed: 127.0.0.1:");
    assert_error_contains(": timed out after ");
    assert_error_contains("use a TTL longer than 1200 ms");
}

static void test_key_of_wrong_type_is_named(void **state) {
    (void)state;
    char url[300];
    int entries = 0;
    snprintf(url, sizeof url, "%s?prefix=mine:&timeout=2000", cluster_url);
    pawl_client *client = open_client(url, 10000);
    acquire_and_release(client, "first-start");
    pawl_lock *lock;

    for (int i = 0; i < INSTANCE_COUNT; i++)
        free(server_redis(servers[i].port, "LPUSH mine:other x"));
    assert_int_equal(try_acquire(client, "other", 0, &lock), PAWL_EUNSAFE);
    assert_error_contains("0 of 3 instances vote");
    assert_error_contains("the key 'mine:other' or an internal key ('mine:%...')");
    assert_int_equal(pawl_inspect(client, "other", 5000, count_entry, &entries, &error),
                     PAWL_EUNSAFE);
    assert_error_contains("the key 'mine:other'");
    lock = must_acquire(client, "mine");
    assert_int_equal(pawl_inspect(client, NULL, 5000, count_entry, &entries, &error), PAWL_OK);
    assert_int_equal(entries, 1);
    must_release(lock);

    /* A key of the wrong type on a minority does not prevent locking. */
    for (int i = 1; i < INSTANCE_COUNT; i++)
        free(server_redis(servers[i].port, "DEL mine:other"));
    acquire_and_release(client, "other");
    assert_int_equal(pawl_inspect(client, "other", 5000, count_entry, &entries, &error), PAWL_OK);
    pawl_close(client);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CLUSTER_TEST(test_every_failed_instance_is_named_or_counted),
        CLUSTER_TEST(test_different_reasons_never_overflow_the_message),
        CLUSTER_TEST(test_shared_reason_is_reported_once),
        CLUSTER_TEST(test_unresolved_hosts_share_one_reason),
        CLUSTER_TEST(test_nonvoting_instances_are_reported_with_advice),
        CLUSTER_TEST(test_healthy_instance_is_not_named),
        CLUSTER_TEST(test_data_loss_is_not_reported_as_timeout),
        CLUSTER_TEST(test_reasons_are_correct_after_recovery_by_another_client),
        CLUSTER_TEST(test_slow_renewal_suggests_longer_ttl),
        CLUSTER_TEST(test_key_of_wrong_type_is_named),
        CLUSTER_TEST(test_all_operations_report_the_same_reasons),
        CLUSTER_TEST(test_verify_reports_instances_without_the_lock),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
