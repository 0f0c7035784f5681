/* Tests of random bytes, random ranges and hexadecimal encoding. */
#include "os/random.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <string.h>
#include <cmocka.h>

static void test_bytes_fill_the_whole_buffer(void **data) {
    (void)data;
    unsigned char first[300];
    unsigned char second[300];
    unsigned char none[1] = {7};
    memset(first, 0, sizeof first);
    random_bytes(first, sizeof first);
    random_bytes(second, sizeof second);
    assert_memory_not_equal(first, second, sizeof first);

    bool tail_filled = false; /* getrandom may stop after 256 bytes */
    for (size_t i = 256; i < sizeof first; i++)
        tail_filled |= first[i] != 0;
    assert_true(tail_filled);

    random_bytes(none, 0);
    assert_int_equal(none[0], 7);
}

static void test_range_is_inclusive_and_uniform(void **data) {
    (void)data;
    int counts[5] = {0};
    for (int i = 0; i < 5000; i++) {
        int64_t n = random_between(-2, 2);
        assert_true(n >= -2 && n <= 2);
        counts[n + 2]++;
    }

    /* The expected count is 1000, with a standard deviation of 28. */
    for (int i = 0; i < 5; i++)
        assert_true(counts[i] > 700 && counts[i] < 1300);
    assert_int_equal(random_between(9, 9), 9);
    assert_int_equal(random_between(9, 3), 9);

    for (int i = 0; i < 100; i++)
        assert_true(random_between(0, INT64_MAX) >= 0);
}

static void test_hex_uses_two_lowercase_digits_per_byte(void **data) {
    (void)data;
    char text[7];
    hex_encode((const unsigned char[]){0x00, 0xff, 0xa5}, 3, text);
    assert_string_equal(text, "00ffa5");
    hex_encode(NULL, 0, text);
    assert_string_equal(text, "");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_bytes_fill_the_whole_buffer),
        cmocka_unit_test(test_range_is_inclusive_and_uniform),
        cmocka_unit_test(test_hex_uses_two_lowercase_digits_per_byte),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
