#include "base/utf8.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <cmocka.h>

static void test_decodes_a_multibyte_character(void **state) {
    (void)state;
    uint32_t code;
    assert_int_equal(utf8_next("\xF0\x9F\x94\x92", &code), 4);
    assert_int_equal(code, 0x1F512);
}

static void test_rejects_malformed_text(void **state) {
    (void)state;
    assert_false(utf8_is_valid("\xC3\xA9", 1));         /* truncated */
    assert_false(utf8_is_valid("\xC1\x81", 2));         /* overlong */
    assert_false(utf8_is_valid("\xED\xA0\x80", 3));     /* surrogate */
    assert_false(utf8_is_valid("\xF4\x90\x80\x80", 4)); /* too large */
    assert_false(utf8_is_valid("", 1));                 /* NUL */
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_decodes_a_multibyte_character),
        cmocka_unit_test(test_rejects_malformed_text),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
