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
enum { DEFAULT = PAWL_RULE_DEFAULT, GE = PAWL_RULE_GE, GT = PAWL_RULE_GT, SEQ = PAWL_RULE_SEQ };
enum { SEAL = GUARD_SEAL, WRITE = GUARD_WRITE };

static const struct rule_case {
    const char *description;
    struct { /* rule DEFAULT means that there is no record */
        int rule;
        int64_t token;
        int64_t seq;
        bool used;
    } stored;
    struct {
        int intent;
        int64_t token;
        int64_t seq;
        int rule;
        bool accept_jump;
        const char *lock;
    } request;
    int result;

    /* The expected mark, if the request is accepted. */
    int64_t token, seq;
    bool used;
} cases[] = {
    {"first write", {DEFAULT}, {WRITE, 5}, PAWL_OK, 5, 0, true},
    {"first seal", {DEFAULT}, {SEAL, 5}, PAWL_OK, 5, 0, false},
    {"no token", {GE, 5}, {WRITE, 0}, PAWL_GNOTOKEN},
    {"no token, no record", {DEFAULT}, {WRITE, 0}, PAWL_GNOTOKEN},
    {"write with a lower token", {GE, 5, 0, true}, {WRITE, 4}, PAWL_GSTALE},
    {"write just below a stored maximum token",
     {GE, (int64_t)TOKEN_MAX, 0, true},
     {WRITE, (int64_t)TOKEN_MAX - 1},
     PAWL_GSTALE},
    {"repeated write with the maximum token",
     {GE, (int64_t)TOKEN_MAX, 0, true},
     {WRITE, (int64_t)TOKEN_MAX},
     PAWL_OK,
     (int64_t)TOKEN_MAX,
     0,
     true},
    {"repeated write with the same token", {GE, 5, 0, true}, {WRITE, 5}, PAWL_OK, 5, 0, true},
    {"write with a higher token", {GE, 5, 0, true}, {WRITE, 6}, PAWL_OK, 6, 0, true},
    {"write below a sealed token", {GE, 5, 0, false}, {WRITE, 4}, PAWL_GSTALE},
    {"seal with a lower token", {GE, 5, 0, true}, {SEAL, 4}, PAWL_GSTALE},
    {"seal with a higher token", {GE, 5, 0, true}, {SEAL, 6}, PAWL_OK, 6, 0, false},
    {"seal again after the write", {GE, 5, 0, true}, {SEAL, 5}, PAWL_OK, 5, 0, true},
    {"gt: second write with one token", {GT, 5, 0, true}, {WRITE, 5}, PAWL_GSTALE},
    {"gt: write after a seal with the same token",
     {GT, 5, 0, false},
     {WRITE, 5},
     PAWL_OK,
     5,
     0,
     true},
    {"gt: a seal keeps the token used", {GT, 5, 0, true}, {SEAL, 5}, PAWL_OK, 5, 0, true},
    {"gt: higher token", {GT, 5, 0, true}, {WRITE, 6}, PAWL_OK, 6, 0, true},
    {"gt: lower token", {GT, 5, 0, false}, {WRITE, 4}, PAWL_GSTALE},
    {"seq: next sequence number", {SEQ, 5, 3, true}, {WRITE, 5, 4}, PAWL_OK, 5, 4, true},
    {"seq: repeated sequence number", {SEQ, 5, 3, true}, {WRITE, 5, 3}, PAWL_GSTALE},
    {"seq: late duplicate", {SEQ, 5, 3, true}, {WRITE, 5, 2}, PAWL_GSTALE},
    {"seq: a new token restarts at 1", {SEQ, 5, 3, true}, {WRITE, 6, 1}, PAWL_OK, 6, 1, true},
    {"seq: lower token with a higher sequence", {SEQ, 5, 3, true}, {WRITE, 4, 99}, PAWL_GSTALE},
    {"seq: missing sequence number", {SEQ, 5, 3, true}, {WRITE, 5, 0}, PAWL_EINVALID},
    {"seq: a seal keeps the sequence", {SEQ, 5, 3, true}, {SEAL, 5}, PAWL_OK, 5, 3, true},
    {"seq: a higher seal resets the sequence", {SEQ, 5, 3, true}, {SEAL, 6}, PAWL_OK, 6, 0, false},
    {"seq: write after the seal", {SEQ, 6, 0, false}, {WRITE, 6, 1}, PAWL_OK, 6, 1, true},
    {"ge: a sequence number is invalid", {GE, 5}, {WRITE, 6, 1}, PAWL_EINVALID},
    {"a seal with a sequence number is invalid", {SEQ, 5}, {SEAL, 6, 1}, PAWL_EINVALID},
    {"the rule cannot change", {GE, 5, 0, true}, {WRITE, 6, 0, GT}, PAWL_EINVALID},
    {"the existing rule may be specified",
     {GT, 5, 0, true},
     {WRITE, 6, 0, GT},
     PAWL_OK,
     6,
     0,
     true},
    {"wrong lock, higher", {GE, 5}, {WRITE, 9, 0, DEFAULT, false, "other"}, PAWL_GWRONGLOCK},
    {"wrong lock, lower", {GE, 5}, {WRITE, 1, 0, DEFAULT, false, "other"}, PAWL_GWRONGLOCK},
    {"a day above the clock", {GE, 5}, {WRITE, NOW + DAY}, PAWL_OK, NOW + DAY, 0, true},
    {"more than a day above the clock", {GE, 5}, {WRITE, NOW + DAY + 1}, PAWL_GBADTOKEN},
    {"first write, more than a day above", {DEFAULT}, {WRITE, NOW + DAY + 1}, PAWL_GBADTOKEN},
    {"seal, more than a day above", {GE, 5}, {SEAL, NOW + DAY + 1}, PAWL_GBADTOKEN},
    {"a day above a mark that is in the future",
     {GE, NOW + 5 * DAY},
     {WRITE, NOW + 6 * DAY},
     PAWL_OK,
     NOW + 6 * DAY,
     0,
     true},
    {"over a day above a future mark",
     {GE, NOW + 5 * DAY},
     {WRITE, NOW + 6 * DAY + 1},
     PAWL_GBADTOKEN},
    {"jump accepted",
     {GE, 5},
     {WRITE, (int64_t)TOKEN_MAX, 0, DEFAULT, true},
     PAWL_OK,
     (int64_t)TOKEN_MAX,
     0,
     true},
    {"above the maximum, even with accept_jump",
     {GE, 5},
     {WRITE, (int64_t)TOKEN_MAX + 1, 0, DEFAULT, true},
     PAWL_GBADTOKEN},
    {"negative token", {GE, 5}, {WRITE, -5, 0, DEFAULT, true}, PAWL_GBADTOKEN},
};

static void test_rules_accept_and_refuse_tokens(void **data) {
    (void)data;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        const struct rule_case *row = &cases[i];
        struct guard_state state = {.mark = {.rule = row->stored.rule,
                                             .token = (uint64_t)row->stored.token,
                                             .seq = (uint64_t)row->stored.seq,
                                             .used = row->stored.used},
                                    .now_us = NOW};
        if (row->stored.rule) strcpy(state.mark.lock, "acct");
        struct guard_fence fence = {row->request.lock ? row->request.lock : "acct",
                                    row->request.token, row->request.seq, row->request.rule,
                                    row->request.accept_jump};
        if (!row->stored.rule && row->request.seq) fence.rule = PAWL_RULE_SEQ;
        struct guard_mark mark = {.token = 77, .at_us = 77};
        int result = guard_check(&state, &fence, (enum guard_operation)row->request.intent, &mark);
        if (result != row->result)
            fail_msg("%s: returned %d, expected %d", row->description, result, row->result);
        if (result) {
            if (mark.token != 77 || mark.at_us != 77)
                fail_msg("%s: a refusal changed the mark", row->description);
            continue;
        }
        if ((int64_t)mark.token != row->token || (int64_t)mark.seq != row->seq ||
            mark.used != row->used)
            fail_msg("%s: unexpected mark with token %ld, seq %ld, used %d", row->description,
                     (long)mark.token, (long)mark.seq, mark.used);
        assert_string_equal(mark.lock, "acct");
        assert_int_equal(mark.at_us, NOW);
    }
}

static void test_first_write_defaults_to_installed_rule(void **data) {
    (void)data;
    struct guard_state state = {.default_rule = PAWL_RULE_GT, .now_us = NOW};
    struct guard_fence fence = {.lock = "acct", .token = 5};
    struct guard_mark mark;

    assert_int_equal(guard_check(&state, &fence, GUARD_WRITE, &mark), PAWL_OK);
    assert_int_equal(mark.rule, PAWL_RULE_GT);
    fence.rule = PAWL_RULE_GE;
    assert_int_equal(guard_check(&state, &fence, GUARD_WRITE, &mark), PAWL_OK);
    assert_int_equal(mark.rule, PAWL_RULE_GE);
}

/* --- Record format --- */

static struct guard_mark mark_with_special_characters(void) {
    struct guard_mark mark = {.rule = PAWL_RULE_SEQ,
                              .used = true,
                              .written = true,
                              .token = TOKEN_MAX,
                              .seq = 17,
                              .at_us = NOW};
    strcpy(mark.lock, "a\nlock with \"strange\" %41 characters \xC3\xA9");
    strcpy(mark.writer, "worker 1\nlength 9999\n\n");
    return mark;
}

static void test_record_round_trip(void **data) {
    (void)data;
    struct guard_mark mark = mark_with_special_characters();
    struct record_header none = {0};
    struct record_header first = {0};
    struct record_header second = {0};
    pawl_guard_reset_entry reset = {"ana", "restored from tape; token 5", 7, 5, NOW / 1000};
    size_t size, data_offset;
    char *text = record_header_format("x/../y", &mark, &none, &reset, 4, &size);

    assert_non_null(text);
    char *copy = malloc(size);
    memcpy(copy, text, size);
    assert_null(record_header_parse(copy, size, &first, &data_offset));
    assert_int_equal(data_offset, size);

    reset.from = 8;
    char *second_text = record_header_format("x/../y", &first.mark, &first, &reset, 4, &size);
    assert_null(record_header_parse(second_text, size, &second, &data_offset));
    assert_int_equal(second.n_resets, 2);
    assert_int_equal(second.resets[0].from, 7);
    assert_int_equal(second.resets[1].from, 8);
    assert_string_equal(second.resets[0].reason, "restored from tape; token 5");
    assert_string_equal(second.resource, "x/../y");
    assert_string_equal(second.mark.lock, mark.lock);
    assert_string_equal(second.mark.writer, mark.writer);
    assert_int_equal(second.mark.token, TOKEN_MAX);
    assert_int_equal(second.mark.seq, 17);
    assert_int_equal(second.length, 4);

    record_header_free(&first);
    record_header_free(&second);
    free(text);
    free(copy);
    free(second_text);
}

/* Without a limit on resets, the header would grow too large to read. */
static void test_record_drops_oldest_resets(void **data) {
    (void)data;
    struct guard_mark mark = mark_with_special_characters();
    struct record_header header = {0};
    char *text = NULL;

    for (int i = 1; i <= RECORD_MAX_RESETS + 2; i++) {
        pawl_guard_reset_entry reset = {"ana", "again", i, 5, NOW / 1000};
        size_t size, data_offset;
        char *next = record_header_format("r", &mark, &header, &reset, 4, &size);
        record_header_free(&header);
        free(text);
        text = next;
        assert_null(record_header_parse(text, size, &header, &data_offset));
    }

    assert_int_equal(header.n_resets, RECORD_MAX_RESETS);
    assert_int_equal(header.resets[0].from, 3);
    assert_int_equal(header.resets[RECORD_MAX_RESETS - 1].from, RECORD_MAX_RESETS + 2);

    record_header_free(&header);
    free(text);
}

static void test_truncated_or_invalid_header_is_rejected(void **data) {
    (void)data;
    struct guard_mark mark = mark_with_special_characters();
    struct record_header none = {0};
    struct record_header header;
    size_t size, data_offset;
    char *text = record_header_format("r", &mark, &none, NULL, 4, &size);
    char *copy = malloc(size);

    for (size_t n = 0; n < size; n++) {
        memcpy(copy, text, n);
        assert_non_null(record_header_parse(copy, n, &header, &data_offset));
    }

    static const char *const invalid_lines[] = {"token 0\n",   "token 9007199254740992\n",
                                                "token 1e9\n", "token -1\n",
                                                "rule gte\n",  "seq x\n",
                                                "length -1\n", "extra 1\n",
                                                "\ttoken 1\n"};

    for (size_t i = 0; i < sizeof invalid_lines / sizeof *invalid_lines; i++) {
        char record[2048];
        int n = snprintf(
            record, sizeof record,
            "pawl guard 1\nresource r\nlock l\n%sat 1\nby b\nused 1\nwritten 1\n%s%s%s%s\n",
            invalid_lines[i], strncmp(invalid_lines[i], "token", 5) ? "token 1\n" : "",
            strncmp(invalid_lines[i], "seq", 3) ? "seq 0\n" : "",
            strncmp(invalid_lines[i], "rule", 4) ? "rule ge\n" : "",
            strncmp(invalid_lines[i], "length", 6) ? "length 0\n" : "");
        if (!record_header_parse(record, (size_t)n, &header, &data_offset))
            fail_msg("an invalid line was accepted: %s", invalid_lines[i]);
    }

    char valid[] = "pawl guard 1\nresource r\nlock l\ntoken 1\nseq 0\nrule ge\nused 1\nwritten "
                   "0\nat 1\nby b\nlength 0\n\n";
    assert_null(record_header_parse(valid, sizeof valid - 1, &header, &data_offset));

    free(text);
    free(copy);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_rules_accept_and_refuse_tokens),
        cmocka_unit_test(test_first_write_defaults_to_installed_rule),
        cmocka_unit_test(test_record_round_trip), cmocka_unit_test(test_record_drops_oldest_resets),
        cmocka_unit_test(test_truncated_or_invalid_header_is_rejected)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
