/* Tests the guard rules and the text format of records. */
#include "base/token.h"
#include "guard/record_codec.h"
#include "guard/store.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <cmocka.h>

#define NOW INT64_C(1796043852000000)
#define DAY ((int64_t)TOKEN_DAY_US)
enum { DEFAULT = PAWL_RULE_DEFAULT, GE = PAWL_RULE_GE, GT = PAWL_RULE_GT };
enum { SEAL = GUARD_SEAL, WRITE = GUARD_WRITE };

static const struct rule_case {
    const char *description;
    struct { /* rule DEFAULT means that there is no record */
        int rule;
        int64_t token;
        bool used;
    } stored;
    struct {
        int intent;
        int64_t token;
        int rule;
        bool accept_jump;
        const char *lock;
    } request;
    int result;

    /* The expected mark, if the request is accepted. */
    int64_t token;
    bool used;
} cases[] = {
    {"first write", {DEFAULT}, {WRITE, 5}, PAWL_OK, 5, true},
    {"first seal", {DEFAULT}, {SEAL, 5}, PAWL_OK, 5, false},
    {"no token", {GE, 5}, {WRITE, 0}, PAWL_GNOTOKEN},
    {"no token, no record", {DEFAULT}, {WRITE, 0}, PAWL_GNOTOKEN},
    {"write with a lower token", {GE, 5, true}, {WRITE, 4}, PAWL_GSTALE},
    {"write just below a stored maximum token",
     {GE, (int64_t)TOKEN_MAX, true},
     {WRITE, (int64_t)TOKEN_MAX - 1},
     PAWL_GSTALE},
    {"repeated write with the maximum token",
     {GE, (int64_t)TOKEN_MAX, true},
     {WRITE, (int64_t)TOKEN_MAX},
     PAWL_OK,
     (int64_t)TOKEN_MAX,
     true},
    {"repeated write with the same token", {GE, 5, true}, {WRITE, 5}, PAWL_OK, 5, true},
    {"write with a higher token", {GE, 5, true}, {WRITE, 6}, PAWL_OK, 6, true},
    {"write below a sealed token", {GE, 5, false}, {WRITE, 4}, PAWL_GSTALE},
    {"seal with a lower token", {GE, 5, true}, {SEAL, 4}, PAWL_GSTALE},
    {"seal with a higher token", {GE, 5, true}, {SEAL, 6}, PAWL_OK, 6, false},
    {"seal again after the write", {GE, 5, true}, {SEAL, 5}, PAWL_OK, 5, true},
    {"gt: second write with one token", {GT, 5, true}, {WRITE, 5}, PAWL_GSTALE},
    {"gt: write after a seal with the same token", {GT, 5, false}, {WRITE, 5}, PAWL_OK, 5, true},
    {"gt: a seal keeps the token used", {GT, 5, true}, {SEAL, 5}, PAWL_OK, 5, true},
    {"gt: higher token", {GT, 5, true}, {WRITE, 6}, PAWL_OK, 6, true},
    {"gt: lower token", {GT, 5, false}, {WRITE, 4}, PAWL_GSTALE},
    {"the rule cannot change", {GE, 5, true}, {WRITE, 6, GT}, PAWL_EINVALID},
    {"the existing rule may be specified", {GT, 5, true}, {WRITE, 6, GT}, PAWL_OK, 6, true},
    {"wrong lock, higher", {GE, 5}, {WRITE, 9, DEFAULT, false, "other"}, PAWL_GWRONGLOCK},
    {"wrong lock, lower", {GE, 5}, {WRITE, 1, DEFAULT, false, "other"}, PAWL_GWRONGLOCK},
    {"a day above the clock", {GE, 5}, {WRITE, NOW + DAY}, PAWL_OK, NOW + DAY, true},
    {"more than a day above the clock", {GE, 5}, {WRITE, NOW + DAY + 1}, PAWL_GBADTOKEN},
    {"first write, more than a day above", {DEFAULT}, {WRITE, NOW + DAY + 1}, PAWL_GBADTOKEN},
    {"seal, more than a day above", {GE, 5}, {SEAL, NOW + DAY + 1}, PAWL_GBADTOKEN},
    {"a day above a mark that is in the future",
     {GE, NOW + 5 * DAY},
     {WRITE, NOW + 6 * DAY},
     PAWL_OK,
     NOW + 6 * DAY,
     true},
    {"over a day above a future mark",
     {GE, NOW + 5 * DAY},
     {WRITE, NOW + 6 * DAY + 1},
     PAWL_GBADTOKEN},
    {"jump accepted",
     {GE, 5},
     {WRITE, (int64_t)TOKEN_MAX, DEFAULT, true},
     PAWL_OK,
     (int64_t)TOKEN_MAX,
     true},
    {"above the maximum, even with accept_jump",
     {GE, 5},
     {WRITE, (int64_t)TOKEN_MAX + 1, DEFAULT, true},
     PAWL_GBADTOKEN},
    {"negative token", {GE, 5}, {WRITE, -5, DEFAULT, true}, PAWL_GBADTOKEN},
};

static void test_rules_accept_and_refuse_tokens(void **data) {
    (void)data;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        const struct rule_case *row = &cases[i];
        struct guard_state state = {.mark = {.rule = row->stored.rule,
                                             .token = (uint64_t)row->stored.token,
                                             .used = row->stored.used},
                                    .now_us = NOW};
        if (row->stored.rule) strcpy(state.mark.lock, "acct");
        struct guard_fence fence = {row->request.lock ? row->request.lock : "acct",
                                    row->request.token, row->request.rule,
                                    row->request.accept_jump};
        struct guard_mark mark = {.token = 77, .at_us = 77};
        int result = guard_check(&state, &fence, (enum guard_operation)row->request.intent, &mark);
        if (result != row->result)
            fail_msg("%s: returned %d, expected %d", row->description, result, row->result);
        if (result) {
            if (mark.token != 77 || mark.at_us != 77)
                fail_msg("%s: a refusal changed the mark", row->description);
            continue;
        }
        if ((int64_t)mark.token != row->token || mark.used != row->used)
            fail_msg("%s: unexpected mark with token %ld, used %d", row->description,
                     (long)mark.token, mark.used);
        assert_int_equal(mark.rule, row->stored.rule ? row->stored.rule : GE);
        assert_string_equal(mark.lock, "acct");
        assert_int_equal(mark.at_us, NOW);
    }
}

/* --- Record format --- */

static struct guard_mark mark_with_special_characters(void) {
    struct guard_mark mark = {
        .rule = PAWL_RULE_GT, .used = true, .written = true, .token = TOKEN_MAX, .at_us = NOW};
    strcpy(mark.lock, "a\nlock with \"strange\" %41 characters \xC3\xA9");
    strcpy(mark.writer, "worker 1\nlength 9999\n\n");
    return mark;
}

static void assert_round_trip(const char *resource, const struct guard_mark *mark, size_t length) {
    char text[RECORD_HEADER_SIZE];
    struct record_header parsed;
    size_t data_offset;
    size_t size = record_header_format(resource, mark, length, text);

    assert_null(record_header_parse(text, size, &parsed, &data_offset));
    assert_int_equal(data_offset, size);
    assert_string_equal(parsed.resource, resource);
    assert_string_equal(parsed.mark.lock, mark->lock);
    assert_string_equal(parsed.mark.writer, mark->writer);
    assert_string_equal(parsed.mark.service, mark->service);
    assert_int_equal(parsed.mark.token, mark->token);
    assert_int_equal(parsed.mark.rule, mark->rule);
    assert_int_equal(parsed.length, length);
}

static void test_record_round_trip(void **data) {
    (void)data;
    struct guard_mark mark = mark_with_special_characters();
    assert_round_trip("x/../y", &mark, 4);
}

static void test_longest_header_fits(void **data) {
    (void)data;
    struct guard_mark mark = mark_with_special_characters();
    memset(mark.lock, '/', GUARD_NAME_MAX);
    memset(mark.writer, '/', GUARD_WRITER_MAX);
    memset(mark.service, '/', GUARD_SERVICE_MAX);
    mark.at_us = INT64_MAX;
    assert_round_trip(mark.lock, &mark, SIZE_MAX / 2);
}

static void test_truncated_or_invalid_header_is_rejected(void **data) {
    (void)data;
    struct guard_mark mark = mark_with_special_characters();
    struct record_header header;
    char text[RECORD_HEADER_SIZE];
    size_t data_offset;
    size_t size = record_header_format("r", &mark, 4, text);
    char *copy = malloc(size);

    for (size_t n = 0; n < size; n++) {
        memcpy(copy, text, n);
        assert_non_null(record_header_parse(copy, n, &header, &data_offset));
    }

    static const char *const invalid_lines[] = {"token 0\n",   "token 9007199254740992\n",
                                                "token 1e9\n", "token -1\n",
                                                "rule gte\n",  "service \n",
                                                "length -1\n", "extra 1\n",
                                                "\ttoken 1\n"};

    for (size_t i = 0; i < sizeof invalid_lines / sizeof *invalid_lines; i++) {
        char record[2048];
        int n =
            snprintf(record, sizeof record,
                     "pawl guard 2\nresource r\nlock l\n%sat 1\nby b\nused 1\nwritten 1\n%s%s%s\n",
                     invalid_lines[i], strncmp(invalid_lines[i], "token", 5) ? "token 1\n" : "",
                     strncmp(invalid_lines[i], "rule", 4) ? "rule ge\n" : "",
                     strncmp(invalid_lines[i], "length", 6) ? "length 0\n" : "");
        if (!record_header_parse(record, (size_t)n, &header, &data_offset))
            fail_msg("an invalid line was accepted: %s", invalid_lines[i]);
    }

    char valid[] = "pawl guard 2\nresource r\nlock l\ntoken 1\nrule ge\nused 1\nwritten "
                   "0\nat 1\nby b\nlength 0\n\n";
    assert_null(record_header_parse(valid, sizeof valid - 1, &header, &data_offset));

    /* A record in an earlier format is intact, so it must not be called damaged. */
    char old[] = "pawl guard 1\nresource r\nlock l\ntoken 1\nseq 0\nrule ge\nused 1\nwritten "
                 "0\nat 1\nby b\nlength 0\n\n";
    assert_string_equal(record_header_parse(old, sizeof old - 1, &header, &data_offset),
                        "it does not begin with 'pawl guard 2'");

    free(copy);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_rules_accept_and_refuse_tokens),
        cmocka_unit_test(test_record_round_trip), cmocka_unit_test(test_longest_header_fits),
        cmocka_unit_test(test_truncated_or_invalid_header_is_rejected)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
