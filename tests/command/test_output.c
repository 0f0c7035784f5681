/* Tests the parsing, formatting and escaping functions in cli/common. */
#include "cli/common/output.h"
#include "cli/common/suggestion.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <cmocka.h>

static void test_parse_duration_accepts_only_valid_syntax(void **state) {
    static const struct {
        const char *text;
        int64_t ms;
    } valid[] = {{"250ms", 250},
                 {"15s", 15000},
                 {"2m", 120000},
                 {"1h", 3600000},
                 {"1h30m", 5400000},
                 {"1d2h3m4s5ms", 93784005},
                 {"1m0.5s", 60500},
                 {"10", 10000},
                 {"1.5", 1500},
                 {".5", 500},
                 {"0", 0},
                 {"0.0001", 1},
                 {"1.0005s", 1001},
                 {"0.25m", 15000},
                 {"1.5ms", 2},
                 {"24h", 86400000},
                 {"1d", 86400000},
                 {"0000000000001", 1000},
                 {"1.00000000000000000000001", 1000}};
    static const char *const invalid[] = {"",
                                          " ",
                                          "s",
                                          "1 fortnight",
                                          "1w",
                                          "-1",
                                          "+1",
                                          "1e3",
                                          "inf",
                                          "nan",
                                          "0x10",
                                          "1.s",
                                          "1..2",
                                          "1 s",
                                          " 1",
                                          "1s ",
                                          "1h30",
                                          "1hm",
                                          "1h 30m",
                                          "1h-30m",
                                          "3000d3000d",
                                          "1,5",
                                          ".",
                                          "88000h",
                                          "9223372036854775807",
                                          "99999999999999999999999999",
                                          "1S",
                                          "1e9s",
                                          "292y"};
    (void)state;
    for (size_t i = 0; i < sizeof valid / sizeof *valid; i++) {
        int64_t ms = -1;
        if (!parse_duration(valid[i].text, &ms) || ms != valid[i].ms)
            fail_msg("'%s' was wrongly parsed as %lld ms", valid[i].text, (long long)ms);
    }
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
        int64_t ms = -7;
        if (parse_duration(invalid[i], &ms) || ms != -7)
            fail_msg("invalid duration '%s' was accepted or changed the result", invalid[i]);
    }
}

static void test_exit_codes_are_parsed_and_mapped(void **state) {
    (void)state;
    int code = -1;
    assert_true(parse_exit_code("0", &code) && code == 0);
    assert_true(parse_exit_code("255", &code) && code == 255);
    static const char *const invalid[] = {"", "256", "-1", "1x", "0000", "1 "};
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++)
        assert_false(parse_exit_code(invalid[i], &code));
    assert_int_equal(code, 255);
    assert_int_equal(exit_code(PAWL_OK), 0);
    assert_int_equal(exit_code(PAWL_EBUSY), 123);
    assert_int_equal(exit_code(PAWL_ETIMEOUT), 124);
    assert_int_equal(exit_code(PAWL_ECANCELLED), 125);
    assert_int_equal(exit_code(PAWL_ELOST), 122);
    assert_int_equal(exit_code(PAWL_EUNREACHABLE), 120);
    assert_int_equal(exit_code(PAWL_EDENIED), 125);
    assert_int_equal(exit_code(PAWL_EUNSAFE), 119);
    assert_int_equal(exit_code(PAWL_EINVALID), 125);
    assert_int_equal(exit_code(PAWL_EUNSUPPORTED), 119);
    assert_int_equal(exit_code(PAWL_EINTERNAL), 125);
}

static void assert_duration(int64_t ms, const char *expected) {
    char text[40];
    format_duration(ms, text, sizeof text);
    assert_string_equal(text, expected);
}

static void test_format_duration_uses_at_most_two_units(void **state) {
    (void)state;
    assert_duration(-5, "0 ms");
    assert_duration(0, "0 ms");
    assert_duration(999, "999 ms");
    assert_duration(1000, "1 s");
    assert_duration(3999, "3 s");
    assert_duration(252000, "4 min 12 s");
    assert_duration(240000, "4 min");
    assert_duration(7500000, "2 h 5 min");
    assert_duration(90000000, "1 d 1 h");
}

static void test_times_are_formatted_for_json_and_display(void **state) {
    (void)state;
    char text[40];
    format_time(1796043852343, text, sizeof text);
    assert_string_equal(text, "2026-11-30T13:04:12.343Z");
    setenv("TZ", "UTC", 1);
    tzset();
    format_clock(0, text, sizeof text);
    assert_string_equal(text, "1970-01-01 00:00:00");
    format_clock((int64_t)time(NULL) * 1000, text, sizeof text);
    assert_int_equal(strlen(text), strlen("14:01:07"));
}

static void assert_json(const char *text, const char *expected) {
    char *encoded = jsonl_encode(jsonl_string(text));
    assert_string_equal(encoded, expected);
    free(encoded);
}

static void test_json_escapes_controls_and_replaces_invalid_utf8(void **state) {
    (void)state;
    assert_json(NULL, "null");
    assert_json("", "\"\"");
    assert_json("a\"b\\c/d", "\"a\\\"b\\\\c/d\"");
    assert_json("\n\t\x01\x7F", "\"\\n\\t\\u0001\\u007f\"");
    assert_json("ä€😀", "\"ä€😀\"");
    assert_json("a\xFFz", "\"a\\ufffdz\"");
    assert_json("\xC0\x80", "\"\\ufffd\\ufffd\"");            /* overlong */
    assert_json("\xED\xA0\x80", "\"\\ufffd\\ufffd\\ufffd\""); /* a surrogate */
    assert_json("\xE2\x82", "\"\\ufffd\\ufffd\"");            /* truncated */
    assert_json("\xC2\x9B\u202E", "\"\\u009b\\u202e\"");
}

static void assert_escaped(const char *text, const char *expected) {
    char buffer[256];
    FILE *out = fmemopen(buffer, sizeof buffer, "w");
    print_escaped(out, text);
    fclose(out);
    assert_string_equal(buffer, expected);
}

static void test_text_escapes_terminal_controls(void **state) {
    (void)state;
    assert_escaped("a b ä€😀", "a b ä€😀");
    assert_escaped("\x1B[31m\n\x7F", "\\x1B[31m\\x0A\\x7F");
    assert_escaped("\xC2\x9B"
                   "31m",
                   "\\xC2\\x9B31m"); /* CSI in one character */
    /* Bidirectional controls and the paragraph separator are escaped too. */
    assert_escaped("\u202Etxt.\u2066x\u2029", "\\xE2\\x80\\xAEtxt.\\xE2\\x81\\xA6x\\xE2\\x80\\xA9");
    assert_escaped("\x9B\xFFz\xE2\x82", "\\x9B\\xFFz\\xE2\\x82");
}

static const char *suggest(const char *text) {
    static const char *const words[] = {"run", "hold", "release", "version", "conflict-exit-code"};
    struct suggestion suggestion = {.text = text};
    for (size_t i = 0; i < sizeof words / sizeof *words; i++)
        suggestion_consider(&suggestion, words[i]);
    return suggestion.word;
}

static void test_suggestion_finds_only_close_matches(void **state) {
    (void)state;
    assert_string_equal(suggest("runn"), "run");
    assert_string_equal(suggest("hodl"), "hold");
    assert_string_equal(suggest("relaese"), "release");
    assert_string_equal(suggest("conflict"), "conflict-exit-code");
    assert_null(suggest("x"));
    assert_null(suggest("fun-and-more-than-thirty-one-bytes-long"));
    assert_null(suggest(""));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_parse_duration_accepts_only_valid_syntax),
        cmocka_unit_test(test_exit_codes_are_parsed_and_mapped),
        cmocka_unit_test(test_format_duration_uses_at_most_two_units),
        cmocka_unit_test(test_times_are_formatted_for_json_and_display),
        cmocka_unit_test(test_json_escapes_controls_and_replaces_invalid_utf8),
        cmocka_unit_test(test_suggestion_finds_only_close_matches),
        cmocka_unit_test(test_text_escapes_terminal_controls),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
