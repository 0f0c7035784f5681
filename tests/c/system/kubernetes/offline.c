/* Tests the rules that depend on the exact second or on the result of one request. A test cannot
 * set the clock of a real API server. */
#include "tests/c/system/kubernetes/fake_api.h"

/* The operations are static, and these tests call them without the adapter. */
#define blocking_session_of(conn) ((void)(conn), NULL)
#include "backends/kubernetes/backend.c"
#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

#define START_S INT64_C(1800000000)
#define TTL_MS 10000
#define DURATION_MS 11000 /* of a Lease with that ttl */

static struct lease_record holder, rival, third;
static struct lock_busy_info busy;
static struct period_update period;
static struct deadline deadline;
static pawl_error error;

static void forget_copy(struct lease_record *record) {
    if (record->memo) record->memo->free(record->memo);
    record->memo = NULL;
}

static enum op_result try_acquire(struct lease_record *record) {
    forget_copy(record);
    busy = (struct lock_busy_info){0};
    return acquire(NULL, record, &busy, deadline, &error);
}

static enum op_result try_transfer(struct lease_record *record) {
    forget_copy(record);
    return transfer(NULL, record, holder.owner, deadline, &error);
}

static enum op_result try_renew(struct lease_record *record) {
    return renew(NULL, record, false, deadline, &error);
}

static enum op_result try_release(struct lease_record *record) {
    return release(NULL, record, NULL, deadline, &error);
}

static enum op_result try_period(struct lease_record *record) {
    period.token = (int64_t)record->token;
    return update_period(NULL, &period, deadline, &error);
}

static json_t *stored(const char *part) {
    return json_object_get(json_object_get(api.leases, "n"), part);
}

static json_int_t stored_number(const char *key) {
    return json_integer_value(json_object_get(stored("spec"), key));
}

static void make_foreign(void) {
    json_object_set_new(stored("spec"), "holderIdentity", json_string("other pod_1"));
}

static void assert_free_after(struct lease_record *record, int64_t ms) {
    api.now_ms += ms - 1;
    assert_int_equal(try_acquire(record), OP_REJECTED);
    api.now_ms++;
    assert_int_equal(try_acquire(record), OP_OK);
}

/* Each test begins at START_S, when `holder` has just been granted the lock. */
static int set_up(void **state) {
    (void)state;
    api = (struct fake_api){.leases = json_object(), .now_ms = (START_S - 1) * 1000};
    error = (pawl_error)PAWL_ERROR_INIT;
    period = (struct period_update){.location.name = "n", .length_s = 60, .text = "done"};
    holder = (struct lease_record){"n", "host=pod&pid=1", "holder", .ttl_ms = TTL_MS};
    rival = (struct lease_record){"n", "pid=2", "rival", .ttl_ms = TTL_MS};
    third = (struct lease_record){"n", "pid=3", "third", .ttl_ms = TTL_MS};
    assert_free_after(&holder, 1000);
    api.reads = api.writes = 0;
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    forget_copy(&holder);
    forget_copy(&rival);
    forget_copy(&third);
    json_decref(api.leases);
    return 0;
}

static void restart(void **state) {
    tear_down(state);
    set_up(state);
}

/* --- expiry --- */

static void test_lease_ends_a_second_after_its_rounded_ttl(void **state) {
    const struct {
        int64_t ttl_ms, duration_ms;
    } cases[] = {{1000, 2000}, {1001, 3000}, {2000, 3000}, {3600000, 3601000}};

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        restart(state);
        holder.ttl_ms = cases[i].ttl_ms;
        assert_int_equal(renew(NULL, &holder, true, deadline, &error), OP_OK);
        assert_free_after(&rival, cases[i].duration_ms);
        assert_int_equal(rival.token, api.now_ms * 1000);
    }
}

static void test_repeated_request_extends_but_never_shortens(void **state) {
    enum op_result (*operations[])(struct lease_record *) = {try_acquire, try_transfer, try_renew};

    for (size_t i = 0; i < sizeof operations / sizeof *operations; i++) {
        restart(state);
        api.now_ms += 5000;
        if (operations[i] != try_renew) holder.token = 0; /* The first reply was lost. */
        assert_int_equal(operations[i](&holder), OP_OK);
        assert_int_equal(holder.token, START_S * 1000000);

        api.now_ms += 2000;
        holder.ttl_ms = 1000;
        assert_int_equal(operations[i](&holder), OP_OK);
        assert_free_after(&rival, DURATION_MS - 2000);
    }
}

static void test_renewal_after_a_conflict_writes_only_if_needed(void **state) {
    for (int missing_ms = 0; missing_ms <= 1; missing_ms++) {
        restart(state);
        api.conflicts = 1;
        api.reply_delay_ms = 300;
        holder.ttl_ms = TTL_MS + 300 + missing_ms;
        assert_int_equal(try_renew(&holder), OP_OK);
        assert_int_equal(api.writes, 1 + missing_ms);
    }

    api.conflicts = 1;
    holder.ttl_ms = 1000;
    assert_int_equal(renew(NULL, &holder, true, deadline, &error), OP_OK);
    assert_int_equal(stored_number("leaseDurationSeconds"), 2);
}

static void test_own_lease_without_a_record_uses_the_time_of_a_read(void **state) {
    (void)state;
    json_object_del(stored("metadata"), "managedFields");
    assert_int_equal(try_acquire(&holder), OP_OK);

    api.now_ms += 5000;
    api.reads = 0;
    assert_int_equal(try_renew(&holder), OP_OK);
    assert_int_equal(api.reads, 1);
    assert_free_after(&rival, DURATION_MS);
}

static void test_foreign_lease_lasts_a_second_longer(void **state) {
    make_foreign();
    rival.waited_ms = 60000;
    assert_int_equal(try_acquire(&rival), OP_REJECTED);
    assert_string_equal(busy.holder, "label=other%20pod_1");
    assert_int_equal(rival.held_ms, INT64_MAX);
    assert_int_equal(api.writes, 0);
    assert_free_after(&rival, DURATION_MS + 1000);

    restart(state);
    make_foreign();
    json_object_del(stored("metadata"), "managedFields");
    api.now_ms += 60000;
    assert_int_equal(try_acquire(&rival), OP_REJECTED);
    assert_free_after(&rival, DURATION_MS + 1000);
}

static void test_transfer_works_once_and_until_the_expiry(void **state) {
    api.now_ms += DURATION_MS;
    assert_int_equal(try_transfer(&rival), OP_REJECTED);

    restart(state);
    api.now_ms += DURATION_MS - 1;
    assert_int_equal(try_transfer(&rival), OP_OK);
    assert_true(rival.token > holder.token);
    assert_int_equal(try_transfer(&third), OP_REJECTED);
}

static void test_successor_gets_the_remaining_time(void **state) {
    (void)state;
    api.now_ms += 4000;
    assert_int_equal(release(NULL, &holder, &third, deadline, &error), OP_OK);
    assert_int_equal(try_renew(&holder), OP_REJECTED);
    assert_free_after(&rival, DURATION_MS - 4000);
}

/* --- tokens and owners --- */

static void test_new_leases_of_a_set_wait_for_the_same_second(void **state) {
    (void)state;
    rival.later_names = "first\0n\0second\0";
    assert_int_equal(try_acquire(&rival), OP_REJECTED);
    assert_true(busy.tie);
    assert_int_equal(busy.retry_after_ms, NEW_LEASE_POLL_MS);
    assert_int_equal(json_object_size(api.leases), 3);
    assert_int_equal(api.writes, 3);

    third.name = "second";
    assert_int_equal(try_acquire(&third), OP_REJECTED);
    assert_true(busy.tie);
    assert_int_equal(busy.retry_after_ms, NEW_LEASE_POLL_MS);
    assert_free_after(&third, 1000);

    api.writes = 0;
    api.reply_delay_ms = CREATE_AHEAD_MS;
    assert_int_equal(try_acquire(&rival), OP_REJECTED);
    assert_int_equal(api.writes, 1);

    api.write_fault = OP_INDETERMINATE;
    assert_int_equal(try_acquire(&rival), OP_FAILED);
}

static void test_lease_with_the_highest_token_is_refused(void **state) {
    (void)state;
    kube_lease_set_annotation(json_object_get(api.leases, "n"), "pawl/token", "9007199254740991");
    api.now_ms += DURATION_MS;
    assert_int_equal(try_acquire(&rival), OP_FAILED);
    assert_int_equal(error.code, PAWL_EUNSAFE);
    assert_int_equal(api.writes, 0);
}

static void test_other_token_of_the_same_owner_changes_nothing(void **state) {
    (void)state;
    for (int offset = -1; offset <= 1; offset += 2) {
        holder.token = (uint64_t)(START_S * 1000000 + offset);
        assert_int_equal(try_renew(&holder), OP_REJECTED);
        assert_int_equal(try_release(&holder), OP_REJECTED);
        assert_int_equal(try_period(&holder), OP_REJECTED);
    }
    assert_int_equal(api.writes, 0);
}

static void test_cancel_rewrites_a_free_lease_to_stop_a_delayed_acquire(void **state) {
    (void)state;
    assert_int_equal(try_release(&rival), OP_REJECTED);
    assert_int_equal(api.writes, 0);

    assert_int_equal(try_release(&holder), OP_OK);
    assert_string_equal(kube_text(stored("spec"), "renewTime"), "2027-01-15T08:00:00.000003Z");
    assert_int_equal(try_release(&holder), OP_REJECTED);
    assert_int_equal(try_release(&rival), OP_REJECTED);
    assert_string_equal(kube_text(stored("spec"), "renewTime"), "2027-01-15T08:00:00.000004Z");
}

/* --- waiters --- */

static void test_waiter_learns_the_age_and_the_end_of_the_lease(void **state) {
    (void)state;
    for (int age_ms = 0; age_ms < DURATION_MS; age_ms += 1000) {
        assert_int_equal(try_acquire(&rival), OP_REJECTED);
        assert_int_equal(rival.held_ms, age_ms ? age_ms : MIN_HELD_MS);
        assert_int_equal(rival.left_ms, DURATION_MS - age_ms);
        assert_string_equal(busy.holder, holder.holder_info);
        api.now_ms += 1000;
    }
}

static void test_only_an_overtaken_waiter_of_a_fast_server_claims(void **state) {
    const struct {
        int64_t waited_ms, reply_delay_ms;
        bool claims;
    } cases[] = {{3000, 0, false}, {3001, 999, true}, {3001, 1000, false}};

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        restart(state);
        api.now_ms += 2000;
        api.reply_delay_ms = cases[i].reply_delay_ms;
        rival.waited_ms = cases[i].waited_ms;
        assert_int_equal(try_acquire(&rival), OP_REJECTED);
        assert_int_equal(busy.queued, cases[i].claims);
        assert_int_equal(api.writes, cases[i].claims);
    }
}

static void claim_turn_for_rival(void) {
    rival.waited_ms = third.waited_ms = 60000;
    assert_int_equal(try_acquire(&rival), OP_REJECTED);
    assert_int_equal(try_acquire(&third), OP_REJECTED);
    assert_false(busy.queued);
}

static void test_claim_ends_by_grant_cancel_or_time(void **state) {
    api.now_ms += 1000;
    claim_turn_for_rival();
    assert_free_after(&rival, DURATION_MS - 1000);
    assert_int_equal(try_release(&rival), OP_OK);
    assert_int_equal(try_acquire(&third), OP_OK);

    restart(state);
    claim_turn_for_rival();
    assert_int_equal(try_release(&holder), OP_OK);
    assert_int_equal(try_release(&rival), OP_REJECTED);
    assert_int_equal(try_acquire(&third), OP_OK);

    restart(state);
    claim_turn_for_rival();
    assert_int_equal(try_release(&holder), OP_OK);
    assert_int_equal(try_release(&third), OP_REJECTED);
    assert_free_after(&third, 4000);
}

/* --- requests --- */

static void test_holder_does_not_read_before_it_writes(void **state) {
    (void)state;
    assert_int_equal(try_renew(&holder), OP_OK);
    assert_int_equal(api.reads, 0);

    assert_int_equal(try_transfer(&rival), OP_OK);
    api.reads = 0;
    api.now_ms += 1000;
    assert_int_equal(try_renew(&rival), OP_OK);
    assert_int_equal(try_release(&rival), OP_OK);
    assert_int_equal(api.reads, 0);
}

static void test_conflicts_are_retried_and_failures_are_reported(void **state) {
    enum op_result (*operations[])(struct lease_record *) = {try_acquire, try_transfer, try_renew,
                                                             try_release, try_period};

    for (size_t i = 0; i < sizeof operations / sizeof *operations; i++) {
        restart(state);
        forget_copy(&holder);
        api.now_ms += 1000;
        api.read_fault = OP_FAILED;
        assert_int_equal(operations[i](&holder), OP_FAILED);
        assert_int_equal(api.writes, 0);

        api.read_fault = OP_OK;
        api.write_fault = OP_INDETERMINATE;
        assert_int_equal(operations[i](&holder), OP_INDETERMINATE);
        assert_int_equal(api.writes, 1);
        assert_null(holder.memo);

        bool is_acquire = operations[i] == try_acquire;
        api.write_fault = OP_OK;
        api.conflicts = MAX_CONFLICTS;
        assert_int_equal(operations[i](&holder), is_acquire ? OP_REJECTED : OP_FAILED);
        assert_int_equal(error.code, is_acquire ? PAWL_OK : PAWL_EUNREACHABLE);

        api.conflicts = MAX_CONFLICTS - 1;
        assert_int_equal(operations[i](&holder), OP_OK);
    }
}

/* --- what others see --- */

static void test_spec_has_the_fields_of_client_go(void **state) {
    (void)state;
    assert_string_equal(kube_text(stored("spec"), "holderIdentity"), "pod_holder");
    assert_string_equal(kube_text(stored("spec"), "acquireTime"), "2027-01-15T08:00:00.000000Z");
    assert_int_equal(stored_number("leaseTransitions"), 1);

    assert_int_equal(try_release(&holder), OP_OK);
    assert_string_equal(kube_text(stored("spec"), "holderIdentity"), "");
    assert_int_equal(try_acquire(&rival), OP_OK);
    assert_string_equal(kube_text(stored("spec"), "holderIdentity"), "_rival");
    assert_int_equal(stored_number("leaseTransitions"), 2);
}

static void copy_record(const struct lease_record *record, void *data) {
    *(struct lease_record *)data = *record;
}

static struct lease_record listed(bool is_prefix) {
    struct lease_record record = {0};
    assert_int_equal(list(NULL, "n", is_prefix, copy_record, &record, deadline, &error), OP_OK);
    return record;
}

static void test_listing_has_the_time_that_certainly_remains(void **state) {
    for (int is_prefix = 0; is_prefix <= 1; is_prefix++) {
        restart(state);
        assert_int_equal(listed(is_prefix).token, holder.token);
        assert_int_equal(listed(is_prefix).since_ms, api.now_ms);
        assert_int_equal(listed(is_prefix).ttl_ms, TTL_MS);
        api.now_ms += DURATION_MS - 1;
        assert_int_equal(listed(is_prefix).ttl_ms, 1);
        api.now_ms++;
        assert_null(listed(is_prefix).name);

        make_foreign();
        assert_non_null(listed(is_prefix).name);
        assert_int_equal(listed(is_prefix).token, 0);

        api.read_fault = OP_FAILED;
        assert_int_equal(list(NULL, "n", is_prefix, NULL, NULL, deadline, &error), OP_FAILED);
    }
}

static void test_only_a_dns_subdomain_is_its_own_lease_name(void **state) {
    (void)state;
    const char *invalid[] = {"", "-a", "a-", "a.", ".a", "a..b", "a-.b", "a.-b", "A", "a_b", "a#1"};
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++)
        assert_false(kube_is_valid_name(invalid[i]));
    assert_true(kube_is_valid_name("a-b.0123456789.c"));

    char name[255] = "";
    memset(name, 'a', 253);
    assert_true(kube_is_valid_name(name));
    name[253] = 'a';
    assert_false(kube_is_valid_name(name));

    kube_lease_name("A", name);
    assert_string_equal(name,
                        "pawl-559aead08264d5795d3909718cdd05abd49572e84fe55590eef31a88a08fdffd");
    kube_lease_name(DOCTOR_LOCK_NAME "-1", name);
    assert_string_equal(name, DOCTOR_LOCK_NAME);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_lease_ends_a_second_after_its_rounded_ttl),
        TEST(test_repeated_request_extends_but_never_shortens),
        TEST(test_renewal_after_a_conflict_writes_only_if_needed),
        TEST(test_own_lease_without_a_record_uses_the_time_of_a_read),
        TEST(test_foreign_lease_lasts_a_second_longer),
        TEST(test_transfer_works_once_and_until_the_expiry),
        TEST(test_successor_gets_the_remaining_time),
        TEST(test_new_leases_of_a_set_wait_for_the_same_second),
        TEST(test_lease_with_the_highest_token_is_refused),
        TEST(test_other_token_of_the_same_owner_changes_nothing),
        TEST(test_cancel_rewrites_a_free_lease_to_stop_a_delayed_acquire),
        TEST(test_waiter_learns_the_age_and_the_end_of_the_lease),
        TEST(test_only_an_overtaken_waiter_of_a_fast_server_claims),
        TEST(test_claim_ends_by_grant_cancel_or_time),
        TEST(test_holder_does_not_read_before_it_writes),
        TEST(test_conflicts_are_retried_and_failures_are_reported),
        TEST(test_spec_has_the_fields_of_client_go),
        TEST(test_listing_has_the_time_that_certainly_remains),
        TEST(test_only_a_dns_subdomain_is_its_own_lease_name),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
