/* Tests how a lease is divided between renewal retries and the job's shutdown. */
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static struct run run;

static void set_ttl(int64_t ttl_ms) {
    run.options.common.url = "redis://h";
    run.options.common.ttl_ms = ttl_ms;
    run.options.grace_ms = -1;
    assert_int_equal(deadlines_init(&run), 0);
}

/* Returns the time from the start of a renewal until the job gets SIGTERM. */
static int64_t renewal_window_ms(int64_t ttl_ms) {
    set_ttl(ttl_ms);
    int64_t safe_ns = (ttl_ms - run.margin_ms) * NS_PER_MS;
    return deadlines_shutdown_ns(&run, safe_ns) / NS_PER_MS - ttl_ms / 3;
}

static void test_short_ttl_leaves_time_for_slow_renewals(void **state) {
    (void)state;
    assert_true(renewal_window_ms(500) > 200);
    for (int ttl_ms = 1000; ttl_ms <= 15000; ttl_ms += 100)
        assert_true(renewal_window_ms(ttl_ms) > 450);
}

static void test_default_grace_grows_with_the_ttl(void **state) {
    (void)state;
    set_ttl(1000);
    assert_int_equal(run.grace_ms, 100);
    set_ttl(3000);
    assert_int_equal(run.grace_ms, 1000);
    set_ttl(15000);
    assert_int_equal(run.grace_ms, 2000);
}

/* Times count from the last confirmed renewal. */
static void test_each_signal_comes_in_order_before_the_expiry(void **state) {
    (void)state;
    for (int64_t ttl_ms = 100; ttl_ms <= 86400000; ttl_ms += ttl_ms / 7) {
        set_ttl(ttl_ms);
        int64_t safe_ns = (ttl_ms - run.margin_ms) * NS_PER_MS;
        const int64_t times[] = {
            ttl_ms / 3 * NS_PER_MS,
            deadlines_shutdown_ns(&run, safe_ns),
            deadlines_frontend_term_ns(&run, safe_ns),
            deadlines_kill_ns(&run, safe_ns, 0),
            deadlines_frontend_kill_ns(&run, safe_ns, 0),
            safe_ns,
            ttl_ms * NS_PER_MS,
        };
        for (size_t i = 1; i < sizeof times / sizeof *times; i++)
            assert_true(times[i - 1] < times[i]);

        assert_int_equal(deadlines_safe_ns(&run, times[1]), safe_ns);
        assert_int_equal(deadlines_kill_ns(&run, safe_ns, 7), times[3] - 7);
        assert_int_equal(deadlines_frontend_kill_ns(&run, safe_ns, 7), times[4] - 7);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_short_ttl_leaves_time_for_slow_renewals),
        cmocka_unit_test(test_default_grace_grows_with_the_ttl),
        cmocka_unit_test(test_each_signal_comes_in_order_before_the_expiry),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
