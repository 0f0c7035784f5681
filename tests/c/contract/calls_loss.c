/* A loss that one call discovers is visible to every other call as soon as that call returns. */
#include "tests/c/contract/calls.h"
#include "tests/c/lib/harness.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define NAME "revoked"

/* The TTL is so long that no renewal can discover the loss first. */
static pawl_client *open_client(struct suite *suite) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = TTL_MS;
    return call_open_with(suite, &options);
}

static pawl_lock *acquire_async(pawl_client *client) {
    pawl_lock *lock = call_acquire_async(client, NAME, AWAIT_MS);
    call_expect_events(client, 1, PAWL_EVENT_GRANTED, PAWL_OK);

    assert_true(pawl_event_fd(client) >= 0);
    assert_false(call_readable(pawl_lost_fd(lock), 0));
    return lock;
}

static void assert_loss_is_reported(pawl_client *client, pawl_lock *lock) {
    pawl_event event = PAWL_EVENT_INIT;

    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_true(pawl_remaining_ms(lock) <= 0);
    assert_true(call_readable(pawl_lost_fd(lock), 0));
    assert_true(call_readable(pawl_event_fd(client), 0));
    assert_int_equal(pawl_verify(lock, AWAIT_MS, NULL), PAWL_ELOST);

    assert_int_equal(pawl_next_event(client, &event), 1);
    assert_int_equal(event.type, PAWL_EVENT_LOST);
    assert_int_equal(pawl_next_event(client, &event), 0);

    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_explain(lock, &error), PAWL_ELOST);
    assert_int_equal(error.reason, event.reason);
    assert_true(error.reason == PAWL_LOST_REVOKED || error.reason == PAWL_LOST_SESSION);
    assert_non_null(strstr(error.message, event.message));
    assert_int_equal(pawl_release(lock, 0, NULL), PAWL_ELOST);
}

/* Returns whether the lock was held. */
static bool break_lock(pawl_client *client, const char *name) {
    pawl_break_result result = PAWL_BREAK_RESULT_INIT;

    assert_int_equal(pawl_break(client, name, PAWL_BREAK_IMMEDIATE, AWAIT_MS, &result, NULL), 0);
    return result.was_held;
}

void call_revoke(struct suite *suite, const char *name) {
    const char *url = suite->fixture->url();

    if (suite->admin->break_lock) {
        pawl_client *other;
        assert_int_equal(pawl_open(url, NULL, &other, NULL), PAWL_OK);
        break_lock(other, name);
        pawl_close(other);
    } else if (strcmp(suite->fixture->scheme, "file") == 0) {
        char path[256];
        snprintf(path, sizeof path, "%s/%s", url + strlen("file:"), name);
        skip_unless(suite->backend->lock->grant_fd, "needs POSIX, to delete an open file");
        assert_int_equal(unlink(path), 0);
    } else {
        harness_call("flush");
    }
}

/* Guarantees: all-1 */
static void test_loss_found_by_verify_is_reported_everywhere(void **state) {
    pawl_client *client = open_client(*state);
    pawl_lock *lock = acquire_async(client);

    call_revoke(*state, NAME);
    assert_int_equal(pawl_verify(lock, AWAIT_MS, NULL), PAWL_ELOST);

    assert_loss_is_reported(client, lock);
    pawl_close(client);
}

/* Guarantees: all-1 */
static void test_breaking_own_lock_is_reported_everywhere(void **state) {
    pawl_client *client = open_client(*state);
    pawl_lock *lock = acquire_async(client);

    assert_true(break_lock(client, NAME));

    assert_loss_is_reported(client, lock);
    pawl_close(client);
}

static void test_async_release_reports_unnoticed_loss(void **state) {
    pawl_client *client = open_client(*state);
    pawl_lock *lock = acquire_async(client);

    call_revoke(*state, NAME);
    assert_int_equal(pawl_release_async(lock, NULL), PAWL_OK);
    pawl_event event = call_next_event(client, AWAIT_MS);
    if (event.type == PAWL_EVENT_LOST) event = call_next_event(client, AWAIT_MS);
    assert_int_equal(event.type, PAWL_EVENT_RELEASED);
    assert_int_equal(event.code, PAWL_ELOST);

    pawl_lock_unref(lock);
    pawl_close(client);
}

#define assert_lost(call, expected)                                                                \
    do {                                                                                           \
        pawl_error error = PAWL_ERROR_INIT;                                                        \
        assert_int_equal(call, PAWL_ELOST);                                                        \
        assert_int_equal(error.reason, expected);                                                  \
    } while (0)

static void test_every_call_reports_the_reason_for_a_loss(void **state) {
    static const char *const also[] = {"second"};
    pawl_client *client = open_client(*state);

    for (int kind = 0; kind < 3; kind++) {
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        options.max_hold_ms = 1;
        options.also = also;
        options.n_also = kind == 1;
        options.slots = kind == 2 ? 2 : 0;
        pawl_lock *lock = call_expect_acquire(client, NAME, options, PAWL_OK);
        int reason = PAWL_LOST_MAX_HOLD;

        assert_int_equal(call_expect_events(client, 1, PAWL_EVENT_LOST, PAWL_ELOST).reason, reason);
        assert_lost(pawl_explain(lock, &error), reason);
        assert_lost(pawl_verify(lock, AWAIT_MS, &error), reason);
        assert_int_equal(pawl_verify_async(lock, AWAIT_MS, NULL), PAWL_OK);
        assert_int_equal(call_expect_events(client, 1, PAWL_EVENT_VERIFIED, PAWL_ELOST).reason,
                         reason);
        assert_int_equal(pawl_release_async(lock, NULL), PAWL_OK);
        assert_int_equal(call_expect_events(client, 1, PAWL_EVENT_RELEASED, PAWL_ELOST).reason,
                         reason);
        assert_lost(pawl_release(lock, AWAIT_MS, &error), reason);
    }

    pawl_lock *released = pawl_lock_ref(call_acquire(client, "released", AWAIT_MS));
    pawl_lock *closed = call_acquire(client, "closed", AWAIT_MS);
    assert_int_equal(pawl_explain(released, NULL), PAWL_OK);
    call_release(released);
    assert_lost(pawl_explain(released, &error), -1);
    pawl_lock_unref(released);
    pawl_shutdown(client);
    assert_lost(pawl_explain(closed, &error), PAWL_LOST_CLOSED);
    pawl_close(client);
}

/* The application makes no call that contacts the service. */
static void check_idle_holder_notices_revocation(struct suite *suite, bool shared) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = SHORT_TTL_MS;
    pawl_client *client = call_open_with(suite, &options);
    pawl_acquire_options acquire = PAWL_ACQUIRE_INIT;
    acquire.shared = shared;
    pawl_lock *lock = call_expect_acquire(client, NAME, acquire, PAWL_OK);

    call_revoke(suite, NAME);
    assert_true(call_readable(pawl_lost_fd(lock), AWAIT_MS));
    pawl_close(client);
}

static void test_idle_holder_notices_revocation(void **state) {
    check_idle_holder_notices_revocation(*state, false);
}

static void test_idle_reader_notices_revocation(void **state) {
    check_idle_holder_notices_revocation(*state, true);
}

const struct contract_case loss_cases[] = {
    CASE(test_loss_found_by_verify_is_reported_everywhere, ALWAYS),
    CASE(test_breaking_own_lock_is_reported_everywhere, BREAKABLE),
    CASE(test_async_release_reports_unnoticed_loss, ALWAYS),
    CASE(test_every_call_reports_the_reason_for_a_loss, ALWAYS),
    CASE(test_idle_holder_notices_revocation, ALWAYS),
    CASE(test_idle_reader_notices_revocation, SHARED),
    {0},
};
