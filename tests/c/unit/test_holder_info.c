/* Tests of encoding, parsing and displaying holder info. */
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

static void test_own_process_info_round_trips(void **data) {
    (void)data;
    char text[HOLDER_INFO_SIZE];
    char host[65] = "";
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

static void test_labels_are_kept_whole_or_refused(void **data) {
    (void)data;
    char label[2001];
    static const char *const units[] = {"x", "%", "\xc3\xa4", "\xe2\x82\xac", "\xf0\x9f\x94\x92"};

    for (size_t i = 0; i < sizeof units / sizeof *units; i++) {
        for (strcpy(label, units[i]); holder_info_check_label(label, NULL) == PAWL_OK;
             strcat(label, units[i])) {
            char text[HOLDER_INFO_SIZE];
            holder_info_encode(label, 0, text);
            assert_true(strlen(text) < HOLDER_INFO_SIZE);

            struct holder_info holder_info;
            pawl_entry entry = {.size = sizeof entry};
            holder_info_parse(text, &holder_info, &entry);
            assert_int_equal(entry.pid, getpid());
            assert_string_equal(entry.label, label);
            holder_info_free(&holder_info);
        }
        assert_true(strlen(label) > (i == 0 ? 200 : 66));
    }
}

static void test_malformed_info_is_shown_as_another_program(void **data) {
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
        char description[64];
        holder_info_describe(texts[i], description, sizeof description);
        assert_string_equal(description, "another program");
    }
}

static void test_description_shows_the_known_fields(void **data) {
    (void)data;
    char description[128];
    holder_info_describe("host=web1&pid=4711&user=ana&command=backup&label=x", description,
                         sizeof description);
    assert_string_equal(description, "backup (pid 4711, ana@web1)");

    holder_info_describe("host=web1&pid=4711&command=backup", description, sizeof description);
    assert_string_equal(description, "backup (pid 4711, web1)");
    holder_info_describe("pid=4711", description, sizeof description);
    assert_string_equal(description, "a program (pid 4711)");

    holder_info_describe("host=web1&pid=4711&user=ana&command=backup", description, 10);
    assert_string_equal(description, "backup (p");
}

static void test_description_replaces_control_characters(void **data) {
    (void)data;
    char description[256];
    holder_info_describe("host=%1b%5b2J%07&pid=1&user=%c2%9b31m%7f&command=a%0db%0a", description,
                         sizeof description);

    for (const char *cursor = description; *cursor; cursor++) {
        unsigned char byte = (unsigned char)*cursor;
        if (byte < 32 || byte == 127 || (byte == 0xC2 && (unsigned char)cursor[1] < 0xA0))
            fail_msg("the description contains the control byte %02x", byte);
    }

    assert_non_null(strstr(description, "pid 1"));
    holder_info_describe("command=%e2%80%aexcod.%e2%81%a6&pid=1&host=%9b%ff", description,
                         sizeof description);
    assert_string_equal(description, "???xcod.??? (pid 1, ?\?)");

    holder_info_describe("command=B%c3%a4ckup&pid=1&host=h", description, sizeof description);
    assert_string_equal(description, "B\xc3\xa4"
                                     "ckup (pid 1, h)");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_own_process_info_round_trips),
        cmocka_unit_test(test_labels_are_kept_whole_or_refused),
        cmocka_unit_test(test_malformed_info_is_shown_as_another_program),
        cmocka_unit_test(test_description_shows_the_known_fields),
        cmocka_unit_test(test_description_replaces_control_characters),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
