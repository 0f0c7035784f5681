/* Tests that tokens stay below 2^53 and keep increasing when the clock stops or goes backwards. */
#include "base/token.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>
#include <cmocka.h>

#define NOW INT64_C(1796043852343410)

static void test_reseed_starts_at_the_current_time(void **data) {
    (void)data;
    struct token_state counter = {0};
    token_reseed(&counter, NOW);
    assert_int_equal(counter.last, NOW);
    assert_int_equal(counter.since, NOW);
    assert_int_equal(token_grant(&counter, NOW), NOW + 1);
}

static void test_reseed_skips_ahead_when_the_clock_is_behind(void **data) {
    (void)data;
    struct token_state counter = {.since = NOW, .last = NOW + 5};
    token_reseed(&counter, NOW - 1000000);
    assert_int_equal(counter.last, NOW + 5 + TOKEN_RESEED_GAP);
    assert_int_equal(counter.since, counter.last);
    counter = (struct token_state){.since = 7, .last = 7};
    token_reseed(&counter, -NOW); /* a clock before 1970 */
    assert_int_equal(counter.last, 7 + TOKEN_RESEED_GAP);
}

static void test_grant_follows_the_clock(void **data) {
    (void)data;
    struct token_state counter = {.since = NOW, .last = NOW};
    uint64_t before = NOW;

    for (int64_t offset_us = 0; offset_us < 8000; offset_us += 7) {
        uint64_t token = token_grant(&counter, NOW + offset_us);
        assert_true(token > before);
        assert_int_equal(token, counter.last);
        before = token;
    }

    counter = (struct token_state){.since = NOW, .last = NOW};
    assert_int_equal(token_grant(&counter, NOW + 8000), NOW + 8000);
    assert_int_equal(token_grant(&counter, NOW + 8000), NOW + 8001);
    assert_int_equal(token_grant(&counter, NOW - 3600000000),
                     NOW + 8002); /* the clock was set back */
    assert_int_equal(counter.since, NOW);
}

static void test_grant_never_passes_the_clock(void **data) {
    (void)data;
    struct token_state counter = {.since = NOW, .last = NOW};
    for (int64_t hours = 1; hours < 100000; hours *= 3) {
        int64_t now = NOW + hours * 3600000000;
        assert_true(token_grant(&counter, now) <= (uint64_t)now);
    }
}

static void test_grant_fails_after_the_maximum_token(void **data) {
    (void)data;
    struct token_state counter = {.since = TOKEN_MAX - 2, .last = TOKEN_MAX - 2};
    assert_int_equal(token_grant(&counter, NOW), TOKEN_MAX - 1);
    assert_int_equal(token_grant(&counter, NOW), TOKEN_MAX);
    assert_int_equal(token_grant(&counter, NOW), 0);
    assert_int_equal(token_grant(&counter, INT64_MAX), 0);
    assert_int_equal(counter.last, TOKEN_MAX); /* unchanged */
}

static void test_advance_never_lowers_the_counter(void **data) {
    (void)data;
    struct token_state counter = {.since = NOW, .last = NOW};
    token_advance(&counter, NOW, NOW + TOKEN_RESEED_GAP + 77);
    assert_int_equal(counter.last, NOW + TOKEN_RESEED_GAP + 77);
    token_advance(&counter, NOW, 3);
    assert_int_equal(counter.last, NOW + 2 * TOKEN_RESEED_GAP + 77);
    assert_int_equal(counter.since, counter.last);
}

/* `pawl token advance` and `pawl init --floor` share this limit. */
static void test_advance_is_limited_to_ten_years_ahead(void **data) {
    (void)data;
    static const struct {
        int64_t to;
        const char *message; /* NULL if the value is valid */
    } rows[] = {{1, NULL},
                {NOW, NULL},
                {NOW + 3653 * TOKEN_DAY_US, NULL},
                {NOW + 3653 * TOKEN_DAY_US + 1, "is more than ten years ahead of this clock"},
                {TOKEN_MAX, "9007199254740991 is more than ten years ahead of this clock"},
                {TOKEN_MAX + 1, "a token must be a number from 1 to 9007199254740991"},
                {INT64_MAX, "a token must be a number from 1 to 9007199254740991"},
                {0, "a token must be a number from 1 to 9007199254740991"},
                {-1, "a token must be a number from 1 to 9007199254740991"},
                {INT64_MIN, "a token must be a number from 1 to 9007199254740991"}};

    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        pawl_error error = PAWL_ERROR_INIT;
        assert_int_equal(token_check_advance(rows[i].to, NOW, &error),
                         rows[i].message ? PAWL_EINVALID : PAWL_OK);
        if (rows[i].message) assert_non_null(strstr(error.message, rows[i].message));
    }

    assert_int_equal(token_advanced_value(NOW, NOW, 0), NOW);
    assert_int_equal(token_advanced_value(NOW, NOW - 1, 0), NOW + TOKEN_RESEED_GAP);
    assert_int_equal(token_advanced_value(5, NOW, 0), NOW);
    assert_int_equal(token_advanced_value(5, NOW, NOW + 1), NOW + 1);

    /* a clock before 1970 */
    assert_int_equal(token_advanced_value(5, -NOW, 0), 5 + TOKEN_RESEED_GAP);
}

static void test_parse_accepts_only_decimals_in_range(void **data) {
    (void)data;
    static const char *const invalid[] = {"",
                                          "0",
                                          "00",
                                          "-1",
                                          "+1",
                                          " 1",
                                          "1 ",
                                          "1.0",
                                          "0x10",
                                          "1e3",
                                          "9007199254740992",
                                          "99999999999999999999999999",
                                          "18446744073709551617",
                                          "\xd9\xa1"};
    uint64_t n = 42;

    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
        assert_false(token_parse(invalid[i], &n));
        assert_int_equal(n, 42);
    }

    assert_true(token_parse("1", &n));
    assert_int_equal(n, 1);
    assert_true(token_parse("9007199254740991", &n));
    assert_int_equal(n, TOKEN_MAX);
    assert_true(token_parse("007", &n));
    assert_int_equal(n, 7);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_reseed_starts_at_the_current_time),
        cmocka_unit_test(test_reseed_skips_ahead_when_the_clock_is_behind),
        cmocka_unit_test(test_grant_follows_the_clock),
        cmocka_unit_test(test_grant_never_passes_the_clock),
        cmocka_unit_test(test_grant_fails_after_the_maximum_token),
        cmocka_unit_test(test_advance_never_lowers_the_counter),
        cmocka_unit_test(test_advance_is_limited_to_ten_years_ahead),
        cmocka_unit_test(test_parse_accepts_only_decimals_in_range),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
