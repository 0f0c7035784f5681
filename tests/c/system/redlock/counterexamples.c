/* Replays the counterexamples that the model checker found for broken variants of the protocol.
 * The real scripts must refuse the step that caused each violation, or return a higher token. */
#include "backend.h"
#include "os/clock.h"
#include "tests/c/system/redlock/steps.h"
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#define FAR_FUTURE_MS 9000000000000
#define EPOCH2 "0000000000000002.bbbbbbbbbbbbbbbb"
#define EPOCH3 "0000000000000003.dddddddddddddddd"
#define COMPETING_EPOCH2 "0000000000000002.cccccccccccccccc"

static int setup(void **state) {
    (void)state;
    steps_reset();
    return 0;
}

/* This scenario is b1 in models/results.txt. */
static void test_commit_raises_counter_to_token(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'B', 0), 1);

    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 0), 2);
    assert_true(commit_at(I2, 'B', 2)); /* B has token 2. */

    expire_at(I2);

    /* Without the commit, I2 would propose token 2 a second time. */
    assert_int_equal(acquire_at(I2, 'A', 0), 3);
    assert_false(commit_at(I1, 'A', 3));
}

/* This scenario is p1 in models/results.txt. */
/* Guarantees: redlock-10 */
static void test_repair_excludes_tokens_up_to_the_ceiling(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    assert_int_equal(acquire_at(I3, 'B', 2), 2);
    assert_int_equal(repair_at(I3, 'A', 1), BUSY);

    expire_at(I3);
    assert_int_equal(repair_at(I3, 'A', 1), 3);
    assert_false(renew_at(I3, 'A', 1));
    assert_false(raise_ceiling_at(I3, 'A', 1, 3)); /* I3 cannot vouch for its own repair. */
    assert_true(raise_ceiling_at(I1, 'A', 1, 3));
    assert_true(raise_ceiling_at(I2, 'A', 1, 3));
    assert_true(renew_at(I3, 'A', 3));

    /* With token 2, B would complete its quorum while A can still renew on I1 and I3. */
    expire_at(I2);
    assert_int_equal(acquire_at(I2, 'B', 2), 4);
    assert_false(commit_at(I2, 'B', 2));

    /* A ceiling cannot rise across a recovery (p3). */
    assert_true(recover_at(I1, STEP_BUMP_EPOCH, EPOCH2, NULL, 0));
    assert_false(raise_ceiling_at(I1, 'A', 3, 5));
}

/* This scenario is b2 in models/results.txt. */
static void test_commit_requires_ownership(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'B', 0), 1);

    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 0), 2);
    assert_false(commit_at(I3, 'B', 2)); /* I3 never granted the lock to B. */
    assert_int_equal(acquire_at(I3, 'A', 0), 1);
    assert_false(commit_at(I1, 'A', 2)); /* B owns the lock on I1. */
}

/* This scenario is b3 in models/results.txt. */
static void test_commit_rejects_grant_from_delayed_request(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    assert_int_equal(acquire_at(I3, 'B', 0), 1);

    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 0), 2); /* B chooses token 2. */
    assert_true(commit_at(I1, 'B', 2));

    expire_at(I3);
    assert_int_equal(acquire_at(I3, 'A', 0), 2); /* A chooses token 2. */
    assert_true(commit_at(I2, 'A', 2));
    assert_true(commit_at(I3, 'A', 2)); /* A has token 2. */

    expire_at(I2);
    assert_int_equal(acquire_at(I2, 'B', 0), 3); /* B's delayed request arrives. */
    assert_false(commit_at(I2, 'B', 2));         /* Accepting this would issue token 2 twice. */
}

/* This scenario is b4 in models/results.txt. */
/* Guarantees: redlock-5 */
static void test_commit_rejects_grant_from_duplicated_request(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'A', 0), 2); /* A's request is duplicated. */
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    assert_true(commit_at(I1, 'A', 2)); /* A chooses token 2. */

    expire_at(I2);
    assert_int_equal(acquire_at(I2, 'B', 0), 2);
    assert_int_equal(acquire_at(I3, 'B', 0), 1);
    assert_true(commit_at(I2, 'B', 2));
    assert_true(commit_at(I3, 'B', 2)); /* B has token 2. */

    expire_at(I2);
    assert_int_equal(acquire_at(I2, 'A', 0), 3); /* A duplicate of A's first request arrives. */
    assert_false(commit_at(I2, 'A', 2));
}

/* This scenario is b5 in models/results.txt. */
static void test_token_exceeds_counter_despite_hint(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 1), 1);
    assert_int_equal(acquire_at(I2, 'A', 1), 1); /* A has token 1. */

    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 1), 2);
    assert_int_equal(acquire_at(I3, 'B', 1), 1);
    assert_true(commit_at(I3, 'B', 2));
}

/* This scenario is b6 in models/results.txt. */
static void test_overlapping_attempts_may_finish_out_of_token_order(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);

    /* A has a quorum but has not read this reply yet. */
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 0), 2);
    assert_int_equal(acquire_at(I3, 'B', 0), 1);

    /* B succeeds with token 2 before A learns that it has token 1. */
    assert_true(commit_at(I3, 'B', 2));
    assert_false(commit_at(I1, 'A', 1));
}

/* This scenario is b7 in models/results.txt. */
static void test_renewal_rejects_grant_with_higher_token(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1);

    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 0), 2);
    assert_int_equal(acquire_at(I3, 'B', 2), 2); /* B has token 2. */

    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'A', 0), 3); /* A duplicate of A's first request arrives. */
    assert_false(renew_at(I1, 'A', 1));
    assert_true(renew_at(I2, 'A', 1)); /* One instance is not a quorum. */
}

/* This scenario is b8 in models/results.txt. */
static void test_commit_does_not_recreate_expired_lock(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    expire_at(I1);
    assert_false(commit_at(I1, 'A', 1));
    assert_int_equal(owner_at(I1), 0);
}

/* This scenario is b9 in models/results.txt. */
/* Guarantees: redlock-6 */
static void test_emptied_instance_does_not_vote(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1);

    flush_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 0), ABSTAINS);
    assert_int_equal(steps_reply_code, REPLY_EMPTY);
    assert_false(commit_at(I1, 'A', 1));
    assert_int_equal(steps_reply_code, REPLY_EMPTY);
}

/* This scenario is b10 in models/results.txt. */
/* Guarantees: redlock-6 */
static void test_rolled_back_instance_does_not_vote(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    free(server_redis(instances[I1].port, "SAVE"));
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    release_at(I1, 'A');
    assert_int_equal(acquire_at(I1, 'B', 0), 2);

    restart_at(I1); /* The snapshot restores A's lock and a counter of 1. */
    assert_int_equal(owner_at(I1), 'A');
    assert_int_equal(acquire_at(I1, 'C', 0), ABSTAINS);
    assert_int_equal(steps_reply_code, REPLY_RESTARTED);
    assert_false(commit_at(I1, 'A', 1));
    assert_int_equal(steps_reply_code, REPLY_RESTARTED);
}

/* Runs a complete recovery of I1. Returns true if every step was applied. */
static bool recover_first_instance(void) {
    int64_t floor;
    int64_t longest;
    if (!recover_at(I1, STEP_PREPARE, EPOCH2, NULL, 0) ||
        !recover_at(I2, STEP_BUMP_EPOCH, EPOCH2, NULL, 0))
        return false;
    floor = steps_floor;
    longest = steps_longest_ttl_ms;
    if (!recover_at(I3, STEP_BUMP_EPOCH, EPOCH2, NULL, 0)) return false;
    if (steps_floor > floor) floor = steps_floor;
    if (steps_longest_ttl_ms < longest) steps_longest_ttl_ms = longest;
    return recover_at(I1, STEP_RESTORE, EPOCH2, steps_marker, floor);
}

static int64_t acquire_after_delay(int i, char owner) {
    int64_t token;
    int64_t end_ns = clock_after_ms(clock_now_ns(), 20000);
    while ((token = acquire_at(i, owner, 0)) == ABSTAINS && steps_reply_code == REPLY_WAITING &&
           clock_now_ns() < end_ns)
        poll(NULL, 0, 5);
    return token;
}

static void set_metadata_time(int i, int offset, long long time_ms) {
    free(server_redis(instances[i].port, "SETRANGE s:%%r %d %013lld", offset, time_ms));
}

static int64_t read_metadata_ttl(int i, int offset) {
    char *meta =
        server_redis(instances[i].port, "GETRANGE s:%%r %d %d", offset, offset + TTL_LEN - 1);
    int64_t ms = strtoll(meta, NULL, 10);
    free(meta);
    return ms;
}

/* This scenario is s1 in models/results.txt. */
/* Guarantees: redlock-6 */
static void test_acquire_in_old_epoch_is_rejected(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    flush_at(I1);
    assert_true(recover_at(I1, STEP_PREPARE, EPOCH2, NULL, 0));
    assert_true(recover_at(I2, STEP_BUMP_EPOCH, EPOCH2, NULL, 0));
    int64_t floor = steps_floor;

    /* Without the new epoch, A would complete a quorum of I1 and I2 here. */
    assert_int_equal(acquire_at(I2, 'A', 0), ABSTAINS);
    assert_int_equal(steps_reply_code, REPLY_WRONG_EPOCH);
    assert_true(recover_at(I3, STEP_BUMP_EPOCH, EPOCH2, NULL, 0));
    assert_true(recover_at(I1, STEP_RESTORE, EPOCH2, steps_marker,
                           floor > steps_floor ? floor : steps_floor));
}

/* This scenario is s1b in models/results.txt. */
static void test_commit_in_old_epoch_is_rejected(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    assert_true(commit_at(I1, 'A', 1));

    flush_at(I1);
    assert_true(recover_first_instance());
    assert_false(commit_at(I2, 'A', 1));
    assert_int_equal(steps_reply_code, REPLY_WRONG_EPOCH);
}

/* This scenario is s2 in models/results.txt. */
static void test_recovered_instance_issues_higher_tokens(void **state) {
    (void)state;
    steps_ttl_ms = 50;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1); /* A has token 1. */

    flush_at(I1);
    assert_true(recover_first_instance());
    strcpy(steps_epoch, EPOCH2);
    assert_true(acquire_after_delay(I1, 'B') > 1);
}

/* A holds the lock on I1 and I2. If I1 voted immediately after losing its data, B could form a
 * second quorum with I3.
 * This scenario is h1 in models/results.txt. */
/* Guarantees: redlock-3 */
static void test_recovered_instance_waits_for_lost_locks_to_expire(void **state) {
    (void)state;
    steps_ttl_ms = 1500;
    int64_t held_ns = clock_now_ns();
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1); /* A has token 1. */

    flush_at(I1);
    assert_true(recover_first_instance());
    strcpy(steps_epoch, EPOCH2);
    int64_t token = acquire_at(I1, 'B', 0);
    int64_t at_ns = clock_now_ns();
    if (at_ns < held_ns + 1500 * NS_PER_MS) {
        assert_int_equal(token, ABSTAINS);
        assert_int_equal(steps_reply_code, REPLY_WAITING);
    }

    assert_true(acquire_at(I3, 'B', 0) > 0); /* One instance is not a quorum. */
    assert_true(renew_at(I2, 'A', 1) || clock_now_ns() >= held_ns + 1500 * NS_PER_MS);
    assert_true(acquire_after_delay(I1, 'B') > 1);
    assert_true(clock_now_ns() >= held_ns + 1500 * NS_PER_MS);
}

/* Both instances that saw the long TTL lose their data, one after the other.
 * This scenario is h2 in models/results.txt. */
/* Guarantees: redlock-6 */
static void test_longest_ttl_survives_consecutive_recoveries(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    steps_ttl_ms = 100;
    assert_int_equal(acquire_at(I3, 'B', 0), 1); /* I3 has seen only the short TTL. */

    flush_at(I1);
    assert_true(recover_first_instance());
    assert_int_equal(steps_longest_ttl_ms, 60000);

    flush_at(I2);
    assert_true(recover_at(I2, STEP_PREPARE, EPOCH3, NULL, 0));

    /* I1 reports the TTL although it does not vote yet. */
    assert_true(recover_at(I1, STEP_BUMP_EPOCH, EPOCH3, NULL, 0));
    assert_int_equal(steps_longest_ttl_ms, 60000);
    assert_true(recover_at(I3, STEP_BUMP_EPOCH, EPOCH3, NULL, 0));
    assert_int_equal(steps_longest_ttl_ms, 100);
}

static int64_t required_delay_ms(int i) {
    recover_at(i, STEP_READ, "", NULL, 0);
    return steps_longest_ttl_ms;
}

static void test_long_lease_delays_voting_only_until_it_ends(void **state) {
    (void)state;
    steps_ttl_ms = 3600000;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    steps_ttl_ms = FIXED_MAX_MS;
    assert_true(commit_at(I2, 'A', 1));
    assert_true(server_redis_int(instances[I2].port, "PTTL s:%%r:leases") > FIXED_MAX_MS - 200000);

    /* A recovered instance passes the lease on to the next recovery. */
    flush_at(I1);
    assert_true(recover_first_instance());
    assert_in_range(required_delay_ms(I1), FIXED_MAX_MS - 200000, FIXED_MAX_MS);

    release_at(I2, 'B');
    assert_in_range(required_delay_ms(I2), FIXED_MAX_MS - 200000, FIXED_MAX_MS);
    release_at(I2, 'A');
    assert_int_equal(required_delay_ms(I2), 0);

    /* Leases that expired without a release do not count, and do not accumulate. */
    free(server_redis(instances[I3].port, "ZADD s:%%r:leases 1 s:x 2 s:y"));
    assert_int_equal(required_delay_ms(I3), 0);
    strcpy(steps_epoch, EPOCH2);
    assert_true(acquire_at(I3, 'C', 0) > 0);
    assert_int_equal(server_redis_int(instances[I3].port, "ZCARD s:%%r:leases"), 1);
}

/* This scenario is h3 in models/results.txt. */
static void test_renewal_is_valid_in_any_epoch(void **state) {
    (void)state;
    for (int i = I1; i <= I3; i++)
        assert_int_equal(acquire_at(i, 'A', 0), 1);

    flush_at(I1);
    assert_true(recover_first_instance());
    assert_false(commit_at(I2, 'A', 1));
    assert_int_equal(steps_reply_code, REPLY_WRONG_EPOCH);
    assert_true(renew_at(I2, 'A', 1));
    assert_true(renew_at(I3, 'A', 1));
    assert_false(renew_at(I1, 'A', 1));
    assert_int_equal(steps_reply_code, REPLY_WAITING);
}

/* This scenario is h4 in models/results.txt. */
/* Guarantees: redlock-4 */
static void test_lock_from_old_snapshot_is_not_renewed(void **state) {
    (void)state;
    for (int i = I1; i <= I3; i++)
        assert_int_equal(acquire_at(i, 'A', 0), 1);

    free(server_redis(instances[I1].port, "SAVE"));
    expire_at(I1);
    expire_at(I2);
    assert_int_equal(acquire_at(I1, 'B', 0), 2);
    assert_int_equal(acquire_at(I2, 'B', 0), 2); /* B has token 2. */

    restart_at(I1); /* The snapshot restores A's lock, which I3 also still has. */
    assert_int_equal(owner_at(I1), 'A');
    assert_false(renew_at(I1, 'A', 1));
    assert_int_equal(steps_reply_code, REPLY_RESTARTED);
    steps_ttl_ms = 60000;
    assert_true(recover_first_instance());

    /* Skip the voting delay. */
    set_metadata_time(I1, META_VOTES_AT_OFFSET, 0);
    assert_int_equal(owner_at(I1), 'A');
    assert_false(renew_at(I1, 'A', 1)); /* A renewal here would give A a quorum after B's grant. */
    assert_int_equal(steps_reply_code, REPLY_STATUS);
    assert_true(renew_at(I3, 'A', 1));

    /* A repeated acquisition must not find the old token either. */
    strcpy(steps_epoch, EPOCH2);
    assert_true(acquire_at(I1, 'A', 0) > 2);
}

static void test_longest_ttl_is_kept_for_two_periods(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    expire_at(I1);
    assert_int_equal(read_metadata_ttl(I1, META_TTL_OFFSET), 60000);

    for (int day = 0; day < 2; day++) {
        steps_ttl_ms = day ? 500 : 1000;
        set_metadata_time(I1, META_PERIOD_OFFSET, 0);
        assert_true(acquire_at(I1, 'B', 0) > 0);
        expire_at(I1);
        assert_int_equal(read_metadata_ttl(I1, META_TTL_OFFSET), steps_ttl_ms);
        assert_int_equal(read_metadata_ttl(I1, META_PREVIOUS_TTL_OFFSET), day ? 1000 : 60000);
    }

    steps_ttl_ms = 700;
    assert_true(acquire_at(I1, 'B', 0) > 0);
    assert_int_equal(read_metadata_ttl(I1, META_TTL_OFFSET), 700);
    steps_ttl_ms = 800;
    assert_true(renew_at(I1, 'B', 1000000));
    assert_int_equal(read_metadata_ttl(I1, META_TTL_OFFSET), 800);
    assert_int_equal(read_metadata_ttl(I1, META_PREVIOUS_TTL_OFFSET), 1000);
    set_metadata_time(I1, META_PERIOD_OFFSET, 0);
    steps_ttl_ms = 300;
    assert_true(renew_at(I1, 'B', 1000000)); /* A renewal also starts a new period. */
    assert_int_equal(read_metadata_ttl(I1, META_TTL_OFFSET), 300);
    assert_int_equal(read_metadata_ttl(I1, META_PREVIOUS_TTL_OFFSET), 800);

    /* Setting the clock back does not discard the previous TTL. */
    set_metadata_time(I1, META_PERIOD_OFFSET, FAR_FUTURE_MS);
    assert_true(renew_at(I1, 'B', 1000000));
    assert_int_equal(read_metadata_ttl(I1, META_PREVIOUS_TTL_OFFSET), 800);
    set_metadata_time(I1, META_PERIOD_OFFSET, 0);
    assert_true(renew_at(I1, 'B', 1000000));
    assert_int_equal(read_metadata_ttl(I1, META_PREVIOUS_TTL_OFFSET), 300);
}

static void test_clock_set_back_does_not_extend_voting_delay(void **state) {
    (void)state;
    steps_ttl_ms = 1000;
    assert_int_equal(acquire_at(I2, 'A', 0), 1);

    flush_at(I1);
    assert_true(recover_first_instance());
    strcpy(steps_epoch, EPOCH2);
    set_metadata_time(I1, META_PERIOD_OFFSET, FAR_FUTURE_MS);
    set_metadata_time(I1, META_VOTES_AT_OFFSET, FAR_FUTURE_MS + 1001);

    int64_t start_ns = clock_now_ns();
    assert_int_equal(acquire_at(I1, 'B', 0), ABSTAINS);
    assert_int_equal(steps_reply_code, REPLY_WAITING);
    assert_true(acquire_after_delay(I1, 'B') > 1);
    assert_true(clock_now_ns() >= start_ns + 1000 * NS_PER_MS);
}

/* This scenario is s2c in models/results.txt. */
static void test_late_restore_is_rejected_after_second_loss(void **state) {
    (void)state;
    flush_at(I1);
    assert_true(recover_first_instance());

    flush_at(I1);
    assert_false(recover_at(I1, STEP_RESTORE, EPOCH2, steps_marker, 0));
    assert_true(recover_at(I1, STEP_PREPARE, EPOCH3, NULL, 0));
    assert_false(recover_at(I1, STEP_RESTORE, EPOCH2, "an old mark", 0));
}

/* Guarantees: redlock-8 */
static void test_forced_floor_requires_matching_epoch(void **state) {
    (void)state;
    flush_at(I1);
    steps_ttl_ms = 60000;
    assert_int_equal(acquire_at(I2, 'A', 0), 1);
    assert_true(recover_first_instance());
    strcpy(steps_epoch, EPOCH2);
    assert_int_equal(acquire_at(I1, 'B', 0), ABSTAINS);
    assert_int_equal(steps_reply_code, REPLY_WAITING);
    assert_false(recover_at(I1, STEP_FORCE, EPOCH3, NULL, 5000000));
    assert_int_equal(acquire_at(I1, 'B', 0), ABSTAINS);
    assert_true(recover_at(I1, STEP_FORCE, EPOCH2, NULL, 5000000));
    assert_true(acquire_at(I1, 'B', 0) > 5000000);
}

/* This scenario is s2d in models/results.txt. */
static void test_epoch_number_cannot_be_reused(void **state) {
    (void)state;
    assert_true(recover_at(I2, STEP_BUMP_EPOCH, EPOCH2, NULL, 0));
    assert_false(recover_at(I2, STEP_BUMP_EPOCH, COMPETING_EPOCH2, NULL, 0));
    assert_false(recover_at(I2, STEP_BUMP_EPOCH, EPOCH2, NULL, 0));
}

/* This scenario is s3 in models/results.txt. */
static void test_restarted_instance_needs_recovery_to_vote(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    restart_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 0), ABSTAINS);
    assert_true(steps_reply_code == REPLY_EMPTY || steps_reply_code == REPLY_RESTARTED);
}

static void await_sync(int i) {
    char *info = NULL;
    int64_t end_ns = clock_after_ms(clock_now_ns(), 30000);
    do {
        free(info);
        info = server_redis(instances[i].port, "INFO replication");
    } while (info && !strstr(info, "master_link_status:up") && clock_now_ns() < end_ns);
    if (!info || !strstr(info, "master_link_status:up"))
        fail_msg("the replica did not synchronize: %s", info);
    free(info);
}

/* Guarantees: redlock-9 */
static void test_trust_accepts_restart_but_not_promotion(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    free(server_redis(instances[I1].port, "SAVE"));
    restart_at(I1);
    assert_int_equal(acquire_at(I1, 'B', 0), ABSTAINS);
    assert_true(recover_at(I1, STEP_TRUST, "", NULL, 0));
    assert_int_equal(acquire_at(I1, 'B', 0), BUSY); /* I1 votes and still has A's lock. */

    free(server_redis(instances[I2].port, "REPLICAOF 127.0.0.1 %d", instances[I1].port));
    await_sync(I2);
    free(server_redis(instances[I2].port, "REPLICAOF NO ONE"));
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_int_equal(acquire_at(I2, 'B', 0), ABSTAINS);
    assert_int_equal(steps_reply_code, REPLY_RESTARTED);
    assert_false(recover_at(I2, STEP_TRUST, "", NULL, 0));
    assert_int_equal(acquire_at(I2, 'B', 0), ABSTAINS);
}

static void test_recovery_does_not_change_intact_instance(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    assert_false(recover_at(I1, STEP_PREPARE, EPOCH2, NULL, 0));
    assert_false(recover_at(I1, STEP_RESTORE, EPOCH2, "", 0));
    assert_true(commit_at(I1, 'A', 1));
}

static void test_tokens_increase_after_counter_expires(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 0), 1);
    expire_at(I1);
    free(server_redis(instances[I1].port, "DEL s:%%c:a"));
    assert_true(acquire_at(I1, 'B', 0) > 1);

    expire_at(I1);

    /* An advanced base overrides an existing counter. */
    assert_true(recover_at(I1, STEP_ADVANCE, steps_epoch, NULL, 5000000));
    assert_true(acquire_at(I1, 'C', 0) > 5000000);
}

static void test_acquire_is_idempotent_and_ignores_excessive_hint(void **state) {
    (void)state;
    assert_int_equal(acquire_at(I1, 'A', 7), 7);
    assert_int_equal(acquire_at(I1, 'A', 9), 7);
    assert_int_equal(acquire_at(I1, 'B', 9), BUSY);

    expire_at(I1);
    assert_int_equal(acquire_at(I1, 'B', INT64_C(3000000000000000)), 8);
}

/* Another instance may have confirmed the request, and then been recovered with the old floor. */
static void test_advance_in_old_epoch_is_rejected(void **state) {
    (void)state;
    assert_true(recover_at(I1, STEP_BUMP_EPOCH, EPOCH2, NULL, 0));
    assert_false(recover_at(I1, STEP_ADVANCE, steps_epoch, NULL, 5000000));
}

int main(void) {
#define TEST(name) cmocka_unit_test_setup(name, setup)
    const struct CMUnitTest tests[] = {
        TEST(test_commit_raises_counter_to_token),
        TEST(test_repair_excludes_tokens_up_to_the_ceiling),
        TEST(test_commit_requires_ownership),
        TEST(test_commit_rejects_grant_from_delayed_request),
        TEST(test_commit_rejects_grant_from_duplicated_request),
        TEST(test_token_exceeds_counter_despite_hint),
        TEST(test_overlapping_attempts_may_finish_out_of_token_order),
        TEST(test_renewal_rejects_grant_with_higher_token),
        TEST(test_commit_does_not_recreate_expired_lock),
        TEST(test_emptied_instance_does_not_vote),
        TEST(test_rolled_back_instance_does_not_vote),
        TEST(test_acquire_in_old_epoch_is_rejected),
        TEST(test_commit_in_old_epoch_is_rejected),
        TEST(test_recovered_instance_issues_higher_tokens),
        TEST(test_late_restore_is_rejected_after_second_loss),
        TEST(test_forced_floor_requires_matching_epoch),
        TEST(test_epoch_number_cannot_be_reused),
        TEST(test_recovered_instance_waits_for_lost_locks_to_expire),
        TEST(test_longest_ttl_survives_consecutive_recoveries),
        TEST(test_renewal_is_valid_in_any_epoch),
        TEST(test_lock_from_old_snapshot_is_not_renewed),
        TEST(test_long_lease_delays_voting_only_until_it_ends),
        TEST(test_longest_ttl_is_kept_for_two_periods),
        TEST(test_clock_set_back_does_not_extend_voting_delay),
        TEST(test_restarted_instance_needs_recovery_to_vote),
        TEST(test_trust_accepts_restart_but_not_promotion),
        TEST(test_recovery_does_not_change_intact_instance),
        TEST(test_tokens_increase_after_counter_expires),
        TEST(test_acquire_is_idempotent_and_ignores_excessive_hint),
        TEST(test_advance_in_old_epoch_is_rejected),
    };
    steps_start();
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    steps_stop();
    return failed;
}
