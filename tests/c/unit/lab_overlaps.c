/* Tests which overlaps and token orders the faults of a torture run excuse. */
#include "lab/torture/overlaps.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

#define TIMES(requested_s, from_s, to_s)                                                           \
    .requested = (requested_s)*NS_PER_S, .start = (from_s)*NS_PER_S, .end = (to_s)*NS_PER_S
#define HOLD(name, from_s, to_s)                                                                   \
    { .lock = name, TIMES(from_s, from_s, to_s) }
#define SLOT(name, from_s, to_s)                                                                   \
    { .lock = name, TIMES(from_s, from_s, to_s), .semaphore = "a", .slots = 2 }
#define GRANT(number, requested_s, from_s, to_s)                                                   \
    { .worker = "w" #number, .lock = "a", .token = number, TIMES(requested_s, from_s, to_s) }

/* The primary of the lock "a" crashes from 10 s to 11 s. The TTL is 8 s. */
static struct torture_run *make_run(const char *prefix) {
    static const struct torture_target target = {.permitted = 1u << FAULT_CRASH, .ttl_ms = 8000};
    static const struct torture_options options = {.target = &target};
    static struct torture_run run;
    static struct fault crash;
    crash =
        (struct fault){.kind = FAULT_CRASH, .began_ns = 10 * NS_PER_S, .ended_ns = 11 * NS_PER_S};

    char key[16];
    snprintf(key, sizeof key, "%sa", prefix);
    hash_slots_add(&crash.hash_slots, redis_key_slot(key, strlen(key)));

    run.options = &options;
    run.cluster.prefix = prefix;
    run.faults = &crash;
    run.next_fault = 1;
    return &run;
}

static void expect(const char *prefix, struct history_event holds[], int n, int permitted,
                   int forbidden) {
    struct torture_run *run = make_run(prefix);
    run->holds = holds;
    run->n_holds = n;

    struct overlaps result = overlaps_count(run);
    assert_int_equal(result.permitted, permitted);
    assert_int_equal(result.forbidden, forbidden);
}

static uint64_t count_regressions(const struct history_event holds[], int n) {
    struct history_limits limits = {.can_have_lost = overlaps_can_have_lost,
                                    .context = make_run("pawl:")};
    struct history_result result;
    struct history *history = history_new();

    for (int i = 0; i < n; i++)
        history_add(history, &holds[i]);
    history_check(history, &limits, &result);
    history_free(history);
    return result.faults[HISTORY_TOKEN_FELL];
}

static void test_fault_excuses_only_the_locks_of_its_shard(void **state) {
    (void)state;
    struct history_event holds[] = {HOLD("a", 9, 13), HOLD("a", 12, 14), HOLD("b", 9, 13),
                                    HOLD("b", 12, 14)};
    expect("pawl:", holds, 4, 1, 1);
    expect("{pawl}:", holds, 4, 2, 0);
}

static void test_fault_does_not_excuse_a_later_overlap(void **state) {
    (void)state;
    struct history_event holds[] = {HOLD("a", 20, 23), HOLD("a", 22, 24)};
    expect("pawl:", holds, 2, 0, 1);
}

static void test_permitted_overlap_excuses_one_excess_holder(void **state) {
    (void)state;
    struct history_event excused[] = {SLOT("a", 9, 14), SLOT("a#2", 9, 14), SLOT("a", 12, 14)};
    expect("pawl:", excused, 3, 1, 0);

    struct history_event during[] = {SLOT("a", 9, 14), SLOT("a#2", 9, 14), SLOT("a", 12, 14),
                                     SLOT("a#3", 13, 14)};
    expect("pawl:", during, 4, 1, 1);

    struct history_event later[] = {SLOT("a", 9, 14), SLOT("a", 12, 14), SLOT("a", 20, 24),
                                    SLOT("a#2", 21, 24), SLOT("a#3", 22, 24)};
    expect("pawl:", later, 5, 1, 1);
}

static void test_lost_grant_that_arrives_late_can_overlap(void **state) {
    (void)state;
    struct history_event late[] = {GRANT(1, 9, 14, 15), GRANT(2, 12, 13, 15)};
    expect("pawl:", late, 2, 1, 0);

    /* A grant from before the crash would have expired by 20 s. */
    struct history_event expired[] = {GRANT(1, 9, 20, 22), GRANT(2, 12, 13, 22)};
    expect("pawl:", expired, 2, 0, 1);
}

static void test_lost_grant_that_arrives_late_is_no_token_regression(void **state) {
    (void)state;
    struct history_event holds[] = {GRANT(1, 9, 14, 15), GRANT(2, 11, 12, 13)};
    assert_int_equal(count_regressions(holds, 2), 0);
}

static void test_fault_excuses_no_other_token_regression(void **state) {
    (void)state;
    struct history_event across_the_crash[] = {GRANT(2, 7, 8, 9), GRANT(1, 7, 12, 13)};
    assert_int_equal(count_regressions(across_the_crash, 2), 1);

    struct history_event after_the_crash[] = {GRANT(2, 12, 13, 14), GRANT(1, 12, 15, 16)};
    assert_int_equal(count_regressions(after_the_crash, 2), 1);

    struct history_event expired[] = {GRANT(2, 11, 12, 13), GRANT(1, 9, 20, 21)};
    assert_int_equal(count_regressions(expired, 2), 1);

    struct history_event requested_later[] = {GRANT(2, 10, 10.2, 10.4), GRANT(1, 10.6, 12, 13)};
    assert_int_equal(count_regressions(requested_later, 2), 1);

    struct history_event hidden[] = {GRANT(2, 7, 8, 9), GRANT(3, 11, 12, 13), GRANT(1, 7, 14, 15)};
    assert_int_equal(count_regressions(hidden, 3), 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_fault_excuses_only_the_locks_of_its_shard),
        cmocka_unit_test(test_fault_does_not_excuse_a_later_overlap),
        cmocka_unit_test(test_permitted_overlap_excuses_one_excess_holder),
        cmocka_unit_test(test_lost_grant_that_arrives_late_can_overlap),
        cmocka_unit_test(test_lost_grant_that_arrives_late_is_no_token_regression),
        cmocka_unit_test(test_fault_excuses_no_other_token_regression),
    };
    return cmocka_run_group_tests_name("lab: overlaps", tests, NULL, NULL);
}
