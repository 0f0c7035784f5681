/* Tests many requests in flight on one connection, and renewals on a slow or busy client. */
#include "lab/harness/proxy.h"
#include "os/random.h"
#include "pawl.h"
#include "tests/c/lib/certificates.h"
#include "tests/c/system/redis/assertions.h"
#include "tests/c/system/redis/probe.h"
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>

enum { N_CALLS = 2000, N_BUSY_THREADS = 64 };

static struct server server;
static struct proxy *proxy;
static struct probe probe;
static char url[64];
static pawl_error error = PAWL_ERROR_INIT;

static char names[N_CALLS][16];
static struct lock_request requests[N_CALLS];
static struct lock_grant grants[N_CALLS];
static struct call calls[N_CALLS];

static int setup(void **state) {
    (void)state;
    server_start_redis(&server, NULL);
    proxy = proxy_start(server.port);
    snprintf(url, sizeof url, "redis://127.0.0.1:%d", proxy_port(proxy));
    probe_ready(&probe, "%s", url);

    for (int i = 0; i < N_CALLS; i++) {
        requests[i] = (struct lock_request){.name = names[i], .ttl_ms = 600000, .holder_info = ""};
        requests[i].name_len = (size_t)snprintf(names[i], sizeof names[i], "n%d", i);
        random_bytes(requests[i].owner, sizeof requests[i].owner);
        grants[i] = (struct lock_grant){.request = &requests[i]};
        calls[i] = (struct call){.request = &requests[i], .grant = &grants[i]};
    }
    return 0;
}

static int teardown(void **state) {
    (void)state;
    probe_close(&probe);
    proxy_stop(proxy);
    server_stop(&server);
    return 0;
}

static void run_all(call_submit_fn *submit) {
    blocking_pipeline(probe_backend, &probe.conn, submit, calls, N_CALLS, probe_soon(60000));
}

static void assert_all_succeed(call_submit_fn *submit) {
    run_all(submit);
    for (int i = 0; i < N_CALLS; i++)
        if (calls[i].result != OP_OK) fail_msg("%s: %s", names[i], calls[i].error.message);
}

static bool flush_until_granted(void *call) {
    assert_int_equal(probe_backend->conn->flush(probe.conn, &error), CONN_OK);
    return server_redis_int(server.port, "EXISTS pawl:%s", ((struct call *)call)->request->name) ==
           1;
}

/* Returns true after the first half of the calls, which the server has then run. */
static bool acquire_and_pause_halfway(struct backend_conn *conn, struct call *call) {
    probe_backend->lock->acquire(conn, call);
    if (call != &calls[N_CALLS / 2 - 1]) return false;

    assert_true(poll_until(flush_until_granted, call, 30000));
    return true;
}

static void acquire_and_flush_scripts(struct backend_conn *conn, struct call *call) {
    if (acquire_and_pause_halfway(conn, call)) run_redis(&server, "SCRIPT FLUSH");
}

/* A release succeeds only if its acquire received the right token. */
static void test_scripts_flushed_in_mid_pipeline_are_resent(void **state) {
    (void)state;
    assert_all_succeed(acquire_and_flush_scripts);
    assert_all_succeed(probe_backend->lock->release);
}

static void acquire_and_cut(struct backend_conn *conn, struct call *call) {
    if (!acquire_and_pause_halfway(conn, call)) return;

    proxy_cut(proxy, false);
    assert_int_equal(blocking_step(probe_backend, conn, probe_soon(30000), &error),
                     PAWL_EUNREACHABLE);
}

static void test_broken_pipeline_tells_sent_from_unsent_calls(void **state) {
    (void)state;
    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    run_all(acquire_and_cut);
    for (int i = 0; i < N_CALLS; i++) {
        assert_int_equal(calls[i].result, i < N_CALLS / 2 ? OP_INDETERMINATE : OP_FAILED);
        assert_non_null(strstr(calls[i].error.message, names[i]));
    }

    proxy_drop(proxy, PROXY_TO_CLIENT, false);
    assert_int_equal(probe_connect(&probe), OP_OK);
    run_all(probe_backend->lock->cancel);
    for (int i = 0; i < N_CALLS; i++)
        assert_int_equal(calls[i].result, i < N_CALLS / 2 ? OP_OK : OP_REJECTED);
}

static void test_error_reply_fails_only_its_call(void **state) {
    (void)state;
    run_redis(&server, "LPUSH pawl:n7 x");
    run_all(probe_backend->lock->acquire);
    for (int i = 0; i < N_CALLS; i++)
        assert_int_equal(calls[i].result, i == 7 ? OP_FAILED : OP_OK);
}

static void test_pipeline_works_over_tls(void **state) {
    (void)state;
    char command[256];
    int port = server_free_port();
    assert_true(make_certificates(server.dir));
    snprintf(command, sizeof command,
             "CONFIG SET tls-cert-file server.crt tls-key-file server.key tls-auth-clients no "
             "tls-port %d",
             port);
    run_redis(&server, command);

    probe_close(&probe);
    probe_ready(&probe, "rediss://127.0.0.1:%d?cacert=%s/ca.crt", port, server.dir);
    assert_all_succeed(probe_backend->lock->acquire);
    assert_all_succeed(probe_backend->lock->release);
}

static void test_cycle_takes_two_requests_at_any_latency(void **state) {
    (void)state;
    enum { N_CYCLES = 10 };

    for (int rtt_ms = 1; rtt_ms <= 8; rtt_ms++) {
        proxy_delay(proxy, PROXY_TO_CLIENT, rtt_ms);
        run_redis(&server, "CONFIG RESETSTAT");
        for (int i = 0; i < N_CYCLES; i++) {
            probe_name(&probe, "n");
            assert_int_equal(probe_acquire(&probe, false), OP_OK);
            assert_int_equal(probe_release(&probe), OP_OK);
        }
        assert_int_equal(count_script_calls(&server), 2 * N_CYCLES);
    }
}

/* Without a deadline, the first host cannot be given a share of the time. */
static void test_silent_host_does_not_hide_the_next(void **state) {
    (void)state;
    const struct deadline never = {.at_ns = INT64_MAX, .cancel_fd = -1};
    proxy_freeze(proxy, true);
    probe_close(&probe);
    probe_open(&probe, "%s,127.0.0.1:%d", url, server.port);
    assert_int_equal(probe_backend->conn->connect(probe.backend, never, &probe.conn, &error),
                     OP_OK);
}

static pawl_client *client;
static atomic_bool stop;

static void *cycle_until_stopped(void *name) {
    while (!stop) {
        pawl_lock *lock;
        if (pawl_acquire(client, name, NULL, &lock, NULL) == PAWL_OK)
            pawl_release(lock, 30000, NULL);
    }
    return NULL;
}

/* Each reply takes a fifth of the TTL, and other threads always have requests in flight. */
/* Guarantees: redis-12 */
static void test_busy_client_keeps_its_lock_despite_slow_replies(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = 8000;
    pawl_lock *lock;
    assert_ok(pawl_open(url, &options, &client, &error));
    assert_ok(pawl_acquire(client, "held", NULL, &lock, &error));
    proxy_delay(proxy, PROXY_TO_CLIENT, options.ttl_ms / 5);

    pthread_t threads[N_BUSY_THREADS];
    for (int i = 0; i < N_BUSY_THREADS; i++)
        assert_int_equal(pthread_create(&threads[i], NULL, cycle_until_stopped, names[i]), 0);
    clock_wait_fd(pawl_lost_fd(lock), POLLIN, clock_after_ms(clock_now_ns(), options.ttl_ms), -1);
    int code = pawl_check(lock);

    stop = true;
    proxy_delay(proxy, PROXY_TO_CLIENT, 0);
    for (int i = 0; i < N_BUSY_THREADS; i++)
        pthread_join(threads[i], NULL);
    pawl_close(client);
    assert_int_equal(code, PAWL_OK);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(scripts_flushed_in_mid_pipeline_are_resent),
        CASE(broken_pipeline_tells_sent_from_unsent_calls),
        CASE(error_reply_fails_only_its_call),
        CASE(pipeline_works_over_tls),
        CASE(cycle_takes_two_requests_at_any_latency),
        CASE(silent_host_does_not_hide_the_next),
        CASE(busy_client_keeps_its_lock_despite_slow_replies),
    };
    return cmocka_run_group_tests_name("redis pipeline", tests, NULL, NULL);
}
