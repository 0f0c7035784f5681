/* What a holder says of itself: always short, always the form, never able to speak to a terminal.
 */
#include "base/holder_info.h"
#include "base/url.h"
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <cmocka.h>

static void test_self(void **data) {
    (void)data;
    char text[HOLDER_INFO_SIZE], host[65] = "";
    struct holder_info holder_info;
    pawl_entry entry = {.size = sizeof entry};
    holder_info_encode("nightly run, 100 %", 0, text);
    holder_info_parse(text, &holder_info, &entry);
    gethostname(host, 64);
    assert_string_equal(entry.host, host);
    assert_int_equal(entry.pid, getpid());
    assert_string_equal(entry.command, program_invocation_short_name);
    assert_string_equal(entry.label, "nightly run, 100 %");
    assert_null(strchr(text, ' '));
    holder_info_free(&holder_info);
    entry.label = NULL;
    holder_info_encode(NULL, 0, text);
    holder_info_parse(text, &holder_info, &entry);
    assert_null(entry.label);
    holder_info_free(&holder_info);
}

static void test_long_labels_are_cut_at_a_character(void **data) {
    (void)data;
    char label[2001];
    static const char *const units[] = {"x", "%", "\xc3\xa4", "\xe2\x82\xac", "\xf0\x9f\x94\x92"};
    for (size_t u = 0; u < sizeof units / sizeof *units; u++) {
        size_t unit = strlen(units[u]), n = 0;
        for (; n + unit < sizeof label; n += unit)
            memcpy(label + n, units[u], unit);
        label[n] = 0;
        char text[HOLDER_INFO_SIZE];
        struct holder_info holder_info;
        pawl_entry entry = {.size = sizeof entry};
        holder_info_encode(label, 0, text);
        assert_true(strlen(text) < HOLDER_INFO_SIZE);
        holder_info_parse(text, &holder_info, &entry);
        assert_int_equal(entry.pid, getpid());
        assert_non_null(entry.label);
        assert_true(strlen(entry.label) > 0 && strlen(entry.label) <= 64);
        assert_int_equal(strlen(entry.label) % unit, 0);
        assert_memory_equal(entry.label, label, strlen(entry.label));
        holder_info_free(&holder_info);
    }
}

static void test_foreign_text(void **data) {
    (void)data;
    static const char *const texts[] = {
        "",           "some value of redlock", "a=b&", "%", "&&", "host", "pid=x",
        "5f3c:9=%00", "host=a&host=b"};
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
        struct holder_info holder_info;
        pawl_entry entry = {.size = sizeof entry};
        holder_info_parse(texts[i], &holder_info, &entry);
        assert_null(entry.command);
        assert_int_equal(entry.pid, 0);
        holder_info_free(&holder_info);
        char said[64];
        holder_info_describe(texts[i], said, sizeof said);
        assert_string_equal(said, "another program");
    }
}

static void test_describe(void **data) {
    (void)data;
    char said[128];
    holder_info_describe("host=web1&pid=4711&user=ana&command=backup&label=x", said, sizeof said);
    assert_string_equal(said, "backup (pid 4711, ana@web1)");
    holder_info_describe("host=web1&pid=4711&command=backup", said, sizeof said);
    assert_string_equal(said, "backup (pid 4711, web1)");
    holder_info_describe("pid=4711", said, sizeof said);
    assert_string_equal(said, "a program (pid 4711, ?)");
    holder_info_describe("host=web1&pid=4711&user=ana&command=backup", said, 10);
    assert_string_equal(said, "backup (p");
}

static void test_describe_cannot_speak_to_a_terminal(void **data) {
    (void)data;
    char said[256];
    holder_info_describe("host=%1b%5b2J%07&pid=1&user=%c2%9b31m%7f&command=a%0db%0a", said,
                         sizeof said);
    for (const char *p = said; *p; p++) {
        unsigned char c = (unsigned char)*p;
        if (c < 32 || c == 127 || (c == 0xC2 && (unsigned char)p[1] < 0xA0))
            fail_msg("byte %02x is shown", c);
    }
    assert_non_null(strstr(said, "pid 1"));
    holder_info_describe("command=%e2%80%aexcod.%e2%81%a6&pid=1&host=%9b%ff", said, sizeof said);
    assert_string_equal(said, "???xcod.??? (pid 1, ?\?)");
    holder_info_describe("command=B%c3%a4ckup&pid=1&host=h", said, sizeof said);
    assert_string_equal(said, "B\xc3\xa4"
                              "ckup (pid 1, h)");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_self),
        cmocka_unit_test(test_long_labels_are_cut_at_a_character),
        cmocka_unit_test(test_foreign_text),
        cmocka_unit_test(test_describe),
        cmocka_unit_test(test_describe_cannot_speak_to_a_terminal),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
