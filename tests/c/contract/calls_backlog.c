/* Tests deadlines, cancellation and cleanup while many requests wait for a stalled server. */
#include "os/clock.h"
#include "tests/c/contract/network.h"
#include "tests/c/lib/timing.h"
#include <unistd.h>

enum { BACKLOG = 200, PATIENT_MS = 60000 };

/* Opens a client that is already connected. Its TTL is too long to hide a leaked lock. */
static pawl_client *open_connected(struct suite *suite) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = TTL_MS;
    pawl_client *client = network_open(suite, &options);
    call_release(call_acquire(client, "first", AWAIT_MS));
    return client;
}

/* Guarantees: all-6 */
static void test_deadlines_hold_under_backlog(void **state) {
    pawl_client *client = open_connected(*state);
    pawl_client *observer = call_open(*state);
    pawl_lock *held = call_acquire(client, "held", AWAIT_MS);
    pawl_lock *locks[BACKLOG];
    struct call_thread waiter = {.client = client, .name = "held", .wait_ms = 300};

    network_freeze(true);
    int64_t start_ms = call_active_ms();
    call_acquire_many(client, "patient", PATIENT_MS, locks, BACKLOG);
    for (int i = 0; i < BACKLOG; i++)
        call_acquire_async(client, "held", 300);
    call_thread_start(&waiter);
    call_thread_join(&waiter);
    assert_int_equal(waiter.code, PAWL_ETIMEOUT);
    assert_true(waiter.elapsed_ms >= 300);
    call_expect_events(client, BACKLOG, PAWL_EVENT_FAILED, PAWL_ETIMEOUT);
    assert_int_equal(pawl_verify(held, 50, NULL), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_release(held, 50, NULL), PAWL_EUNREACHABLE);
    assert_elapsed_ms(call_active_ms() - start_ms, 0, 1000);

    network_freeze(false);
    call_expect_events(client, BACKLOG, PAWL_EVENT_GRANTED, PAWL_OK);
    call_await_entries(observer, NULL, BACKLOG);
    network_close(client);
    pawl_close(observer);
}

static void cancel_blocked_thread(pawl_client *client, const char *name) {
    struct call_thread waiter = {
        .client = client, .name = name, .wait_ms = PATIENT_MS, .cancel_fd = poller_open_wakeup()};
    call_thread_start(&waiter);
    clock_sleep_ms(50); /* Give the thread time to block. */

    int64_t start_ms = call_active_ms();
    poller_signal(waiter.cancel_fd);
    call_thread_join(&waiter);
    assert_int_equal(waiter.code, PAWL_ECANCELLED);
    assert_elapsed_ms(call_active_ms() - start_ms, 0, 500);
    poller_close(&waiter.cancel_fd);
}

/* Guarantees: all-6 */
static void test_cancellation_does_not_wait_for_stalled_server(void **state) {
    pawl_client *client = open_connected(*state);
    pawl_client *observer = call_open(*state);
    pawl_lock *locks[BACKLOG];

    network_freeze(true);
    cancel_blocked_thread(client, "alone");
    call_acquire_many(client, "backlog", PATIENT_MS, locks, BACKLOG);
    cancel_blocked_thread(client, "behind");
    for (int i = 0; i < BACKLOG; i++)
        assert_int_equal(pawl_release(locks[i], 0, NULL), PAWL_OK);

    network_freeze(false);
    call_release(call_acquire(client, "alone", AWAIT_MS));
    call_await_entries(observer, NULL, 0);
    network_close(client);
    pawl_close(observer);
}

static void test_connecting_to_stalled_server_can_be_abandoned(void **state) {
    pawl_client *client = network_open(*state, NULL);

    network_freeze(true);
    cancel_blocked_thread(client, "connecting");
    assert_int_equal(pawl_connect_async(client, 100, NULL, NULL), PAWL_OK);
    call_expect_events(client, 1, PAWL_EVENT_CONNECTED, PAWL_EUNREACHABLE);
    network_close(client);
}

/* Guarantees: all-9 */
static void test_close_does_not_wait_for_stalled_server(void **state) {
    pawl_client *client = open_connected(*state);
    pawl_lock *locks[BACKLOG];
    call_acquire_many(client, "held", PATIENT_MS, locks, BACKLOG);
    call_expect_events(client, BACKLOG, PAWL_EVENT_GRANTED, PAWL_OK);

    network_freeze(true);
    call_acquire_many(client, "backlog", PATIENT_MS, locks, BACKLOG);
    int64_t start_ms = call_active_ms();
    network_close(client);
    assert_elapsed_ms(call_active_ms() - start_ms, 0, 2000);
}

/* The server has granted requests whose replies never arrive. */
/* Guarantees: all-7 */
static void test_pipeline_is_repeated_after_connection_reset(void **state) {
    pawl_client *client = open_connected(*state);
    pawl_client *observer = call_open(*state);
    pawl_lock *locks[BACKLOG];

    network_delay_replies(PATIENT_MS);
    call_acquire_many(client, "repeated", PATIENT_MS, locks, BACKLOG);
    int64_t deadline_ms = call_now_ms() + AWAIT_MS;
    while (call_count_entries(observer, NULL) < 2 && call_now_ms() < deadline_ms)
        clock_sleep_ms(5);
    assert_true(call_count_entries(observer, NULL) >= 2);

    for (int i = 0; i < BACKLOG; i += 2)
        pawl_lock_unref(locks[i]);
    network_cut(true);
    network_delay_replies(0);
    network_cut(false);

    call_expect_events(client, BACKLOG / 2, PAWL_EVENT_GRANTED, PAWL_OK);
    call_await_entries(observer, NULL, BACKLOG / 2);
    for (int i = 1; i < BACKLOG; i += 2)
        assert_int_equal(pawl_verify(locks[i], AWAIT_MS, NULL), PAWL_OK);
    network_close(client);
    pawl_close(observer);
}

const struct contract_case backlog_cases[] = {
    CASE(test_deadlines_hold_under_backlog, SERVERS | MANY_LOCKS),
    CASE(test_cancellation_does_not_wait_for_stalled_server, SERVERS),
    CASE(test_connecting_to_stalled_server_can_be_abandoned, SERVERS),
    CASE(test_close_does_not_wait_for_stalled_server, SERVERS | MANY_LOCKS),
    CASE(test_pipeline_is_repeated_after_connection_reset, SERVERS | MANY_LOCKS | PIPELINING),
    {0},
};
