/* Tests how the default grace divides a lease between renewal retries and the job's shutdown. */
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

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_short_ttl_leaves_time_for_slow_renewals),
        cmocka_unit_test(test_default_grace_grows_with_the_ttl),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
