/* Tests how a lease is divided between renewal retries and the job's shutdown. */
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static struct run run;

static void set_ttl(int64_t ttl_ms) {
    run = (struct run){0};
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

static void test_times_are_those_of_the_documented_example(void **state) {
    (void)state;
    set_ttl(15000);
    int64_t safe_ns = (15000 - run.margin_ms) * NS_PER_MS;
    assert_int_equal(deadlines_shutdown_ns(&run, safe_ns), 12748 * NS_PER_MS);
    assert_int_equal(deadlines_frontend_term_ns(&run, safe_ns), 12798 * NS_PER_MS);
    assert_int_equal(deadlines_kill_ns(&run, safe_ns, 0), 14748 * NS_PER_MS);
    assert_int_equal(deadlines_frontend_kill_ns(&run, safe_ns, 0), 14798 * NS_PER_MS);
    assert_int_equal(safe_ns, 14848 * NS_PER_MS);
    assert_int_equal(deadlines_shutdown_ns(&run, INT64_MAX), INT64_MAX);
}

static void test_polling_speeds_up_when_a_renewal_is_late(void **state) {
    (void)state;
    set_ttl(12000);
    assert_int_equal(deadlines_poll_ms(&run, 6001 * NS_PER_MS), 2000);
    assert_int_equal(deadlines_poll_ms(&run, 6000 * NS_PER_MS), 500);
}

static void test_grace_is_applied_or_refused(void **state) {
    (void)state;
    const struct {
        const char *url;
        int64_t grace_ms;
        bool kill_on_loss;
        int status;
    } cases[] = {
        {"redis://h", 0, false, 0},
        {"redis://h", 7248, false, 0},
        {"redis://h", 7249, false, EXIT_REFUSED},
        {"redis://h", 60000, true, 0},
        {"file:dir", 60000, false, 0},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        set_ttl(15000);
        run.options.common.url = cases[i].url;
        run.options.grace_ms = cases[i].grace_ms;
        run.options.kill_on_loss = cases[i].kill_on_loss;
        assert_int_equal(deadlines_init(&run), cases[i].status);
        if (cases[i].status) continue;

        int64_t grace_ns = deadlines_kill_ns(&run, 0, 0) - deadlines_shutdown_ns(&run, 0);
        assert_int_equal(grace_ns, cases[i].kill_on_loss ? 0 : cases[i].grace_ms * NS_PER_MS);
        assert_int_equal(run.shutdown_ms, cases[i].grace_ms);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_short_ttl_leaves_time_for_slow_renewals),
        cmocka_unit_test(test_default_grace_grows_with_the_ttl),
        cmocka_unit_test(test_each_signal_comes_in_order_before_the_expiry),
        cmocka_unit_test(test_times_are_those_of_the_documented_example),
        cmocka_unit_test(test_polling_speeds_up_when_a_renewal_is_late),
        cmocka_unit_test(test_grace_is_applied_or_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
