/* Timeouts follow the round-trip time and the ttl. */
#include "core/rtt.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static void test_timeouts_exceed_a_slow_round_trip(void **state) {
    (void)state;
    struct rtt rtt = {0};
    for (int i = 0; i < 100; i++)
        rtt_record_reply(&rtt, i * 4 * NS_PER_S, (i + 1) * 4 * NS_PER_S);

    assert_true(rtt_stall_timeout_ns(&rtt, 60000) >= 8 * NS_PER_S);
    assert_true(rtt_connect_timeout_ns(&rtt) >= 16 * NS_PER_S);
    assert_true(rtt_hedge_delay_ns(&rtt, 30 * NS_PER_S) > 4 * NS_PER_S);
}

static void test_hedge_leaves_time_before_the_deadline(void **state) {
    (void)state;
    struct rtt rtt = {0};
    rtt_record_reply(&rtt, 0, 10 * NS_PER_S);
    assert_int_equal(rtt_hedge_delay_ns(&rtt, NS_PER_S), NS_PER_S / 4);
}

static void test_stall_timeout_doubles_until_a_reply_arrives(void **state) {
    (void)state;
    struct rtt rtt = {0};
    int64_t initial_ns = rtt_stall_timeout_ns(&rtt, 15000);
    assert_true(initial_ns < REQUEST_TIMEOUT_MS * NS_PER_MS);

    rtt_record_timeout(&rtt);
    assert_int_equal(rtt_stall_timeout_ns(&rtt, 15000), 2 * initial_ns);
    rtt_record_reply(&rtt, 0, NS_PER_MS);
    assert_int_equal(rtt_stall_timeout_ns(&rtt, 15000), initial_ns);
}

static void test_first_reply_replaces_the_connect_time(void **state) {
    (void)state;
    struct rtt rtt = {0};
    rtt_record_connect(&rtt, 4 * NS_PER_S);
    assert_true(rtt_timeout_ns(&rtt, 1000) > 4 * NS_PER_S);

    rtt_record_reply(&rtt, 0, NS_PER_MS);
    assert_int_equal(rtt_timeout_ns(&rtt, 1000), NS_PER_S);
}

static void test_pause_during_a_request_does_not_stretch_timeouts(void **state) {
    (void)state;
    struct rtt rtt = {0};
    rtt_record_reply(&rtt, 0, NS_PER_MS);
    rtt_record_reply(&rtt, NS_PER_S, 20 * NS_PER_S);
    assert_true(rtt_stall_timeout_ns(&rtt, 15000) < REQUEST_TIMEOUT_MS * NS_PER_MS);
}

static void test_pause_with_many_calls_in_flight_keeps_timeouts_short(void **state) {
    (void)state;
    struct rtt rtt = {0};
    rtt_record_reply(&rtt, 0, NS_PER_MS);

    for (int i = 0; i < 100; i++) {
        rtt_record_reply(&rtt, NS_PER_S, 20 * NS_PER_S);
        assert_true(rtt_timeout_ns(&rtt, REQUEST_TIMEOUT_MS) < 6 * NS_PER_S);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_pause_with_many_calls_in_flight_keeps_timeouts_short),
        cmocka_unit_test(test_timeouts_exceed_a_slow_round_trip),
        cmocka_unit_test(test_pause_during_a_request_does_not_stretch_timeouts),
        cmocka_unit_test(test_hedge_leaves_time_before_the_deadline),
        cmocka_unit_test(test_stall_timeout_doubles_until_a_reply_arrives),
        cmocka_unit_test(test_first_reply_replaces_the_connect_time),
    };
    return cmocka_run_group_tests_name("rtt", tests, NULL, NULL);
}
