/* Tests of lease deadlines and renewal scheduling. */
#include "core/validity.h"
#include "os/clock.h"
#include "os/random.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <cmocka.h>

#define MS NS_PER_MS
#define START_NS (INT64_C(1000) * NS_PER_S)

static struct validity confirmed_lease(int64_t ttl_ms, int64_t margin_ms, int64_t remaining_ms) {
    struct validity validity;
    validity_init(&validity, ttl_ms, margin_ms);
    /* A lease is invalid until its first confirmation. */
    assert_true(validity_is_expired(&validity, START_NS));
    assert_false(validity_confirm(&validity, START_NS, remaining_ms));
    return validity;
}

static void test_default_margin_scales_with_the_ttl(void **data) {
    (void)data;
    struct validity validity;
    validity_init(&validity, 15000, 0);
    assert_int_equal(validity.margin_ns, 152 * MS);
    validity_init(&validity, 100, 0);
    assert_int_equal(validity.margin_ns, 20 * MS);
    validity_init(&validity, 15000, 700);
    assert_int_equal(validity.margin_ns, 700 * MS);
}

static void test_only_minus_one_means_unlimited(void **data) {
    (void)data;
    struct validity validity = confirmed_lease(3000, 100, -1);
    assert_int_equal(validity.valid_until_ns, VALIDITY_UNLIMITED);
    validity = confirmed_lease(3000, 100, -2); /* other negative values mean expired */
    assert_true(validity_is_expired(&validity, START_NS));
}

static void test_deadline_counts_from_the_send_time(void **data) {
    (void)data;
    struct validity validity = confirmed_lease(3000, 100, 3000);
    assert_int_equal(validity.valid_until_ns, START_NS + 2900 * MS);
    assert_int_equal(validity.next_ns, START_NS + 1000 * MS);
    assert_false(validity_is_expired(&validity, START_NS + 2900 * MS - 1));
    assert_true(validity_is_expired(&validity, START_NS + 2900 * MS));
}

static void test_deadline_uses_the_reported_remaining_time(void **data) {
    (void)data;
    /* The reply reports that 1.2 s of the 3 s remain. */
    struct validity validity = confirmed_lease(3000, 100, 1200);
    assert_int_equal(validity.valid_until_ns, START_NS + 1100 * MS);
    assert_int_equal(validity.next_ns, START_NS); /* the renewal is already due */
    validity = confirmed_lease(3000, 100, 50);
    /* The remaining time is less than the margin. */
    assert_true(validity_is_expired(&validity, START_NS));
}

static void test_unlimited_lease_needs_no_renewal(void **data) {
    (void)data;
    struct validity validity = confirmed_lease(3000, 0, -1);
    assert_false(validity_is_expired(&validity, INT64_MAX - 1));
    assert_int_equal(validity.next_ns, INT64_MAX);
    validity_end(&validity);
    assert_true(validity_is_expired(&validity, START_NS));
}

static void test_failed_renewal_keeps_the_deadline(void **data) {
    (void)data;
    struct validity validity = confirmed_lease(3000, 100, 3000);
    int64_t now = START_NS + 1000 * MS;
    int64_t end = validity.valid_until_ns;
    assert_true(validity_mark_degraded(&validity, now)); /* true only for the first failure */
    int attempts = 1;

    while (!validity_is_expired(&validity, now)) {
        now = validity.next_ns;
        if (validity_is_expired(&validity, now)) break;
        assert_false(validity_mark_degraded(&validity, now));
        assert_int_equal(validity.valid_until_ns, end);
        assert_true(validity.next_ns <= end);
        attempts++;
    }

    assert_int_equal(now, end);
    assert_in_range(attempts, 6, 40); /* retries are frequent, but back off */
    struct validity recovering = confirmed_lease(3000, 100, 3000);
    validity_mark_degraded(&recovering, START_NS + 1000 * MS);
    assert_true(
        validity_confirm(&recovering, START_NS + 1100 * MS, 3000)); /* reports the recovery */
    assert_int_equal(recovering.next_ns, START_NS + 2100 * MS);
}

static void test_loss_is_final(void **data) {
    (void)data;
    struct validity validity = confirmed_lease(3000, 100, 3000);
    validity_end(&validity);
    assert_false(validity_mark_degraded(&validity, START_NS));
    assert_int_equal(validity.valid_until_ns, INT64_MIN);
    assert_true(validity_is_expired(&validity, START_NS));
}

/* After any sequence of results, the deadline comes from the last confirmation, and the next
 * renewal is not later than the deadline. */
static void test_invariants_hold_for_random_results(void **data) {
    (void)data;
    for (int round = 0; round < 2000; round++) {
        int64_t ttl = random_between(100, 20000);
        int64_t now = START_NS;
        struct validity validity = confirmed_lease(ttl, 0, ttl);
        int64_t sent_ns = START_NS;
        int64_t remaining_ms = ttl;
        for (int step = 0; step < 50 && !validity_is_expired(&validity, now); step++) {
            now = validity.next_ns > now ? validity.next_ns : now;
            if (random_between(0, 2)) {
                validity_mark_degraded(&validity, now);
            } else {
                sent_ns = now;
                remaining_ms = random_between(0, ttl);
                now += random_between(0, 50 * MS);
                validity_confirm(&validity, sent_ns, remaining_ms);
            }
            assert_int_equal(validity.valid_until_ns,
                             sent_ns + remaining_ms * MS - validity.margin_ns);
            assert_true(validity.next_ns <= validity.valid_until_ns);
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_default_margin_scales_with_the_ttl),
        cmocka_unit_test(test_only_minus_one_means_unlimited),
        cmocka_unit_test(test_deadline_counts_from_the_send_time),
        cmocka_unit_test(test_deadline_uses_the_reported_remaining_time),
        cmocka_unit_test(test_unlimited_lease_needs_no_renewal),
        cmocka_unit_test(test_failed_renewal_keeps_the_deadline),
        cmocka_unit_test(test_loss_is_final),
        cmocka_unit_test(test_invariants_hold_for_random_results),
    };
    return cmocka_run_group_tests_name("validity", tests, NULL, NULL);
}
