/* Reproduces the well-known objections to Redlock: a clock jump, a partition and a paused
 * holder. Two clients may then hold the lock at once. The later one must have the higher token,
 * so that a guard rejects the earlier one. */
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"
#include "lab/harness/skew.h"
#include "os/clock.h"
#include "pawl_guard.h"
#include "tests/c/system/redis/probe.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { A, B, C, D, E, INSTANCE_COUNT };
static struct server servers[INSTANCE_COUNT];
static struct proxy *proxies[INSTANCE_COUNT];
static char direct_url[300];
static char proxied_url[300];
static char guard_dir[] = "/tmp/pawl-redlock-XXXXXX";
static pawl_guard *guard;
static pawl_error error = PAWL_ERROR_INIT;

static void format_url(char ret[300], const int ports[INSTANCE_COUNT]) {
    snprintf(ret, 300,
             "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d"
             "?timeout=2000",
             ports[A], ports[B], ports[C], ports[D], ports[E]);
}

static int setup(void **state) {
    (void)state;
    int server_ports[INSTANCE_COUNT];
    int proxy_ports[INSTANCE_COUNT];
    char url[64];

    for (int i = 0; i < INSTANCE_COUNT; i++) {
        if (i == C) servers[i].preload = skew_library();
        server_start_redis(&servers[i], NULL);
        proxies[i] = proxy_start(servers[i].port);
        server_ports[i] = servers[i].port;
        proxy_ports[i] = proxy_port(proxies[i]);
    }

    format_url(direct_url, server_ports);
    format_url(proxied_url, proxy_ports);
    if (!mkdtemp(guard_dir)) fail();
    snprintf(url, sizeof url, "dir:%s", guard_dir);
    return pawl_guard_open(url, NULL, &guard, &error);
}

static int teardown(void **state) {
    (void)state;
    char command[64];
    pawl_guard_close(guard);

    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxy_stop(proxies[i]);
    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_stop(&servers[i]);
    snprintf(command, sizeof command, "rm -rf %s", guard_dir);
    return system(command);
}

static int64_t ms_since(int64_t start_ns) {
    return (clock_now_ns() - start_ns) / NS_PER_MS;
}

static int write_as(const char *resource, const char *writer, uint64_t token) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = resource;
    write.lock = resource;
    write.writer = writer;
    write.token = (int64_t)token;
    return pawl_guard_put(guard, &write, writer, strlen(writer), &error);
}

/* Implements Redlock without tokens, using SET NX PX on the reachable instances. */
static bool naive_acquire(const int *reached, int n, const char *writer) {
    int granted = 0;
    for (int i = 0; i < n; i++) {
        char *reply = server_redis(servers[reached[i]].port, "SET naive %s NX PX 10000", writer);
        granted += reply && strcmp(reply, "OK") == 0;
        free(reply);
    }

    return granted > INSTANCE_COUNT / 2;
}

static bool is_key_missing(int i, const char *key) {
    return server_redis_int(servers[i].port, "EXISTS %s", key) == 0;
}

static void await_expiry(int i, const char *key) {
    int64_t end_ns = clock_after_ms(clock_now_ns(), 15000);
    while (!is_key_missing(i, key) && clock_now_ns() < end_ns)
        poll(NULL, 0, 10);
    assert_true(is_key_missing(i, key));
}

static void set_cut(int first, int second, bool cut) {
    proxy_cut(proxies[first], cut);
    proxy_cut(proxies[second], cut);
}

static int try_acquire(pawl_client *client, const char *name, pawl_lock **ret) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = 0;
    return pawl_acquire(client, name, &options, ret, &error);
}

static pawl_client *open_client(const char *url, int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    options.ttl_ms = ttl_ms;
    if (pawl_open(url, &options, &client, &error)) fail_msg("%s", error.message);
    return client;
}

static void close_probe(struct probe *probe) {
    probe_backend->lock->free_grant(&probe->grant, false);
    probe_backend->lock->free_request(&probe->request, false);
    probe_close(probe);
}

/* The first client locks A, B and C for 10 s. The clock of C then jumps 5 s ahead, so the second
 * client can lock C, D and E before the first lease ends. */
/* Guarantees: redlock-2 */
static void test_guard_rejects_earlier_holder_after_clock_jump(void **state) {
    (void)state;
    const int first_quorum[] = {A, B, C};
    const int second_quorum[] = {C, D, E};
    struct probe earlier;
    struct probe later;
    pawl_lock *kept;
    pawl_lock *other;
    probe_ready(&earlier, "%s", direct_url);
    probe_name(&earlier, "first-start");
    assert_int_equal(probe_acquire(&earlier, false), OP_OK); /* Initialize all five instances. */
    close_probe(&earlier);

    set_cut(D, E, true);
    pawl_client *renewing_client = open_client(proxied_url, 10000);
    probe_ready(&earlier, "%s", proxied_url);
    probe_name(&earlier, "ahead");

    int64_t start_ns = clock_now_ns();
    assert_int_equal(probe_acquire(&earlier, false), OP_OK); /* This lock is never renewed. */
    assert_int_equal(try_acquire(renewing_client, "kept", &kept), PAWL_OK);
    assert_true(naive_acquire(first_quorum, 3, "one"));
    skew_set(&servers[C], 5000);

    set_cut(D, E, false);
    set_cut(A, B, true);
    probe_ready(&later, "%s", proxied_url);
    probe_name(&later, "ahead");
    assert_int_equal(probe_acquire(&later, false), OP_REJECTED);
    assert_false(naive_acquire(second_quorum, 3, "two"));

    /* Release the partial grants of the naive client. */
    for (int i = D; i <= E; i++)
        free(server_redis(servers[i].port, "DEL naive"));
    await_expiry(C, "naive");
    await_expiry(C, "pawl:ahead");
    assert_true(naive_acquire(second_quorum, 3, "two"));
    enum op_result result = OP_REJECTED;

    for (int i = 0; i < 50 && result == OP_REJECTED; i++) {
        probe_name(&later, "ahead");
        result = probe_acquire(&later, false);
    }

    assert_int_equal(result, OP_OK);
    if (ms_since(start_ns) >= 10000) skip(); /* The first lease has expired anyway. */
    print_message("# naive Redlock: two holders %lld ms after the first grant of 10 s; pawl: "
                  "tokens %llu and %llu\n",
                  (long long)ms_since(start_ns), (unsigned long long)earlier.grant.token,
                  (unsigned long long)later.grant.token);
    assert_true(later.grant.token > earlier.grant.token);
    assert_int_equal(write_as("ahead", "two", later.grant.token), PAWL_OK);
    assert_int_equal(write_as("ahead", "one", earlier.grant.token), PAWL_GSTALE);
    print_message("# guard: %s\n", error.message);

    set_cut(A, B, false);
    assert_int_not_equal(probe_renew(&earlier), OP_OK);
    pawl_client *contender = open_client(direct_url, 10000);

    /* A lock that is being renewed survives the clock jump. */
    assert_int_equal(try_acquire(contender, "kept", &other), PAWL_EBUSY);
    assert_int_equal(pawl_check(kept), PAWL_OK);
    pawl_close(contender);
    pawl_close(renewing_client);
    close_probe(&earlier);
    close_probe(&later);

    skew_set(&servers[C], 0);
}

static bool has_parted_key(void *instance) {
    return !is_key_missing(*(int *)instance, "pawl:parted");
}

/* D and E are unreachable until the lock has expired on them. The holder keeps A, B and C. */
/* Guarantees: redlock-1 */
static void test_holder_keeps_lock_when_minority_rejoins(void **state) {
    (void)state;
    pawl_client *holder = open_client(proxied_url, 4000);
    pawl_client *other = open_client(direct_url, 4000);
    pawl_lock *lock;
    pawl_lock *next = NULL;
    assert_int_equal(try_acquire(holder, "parted", &lock), PAWL_OK);

    for (int i = A; i < INSTANCE_COUNT; i++)
        assert_true(poll_until(has_parted_key, &i, 10000));
    set_cut(D, E, true);
    await_expiry(D, "pawl:parted");
    await_expiry(E, "pawl:parted");

    set_cut(D, E, false);
    assert_int_equal(pawl_check(lock), PAWL_OK);

    /* D and E alone are not a quorum. */
    assert_int_equal(try_acquire(other, "parted", &next), PAWL_EBUSY);
    int64_t token = pawl_token(lock);
    assert_int_equal(pawl_verify(lock, 5000, &error), PAWL_OK);
    assert_int_equal(write_as("parted", "holder", (uint64_t)token), PAWL_OK);
    assert_int_equal(pawl_release(lock, 5000, &error), PAWL_OK);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = 10000;
    assert_int_equal(pawl_acquire(other, "parted", &options, &next, &error), PAWL_OK);
    assert_true(pawl_token(next) > token);
    pawl_release(next, 5000, NULL);
    pawl_close(holder);
    pawl_close(other);
}

/* Guarantees: redlock-2 */
static void test_guard_rejects_holder_paused_beyond_ttl(void **state) {
    (void)state;
    struct probe earlier;
    struct probe later;
    probe_ready(&earlier, "%s", direct_url);
    probe_ready(&later, "%s", direct_url);
    probe_name(&earlier, "paused");
    probe_name(&later, "paused");
    earlier.request.ttl_ms = 1500;
    assert_int_equal(probe_acquire(&earlier, false), OP_OK);

    for (int i = A; i < INSTANCE_COUNT; i++)
        await_expiry(i, "pawl:paused");
    assert_int_equal(probe_acquire(&later, false), OP_OK);
    assert_true(later.grant.token > earlier.grant.token);
    assert_int_equal(write_as("paused", "two", later.grant.token), PAWL_OK);
    assert_int_equal(write_as("paused", "one", earlier.grant.token), PAWL_GSTALE);
    assert_int_equal(probe_renew(&earlier), OP_REJECTED);
    assert_int_equal(probe_release(&earlier), OP_REJECTED);
    assert_int_equal(probe_release(&later), OP_OK);
    close_probe(&earlier);
    close_probe(&later);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_guard_rejects_earlier_holder_after_clock_jump),
        cmocka_unit_test(test_holder_keeps_lock_when_minority_rejoins),
        cmocka_unit_test(test_guard_rejects_holder_paused_beyond_ttl)};
    return cmocka_run_group_tests(tests, setup, teardown);
}
