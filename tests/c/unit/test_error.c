/* Tests of formatting, truncating and copying a pawl_error. */
#include "base/error.h"
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>
#include <cmocka.h>

static void test_set_fills_fields_and_preserves_errno(void **data) {
    (void)data;
    pawl_error error = PAWL_ERROR_INIT;
    errno = ENOENT;
    assert_int_equal(error_set(&error, PAWL_EBUSY, "h:1", "%s is %d", "x", 7), PAWL_EBUSY);
    assert_int_equal(errno, ENOENT);
    assert_int_equal(error.code, PAWL_EBUSY);
    assert_int_equal(error.sys_errno, 0); /* only error_errno records errno */
    assert_string_equal(error.node, "h:1");
    assert_string_equal(error.message, "x is 7");

    error_set(&error, PAWL_ELOST, NULL, "y");
    assert_string_equal(error.node, "");
    assert_int_equal(error_set(NULL, PAWL_ELOST, "n", "%d", 1), PAWL_ELOST);
    assert_int_equal(error_errno(NULL, PAWL_ELOST, "n", "%d", 1), PAWL_ELOST);
}

static void test_errno_description_is_appended(void **data) {
    (void)data;
    pawl_error error = PAWL_ERROR_INIT;
    errno = EACCES;
    assert_int_equal(error_errno(&error, PAWL_EDENIED, "/srv", "cannot open %s", "/srv"),
                     PAWL_EDENIED);
    assert_string_equal(error.message, "cannot open /srv: Permission denied");
    assert_int_equal(error.sys_errno, EACCES);
    assert_int_equal(errno, EACCES);
}

static void test_control_characters_are_replaced(void **data) {
    (void)data;
    pawl_error error = PAWL_ERROR_INIT;
    error_set(&error, PAWL_ESTALE, "a\rb", "by %s", "\033[2J\n \xC2\x9B \xD8\x9C \xFF é");
    assert_string_equal(error.message, "by ?[2J? ?? ?? ? é");
    assert_string_equal(error.node, "a?b");
}

static void test_long_text_is_truncated(void **data) {
    (void)data;
    struct {
        pawl_error error;
        char canary[16];
    } padded = {PAWL_ERROR_INIT, "untouched"};
    char long_text[2000];
    memset(long_text, 'x', sizeof long_text - 1);
    long_text[sizeof long_text - 1] = 0;
    errno = EIO;
    error_errno(&padded.error, PAWL_EINTERNAL, long_text, "%s", long_text);
    assert_int_equal(strlen(padded.error.message), sizeof padded.error.message - 1);
    assert_int_equal(strlen(padded.error.node), sizeof padded.error.node - 1);

    long_text[sizeof padded.error.message - 4] = 0; /* the errno description fits only partly */
    error_errno(&padded.error, PAWL_EINTERNAL, "", "%s", long_text);
    assert_int_equal(strlen(padded.error.message), sizeof padded.error.message - 1);
    assert_string_equal(padded.canary, "untouched");
}

static void test_smaller_struct_is_not_overrun(void **data) {
    (void)data;
    pawl_error shorter;
    size_t size = offsetof(pawl_error, message) + 8;
    memset(&shorter, '!', sizeof shorter);
    shorter.size = size;
    error_set(&shorter, PAWL_EINVALID, "node", "%s", "a long text");
    assert_int_equal(shorter.size, size);
    assert_string_equal(shorter.node, "node");

    /* Bytes past the declared size are unchanged. */
    assert_memory_equal(shorter.message, "a long t!!", 10);
}

static void test_copy_respects_both_struct_sizes(void **data) {
    (void)data;
    struct {
        pawl_error error;
        char newer_field[16];
    } big;
    pawl_error small = PAWL_ERROR_INIT;
    memset(&big, 0x5a, sizeof big);
    big.error.size = sizeof big;
    error_set(&small, PAWL_EDENIED, "n", "no");
    error_copy(&big.error, &small);
    assert_int_equal(big.error.size, sizeof big);
    assert_int_equal(big.error.code, PAWL_EDENIED);
    assert_string_equal(big.error.message, "no");
    assert_int_equal(big.newer_field[0], 0x5a); /* unknown fields are unchanged */
    error_set(&big.error, PAWL_EBUSY, "m", "yes");
    error_copy(&small, &big.error);
    assert_int_equal(small.size, sizeof small);
    assert_string_equal(small.message, "yes");

    error_copy(NULL, &small);
    error_copy(&small, &small);
    assert_string_equal(small.message, "yes");
}

static void test_every_code_has_a_distinct_description(void **data) {
    (void)data;
    for (int code = PAWL_OK; code <= PAWL_ETICKET; code++) {
        assert_string_not_equal(pawl_strerror(code), "unknown code");
        for (int other = PAWL_OK; other < code; other++)
            assert_string_not_equal(pawl_strerror(code), pawl_strerror(other));
    }

    assert_string_equal(pawl_strerror(PAWL_ESTALE), "stale token");
    assert_string_equal(pawl_strerror(PAWL_ENOTOKEN), "no token");
    assert_string_equal(pawl_strerror(PAWL_ENOTOKEN + 1), "unknown code");
    assert_string_equal(pawl_strerror(-1), "unknown code");
    assert_string_equal(pawl_strerror(PAWL_ETICKET + 1), "unknown code");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_set_fills_fields_and_preserves_errno),
        cmocka_unit_test(test_errno_description_is_appended),
        cmocka_unit_test(test_control_characters_are_replaced),
        cmocka_unit_test(test_long_text_is_truncated),
        cmocka_unit_test(test_smaller_struct_is_not_overrun),
        cmocka_unit_test(test_copy_respects_both_struct_sizes),
        cmocka_unit_test(test_every_code_has_a_distinct_description),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
