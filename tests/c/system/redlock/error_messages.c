/* Tests that "no quorum" errors name the failed instances and their reasons. */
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

/* The message must account for every unreachable instance, even with 15 long host names. Their
 * empty label avoids DNS queries, and the ports are unassigned. */
static void test_every_failed_instance_is_named_or_counted(void **state) {
    (void)state;
    static const char long_name[] =
        "an-instance-with-a-name-that-goes-on-and-on..in.a.domain.that.does.so.localhost";

    for (int is_long = 0; is_long <= 1; is_long++)
        for (int n = 5; n <= 15; n += 10) {
            char url[3000] = "redlock://";
            char port[120];
            int named = 0;
            for (int i = 0; i < n; i++)
                snprintf(url + strlen(url), sizeof url - strlen(url), "%s127.0.0.%d%s:%d",
                         i ? "," : "", i + 1, is_long ? long_name : "", 225 + i);
            pawl_client *client = open_client(url, 10000);
            pawl_lock *lock;
            assert_int_equal(try_acquire(client, "job", 0, &lock), PAWL_EUNREACHABLE);
            pawl_close(client);
            for (int i = 0; i < n; i++) {
                snprintf(port, sizeof port, "%s:%d", is_long ? "ost" : "", 225 + i);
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
    char name[121] = "";
    add_extra_instances();
    pawl_client *client = open_client_with("?timeout=10000", 60000);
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
}

static void test_shared_reason_is_reported_once(void **state) {
    (void)state;
    char url[200];
    snprintf(url, sizeof url, "redlock://127.0.0.1:%d,127.0.0.1:1,127.0.0.1:2", servers[0].port);
    pawl_client *client = open_client(url, 10000);
    pawl_lock *lock;
    assert_int_equal(try_acquire(client, "job", 0, &lock), PAWL_EUNREACHABLE);
    assert_error_contains(
        "1 of 3 instances replied, 2 are needed: 127.0.0.1:1, 127.0.0.1:2: Connection refused");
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

    /* The instances do not vote while this lease may be held. */
    must_acquire(client, "long");
    await_key_everywhere("pawl:long");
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
    pawl_client *client = open_client(cluster_url, 60000);
    warm_up(client);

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
    assert_int_equal(try_acquire(client, "job", 2500, &lock), PAWL_EUNREACHABLE);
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
    char direct_url[300];
    add_extra_instances();
    snprintf(direct_url, sizeof direct_url, "redlock://127.0.0.1:%d%s", servers[0].port,
             strchr(cluster_url, ','));
    pawl_client *client = open_client(direct_url, 60000);
    pawl_client *other_client = open_client(cluster_url, 60000);
    pawl_lock *lock;
    acquire_and_release(client, "job");
    acquire_and_release(other_client, "job");

    proxy_delay(proxies[0], PROXY_TO_CLIENT, 300);
    for (int i = 0; i < 3; i++)
        acquire_and_release(other_client, "job");

    flush_instance(0);
    recover_instance(0, client, "job");
    acquire_and_release(other_client, "job");

    proxy_delay(proxies[0], PROXY_TO_CLIENT, 0);
    for (int i = 0; i < 2; i++)
        server_kill(&extra_servers[i], SIGSTOP);
    assert_int_equal(try_acquire(other_client, "job", 2500, &lock), PAWL_EUNREACHABLE);
    assert_error_contains("2 of 5 instances vote");
    assert_error_contains("timed out");
    assert_error_contains("votes again in");

    for (int i = 0; i < 2; i++)
        server_kill(&extra_servers[i], SIGCONT);
    pawl_close(other_client);
    pawl_close(client);
}

/* The client first waits for a possible concurrent first start. That wait must not turn the
 * error into a timeout. */
static void test_data_loss_is_not_reported_as_timeout(void **state) {
    (void)state;
    initialize_cluster(10000);
    for (int i = 0; i < 2; i++)
        flush_instance(i);

    /* The call must be shorter than that wait, so a stalled machine causes a real timeout. */
    int64_t start_ns = clock_now_ns();
    do {
        pawl_client *client = open_client(cluster_url, 10000);
        pawl_lock *lock;
        assert_int_not_equal(try_acquire(client, "lost", 500, &lock), PAWL_OK);
        pawl_close(client);
    } while (!strstr(error.message, "1 of 3 instances vote") && ms_since(start_ns) < 30000);

    assert_int_equal(error.code, PAWL_EUNSAFE);
    assert_error_contains("1 of 3 instances vote");
    assert_error_contains("is empty and does not vote");
}

/* Returns true if the message names only the stopped instance and the emptied instance. */
static bool names_failed_instances(const char *message) {
    char healthy_port[32];
    snprintf(healthy_port, sizeof healthy_port, ":%d", proxy_port(proxies[2]));

    return strstr(message, "1 of 3 instances vote, 2 are needed: ") &&
           strstr(message, "timed out") && strstr(message, "is empty and does not vote") &&
           !strstr(message, healthy_port) && !strcasestr(message, "ttl");
}

static void check_degraded_event(const pawl_event *event, const char *name, void *explained) {
    (void)name;
    if (event->type == PAWL_EVENT_DEGRADED && names_failed_instances(event->message))
        *(bool *)explained = true;
}

enum operation { WHO, LIST, SHOW_TOKENS, INIT, OPERATION_COUNT };

static int run_operation(pawl_client *client, enum operation operation) {
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    int entries = 0;

    if (operation == INIT) return pawl_init(client, 2000, &error);
    if (operation == SHOW_TOKENS) return pawl_tokens_get(client, 2000, &tokens, &error);
    return pawl_inspect(client, operation == WHO ? "alike" : NULL, 2000, count_entry, &entries,
                        &error);
}

/* While the machine stalls, the healthy instance times out too. */
static void await_expected_reasons(pawl_client *client, enum operation operation) {
    for (int64_t start_ns = clock_now_ns(); ms_since(start_ns) < 30000;) {
        assert_int_equal(run_operation(client, operation), PAWL_EUNREACHABLE);
        if (names_failed_instances(error.message)) return;
    }
    fail_msg("unexpected error: %s", error.message);
}

static void test_all_operations_report_the_same_reasons(void **state) {
    (void)state;
    static bool renewal_explained;
    pawl_client *holder =
        open_observed_client(cluster_url, 10000, check_degraded_event, &renewal_explained);
    pawl_client *connected_client = open_client(cluster_url, 10000);
    pawl_client *new_client = open_client(cluster_url, 10000);
    pawl_lock *lock = must_acquire(holder, "alike");
    await_key_everywhere("pawl:alike");
    warm_up(connected_client);

    server_kill(&servers[0], SIGSTOP);
    flush_instance(1);
    for (enum operation operation = WHO; operation < OPERATION_COUNT; operation++) {
        await_expected_reasons(connected_client, operation);
        await_expected_reasons(new_client, operation);
    }

    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    assert_int_equal(poll(&lost, 1, 60000), 1);
    pawl_release(lock, 0, NULL);

    server_kill(&servers[0], SIGCONT);
    pawl_close(new_client);
    pawl_close(connected_client);
    pawl_close(holder);
    assert_true(renewal_explained);
}

static void test_key_of_wrong_type_is_named(void **state) {
    (void)state;
    int entries = 0;
    pawl_client *client = open_client_with("?prefix=mine:&timeout=10000", 60000);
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
        CLUSTER_TEST(test_key_of_wrong_type_is_named),
        CLUSTER_TEST(test_all_operations_report_the_same_reasons),
        CLUSTER_TEST(test_verify_reports_instances_without_the_lock),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
