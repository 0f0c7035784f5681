/* Tests of the history checker. Most tests assert the exact set of violations, because a checker
 * that misses them would let every torture run pass. */
#include "lab/history/history.h"
#include "tests/c/lib/xorshift.h"
#include <inttypes.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#define MS INT64_C(1000000)

static struct history *history;
static struct history_result result;

static int setup(void **state) {
    (void)state;
    history = history_new();
    return 0;
}

static int teardown(void **state) {
    (void)state;
    history_free(history);
    return 0;
}

static void add_event(enum history_type type, const char *worker, uint64_t token, int64_t start_ms,
                      int64_t end_ms, enum history_outcome outcome, bool is_shared,
                      int64_t requested_ms) {
    struct history_event event = {.type = type,
                                  .outcome = outcome,
                                  .worker = worker,
                                  .lock = "l",
                                  .token = token,
                                  .start = start_ms * MS,
                                  .end = end_ms < 0 ? HISTORY_OPEN : end_ms * MS,
                                  .requested = requested_ms < 0 ? HISTORY_NEVER : requested_ms * MS,
                                  .shared = is_shared};
    history_add(history, &event);
}

static void add_hold(const char *worker, uint64_t token, int64_t start, int64_t end) {
    add_event(HISTORY_HOLD, worker, token, start, end, HISTORY_RELEASED, false, -1);
}

static void add_shared_hold(const char *worker, uint64_t token, int64_t start, int64_t end) {
    add_event(HISTORY_HOLD, worker, token, start, end, HISTORY_RELEASED, true, -1);
}

static void add_action(const char *worker, uint64_t token, int64_t start, int64_t end) {
    add_event(HISTORY_ACT, worker, token, start, end, HISTORY_DONE, false, -1);
}

static void add_write(const char *worker, uint64_t token, int64_t start, int64_t end,
                      bool accepted) {
    add_event(HISTORY_WRITE, worker, token, start, end,
              accepted ? HISTORY_ACCEPTED : HISTORY_REFUSED, false, -1);
}

/* Asserts that there are n violations of this kind and none of any other kind. */
static void expect_with(const struct history_limits *limits, enum history_fault fault, uint64_t n) {
    history_check(history, limits, &result);
    for (int kind = 0; kind < HISTORY_FAULTS; kind++) {
        uint64_t expected = kind == (int)fault ? n : 0;
        if (result.faults[kind] != expected)
            fail_msg("%s: %" PRIu64 ", expected %" PRIu64 ": %s",
                     history_fault_name((enum history_fault)kind), result.faults[kind], expected,
                     result.examples[kind][0]);
    }
    assert_int_equal(result.all_faults, n);
}

static void expect(enum history_fault fault, uint64_t n) {
    expect_with(NULL, fault, n);
}

static void expect_clean(void) {
    expect(HISTORY_OVERLAP, 0);
}

static void test_valid_history_has_no_violations(void **state) {
    (void)state;
    add_hold("b", 11, 20, 30); /* events can be added in any order */
    add_hold("a", 10, 10, 20); /* a hold may end at the instant that the next starts */
    add_hold("a", 12, 30, -1);
    add_shared_hold("c", 9, 0, 9);
    add_shared_hold("d", 8, 1, 10); /* concurrent shared grants have no order */
    add_action("a", 10, 11, 20);
    add_action("b", 11, 20, 30);
    add_write("a", 10, 12, 13, true);
    add_write("a", 10, 13, 14, true);
    add_write("b", 11, 21, 22, true);
    add_write("a", 10, 23, 24, false);
    add_event(HISTORY_WAIT, "e", 0, 5, 50, HISTORY_TIMEOUT, false, -1);
    expect_clean();
    assert_int_equal(result.holds, 5);
    assert_int_equal(result.workers, 5);
    assert_int_equal(result.locks, 1);
    assert_int_equal(result.handovers, 2);
    assert_int_equal(result.wait_max_ns, 45 * MS);
}

static void test_detects_overlap(void **state) {
    (void)state;
    add_hold("a", 1, 0, 10);
    add_hold("b", 2, 9, 12);
    add_hold("c", 3, 12, 13);
    expect(HISTORY_OVERLAP, 1);
    assert_non_null(strstr(
        result.examples[HISTORY_OVERLAP][0],
        "b held the lock from 0.009000 s (line 2) while a held it until 0.010000 s (line 1)"));
}

static void test_detects_every_overlap_with_a_long_hold(void **state) {
    (void)state;
    /* A checker that compared only adjacent holds would miss the overlap of a and c. */
    add_hold("a", 1, 0, 100);
    add_hold("b", 2, 5, 6);
    add_hold("c", 3, 50, 60);
    expect(HISTORY_OVERLAP, 2);
}

static void test_detects_overlap_within_one_worker(void **state) {
    (void)state;
    add_hold("a", 1, 0, -1);
    add_hold("a", 2, 5, 6);
    expect(HISTORY_OVERLAP, 1);
}

static void test_locks_are_checked_independently(void **state) {
    (void)state;
    add_hold("a", 5, 0, 10);
    history_add(history, &(struct history_event){.type = HISTORY_HOLD,
                                                 .worker = "a",
                                                 .lock = "m",
                                                 .token = 5,
                                                 .start = 5 * MS,
                                                 .end = 15 * MS,
                                                 .requested = 2 * MS});
    add_hold("b", 6, 20, 30);
    history_add(history, &(struct history_event){.type = HISTORY_HOLD,
                                                 .worker = "b",
                                                 .lock = "m",
                                                 .token = 6,
                                                 .start = 16 * MS,
                                                 .end = 17 * MS,
                                                 .requested = 16 * MS});
    expect_clean();
    assert_int_equal(result.locks, 2);
}

static void test_detects_shared_and_exclusive_overlap(void **state) {
    (void)state;
    add_shared_hold("a", 1, 0, 10);
    add_shared_hold("b", 2, 5, 20);
    add_hold("c", 3, 10, 12); /* b still holds its shared lock */
    add_shared_hold("d", 4, 11, 13);
    expect(HISTORY_SHARED_OVERLAP, 2);
}

static void test_detects_token_regression(void **state) {
    (void)state;
    add_hold("a", 10, 0, 1);
    add_hold("b", 12, 2, 3);
    add_hold("c", 11, 4, 5);
    add_hold("d", 13, 6, 7);
    expect(HISTORY_TOKEN_FELL, 1);
}

static void test_reused_old_token_is_regression_and_repeat(void **state) {
    (void)state;
    add_hold("a", 99, 0, 1);
    add_hold("b", 100, 2, 3);
    add_shared_hold("c", 99, 4, 5); /* also repeats a's token */
    history_check(history, NULL, &result);
    assert_int_equal(result.faults[HISTORY_TOKEN_FELL], 1);
    assert_int_equal(result.faults[HISTORY_TOKEN_REPEATED], 1);
}

static void test_detects_regression_between_shared_holds(void **state) {
    (void)state;
    add_event(HISTORY_HOLD, "a", 7, 5, 50, HISTORY_RELEASED, true, 1);

    /* b's request coincides with a's grant, so their order is unknown. */
    add_event(HISTORY_HOLD, "b", 6, 6, 50, HISTORY_RELEASED, true, 5);
    expect_clean();

    /* c requests the lock after a and b were granted it. */
    add_event(HISTORY_HOLD, "c", 5, 8, 50, HISTORY_RELEASED, true, 7);
    expect(HISTORY_TOKEN_FELL, 1);
}

static void test_regression_requires_a_known_order(void **state) {
    (void)state;
    add_shared_hold("a", 5, 0, 1);
    add_shared_hold("b", 4, 2, 3); /* b may have been granted first and received its reply late */
    expect_clean();
    /* This hold violates both ordering rules but counts as one violation. */
    add_event(HISTORY_HOLD, "c", 3, 5, 6, HISTORY_RELEASED, false, 4);
    expect(HISTORY_TOKEN_FELL, 1);
}

static void test_grant_lost_on_arrival_is_ordered_by_request_time(void **state) {
    (void)state;
    add_hold("a", 5, 0, 1);

    /* may have been granted before a */
    add_event(HISTORY_HOLD, "b", 4, 3, 3, HISTORY_LOST, false, 0);
    expect_clean();
    add_event(HISTORY_HOLD, "c", 3, 5, 5, HISTORY_LOST, false, 4); /* requested after a's grant */

    /* still valid when the acquire returned */
    add_event(HISTORY_HOLD, "d", 2, 7, 8, HISTORY_LOST, false, 0);
    expect(HISTORY_TOKEN_FELL, 2);
}

static void add_hold_of_other_lock(void) {
    history_add(history, &(struct history_event){.worker = "z",
                                                 .lock = "other",
                                                 .token = 1,
                                                 .start = 100 * MS,
                                                 .end = 900 * MS,
                                                 .requested = 50 * MS,
                                                 .shared = true});
}

static void test_other_lock_does_not_hide_regression(void **state) {
    (void)state;
    for (int i = 0; i < 2; i++) { /* events of one lock must not hide those of the next */
        add_hold_of_other_lock();
        add_hold("a", 10 + (uint64_t)i * 10, i * 4, i * 4 + 1);
        add_event(HISTORY_HOLD, "b", 9 + (uint64_t)i * 10, i * 4 + 2, i * 4 + 3, HISTORY_RELEASED,
                  false, i ? i * 4 + 1 : -1);
    }
    history_check(history, NULL, &result);
    assert_int_equal(result.faults[HISTORY_TOKEN_FELL], 2);
}

static void test_other_lock_does_not_hide_shared_regression(void **state) {
    (void)state;
    add_hold_of_other_lock();
    add_event(HISTORY_HOLD, "a", 7, 5, 50, HISTORY_RELEASED, true, 1);
    add_event(HISTORY_HOLD, "b", 6, 8, 50, HISTORY_RELEASED, true, 7);
    expect(HISTORY_TOKEN_FELL, 1);
}

static void test_detects_repeated_token(void **state) {
    (void)state;
    add_hold("a", 10, 0, 1);
    add_hold("b", 10, 2, 3);
    add_hold("c", 0, 4, 5); /* holds without a token are exempt */
    add_hold("d", 0, 6, 7);
    expect(HISTORY_TOKEN_REPEATED, 1);
}

static void test_detects_action_after_its_hold(void **state) {
    (void)state;
    add_hold("a", 1, 0, 10);
    add_action("a", 1, 1, 10);
    add_action("a", 1, 9, 11);
    add_action("a", 1, 20, 21);
    expect(HISTORY_LATE_ACT, 2);
}

static void test_detects_action_overlapping_newer_action(void **state) {
    (void)state;
    add_action("a", 1, 0, 1); /* no holds are recorded, as when a wrapper is killed */
    add_action("a", 1, 7, 8);
    add_action("b", 2, 8, 9);
    expect_clean();
    add_action("a", 1, 8, 9);
    expect(HISTORY_LATE_ACT, 1);
}

static void test_detects_action_overlapping_newer_hold(void **state) {
    (void)state;
    add_hold("b", 2, 10, 20);
    add_action("a", 1, 5, 11);
    expect(HISTORY_LATE_ACT, 1);
}

static void test_late_action_cites_earliest_newer_grant(void **state) {
    (void)state;
    add_hold("c", 3, 10, 12);
    add_hold("b", 2, 20, 22); /* this is also a token regression */
    add_action("a", 1, 13, 15);
    history_check(history, NULL, &result);
    assert_int_equal(result.faults[HISTORY_LATE_ACT], 1);
    assert_non_null(strstr(result.examples[HISTORY_LATE_ACT][0],
                           "but a later grant began for c at 0.000000 s (line 1)"));
}

static void test_action_is_not_matched_to_another_workers_hold(void **state) {
    (void)state;
    add_hold("a", 1, 0, 5);
    add_action("b", 1, 6, 7); /* b's hold was not recorded */
    expect_clean();
}

static void test_shared_actions_may_overlap(void **state) {
    (void)state;
    add_shared_hold("a", 1, 0, 20);
    add_shared_hold("b", 2, 5, 20);
    add_action("a", 1, 10, 11);
    add_action("b", 2, 10, 11);
    expect_clean();
    add_action("b", 2, 21, 22);
    add_hold("c", 3, 21, 30);
    expect(HISTORY_LATE_ACT, 1);
}

static void test_detects_late_action_without_tokens(void **state) {
    (void)state;
    add_hold("a", 0, 0, 10);
    add_hold("a", 0, 20, 30);
    add_action("a", 0, 1, 2);
    add_action("a", 0, 25, 26);
    add_action("z", 0, 25, 26); /* z has no recorded holds */
    expect_clean();
    add_action("a", 0, 12, 13);
    expect(HISTORY_LATE_ACT, 1);
}

static void test_detects_accepted_stale_write(void **state) {
    (void)state;
    add_write("b", 2, 10, 11, true);
    add_write("a", 1, 10, 12, true); /* concurrent writes have no order */
    add_write("a", 1, 12, 13, false);
    expect_clean();
    add_write("a", 1, 14, 15, true);
    expect(HISTORY_STALE_WRITE, 1);
    assert_non_null(strstr(result.examples[HISTORY_STALE_WRITE][0], "write by a with token 1"));
}

static void test_detects_unfair_grant_counts(void **state) {
    (void)state;
    for (int i = 0; i < 9; i++)
        add_hold("a", (uint64_t)i + 1, i, i + 1);
    for (int i = 9; i < 12; i++)
        add_hold("b", (uint64_t)i + 1, i, i + 1);

    expect_with(&(struct history_limits){.max_ratio = 3, .min_grants = 3}, HISTORY_STARVED, 0);
    assert_int_equal(result.grants_max, 9);
    assert_int_equal(result.grants_min, 3);
    expect_with(&(struct history_limits){.max_ratio = 2.9}, HISTORY_STARVED, 1);
    expect_with(&(struct history_limits){.min_grants = 4}, HISTORY_STARVED, 1);

    /* c never acquires the lock */
    add_event(HISTORY_WAIT, "c", 0, 0, 9, HISTORY_TIMEOUT, false, -1);
    expect_with(&(struct history_limits){.max_ratio = 3}, HISTORY_STARVED, 1);
    assert_int_equal(result.grants_min, 0);
}

static void test_detects_waits_over_the_limit(void **state) {
    (void)state;
    add_event(HISTORY_HOLD, "a", 1, 100, 101, HISTORY_RELEASED, false, 0);
    add_event(HISTORY_WAIT, "b", 0, 0, 101, HISTORY_CANCELLED, false, -1);
    expect_with(&(struct history_limits){.max_wait_ns = 101 * MS}, HISTORY_STARVED, 0);
    expect_with(&(struct history_limits){.max_wait_ns = 99 * MS}, HISTORY_STARVED, 2);
    assert_int_equal(result.wait_max_ns, 101 * MS);
}

/* A virtual clock gives many events the same time. */
static void test_simultaneous_events_are_not_violations(void **state) {
    (void)state;
    add_hold("a", 6, 10, 10);
    add_hold("b", 5, 10, 10);
    add_hold("c", 7, 10, 20);
    add_hold("d", 8, 20, 20);
    add_hold("e", 9, 20, 25);
    expect_clean();
}

/* Generates valid histories and injects one violation at a random position. */
static void test_finds_violation_in_random_histories(void **state) {
    (void)state;
    for (uint64_t round = 1; round <= 300; round++) {
        uint64_t seed = round * UINT64_C(0x9E3779B97F4A7C15);
        uint64_t token = 1000;
        uint64_t position = xorshift_next(&seed) % 100;
        static const enum history_fault kinds[] = {HISTORY_OVERLAP, HISTORY_TOKEN_REPEATED,
                                                   HISTORY_LATE_ACT, HISTORY_STALE_WRITE};
        enum history_fault fault = kinds[round % 4];

        history_free(history);
        history = history_new();
        int64_t now = 0;
        for (uint64_t i = 0; i < 100; i++) {
            char worker[8];
            snprintf(worker, sizeof worker, "w%" PRIu64, xorshift_next(&seed) % 7);
            token += 1 + xorshift_next(&seed) % 5;
            int64_t start = now + (int64_t)(xorshift_next(&seed) % 3);
            int64_t end = start + 4 + (int64_t)(xorshift_next(&seed) % 9);
            bool here = i == position && i > 0;
            bool overlaps = here && fault == HISTORY_OVERLAP;
            bool repeats = here && fault == HISTORY_TOKEN_REPEATED;
            if (repeats) add_hold("w9", token, start, start + 1);
            int64_t hold_start = repeats ? start + 1 : start;
            add_hold(worker, token, overlaps ? now - 1 : hold_start, end);
            add_action(worker, token, start + 2,
                       here && fault == HISTORY_LATE_ACT ? end + 1 : end - 1);
            add_write(worker, token, start + 2, start + 3, true);
            if (here && fault == HISTORY_STALE_WRITE)
                add_write("w9", token - 1, start + 4, start + 5, true);
            now = end;
        }
        expect(fault, position > 0);
    }
}

static void test_formats_events_as_json_lines(void **state) {
    (void)state;
    char line[512];
    const struct history_event events[] = {
        {.type = HISTORY_HOLD,
         .outcome = HISTORY_LOST,
         .worker = "w \"1\"\n",
         .lock = "l\\\xc3\xa4",
         .token = (UINT64_C(1) << 53) - 1,
         .start = 7,
         .end = HISTORY_OPEN,
         .requested = 3,
         .shared = true},
        {.type = HISTORY_WRITE,
         .outcome = HISTORY_REFUSED,
         .worker = "x",
         .lock = "r",
         .start = -5,
         .end = 9,
         .requested = HISTORY_NEVER},
    };
    static const char *const expected[] = {
        "{\"who\":\"w \\\"1\\\"\\n"
        "\",\"what\":\"hold\",\"lock\":\"l\\\\\xc3\xa4\",\"start\":7,\"token\":"
        "\"9007199254740991\",\"asked\":3,\"shared\":true,\"outcome\":\"lost\"}\n",
        "{\"who\":\"x\",\"what\":\"write\",\"lock\":\"r\",\"start\":-5,\"end\":9,\"outcome\":"
        "\"refused\"}\n",
    };
    for (int i = 0; i < 2; i++) {
        assert_int_equal(history_line(&events[i], line, sizeof line), strlen(expected[i]));
        assert_string_equal(line, expected[i]);
        assert_int_equal(history_line(&events[i], line, strlen(expected[i])), 0);
        assert_int_equal(history_line(&events[i], line, strlen(expected[i]) + 1),
                         strlen(expected[i]));
    }
}

static void expect_read(const char *text, const char *expected_error) {
    FILE *file = fmemopen((void *)(uintptr_t)text, strlen(text), "r");
    assert_non_null(file);
    pawl_error error = PAWL_ERROR_INIT;
    int code = history_read(history, file, "f", &error);
    fclose(file);
    assert_int_equal(code, expected_error ? PAWL_EINVALID : PAWL_OK);
    if (expected_error && !strstr(error.message, expected_error))
        fail_msg("\"%s\" does not contain \"%s\"", error.message, expected_error);
}

#define LINE(more)                                                                                 \
    "{\"who\":\"a\",\"what\":\"hold\",\"lock\":\"l\",\"start\":5,\"outcome\":\"released\"" more    \
    "}\n"

static void test_reads_events_with_line_numbers(void **state) {
    (void)state;
    expect_read("\n" LINE(",\"token\":\"17\",\"end\":9")
                    LINE(",\"token\":17,\"end\":null,\"shared\":false,\"asked\":5"),
                NULL);
    history_check(history, NULL, &result);
    assert_int_equal(result.faults[HISTORY_OVERLAP], 1);
    assert_int_equal(result.faults[HISTORY_TOKEN_REPEATED], 1);
    assert_non_null(
        strstr(result.examples[HISTORY_TOKEN_REPEATED][0], "(line 2) and to a (line 3)"));
}

static void test_rejects_malformed_lines(void **state) {
    (void)state;
    expect_read(LINE(",\"tokn\":1"), "f:1: unknown field \"tokn\"");
    expect_read(LINE("") LINE(",\"end\":4"), "f:2: \"end\" is earlier than \"start\"");
    expect_read(LINE(",\"asked\":6"), "\"asked\" is later than \"start\"");
    expect_read(LINE(",\"end\":7.5"), "\"end\" must be an integer");
    expect_read(LINE(",\"token\":\"12x\""), "\"token\"");
    expect_read(LINE(",\"token\":-1"), "\"token\"");
    expect_read(LINE(",\"token\":\"99999999999999999999999\""), "\"token\"");
    expect_read(LINE(",\"shared\":1"), "\"shared\"");
    expect_read(LINE(",\"who\":\"b\""), "f:1: not JSON");
    expect_read(
        "{\"who\":\"a\",\"what\":\"hodl\",\"lock\":\"l\",\"start\":5,\"outcome\":\"released\"}",
        "\"what\" is \"hodl\"");
    expect_read("{\"who\":\"a\",\"what\":\"hold\",\"lock\":\"l\",\"start\":5}",
                "\"outcome\" is missing");
    expect_read("{\"what\":\"hold\",\"lock\":\"l\",\"start\":5}", "\"who\" is missing");
    expect_read("{\"who\":\"a\",\"what\":\"hold\",\"lock\":\"l\",\"outcome\":\"lost\"}",
                "\"start\" is missing");
    expect_read("[1]", "not a JSON object");
    expect_read("{", "not JSON");
}

static void add_slot_hold(const char *slot, int slots, int64_t start, int64_t end) {
    history_add(history, &(struct history_event){.type = HISTORY_HOLD,
                                                 .worker = slot,
                                                 .lock = slot,
                                                 .start = start,
                                                 .end = end,
                                                 .requested = HISTORY_NEVER,
                                                 .semaphore = "s",
                                                 .slots = slots});
}

static void test_detects_more_holders_than_slots(void **state) {
    (void)state;
    add_slot_hold("s", 2, 0, 100);
    add_slot_hold("s#2", 2, 10, 20);
    add_slot_hold("s#3", 3, 15, 30);
    add_slot_hold("s#2", 2, 20, 50);
    expect(HISTORY_OVER_LIMIT, 0);
    assert_int_equal(result.holders_max, 3);

    add_slot_hold("s#3", 2, 40, 60);
    expect(HISTORY_OVER_LIMIT, 1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_valid_history_has_no_violations),
        TEST(test_detects_overlap),
        TEST(test_detects_every_overlap_with_a_long_hold),
        TEST(test_detects_overlap_within_one_worker),
        TEST(test_locks_are_checked_independently),
        TEST(test_detects_shared_and_exclusive_overlap),
        TEST(test_detects_token_regression),
        TEST(test_reused_old_token_is_regression_and_repeat),
        TEST(test_detects_regression_between_shared_holds),
        TEST(test_regression_requires_a_known_order),
        TEST(test_grant_lost_on_arrival_is_ordered_by_request_time),
        TEST(test_other_lock_does_not_hide_regression),
        TEST(test_other_lock_does_not_hide_shared_regression),
        TEST(test_detects_repeated_token),
        TEST(test_late_action_cites_earliest_newer_grant),
        TEST(test_action_is_not_matched_to_another_workers_hold),
        TEST(test_detects_action_after_its_hold),
        TEST(test_detects_action_overlapping_newer_action),
        TEST(test_detects_action_overlapping_newer_hold),
        TEST(test_shared_actions_may_overlap),
        TEST(test_detects_late_action_without_tokens),
        TEST(test_detects_accepted_stale_write),
        TEST(test_detects_unfair_grant_counts),
        TEST(test_detects_waits_over_the_limit),
        TEST(test_simultaneous_events_are_not_violations),
        TEST(test_detects_more_holders_than_slots),
        TEST(test_finds_violation_in_random_histories),
        TEST(test_formats_events_as_json_lines),
        TEST(test_reads_events_with_line_numbers),
        TEST(test_rejects_malformed_lines),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
