/* The rules for retrying an acquisition and its cleanup. */
#include "core/attempt.h"
#include "os/clock.h"
#include "pawl.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct attempt start(int64_t wait_ms) {
    struct attempt attempt;
    attempt_init(&attempt, wait_ms, 0);
    attempt_activate(&attempt, 5 * NS_PER_S, 0);
    return attempt;
}

static void test_unlimited_wait_retries_only_after_a_reply(void **state) {
    (void)state;
    struct attempt attempt = start(PAWL_FOREVER);
    assert_true(attempt_retry_failure(&attempt, FAILURE_STALE_CONN, 1));
    assert_false(attempt_retry_failure(&attempt, FAILURE_REFUSED, 1));

    attempt = start(PAWL_FOREVER);
    assert_true(attempt_retry_busy(&attempt, 100, 1));
    for (int i = 0; i < 1000; i++)
        assert_true(attempt_retry_failure(&attempt, FAILURE_REFUSED, i * NS_PER_S));
}

static void test_limited_wait_retries_until_its_deadline(void **state) {
    (void)state;
    struct attempt attempt = start(10000);
    for (int i = 0; i < 20; i++)
        assert_true(attempt_retry_failure(&attempt, FAILURE_REFUSED, 9 * NS_PER_S));

    assert_true(attempt.retry_at_ns < attempt.deadline_ns);
    assert_false(attempt_retry_failure(&attempt, FAILURE_STALE_CONN, 10 * NS_PER_S));
}

static void test_backlog_extends_only_the_time_for_the_first_reply(void **state) {
    (void)state;
    struct attempt attempt = start(1000);
    attempt_extend(&attempt, 60 * NS_PER_S);
    assert_int_equal(attempt.deadline_ns, 60 * NS_PER_S);

    assert_true(attempt_retry_busy(&attempt, 100, 1));
    attempt_extend(&attempt, 60 * NS_PER_S);
    assert_int_equal(attempt.deadline_ns, NS_PER_S);
}

static void test_late_grants_are_limited(void **state) {
    (void)state;
    struct attempt attempt = start(PAWL_FOREVER);
    assert_true(attempt_retry_late_grant(&attempt, 1));
    assert_true(attempt_retry_late_grant(&attempt, 2));
    assert_false(attempt_retry_late_grant(&attempt, 3));
}

static void test_cleanup_continues_while_an_acquire_may_arrive(void **state) {
    (void)state;
    struct attempt attempt = start(0);
    attempt.in_flight_until_ns = NS_PER_S;
    attempt_start_cleanup(&attempt, 1);

    assert_true(attempt_retry_cleanup(&attempt, true, false, NS_PER_S - 1));
    assert_false(attempt_retry_cleanup(&attempt, true, false, NS_PER_S));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_unlimited_wait_retries_only_after_a_reply),
        cmocka_unit_test(test_limited_wait_retries_until_its_deadline),
        cmocka_unit_test(test_backlog_extends_only_the_time_for_the_first_reply),
        cmocka_unit_test(test_late_grants_are_limited),
        cmocka_unit_test(test_cleanup_continues_while_an_acquire_may_arrive),
    };
    return cmocka_run_group_tests_name("attempt", tests, NULL, NULL);
}
