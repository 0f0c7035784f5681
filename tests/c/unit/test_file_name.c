/* Tests the conversion between lock names and file names. */
#include "backends/file/name.h"
#include "os/posix/fs.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

static void test_names_round_trip(void **state) {
    (void)state;
    static const struct {
        const char *name;
        const char *file;
    } cases[] = {
        {"nightly", "nightly"},
        {"report.lock", "report.lock"},
        {"a b/c", "a%20b%2Fc"},
        {".", "%2E"},
        {"..", "%2E."},
        {"../x", "%2E.%2Fx"},
        {".pawl.tokens", "%2Epawl.tokens"},
        {"100%", "100%25"},
        {"a%2Fb", "a%252Fb"},
        {"\xc3\xa4", "%C3%A4"},
        {"-rf", "-rf"},
        {"%-", "%25-"},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        char file[NAME_FILE_SIZE], decoded[NAME_MAX_LOCK + 1];
        assert_true(name_encode(cases[i].name, strlen(cases[i].name), file));
        assert_string_equal(file, cases[i].file);
        assert_true(name_decode(file, decoded));
        assert_string_equal(decoded, cases[i].name);
        assert_false(name_is_short(file));
    }
}

static void test_decode_rejects_noncanonical_file_names(void **state) {
    (void)state;
    static const char *const files[] = {"a b", "%41", "%2f", "%2",   "%",       "%ZZ",
                                        ".x",  "",    "%00", "a%2E", "\xc3\xa4"};
    char decoded[NAME_MAX_LOCK + 1];
    for (size_t i = 0; i < sizeof files / sizeof *files; i++)
        if (name_decode(files[i], decoded))
            fail_msg("'%s' should be rejected, but was decoded as '%s'", files[i], decoded);
}

static void test_encode_rejects_invalid_names(void **state) {
    (void)state;
    char name[NAME_MAX_LOCK + 2], file[NAME_FILE_SIZE];
    memset(name, 'n', sizeof name);
    assert_false(name_encode(name, 0, file));
    assert_false(name_encode(name, NAME_MAX_LOCK + 1, file));
    assert_false(name_encode("a\0b", 3, file));
}

/* Covers lengths on both sides of the limit, with escaped and unescaped bytes. */
static void test_long_names_are_shortened_and_stay_distinct(void **state) {
    (void)state;
    char name[NAME_MAX_LOCK + 1], file[NAME_FILE_SIZE], other[NAME_FILE_SIZE],
        decoded[NAME_MAX_LOCK + 1];

    for (size_t length = 60; length <= NAME_MAX_LOCK; length++)
        for (int escaped = 0; escaped < 2; escaped++) {
            size_t encoded_length = length * (escaped ? 3 : 1);
            memset(name, escaped ? '/' : 'n', length);
            name[length] = 0;
            assert_true(name_encode(name, length, file));
            assert_true(strlen(file) < NAME_FILE_SIZE && !strchr(file, '/'));
            assert_int_equal(name_is_short(file), encoded_length >= NAME_FILE_SIZE);
            assert_int_equal(name_decode(file, decoded), encoded_length < NAME_FILE_SIZE);
            name[length - 1] = 'm';
            assert_true(name_encode(name, length, other));
            assert_string_not_equal(file, other);
        }
    memset(name, 'n', 300);
    assert_true(name_encode(name, 300, file));

    /* printf 'n%.0s' $(seq 300) | sha256sum */
    assert_string_equal(file + 128,
                        "%-230b077491957fb486227d8d66cc84eb751bc5475cc5c41e99d9b1caf847732f");
}

static void test_names_stay_distinct_where_case_is_ignored(void **state) {
    (void)state;
    static const char *const names[] = {"job",   "Job",      "JOB",      "%4Aob",
                                        "%4aob", "\xc3\xa4", "\xc3\x84", "a\xcc\x88"};
    char files[sizeof names / sizeof *names][NAME_FILE_SIZE], decoded[NAME_MAX_LOCK + 1];
    struct fs_traits real = fs_traits;

    fs_traits.may_ignore_case = true;
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        assert_true(name_encode(names[i], strlen(names[i]), files[i]));
        assert_true(name_decode(files[i], decoded));
        assert_string_equal(decoded, names[i]);
        for (size_t j = 0; j < i; j++)
            assert_int_not_equal(strcasecmp(files[i], files[j]), 0);
    }
    fs_traits = real;
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_names_round_trip),
        cmocka_unit_test(test_decode_rejects_noncanonical_file_names),
        cmocka_unit_test(test_encode_rejects_invalid_names),
        cmocka_unit_test(test_long_names_are_shortened_and_stay_distinct),
        cmocka_unit_test(test_names_stay_distinct_where_case_is_ignored),
    };
    return cmocka_run_group_tests_name("file_name", tests, NULL, NULL);
}
