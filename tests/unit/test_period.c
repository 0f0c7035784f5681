#include "base/period.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

#define HOUR_MS INT64_C(3600000)
#define DAY_MS (24 * HOUR_MS)
#define NEW_YEAR_NOON_MS INT64_C(1767268800000) /* 2026-01-01T12:00:00Z */

static void test_length_must_divide_a_day(void **state) {
    (void)state;
    assert_true(period_is_valid_length(1000));
    assert_true(period_is_valid_length(DAY_MS));

    const int64_t invalid[] = {0, -HOUR_MS, 500, 7 * HOUR_MS, 2 * DAY_MS};
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++)
        assert_false(period_is_valid_length(invalid[i]));
}

static void test_only_a_day_follows_the_time_zone(void **state) {
    (void)state;
    setenv("TZ", "NST3:30", 1);
    assert_string_equal(period_containing(NEW_YEAR_NOON_MS, DAY_MS).id,
                        "2026-01-01T00:00:00-03:30");
    assert_string_equal(period_containing(NEW_YEAR_NOON_MS, HOUR_MS).id, "2026-01-01T12:00:00Z");
    assert_string_equal(period_containing(NEW_YEAR_NOON_MS - 1, HOUR_MS).id,
                        "2026-01-01T11:00:00Z");
}

static void check_year(const char *zone) {
    int irregular_days = 0;
    setenv("TZ", zone, 1);
    int64_t first_ms = period_containing(NEW_YEAR_NOON_MS, DAY_MS).start_ms;
    int64_t start_ms = first_ms;

    for (int i = 0; i < 365; i++) {
        pawl_period day = period_containing(start_ms, DAY_MS);
        assert_int_equal(day.start_ms, start_ms);
        assert_string_equal(period_containing(day.end_ms - 1, DAY_MS).id, day.id);
        irregular_days += day.end_ms - day.start_ms != DAY_MS;
        start_ms = day.end_ms;
    }

    assert_int_equal(irregular_days, 2);
    assert_int_equal(start_ms - first_ms, 365 * DAY_MS);
}

static void test_days_follow_daylight_saving_time(void **state) {
    (void)state;
    check_year("CET-1CEST,M3.5.0,M10.5.0/3");
    check_year("CST5CDT,M3.2.0/0,M11.1.0/1"); /* midnight is skipped and repeated */
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_length_must_divide_a_day),
        cmocka_unit_test(test_only_a_day_follows_the_time_zone),
        cmocka_unit_test(test_days_follow_daylight_saving_time),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
