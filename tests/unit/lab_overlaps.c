/* Tests which overlaps the faults of a torture run excuse. */
#include "lab/torture/overlaps.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

#define HOLD(name, from_s, to_s)                                                                   \
    { .lock = name, .start = (from_s)*NS_PER_S, .end = (to_s)*NS_PER_S }
#define SLOT(name, from_s, to_s)                                                                   \
    {                                                                                              \
        .lock = name, .start = (from_s)*NS_PER_S, .end = (to_s)*NS_PER_S, .semaphore = "a",        \
        .slots = 2                                                                                 \
    }

/* The primary of the lock "a" crashes from 10 s to 11 s. */
static void expect(const char *prefix, struct history_event holds[], int n, int permitted,
                   int forbidden) {
    static const struct torture_target target = {.permitted = 1u << FAULT_CRASH};
    static const struct torture_options options = {.target = &target};
    static struct torture_run run;
    struct fault crash = {
        .kind = FAULT_CRASH, .began_ns = 10 * NS_PER_S, .ended_ns = 11 * NS_PER_S};

    char key[16];
    snprintf(key, sizeof key, "%sa", prefix);
    hash_slots_add(&crash.hash_slots, redis_key_slot(key, strlen(key)));

    run.options = &options;
    run.cluster.prefix = prefix;
    run.faults = &crash;
    run.next_fault = 1;
    run.holds = holds;
    run.n_holds = n;

    struct overlaps result = overlaps_count(&run);
    assert_int_equal(result.permitted, permitted);
    assert_int_equal(result.forbidden, forbidden);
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

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_fault_excuses_only_the_locks_of_its_shard),
        cmocka_unit_test(test_fault_does_not_excuse_a_later_overlap),
        cmocka_unit_test(test_permitted_overlap_excuses_one_excess_holder),
    };
    return cmocka_run_group_tests_name("lab: overlaps", tests, NULL, NULL);
}
