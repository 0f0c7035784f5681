/* The state machine of a held lock: its deadline follows confirmed answers only, and nobody sleeps
 * through it. */
#include "core/validity.h"
#include "os/clock.h"
#include "os/random.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <cmocka.h>

#define MS NS_PER_MS
#define T (INT64_C(1000) * NS_PER_S)

static struct validity started(int64_t ttl_ms, int64_t margin_ms, int64_t remaining_ms) {
    struct validity validity;
    validity_init(&validity, ttl_ms, margin_ms);
    /* not before the first answer */
    assert_int_equal(validity_next_action(&validity, T), VALIDITY_EXPIRED);
    assert_false(validity_confirm(&validity, T, remaining_ms));
    return validity;
}

static void test_margin(void **data) {
    (void)data;
    struct validity validity;
    validity_init(&validity, 15000, 0);
    assert_int_equal(validity.margin_ns, 152 * MS);
    validity_init(&validity, 100, 0);
    assert_int_equal(validity.margin_ns, 20 * MS);
    validity_init(&validity, 15000, 700);
    assert_int_equal(validity.margin_ns, 700 * MS);
}

static void test_only_one_value_is_without_end(void **data) {
    (void)data;
    struct validity validity = started(3000, 100, -1);
    assert_int_equal(validity.valid_until_ns, VALIDITY_UNLIMITED);
    validity = started(3000, 100, -2); /* a rounding, or nonsense: never a false held */
    assert_int_equal(validity_next_action(&validity, T), VALIDITY_EXPIRED);
}

static void test_deadline_counts_from_the_send_time(void **data) {
    (void)data;
    struct validity validity = started(3000, 100, 3000);
    assert_int_equal(validity.valid_until_ns, T + 2900 * MS);
    assert_int_equal(validity.next_ns, T + 1000 * MS);
    assert_int_equal(validity_next_action(&validity, T + 999 * MS), VALIDITY_WAIT);
    assert_int_equal(validity_next_action(&validity, T + 1000 * MS), VALIDITY_RENEW);
    assert_int_equal(validity_next_action(&validity, T + 2900 * MS - 1), VALIDITY_RENEW);
    assert_int_equal(validity_next_action(&validity, T + 2900 * MS), VALIDITY_EXPIRED);
}

static void test_a_repeat_counts_what_is_left(void **data) {
    (void)data;
    /* the service says: 1.2 s of 3 s are left */
    struct validity validity = started(3000, 100, 1200);
    assert_int_equal(validity.valid_until_ns, T + 1100 * MS);
    assert_int_equal(validity.next_ns, T); /* more than a third is gone: at once */
    validity = started(3000, 100, 50);
    assert_int_equal(validity_next_action(&validity, T), VALIDITY_EXPIRED); /* nothing usable */
}

static void test_endless(void **data) {
    (void)data;
    struct validity validity = started(3000, 0, -1);
    assert_int_equal(validity_next_action(&validity, INT64_MAX - 1), VALIDITY_WAIT);
    validity_end(&validity);
    assert_int_equal(validity_next_action(&validity, T), VALIDITY_EXPIRED);
}

static void test_doubt_moves_no_deadline(void **data) {
    (void)data;
    struct validity validity = started(3000, 100, 3000);
    int64_t now = T + 1000 * MS, end = validity.valid_until_ns;
    assert_true(validity_mark_degraded(&validity, now)); /* begins once */
    int tries = 1;
    while (validity_next_action(&validity, now) != VALIDITY_EXPIRED) {
        now = validity.next_ns;
        if (validity_next_action(&validity, now) != VALIDITY_RENEW) break;
        assert_false(validity_mark_degraded(&validity, now));
        assert_int_equal(validity.valid_until_ns, end);
        assert_true(validity.next_ns <= end);
        tries++;
    }
    assert_int_equal(now, end);
    assert_in_range(tries, 6, 40); /* tried often, not always */
    struct validity again = started(3000, 100, 3000);
    validity_mark_degraded(&again, T + 1000 * MS);
    assert_true(validity_confirm(&again, T + 1100 * MS, 3000)); /* over */
    assert_int_equal(again.next_ns, T + 2100 * MS);
}

static void test_lost_is_final(void **data) {
    (void)data;
    struct validity validity = started(3000, 100, 3000);
    validity_end(&validity);
    assert_false(validity_mark_degraded(&validity, T));
    assert_int_equal(validity.valid_until_ns, INT64_MIN);
    assert_int_equal(validity_next_action(&validity, T), VALIDITY_EXPIRED);
}

/* Any order of answers: the deadline is that of the last confirmed one, and there is always a next
 * time before it. */
static void test_random_walk(void **data) {
    (void)data;
    for (int round = 0; round < 2000; round++) {
        int64_t ttl = random_between(100, 20000), now = T;
        struct validity validity = started(ttl, 0, ttl);
        int64_t sent = T, left = ttl;
        for (int step = 0; step < 50 && validity_next_action(&validity, now) != VALIDITY_EXPIRED;
             step++) {
            now = validity.next_ns > now ? validity.next_ns : now;
            if (random_between(0, 2)) {
                validity_mark_degraded(&validity, now);
            } else {
                sent = now;
                left = random_between(0, ttl);
                now += random_between(0, 50 * MS);
                validity_confirm(&validity, sent, left);
            }
            assert_int_equal(validity.valid_until_ns, sent + left * MS - validity.margin_ns);
            assert_true(validity.next_ns <= validity.valid_until_ns);
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_margin),
        cmocka_unit_test(test_only_one_value_is_without_end),
        cmocka_unit_test(test_deadline_counts_from_the_send_time),
        cmocka_unit_test(test_a_repeat_counts_what_is_left),
        cmocka_unit_test(test_endless),
        cmocka_unit_test(test_doubt_moves_no_deadline),
        cmocka_unit_test(test_lost_is_final),
        cmocka_unit_test(test_random_walk),
    };
    return cmocka_run_group_tests_name("life", tests, NULL, NULL);
}
