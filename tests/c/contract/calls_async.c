/* Tests the async API, loss events and their file descriptors. */
#include "tests/c/contract/calls.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static pawl_lock *acquire_async(pawl_client *client, const char *name, int64_t wait_ms,
                                int64_t max_hold_ms, void *user) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock = NULL;
    options.wait_ms = wait_ms;
    options.max_hold_ms = max_hold_ms;
    if (pawl_acquire_async(client, name, &options, user, &lock, &error))
        fail_msg("pawl_acquire_async: %s", error.message);
    return lock;
}

static void test_async_acquire_emits_granted_event(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    int user;
    pawl_lock *lock = acquire_async(client, "event", PAWL_FOREVER, 0, &user);
    pawl_event event = call_next_event(client, AWAIT_MS);

    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    assert_ptr_equal(event.lock, lock);
    assert_ptr_equal(event.user, &user);
    assert_true(event.token > 0 && event.token == pawl_token(lock));
    assert_int_equal(pawl_check(lock), PAWL_OK);
    assert_false(call_readable(pawl_event_fd(client), 0));

    call_release(lock);
    assert_int_equal(call_next_event(client, 50).type, 0);
    assert_int_equal(call_try(client, "event"), PAWL_OK);
    pawl_close(client);
}

/* PAWL_EBUSY arrives as an event, whether this client or another one holds the lock. */
static void test_async_try_emits_busy_event(void **state) {
    struct suite *suite = *state;
    pawl_client *holder = call_open(suite);
    pawl_client *rival = call_open(suite);
    pawl_lock *held = call_acquire(holder, "event-try", 0);

    for (int i = 0; i < 2; i++) {
        pawl_client *client = i ? rival : holder;
        pawl_lock *lock = call_acquire_async(client, "event-try", 0);
        pawl_event event = call_expect_events(client, 1, PAWL_EVENT_FAILED, PAWL_EBUSY);
        assert_ptr_equal(event.lock, lock);
        assert_int_equal(pawl_release(lock, AWAIT_MS, NULL), PAWL_OK);
    }

    call_release(held);
    assert_int_equal(call_try(holder, "event-try"), PAWL_OK);

    pawl_close(holder);
    pawl_close(rival);
}

static void test_async_waiter_is_granted_after_release(void **state) {
    struct suite *suite = *state;
    pawl_client *holder = call_open(suite);
    pawl_client *rival = call_open(suite);
    pawl_lock *held = call_acquire(holder, "event-wait", 0);
    pawl_lock *lock = call_acquire_async(rival, "event-wait", PAWL_FOREVER);

    assert_int_equal(call_next_event(rival, 100).type, 0);
    assert_int_equal(pawl_token(lock), 0);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);

    call_release(held);
    assert_int_equal(call_next_event(rival, AWAIT_MS).type, PAWL_EVENT_GRANTED);

    call_release(lock);
    pawl_close(holder);
    pawl_close(rival);
}

static void test_async_timeout_emits_failed_event(void **state) {
    struct suite *suite = *state;
    pawl_client *holder = call_open(suite);
    pawl_client *rival = call_open(suite);
    pawl_lock *held = call_acquire(holder, "event-fail", 0);

    /* Connecting must not use up the wait. */
    assert_int_equal(call_try(rival, "event-fail"), PAWL_EBUSY);

    pawl_lock *lock = call_acquire_async(rival, "event-fail", 1500);
    pawl_event event = call_expect_events(rival, 1, PAWL_EVENT_FAILED, PAWL_ETIMEOUT);
    assert_ptr_equal(event.lock, lock);
    assert_true(*event.message);

    assert_int_equal(pawl_release(lock, AWAIT_MS, NULL), PAWL_OK);
    call_await_entries(holder, "event-fail", 1);
    call_release(held);
    assert_int_equal(call_try(rival, "event-fail"), PAWL_OK);

    pawl_close(holder);
    pawl_close(rival);
}

static void test_release_cancels_pending_acquire(void **state) {
    struct suite *suite = *state;
    pawl_client *holder = call_open(suite);
    pawl_client *rival = call_open(suite);
    pawl_lock *held = call_acquire(holder, "event-cancel", 0);
    pawl_lock *lock = call_acquire_async(rival, "event-cancel", PAWL_FOREVER);

    assert_int_equal(call_next_event(rival, 100).type, 0);

    assert_int_equal(pawl_release(lock, 0, NULL), PAWL_OK);
    call_await_entries(holder, "event-cancel", 1);
    call_release(held);

    /* The cancelled request may still be in flight. A leaked grant would outlast this wait. */
    call_release(call_acquire(holder, "event-cancel", AWAIT_MS));
    assert_int_equal(call_next_event(rival, 50).type, 0);

    pawl_close(holder);
    pawl_close(rival);
}

static void test_concurrent_async_acquires_are_all_granted(void **state) {
    struct suite *suite = *state;
    enum { LOCKS = 50 };
    pawl_client *client = call_open(suite);
    pawl_lock *locks[LOCKS];

    call_acquire_many(client, "many", 120000, locks, LOCKS);
    call_expect_events(client, LOCKS, PAWL_EVENT_GRANTED, PAWL_OK);
    for (int i = 0; i < LOCKS; i++)
        assert_int_equal(pawl_release(locks[i], 0, NULL), PAWL_OK);
    call_await_entries(client, NULL, 0);
    pawl_close(client);
}

static void test_max_hold_expiry_is_reported_everywhere(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    int64_t earliest_loss_ms = call_now_ms() + 1500;
    pawl_lock *lock = acquire_async(client, "loss", PAWL_FOREVER, 1500, NULL);

    assert_int_equal(call_next_event(client, AWAIT_MS).type, PAWL_EVENT_GRANTED);
    int fd = pawl_lost_fd(lock);
    assert_true(fd >= 0);
    assert_int_equal(pawl_lost_fd(lock), fd);
    assert_true(pawl_check(lock) == PAWL_OK || call_now_ms() >= earliest_loss_ms);

    assert_true(call_readable(fd, AWAIT_MS));
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_true(pawl_remaining_ms(lock) <= 0);

    call_expect_events(client, 1, PAWL_EVENT_LOST, PAWL_ELOST);
    assert_int_equal(call_next_event(client, 50).type, 0);
    assert_true(call_readable(fd, 0)); /* The descriptor stays readable. */

    assert_int_equal(pawl_release(lock, AWAIT_MS, NULL), PAWL_ELOST);
    assert_int_equal(call_try(client, "loss"), PAWL_OK);
    pawl_close(client);
}

static void test_blocking_lock_reports_loss_as_event(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock = NULL;

    options.max_hold_ms = 1500;
    int64_t earliest_loss_ms = call_now_ms() + options.max_hold_ms;
    assert_int_equal(pawl_acquire(client, "loss2", &options, &lock, NULL), PAWL_OK);
    assert_in_range(pawl_remaining_ms(lock), 0, options.max_hold_ms);
    assert_true(pawl_remaining_ms(lock) > 0 || call_now_ms() >= earliest_loss_ms);

    assert_true(call_readable(pawl_lost_fd(lock), AWAIT_MS));
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_int_equal(call_next_event(client, AWAIT_MS).type, PAWL_EVENT_LOST);
    pawl_release(lock, AWAIT_MS, NULL);
    assert_int_equal(call_try(client, "loss2"), PAWL_OK);
    pawl_close(client);
}

static void count_renewals(const pawl_event *event, const char *name, void *data) {
    if (event->type == PAWL_EVENT_RENEWED && strcmp(name, "renewed") == 0)
        __atomic_fetch_add((int *)data, 1, __ATOMIC_SEQ_CST);
}

/* The lock is still held after twice its TTL, and the observer sees the renewals. */
static void test_held_lock_is_renewed(void **state) {
    struct suite *suite = *state;
    pawl_options observed = PAWL_OPTIONS_INIT;
    pawl_client *holder;
    pawl_client *rival = call_open(suite);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock = NULL;
    int renewals = 0;

    observed.observe = count_renewals;
    observed.observe_data = &renewals;
    observed.ttl_ms = SHORT_TTL_MS;
    options.ttl_ms = observed.ttl_ms;
    holder = call_open_with(suite, &observed);
    assert_int_equal(pawl_acquire(holder, "renewed", &options, &lock, NULL), PAWL_OK);

    assert_false(call_readable(pawl_lost_fd(lock), 3 * options.ttl_ms / 2));
    assert_int_equal(pawl_check(lock), PAWL_OK);
    assert_true(__atomic_load_n(&renewals, __ATOMIC_SEQ_CST) >= 2);
    assert_int_equal(call_try(rival, "renewed"), PAWL_EBUSY);
    assert_int_equal(pawl_verify(lock, AWAIT_MS, NULL), PAWL_OK);

    call_release(lock);
    pawl_close(holder);
    pawl_close(rival);
}

static void test_close_leaks_no_descriptors(void **state) {
    struct suite *suite = *state;
    int before = 0;

    for (int i = 0; i < 6; i++) {
        pawl_client *holder = call_open(suite);
        pawl_client *rival = call_open(suite);
        pawl_lock *lock = call_acquire(holder, "descriptors", AWAIT_MS);
        pawl_lock *pending = call_acquire_async(rival, "descriptors", PAWL_FOREVER);
        pawl_event_fd(rival);
        pawl_lost_fd(lock);
        assert_int_equal(call_next_event(rival, 20).type, 0);
        if (i % 2) call_release(lock);
        if (i % 3) pawl_release(pending, 0, NULL);
        pawl_close(rival);
        pawl_close(holder);
        /* The first rounds may open process-wide descriptors. */
        if (i == 1) before = count_open_fds();
    }

    assert_int_equal(count_open_fds(), before);
}

static void *start_and_release(void *data) {
    for (int i = 0; i < 200; i++) {
        char name[24];
        snprintf(name, sizeof name, "abandoned/%d", i % 7);
        pawl_release(call_acquire_async(data, name, PAWL_FOREVER), 0, NULL);
    }
    return NULL;
}

static long metric_value(const char *prefix) {
    static char text[1 << 20];
    assert_true(pawl_metrics(text, sizeof text) < sizeof text);
    const char *match = strstr(text, prefix);
    return match ? strtol(match + strlen(prefix), NULL, 10) : 0;
}

/* The threads release their locks while the client's worker is still acquiring them. */
static void test_release_during_acquire_leaves_gauges_at_zero(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    pthread_t threads[4];

    for (int i = 0; i < 4; i++)
        assert_int_equal(pthread_create(&threads[i], NULL, start_and_release, client), 0);
    for (int i = 0; i < 4; i++)
        pthread_join(threads[i], NULL);
    pawl_close(client);
    assert_int_equal(metric_value("pawl_lock_waiters{class=\"abandoned\"} "), 0);
    assert_int_equal(metric_value("pawl_locks_held{class=\"abandoned\"} "), 0);
}

/* The application never releases the locks, and their TTL is longer than the wait. */
/* Guarantees: all-10 */
static void test_max_hold_reports_loss_and_then_frees_lock(void **state) {
    pawl_client *holder = call_open(*state);
    pawl_client *rival = call_open(*state);
    pawl_lock *unlimited = call_acquire(holder, "unlimited", 0);

    for (int i = 0; i < 2; i++) {
        pawl_lock *lock = acquire_async(holder, "limited", AWAIT_MS, 200, NULL);
        call_expect_events(holder, 1, PAWL_EVENT_GRANTED, PAWL_OK);
        pawl_lock *next = call_acquire(i ? holder : rival, "limited", AWAIT_MS);
        assert_int_equal(pawl_check(lock), PAWL_ELOST);
        pawl_event event = call_expect_events(holder, 1, PAWL_EVENT_LOST, PAWL_ELOST);
        assert_int_equal(event.reason, PAWL_LOST_MAX_HOLD);
        call_release(next);
    }

    call_release(unlimited);
    pawl_close(holder);
    pawl_close(rival);
}

static void test_async_connect_verify_and_release_report_results(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *rival = call_open(*state);
    int user;

    for (int i = 0; i < 2; i++)
        assert_int_equal(pawl_connect_async(client, AWAIT_MS, &user, NULL), PAWL_OK);
    pawl_event event = call_expect_events(client, 2, PAWL_EVENT_CONNECTED, PAWL_OK);
    assert_null(event.lock);
    assert_ptr_equal(event.user, &user);

    pawl_lock *lock = call_acquire(client, "results", 0);
    for (int i = 0; i < 3; i++)
        assert_int_equal(pawl_verify_async(lock, AWAIT_MS, NULL), PAWL_OK);
    assert_ptr_equal(call_expect_events(client, 3, PAWL_EVENT_VERIFIED, PAWL_OK).lock, lock);

    assert_int_equal(pawl_release_async(lock, NULL), PAWL_OK);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_int_equal(pawl_release_async(lock, NULL), PAWL_EINVALID);
    assert_ptr_equal(call_expect_events(client, 1, PAWL_EVENT_RELEASED, PAWL_OK).lock, lock);
    assert_int_equal(call_try(rival, "results"), PAWL_OK);

    assert_int_equal(pawl_verify_async(lock, AWAIT_MS, NULL), PAWL_OK);
    call_expect_events(client, 1, PAWL_EVENT_VERIFIED, PAWL_ELOST);
    assert_int_equal(call_next_event(client, 0).type, 0);

    pawl_lock_unref(lock);
    pawl_close(client);
    pawl_close(rival);
}

static void test_async_release_of_pending_lock_fails_it_first(void **state) {
    pawl_client *holder = call_open(*state);
    pawl_client *rival = call_open(*state);
    call_acquire(holder, "pending", 0);
    pawl_lock *lock = call_acquire_async(rival, "pending", PAWL_FOREVER);
    assert_int_equal(pawl_wait(lock, 50, NULL), PAWL_EPENDING);

    assert_int_equal(pawl_release_async(lock, NULL), PAWL_OK);
    call_expect_events(rival, 1, PAWL_EVENT_FAILED, PAWL_ECANCELLED);
    call_expect_events(rival, 1, PAWL_EVENT_RELEASED, PAWL_OK);
    call_await_entries(holder, "pending", 1);

    pawl_lock_unref(lock);
    pawl_close(holder);
    pawl_close(rival);
}

const struct contract_case async_cases[] = {
    CASE(test_async_acquire_emits_granted_event, ALWAYS),
    CASE(test_async_waiter_is_granted_after_release, ALWAYS),
    CASE(test_async_try_emits_busy_event, ALWAYS),
    CASE(test_async_timeout_emits_failed_event, ALWAYS),
    CASE(test_release_cancels_pending_acquire, ALWAYS),
    CASE(test_concurrent_async_acquires_are_all_granted, ALWAYS),
    CASE(test_release_during_acquire_leaves_gauges_at_zero, ALWAYS),
    CASE(test_max_hold_expiry_is_reported_everywhere, ALWAYS),
    CASE(test_blocking_lock_reports_loss_as_event, ALWAYS),
    CASE(test_held_lock_is_renewed, TTL),
    CASE(test_close_leaks_no_descriptors, ALWAYS),
    CASE(test_max_hold_reports_loss_and_then_frees_lock, ALWAYS),
    CASE(test_async_connect_verify_and_release_report_results, ALWAYS),
    CASE(test_async_release_of_pending_lock_fails_it_first, ALWAYS),
    {0},
};
