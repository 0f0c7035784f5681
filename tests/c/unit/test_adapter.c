/* The adapter for blocking backends, on a backend whose results each test chooses. */
#include "base/holder_info.h"
#include "blocking/blocking.h"
#include "tests/c/lib/blocking.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#define TTL_MS 1000
#define CALLS_MAX (LOCK_BATCH_MAX + 2)

/* --- the backend --- */

static char operations[1000]; /* those that have run, such as "acquire a; " */
static enum op_result result;
static int error_code;
static struct lease_record holder; /* what a rejected acquire reports */
static struct lock_busy_info busy_info;
static int64_t batch_ttls_ms[CALLS_MAX]; /* what an operation on several leases reports */
static struct lease_record received;     /* by the last acquire or release of one lease */
static bool has_successor;
static int n_rejected_releases;
static bool lock_changes_hands; /* at each rejected release */

static enum op_result run(const char *operation, const char *subject, pawl_error *error) {
    size_t length = strlen(operations);
    snprintf(operations + length, sizeof operations - length, "%s %s; ", operation, subject);
    if (result == OP_FAILED || result == OP_INDETERMINATE)
        error_set(error, error_code, NULL, "on purpose");
    return result;
}

static enum op_result run_all(const char *operation, struct lease_record leases[], int n,
                              pawl_error *error) {
    char subject[100];
    snprintf(subject, sizeof subject, "%d from %s", n, leases[0].name);
    for (int i = 0; i < n; i++)
        leases[i].ttl_ms = batch_ttls_ms[i];
    return run(operation, subject, error);
}

#pragma GCC diagnostic ignored "-Wunused-parameter"

static enum op_result fake_acquire(struct blocking_session *session, struct lease_record *lease,
                                   struct lock_busy_info *busy, struct deadline deadline,
                                   pawl_error *error) {
    received = *lease;
    lease->held_ms = holder.held_ms;
    lease->left_ms = holder.left_ms;
    *busy = busy_info;
    return run("acquire", lease->name, error);
}

static enum op_result fake_transfer(struct blocking_session *session, struct lease_record *lease,
                                    const char *replaced, struct deadline deadline,
                                    pawl_error *error) {
    return run("transfer", lease->name, error);
}

/* The lease "bad" always fails. */
static enum op_result fake_renew(struct blocking_session *session, struct lease_record *lease,
                                 bool may_shorten, struct deadline deadline, pawl_error *error) {
    enum op_result usual = run(may_shorten ? "shorten" : "renew", lease->name, error);
    if (strcmp(lease->name, "bad") != 0) return usual;
    error_set(error, PAWL_EDENIED, NULL, "on purpose");
    return OP_FAILED;
}

static enum op_result fake_renew_all(struct blocking_session *session, struct lease_record leases[],
                                     int n, struct deadline deadline, pawl_error *error) {
    return run_all("renew", leases, n, error);
}

static enum op_result fake_renew_readers(struct blocking_session *session,
                                         struct lease_record leases[], int n,
                                         struct deadline deadline, pawl_error *error) {
    if (n > 2) leases[1].ttl_ms = 0; /* it has expired */
    return run("renew readers", leases->name, error);
}

static enum op_result fake_release(struct blocking_session *session,
                                   const struct lease_record *lease,
                                   const struct lease_record *successor, struct deadline deadline,
                                   pawl_error *error) {
    enum op_result usual = run(lease->token ? "release" : "cancel", lease->name, error);
    received = *lease;
    has_successor = successor != NULL;
    if (n_rejected_releases == 0) return usual;

    n_rejected_releases--;
    holder.token += lock_changes_hands;
    return OP_REJECTED;
}

static enum op_result fake_acquire_all(struct blocking_session *session,
                                       struct lease_record leases[], struct lock_busy_info *busy[],
                                       int n, struct deadline deadline, pawl_error *error) {
    return run_all("acquire", leases, n, error);
}

static enum op_result fake_release_all(struct blocking_session *session,
                                       struct lease_record leases[], int n,
                                       struct deadline deadline, pawl_error *error) {
    return run_all("release", leases, n, error);
}

static enum op_result fake_list(struct blocking_session *session, const char *name, bool is_prefix,
                                lease_record_fn *callback, void *data, struct deadline deadline,
                                pawl_error *error) {
    static const char *const names[] = {"s", "s#0", "s#3", "s#4", "s#x", "sb", "t#2"};
    for (size_t i = 0; is_prefix && i < sizeof names / sizeof *names; i++)
        callback(&(struct lease_record){.name = names[i]}, data);
    if (!is_prefix && holder.name) callback(&holder, data);
    return run("list", name, error);
}

static enum op_result open_config(const struct url *url, struct blocking_config **ret,
                                  pawl_error *error) {
    return result;
}

static void close_config(struct blocking_config *config) {
}

static enum op_result fake_connect(struct blocking_config *config, struct deadline deadline,
                                   struct blocking_session **ret, pawl_error *error) {
    *ret = NULL;
    return deadline.at_ns < 0 ? OP_FAILED : OP_OK;
}

static const struct blocking_ops ops = {
    .open = open_config,
    .close = close_config,
    .connect = fake_connect,
    .acquire = fake_acquire,
    .transfer = fake_transfer,
    .renew = fake_renew,
    .renew_all = fake_renew_all,
    .renew_readers = fake_renew_readers,
    .release = fake_release,
    .acquire_all = fake_acquire_all,
    .release_all = fake_release_all,
    .list = fake_list,
    .timeout_advice = "; some advice",
};

BLOCKING_BACKEND_DEFINE(fake, "fake", ops, 1, .doctor = NULL);

/* --- calls --- */

static struct url url;
static struct backend *backend;
static struct backend_conn *conn;
static struct call calls[CALLS_MAX];
static struct lock_request requests[CALLS_MAX];
static struct lock_grant grants[CALLS_MAX];
static struct backend_lease leases[CALLS_MAX];
static struct lease_renewal renewals[CALLS_MAX];

/* Opens a new connection, and prepares calls for the names z, y and x in turn. */
static void reset(enum op_result next_result) {
    static const char *const names[] = {"z", "y", "x"};
    blocking_disconnect(&fake, &conn);
    assert_int_equal(fake.conn->connect(backend, (struct deadline){0}, &conn, NULL), OP_OK);

    for (int i = 0; i < CALLS_MAX; i++) {
        requests[i] = (struct lock_request){.name = names[i % 3], .ttl_ms = TTL_MS};
        grants[i] = (struct lock_grant){.request = &requests[i], .token = 7};
        leases[i] = (struct backend_lease){.ttl_ms = TTL_MS, .grant = &grants[i]};
        renewals[i] = (struct lease_renewal){.lease = &leases[i], .result = OP_INDETERMINATE};
        calls[i] =
            (struct call){.request = &requests[i], .grant = &grants[i], .renewals = renewals};
        batch_ttls_ms[i] = TTL_MS;
    }
    *operations = 0;
    result = next_result;
    error_code = PAWL_EDENIED;
    holder = (struct lease_record){0};
    busy_info = (struct lock_busy_info){0};
}

static void send_calls(call_submit_fn *submit, int n) {
    struct deadline deadline = {clock_after_ms(clock_now_ns(), 20000), -1};
    blocking_pipeline(&fake, &conn, submit, calls, n, deadline);
    assert_true(clock_now_ns() < deadline.at_ns);
}

static void send_renewals(int n) {
    calls[0].n_renewals = n;
    send_calls(fake.lease->renew, 1);
}

/* --- tests --- */

static void test_poll_interval_follows_the_hold(void **state) {
    const struct {
        int64_t held_ms, left_ms;
        bool has_turn, is_tie, times_out_soon;
        int64_t interval_ms;
    } cases[] = {
        {.held_ms = 10, .interval_ms = POLL_MIN_MS},
        {.held_ms = 4000, .interval_ms = 1000},
        {.held_ms = 60000, .interval_ms = POLL_MAX_MS},
        {.held_ms = 60000, .left_ms = 700, .interval_ms = 701},
        {.held_ms = 60000, .left_ms = 1, .interval_ms = 2},
        {.held_ms = 60000, .times_out_soon = true, .interval_ms = POLL_MIN_MS},
        {.held_ms = 40, .has_turn = true, .interval_ms = 21},
        {.held_ms = 300, .has_turn = true, .interval_ms = POLL_MIN_MS},
        {.held_ms = 4000, .is_tie = true, .interval_ms = 5},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        reset(OP_REJECTED);
        holder = (struct lease_record){.held_ms = cases[i].held_ms, .left_ms = cases[i].left_ms};
        busy_info = (struct lock_busy_info){
            .queued = cases[i].has_turn, .tie = cases[i].is_tie, .retry_after_ms = 5};
        calls[0].check_at_ns = cases[i].times_out_soon ? 0 : INT64_MAX;
        send_calls(fake.lock->acquire, 1);
        assert_int_equal(calls[0].busy.retry_after_ms, cases[i].interval_ms);
    }
}

static void test_only_acquires_and_releases_form_sorted_batches(void **state) {
    reset(OP_OK);
    send_calls(fake.lock->acquire, CALLS_MAX);
    send_calls(fake.lock->release, 2);
    send_calls(fake.lock->cancel, 2);
    assert_string_equal(operations, "acquire 64 from x; acquire 2 from x; release 2 from y; "
                                    "cancel z; cancel y; ");

    reset(OP_OK);
    calls[1].replaced = &grants[0];
    send_calls(fake.lock->acquire, 3);
    assert_string_equal(operations, "acquire z; transfer y; acquire x; ");
}

static void test_each_call_of_a_batch_has_its_own_result(void **state) {
    for (int acquires = 0; acquires <= 1; acquires++) {
        reset(OP_OK);
        batch_ttls_ms[0] = 0;
        batch_ttls_ms[1] = 1;
        send_calls(acquires ? fake.lock->acquire : fake.lock->release, 2);

        assert_int_equal(calls[0].result, OP_OK);
        assert_int_equal(grants[0].remaining_ms, acquires);
        assert_int_equal(calls[0].busy.retry_after_ms, 0);
        assert_int_equal(calls[1].result, OP_REJECTED);
        assert_int_equal(grants[1].token, 7);
        assert_int_equal(calls[1].busy.retry_after_ms, acquires ? POLL_MIN_MS : 0);
    }
}

static void test_failure_decides_the_result_and_the_fate_of_the_session(void **state) {
    const struct {
        call_submit_fn *submit;
        enum op_result backend_result;
        int code;
        enum op_result call_result;
        bool keeps_session;
    } cases[] = {
        {fake.lock->acquire, OP_REJECTED, PAWL_OK, OP_INDETERMINATE, true},
        {fake.lock->release, OP_REJECTED, PAWL_OK, OP_FAILED, true},
        {fake.lock->acquire, OP_FAILED, PAWL_EDENIED, OP_FAILED, true},
        {fake.lock->acquire, OP_FAILED, PAWL_EUNREACHABLE, OP_FAILED, false},
        {fake.lock->release, OP_INDETERMINATE, PAWL_EDENIED, OP_INDETERMINATE, false},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        reset(cases[i].backend_result);
        error_code = cases[i].code;
        send_calls(cases[i].submit, 2);

        assert_int_equal(conn != NULL, cases[i].keeps_session);
        for (int j = 0; j < 2; j++) {
            assert_int_equal(calls[j].result, cases[i].call_result);
            assert_int_equal(calls[j].unbatched, cases[i].backend_result == OP_REJECTED);
            assert_int_equal(calls[j].error.code, cases[i].code);
        }
    }
}

static void test_broken_session_runs_no_further_call(void **state) {
    reset(OP_INDETERMINATE);
    send_calls(fake.lock->cancel, 2);
    assert_string_equal(operations, "cancel z; ");
    assert_int_equal(calls[0].result, OP_INDETERMINATE);
    assert_int_equal(calls[1].result, OP_FAILED);
}

static void test_renewal_reports_skipped_leases_unless_it_has_only_those(void **state) {
    reset(OP_OK);
    memcpy(batch_ttls_ms, (int64_t[]){LEASE_SKIPPED, 1, 0}, 3 * sizeof(int64_t));
    send_renewals(3);
    assert_string_equal(operations, "renew 3 from z; ");
    assert_true(renewals[0].skipped && renewals[0].result == OP_INDETERMINATE);
    assert_true(!renewals[1].skipped && renewals[1].result == OP_OK);
    assert_true(!renewals[2].skipped && renewals[2].result == OP_REJECTED);
    assert_int_equal(renewals[1].remaining_ms, 1);

    for (int round = 0; round < 2; round++) { /* The first one must not block the second. */
        reset(OP_OK);
        batch_ttls_ms[0] = LEASE_SKIPPED;
        send_renewals(1);
        assert_string_equal(operations, "renew 1 from z; renew z; ");
        assert_true(renewals[0].result == OP_OK && renewals[0].remaining_ms == TTL_MS);
    }
}

static void test_readers_of_one_name_wait_together(void **state) {
    reset(OP_OK);
    for (int i = 0; i < 5; i++)
        batch_ttls_ms[i] = LEASE_SKIPPED;
    requests[2].name = "z";
    requests[4].name = "z";
    send_renewals(5);

    /* A stalled machine delivers the first name's results before it waits for the second. */
    assert_non_null(strstr(operations, "renew 5 from z; renew readers z; "));
    for (int i = 0; i < 5; i++) {
        enum op_result expected = i == 2 ? OP_REJECTED : OP_OK;
        assert_true(i == 1 || (renewals[i].result == expected && !renewals[i].skipped));
    }
}

static void test_failed_wait_skips_the_other_names(void **state) {
    reset(OP_OK);
    batch_ttls_ms[0] = batch_ttls_ms[1] = LEASE_SKIPPED;
    requests[0].name = "bad";
    send_renewals(2);
    assert_int_equal(calls[0].result, OP_FAILED);
    assert_true(!renewals[0].skipped && renewals[1].skipped);
}

static void test_extension_and_delayed_release_wait_for_their_row(void **state) {
    reset(OP_REJECTED);
    renewals[0].may_shorten = true;
    send_renewals(1);
    assert_true(calls[0].result == OP_OK && renewals[0].result == OP_REJECTED);

    calls[0].renewal = (struct lease_renewal){.lease = &leases[1]};
    calls[0].renewals = &calls[0].renewal;
    send_renewals(1);
    assert_string_equal(operations, "shorten z; renew y; ");
}

static void test_verification_compares_the_owner_and_the_token(void **state) {
    for (int differences = 0; differences < 4; differences++) {
        reset(OP_OK);
        holder = (struct lease_record){.name = "z", .token = differences & 1 ? 8 : 7};
        memset(holder.owner, differences & 2 ? '1' : '0', 32);
        send_calls(fake.lock->verify, 1);
        assert_int_equal(calls[0].result, differences ? OP_REJECTED : OP_OK);
    }
}

static void test_scan_finds_only_the_slots_of_its_semaphore(void **state) {
    struct slot_scan *scan = test_calloc(1, sizeof *scan + sizeof "s");
    struct slot_set expected = {0};
    strcpy(scan->name, "s");
    scan->n_slots = 3;
    slot_set_add(&expected, TURNSTILE_SLOT);
    slot_set_add(&expected, 1);
    slot_set_add(&expected, 3);

    reset(OP_OK);
    calls[0].scan = scan;
    send_calls(fake.lock->scan, 1);
    assert_memory_equal(&scan->held, &expected, sizeof expected);
    test_free(scan);
}

static void test_acquire_passes_on_its_request(void **state) {
    reset(OP_OK);
    requests[0] = (struct lock_request){
        .name = "z", .holder_info = "me", .owner = {0xab}, .ttl_ms = 9, .shared = 1, .fixed = 1};
    calls[0].later_names = "later";
    calls[0].waited_ms = 5;
    send_calls(fake.lock->acquire, 1);

    assert_string_equal(received.holder_info, "me");
    assert_string_equal(received.owner, "ab000000000000000000000000000000");
    assert_string_equal(received.later_names, "later");
    assert_true(received.token == 0 && received.ttl_ms == 9 && received.waited_ms == 5);
    assert_true(received.shared && received.fixed);
    assert_int_equal(grants[0].remaining_ms, 9);
}

static void test_check_of_a_connection_accepts_a_free_lock(void **state) {
    for (int fails = 0; fails <= 1; fails++) {
        reset(fails ? OP_FAILED : OP_OK);
        send_calls(adapter_check, 1);
        assert_string_equal(operations, "list " DOCTOR_LOCK_NAME "; ");
        assert_int_equal(calls[0].result, result);
    }
}

static enum op_result break_lock(bool immediate, struct break_result *ret, pawl_error *error) {
    return adapter_break(conn, &requests[0], immediate, (struct deadline){0}, ret, error);
}

static void test_break_leaves_a_successor_unless_nobody_must_stop(void **state) {
    for (int kind = 0; kind < 3; kind++) {
        const char *info = kind == 2 ? HOLDER_INFO_DETACHED "pid=1" : "pid=1";
        struct break_result broken = {0};
        reset(OP_OK);
        holder = (struct lease_record){.name = "z", .holder_info = info, .token = 8, .ttl_ms = 70};

        assert_int_equal(break_lock(kind == 1, &broken, NULL), OP_OK);
        assert_string_equal(operations, "list z; release z; ");
        assert_int_equal(has_successor, kind == 0);
        assert_int_equal(broken.free_in_ms, kind == 0 ? 70 : 0);
        assert_true(broken.token == 8 && received.token == 8);
        assert_string_equal(broken.holder, info);
    }
}

static void test_break_is_repeated_only_for_a_new_holder(void **state) {
    struct break_result broken;
    pawl_error error = PAWL_ERROR_INIT;
    reset(OP_OK);
    assert_int_equal(break_lock(true, &broken, NULL), OP_REJECTED);
    assert_string_equal(operations, "list z; ");

    for (int changes = 0; changes <= 1; changes++) {
        reset(OP_OK);
        holder = (struct lease_record){.name = "z", .holder_info = "", .token = 8};
        n_rejected_releases = 1;
        lock_changes_hands = changes;
        assert_int_equal(break_lock(true, &broken, &error), changes ? OP_OK : OP_FAILED);
    }
    assert_int_equal(broken.token, 9);
    assert_int_equal(error.code, PAWL_EUNSUPPORTED);
    assert_non_null(strstr(error.message, "another program"));
}

static bool keep_record(const struct lock_record *record, void *data) {
    *(struct lock_record *)data = *record;
    return strcmp(record->name, "s#3") != 0;
}

static void test_listing_converts_records_until_it_is_stopped(void **state) {
    struct lock_record record;
    reset(OP_OK);
    adapter_list(conn, NULL, keep_record, &record, (struct deadline){0}, NULL);
    assert_string_equal(record.name, "s#3");

    holder = (struct lease_record){
        .name = "z", .holder_info = "me", .token = 8, .since_ms = 5, .ttl_ms = 70};
    adapter_list(conn, "z", keep_record, &record, (struct deadline){0}, NULL);
    assert_string_equal(record.holder_info, "me");
    assert_true(record.token == 8 && record.since_ms == 5 && record.remaining_ms == 70);
    assert_string_equal(operations, "list ; list z; ");
}

static void test_timeout_names_the_server(void **state) {
    static const char *const nodes[] = {"fake:", "host", "host:7"};
    reset(OP_OK);
    for (int i = 0; i < 3; i++) {
        pawl_error error = PAWL_ERROR_INIT;
        char expected[100];
        struct url_host host = {"host", i == 1 ? 0 : 7};
        url = (struct url){.redacted = "fake:", .n_hosts = i > 0, .hosts = &host};
        adapter_explain_timeout(conn, NULL, &error);

        snprintf(expected, sizeof expected, "timed out waiting for a reply from %s; some advice",
                 nodes[i]);
        assert_string_equal(error.message, expected);
        assert_int_equal(error.code, PAWL_EUNREACHABLE);
    }
}

static void test_failure_to_open_or_connect_is_passed_on(void **state) {
    struct backend *other;
    struct backend_conn *other_conn;
    reset(OP_FAILED);
    assert_int_equal(adapter_open(&ops, &url, &other, NULL), OP_FAILED);
    assert_int_equal(adapter_connect(backend, (struct deadline){-1}, &other_conn, NULL), OP_FAILED);
}

static void test_closing_fails_the_calls_that_were_not_sent(void **state) {
    struct call_list completed = {0};
    void *job;
    reset(OP_OK);
    calls[0].completed = &completed;
    calls[0].state = &job;
    fake.lock->acquire(conn, &calls[0]);
    blocking_disconnect(&fake, &conn);

    assert_ptr_equal(list_first(&completed.calls), &calls[0]);
    assert_int_equal(calls[0].result, OP_FAILED);
    assert_string_equal(operations, "");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_poll_interval_follows_the_hold),
        cmocka_unit_test(test_only_acquires_and_releases_form_sorted_batches),
        cmocka_unit_test(test_each_call_of_a_batch_has_its_own_result),
        cmocka_unit_test(test_failure_decides_the_result_and_the_fate_of_the_session),
        cmocka_unit_test(test_broken_session_runs_no_further_call),
        cmocka_unit_test(test_renewal_reports_skipped_leases_unless_it_has_only_those),
        cmocka_unit_test(test_readers_of_one_name_wait_together),
        cmocka_unit_test(test_failed_wait_skips_the_other_names),
        cmocka_unit_test(test_extension_and_delayed_release_wait_for_their_row),
        cmocka_unit_test(test_verification_compares_the_owner_and_the_token),
        cmocka_unit_test(test_scan_finds_only_the_slots_of_its_semaphore),
        cmocka_unit_test(test_acquire_passes_on_its_request),
        cmocka_unit_test(test_check_of_a_connection_accepts_a_free_lock),
        cmocka_unit_test(test_break_leaves_a_successor_unless_nobody_must_stop),
        cmocka_unit_test(test_break_is_repeated_only_for_a_new_holder),
        cmocka_unit_test(test_listing_converts_records_until_it_is_stopped),
        cmocka_unit_test(test_timeout_names_the_server),
        cmocka_unit_test(test_failure_to_open_or_connect_is_passed_on),
        cmocka_unit_test(test_closing_fails_the_calls_that_were_not_sent),
    };
    if (blocking_open(&fake, &url, &backend, NULL) != OP_OK) return 1;
    int failures = cmocka_run_group_tests_name("adapter", tests, NULL, NULL);

    blocking_disconnect(&fake, &conn);
    fake.conn->close(backend, false);
    return failures;
}
