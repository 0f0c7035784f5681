#include "base/percent.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <cmocka.h>

static void test_round_trip(void **state) {
    (void)state;
    char text[16] = "";
    size_t length = percent_encode(text, "a/%\n", 4, "/");
    assert_string_equal(text, "a%2F%25%0A");
    assert_true(percent_decode(text, 5, text, length, PERCENT_UPPER_CASE));
    assert_string_equal(text, "a/%\n");
}

static void test_rejects_bad_escapes_and_overflow(void **state) {
    (void)state;
    char out[3];
    assert_false(percent_decode(out, sizeof out, "%2", 2, PERCENT_UPPER_CASE));
    assert_false(percent_decode(out, sizeof out, "%00", 3, PERCENT_UPPER_CASE));
    assert_false(percent_decode(out, sizeof out, "%2f", 3, PERCENT_UPPER_CASE));
    assert_false(percent_decode(out, sizeof out, "abc", 3, PERCENT_UPPER_CASE));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_round_trip),
        cmocka_unit_test(test_rejects_bad_escapes_and_overflow),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
