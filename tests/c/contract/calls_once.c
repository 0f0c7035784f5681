/* Once per period. */
#include "pawl_private.h"
#include "tests/c/contract/calls.h"
#include "tests/c/lib/timing.h"
#include <string.h>

#define HOUR_MS INT64_C(3600000)

/* Skips the test on a backend that cannot store the record. */
static pawl_client *open_with_period(void **state, pawl_period *ret) {
    pawl_client *client = call_open(*state);
    pawl_error error = PAWL_ERROR_INIT;
    *ret = (pawl_period)PAWL_PERIOD_INIT;
    if (pawl_once_period(client, HOUR_MS, 0, ret, &error) == PAWL_OK) return client;

    assert_int_equal(error.code, PAWL_EUNSUPPORTED);
    const struct suite *suite = *state;
    assert_true(!suite->backend->admin || !suite->backend->admin->update_period);
    pawl_close(client);
    skip_unless(false, "does not apply to a backend that refuses periods");
    return NULL;
}

static pawl_period shift(pawl_period period, int hours) {
    period.now_ms += hours * HOUR_MS;
    period.start_ms += hours * HOUR_MS;
    period.end_ms += hours * HOUR_MS;
    return period;
}

static bool is_done(pawl_lock *lock, pawl_period period) {
    pawl_error error = PAWL_ERROR_INIT;
    int done = 0;
    if (pawl_once_check(lock, &period, AWAIT_MS, &done, &error)) fail_msg("%s", error.message);
    return done;
}

static int commit(pawl_lock *lock, pawl_period period) {
    return pawl_once_commit(lock, &period, AWAIT_MS, NULL);
}

static void test_once_record_only_advances(void **state) {
    pawl_period period;
    pawl_client *client = open_with_period(state, &period);
    char longest_name[513] = "";
    memset(longest_name, 'o', sizeof longest_name - 1);

    pawl_lock *lock = call_acquire(client, longest_name, AWAIT_MS);
    assert_false(is_done(lock, period));
    assert_false(is_done(lock, period));
    assert_int_equal(commit(lock, period), PAWL_OK);
    call_release(lock);

    lock = call_acquire(client, longest_name, AWAIT_MS);
    assert_int_equal(commit(lock, shift(period, -1)), PAWL_OK);
    assert_true(is_done(lock, period));
    assert_false(is_done(lock, shift(period, 1)));

    /* Only the command objects to a second start in a finished period. */
    int done;
    pawl_period again = period;
    again.now_ms =
        period.now_ms - period.start_ms < HOUR_MS / 2 ? period.end_ms - 1 : period.start_ms;
    assert_true(is_done(lock, again));
    assert_int_equal(pawl_once_check_schedule(lock, &again, AWAIT_MS, &done, NULL), PAWL_ESKIPPED);

    pawl_period earlier = shift(period, -5);
    assert_int_equal(pawl_once_check(lock, &earlier, AWAIT_MS, &done, NULL), PAWL_ESKIPPED);

    assert_int_equal(commit(lock, shift(period, 5)), PAWL_OK);
    assert_int_equal(pawl_once_check(lock, &period, AWAIT_MS, &done, NULL), PAWL_EUNSAFE);
    assert_int_equal(pawl_once_clear(lock, &period, AWAIT_MS, NULL), PAWL_OK);
    assert_false(is_done(lock, period));
    pawl_close(client);
}

static void test_once_refuses_the_commit_of_an_earlier_holder(void **state) {
    pawl_period period;
    pawl_client *client = open_with_period(state, &period);
    pawl_client *other = call_open(*state);
    pawl_lock *earlier = call_acquire(client, "once-stale", AWAIT_MS);
    assert_false(is_done(earlier, period));

    call_revoke(*state, "once-stale");
    pawl_lock *later = call_acquire(other, "once-stale", AWAIT_MS);
    assert_false(is_done(later, period));
    assert_int_equal(commit(earlier, period), PAWL_ELOST);
    assert_false(is_done(later, period));

    pawl_close(client);
    pawl_close(other);
}

static void test_once_needs_a_single_holder_and_a_valid_period(void **state) {
    pawl_period period;
    pawl_client *client = open_with_period(state, &period);
    assert_int_equal(pawl_once_period(client, 7 * HOUR_MS, 0, &period, NULL), PAWL_EINVALID);

    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.slots = 2;
    pawl_lock *lock = call_expect_acquire(client, "once-slot", options, PAWL_OK);
    assert_int_equal(commit(lock, period), PAWL_EINVALID);

    if (((struct suite *)*state)->backend->caps.shared) {
        options.slots = 0;
        options.shared = 1;
        lock = call_expect_acquire(client, "once-shared", options, PAWL_OK);
        assert_int_equal(commit(lock, period), PAWL_EINVALID);
    }

    lock = call_acquire(client, "once-plain", AWAIT_MS);
    assert_int_equal(pawl_once_commit(lock, NULL, AWAIT_MS, NULL), PAWL_EINVALID);
    pawl_shutdown(client);
    assert_int_equal(commit(lock, period), PAWL_ELOST);
    pawl_close(client);
}

const struct contract_case once_cases[] = {
    CASE(test_once_record_only_advances, ALWAYS),
    CASE(test_once_refuses_the_commit_of_an_earlier_holder, ALWAYS),
    CASE(test_once_needs_a_single_holder_and_a_valid_period, ALWAYS),
    {0},
};
