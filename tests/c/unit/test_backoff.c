#include "base/backoff.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <cmocka.h>

static void test_delay_doubles_up_to_the_limit(void **state) {
    (void)state;
    assert_int_equal(backoff_next(0, 10, 25), 10);
    assert_int_equal(backoff_next(12, 10, 25), 24);
    assert_int_equal(backoff_next(13, 10, 25), 25);
    assert_int_equal(backoff_next(25, 10, 25), 25);
}

static void test_jitter_stays_in_the_upper_half(void **state) {
    (void)state;
    for (int i = 0; i < 100; i++)
        assert_in_range(backoff_jitter(10), 5, 10);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_delay_doubles_up_to_the_limit),
        cmocka_unit_test(test_jitter_stays_in_the_upper_half),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
