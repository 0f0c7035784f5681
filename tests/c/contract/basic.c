/* Tests acquire, verify, renew, release, cancel and tokens at the backend interface. */
#include "base/token.h"
#include "tests/c/contract/contract.h"
#include "tests/c/lib/blocking.h"
#include <stdio.h>
#include <string.h>

static void test_capabilities_match_operations(void **state) {
    struct suite *suite = *state;
    const struct backend_caps *caps = &suite->backend->caps;
    const struct backend_ops *ops = suite->backend;

    assert_string_equal(caps->scheme, suite->fixture->scheme);
    const struct conn_ops *conn = ops->conn;
    assert_true(conn->open && conn->close && conn->connect && conn->disconnect);
    if (conn->flush) assert_true(conn->wait_set && conn->process && conn->explain_timeout);
    assert_true(ops->lock->acquire && ops->lock->cancel && ops->lock->release && ops->lock->verify);
    if (conn->subscribe) assert_true(conn->wait_set && conn->process);
    if (ops->lock->watch) assert_non_null(conn->subscribe);

    assert_int_equal(caps->lease_scope != LEASE_SCOPE_NONE, ops->lease != NULL);
    if (ops->lease) {
        assert_non_null(ops->lease->renew);
        assert_int_equal(caps->lease_scope == LEASE_SCOPE_SHARED,
                         ops->lease->create && ops->lease->revoke && ops->lease->free);
        assert_true(caps->renew_batch >= 1);
        assert_true(caps->ttl_min_ms >= 1 && caps->ttl_min_ms <= 2000);
    }

    if (ops->session) assert_true(caps->max_grants_per_conn >= 1);
}

/* Guarantees: file-1 redis-1 redlock-1 pg-1 mysql-1 etcd-1 k8s-1 */
static void test_held_lock_excludes_other_clients(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "taken-once");
    struct contender *rival = contender_new(suite, "taken-once");

    assert_true(contender_acquire(suite, holder, false));
    uint64_t first_token = holder->grant.token;
    for (int i = 0; i < 3; i++)
        assert_false(contender_acquire(suite, rival, false));

    assert_true(contender_release(suite, holder));
    assert_true(contender_acquire(suite, rival, false));
    assert_true(rival->grant.token > first_token);
    assert_true(contender_release(suite, rival));
}

static void test_held_lock_excludes_same_client(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "same-client");
    struct contender *rival = contender_new_sibling(suite, holder, "same-client");

    assert_true(contender_acquire(suite, holder, false));
    assert_false(contender_acquire(suite, rival, false));

    assert_true(contender_release(suite, holder));
    assert_true(contender_acquire(suite, rival, false));
    assert_true(contender_release(suite, rival));
}

static void test_repeated_acquire_returns_same_grant(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "repeat");
    struct contender *rival = contender_new(suite, "repeat");

    assert_true(contender_acquire(suite, holder, false));
    uint64_t token = holder->grant.token;

    for (int i = 0; i < 3; i++) {
        assert_true(contender_acquire(suite, holder, i % 2));
        assert_int_equal(holder->grant.token, token);
        assert_true(holder->grant.remaining_ms <= TTL_MS);
    }

    assert_false(contender_acquire(suite, rival, false));
    assert_true(contender_release(suite, holder));
    assert_true(contender_acquire(suite, rival, false));
    assert_true(contender_release(suite, rival));
}

static void test_second_release_is_rejected(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "released-once");
    assert_true(contender_acquire(suite, holder, false));
    assert_true(contender_release(suite, holder));
    assert_false(contender_release(suite, holder));
    assert_false(contender_verify(suite, holder));
}

/* Guarantees: redis-11 */
static void test_wrong_owner_or_token_is_rejected(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "wrong-owner");
    struct contender *rival = contender_new(suite, "wrong-owner");

    assert_true(contender_acquire(suite, holder, false));

    rival->grant = holder->grant; /* The token is right, but the owner is wrong. */
    rival->grant.priv = NULL;
    rival->grant.request = &rival->request;
    assert_false(contender_release(suite, rival));
    assert_false(contender_verify(suite, rival));
    assert_true(contender_verify(suite, holder));

    holder->grant.token--; /* The owner is right, but the token is wrong. */
    assert_false(contender_release(suite, holder));
    assert_false(contender_verify(suite, holder));

    holder->grant.token++;
    assert_true(contender_verify(suite, holder));
    assert_true(contender_release(suite, holder));
}

/* Guarantees: redis-11 */
static void test_old_grant_cannot_affect_new_holder(void **state) {
    struct suite *suite = *state;
    struct contender *old = contender_new(suite, "older");
    struct contender *new = contender_new(suite, "older");

    assert_true(contender_acquire(suite, old, false));
    assert_true(contender_release(suite, old));
    assert_true(contender_acquire(suite, new, false));

    assert_false(contender_release(suite, old));
    assert_false(contender_verify(suite, old));
    if (suite->backend->caps.lease_scope == LEASE_SCOPE_LOCK) {
        struct lock_record record;
        contender_set_ttl(old, 10 * TTL_MS);
        assert_false(contender_renew(suite, old));
        assert_int_equal(contender_count_records(suite, new, "older", &record), 1);
        assert_in_range(record.remaining_ms, 1, TTL_MS); /* The new lease was not extended. */
    }

    assert_true(contender_verify(suite, new));
    assert_true(contender_release(suite, new));
}

static void test_renew_does_not_recreate_released_lock(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "renew");
    struct contender *rival = contender_new(suite, "renew");

    assert_true(contender_acquire(suite, holder, false));
    assert_true(contender_renew(suite, holder));
    assert_false(contender_acquire(suite, rival, false));

    assert_true(contender_release(suite, holder));
    assert_false(contender_renew(suite, holder));
    assert_int_equal(contender_count_records(suite, rival, "renew", NULL), 0);

    assert_true(contender_acquire(suite, rival, false));
    assert_false(contender_renew(suite, holder));
    assert_true(contender_renew(suite, rival));
    assert_true(contender_release(suite, rival));
}

/* The short renewal stands for a delayed request that arrives after a longer extension. */
static void check_fixed_lease_is_not_shortened(struct suite *suite, const char *name, bool shared) {
    struct contender *holder = contender_new(suite, name);
    holder->request.fixed = true;
    holder->request.shared = shared;
    assert_true(contender_acquire(suite, holder, false));

    struct backend_lease *lease = &holder->lease;
    enum op_result result = OP_INDETERMINATE;
    int64_t remaining_ms;
    lease->ttl_ms = 100;
    blocking_renew(suite->backend, &holder->conn, &lease, 1, test_deadline(), &result,
                   &remaining_ms, NULL);
    assert_int_equal(result, OP_OK);

    suite->fixture->advance_ms(2 * lease->ttl_ms);
    assert_true(contender_verify(suite, holder));
}

/* Guarantees: set-8 */
static void test_renew_does_not_shorten_a_fixed_lease(void **state) {
    struct suite *suite = *state;
    check_fixed_lease_is_not_shortened(suite, "exclusive", false);
    if (suite->backend->caps.shared) check_fixed_lease_is_not_shortened(suite, "shared", true);
}

static void test_batch_renew_reports_each_result(void **state) {
    struct suite *suite = *state;
    struct contender *first = contender_new(suite, "each-a");
    struct contender *released = contender_new_sibling(suite, first, "each-b");
    struct contender *last = contender_new_sibling(suite, first, "each-c");

    assert_true(contender_acquire(suite, first, false));
    assert_true(contender_acquire(suite, released, false));
    assert_true(contender_acquire(suite, last, false));
    assert_true(contender_release(suite, released));

    struct backend_lease *leases[] = {&first->lease, &released->lease, &last->lease};
    enum op_result result[3] = {OP_INDETERMINATE, OP_INDETERMINATE, OP_INDETERMINATE};
    int64_t remaining_ms[3] = {0, -7, 0};
    pawl_error error = PAWL_ERROR_INIT;
    last->lease.ttl_ms = 3 * TTL_MS;
    assert_int_equal(blocking_renew(suite->backend, &first->conn, leases, 3, test_deadline(),
                                    result, remaining_ms, &error),
                     OP_OK);
    assert_true(result[0] == OP_OK && result[1] == OP_REJECTED && result[2] == OP_OK);
    assert_in_range(remaining_ms[0], 1, TTL_MS);
    assert_in_range(remaining_ms[2], TTL_MS + 1, 3 * TTL_MS);

    struct lock_record record;
    assert_int_equal(contender_count_records(suite, first, "each-a", &record), 1);
    assert_true(record.remaining_ms < 2 * TTL_MS);
    assert_int_equal(contender_count_records(suite, first, "each-c", &record), 1);
    assert_true(record.remaining_ms > TTL_MS);
}

static void test_batch_release_reports_each_result(void **state) {
    struct suite *suite = *state;
    struct contender *first = contender_new(suite, "many-a");
    struct contender *released = contender_new_sibling(suite, first, "many-b");
    struct contender *last = contender_new_sibling(suite, first, "many-c");

    assert_true(contender_acquire(suite, first, false));
    assert_true(contender_acquire(suite, released, false));
    assert_true(contender_acquire(suite, last, false));
    assert_true(contender_release(suite, released));

    struct call calls[] = {
        {.grant = &first->grant}, {.grant = &released->grant}, {.grant = &last->grant}};
    blocking_pipeline(suite->backend, &first->conn, suite->backend->lock->release, calls, 3,
                      test_deadline());
    assert_int_equal(calls[0].result, OP_OK);
    assert_int_equal(calls[1].result, OP_REJECTED);
    assert_int_equal(calls[2].result, OP_OK);
    assert_int_equal(contender_count_records(suite, first, "many-a", NULL) +
                         contender_count_records(suite, first, "many-c", NULL),
                     0);
}

static void test_cancel_removes_own_grant(void **state) {
    struct suite *suite = *state;
    struct contender *cancelled = contender_new(suite, "cancel");
    struct contender *holder = contender_new(suite, "cancel");

    assert_true(contender_acquire(suite, cancelled, false));
    assert_true(contender_cancel(suite, cancelled));
    assert_true(contender_acquire(suite, holder, false));

    /* A second cancel must not remove the new holder's grant. */
    assert_false(contender_cancel(suite, cancelled));
    assert_true(contender_verify(suite, holder));
    assert_true(contender_release(suite, holder));
}

static void test_cancel_without_acquire_has_no_effect(void **state) {
    struct suite *suite = *state;
    struct contender *cancelled = contender_new(suite, "nothing");
    struct contender *holder = contender_new(suite, "nothing");
    contender_cancel(suite, cancelled);
    assert_true(contender_acquire(suite, holder, false));
    contender_cancel(suite, cancelled);
    assert_true(contender_verify(suite, holder));
    assert_true(contender_release(suite, holder));
}

static void test_grant_survives_reconnect(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "outlives");
    struct contender *rival = contender_new(suite, "outlives");
    pawl_error error = PAWL_ERROR_INIT;

    assert_true(contender_acquire(suite, holder, false));

    blocking_disconnect(suite->backend, &holder->conn);
    assert_false(contender_acquire(suite, rival, false));

    assert_int_equal(
        suite->backend->conn->connect(holder->backend, test_deadline(), &holder->conn, &error),
        OP_OK);
    assert_true(contender_verify(suite, holder));
    assert_true(contender_release(suite, holder));
}

/* Guarantees: file-5 redis-3 redlock-5 pg-9 mysql-3 etcd-12 k8s-4 */
static void test_tokens_strictly_increase(void **state) {
    struct suite *suite = *state;
    struct contender *contenders[2] = {contender_new(suite, "rise"), contender_new(suite, "rise")};
    uint64_t last = 0;

    for (int i = 0; i < 1000; i++) {
        struct contender *holder = contenders[i % 2];
        contender_new_owner(holder);
        assert_true(contender_acquire(suite, holder, false));
        if (holder->grant.token <= last)
            fail_msg("grant %d: token %llu after %llu", i, (unsigned long long)holder->grant.token,
                     (unsigned long long)last);
        last = holder->grant.token;
        assert_true(contender_release(suite, holder));
    }
}

static void test_advance_raises_later_tokens(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "advance");
    struct token_info before = {0};
    struct token_info after = {0};
    pawl_error error = PAWL_ERROR_INIT;

    assert_true(contender_acquire(suite, holder, false));
    uint64_t token = holder->grant.token;
    assert_true(contender_release(suite, holder));

    /* A Redis Cluster can have 16,384 counters. */
    struct deadline deadline = {.at_ns = INT64_MAX, .cancel_fd = -1};
    assert_int_equal(suite->admin->tokens(holder->conn, false, 0, deadline, &before, &error),
                     OP_OK);
    assert_true(before.last >= token);
    if (strcmp(suite->fixture->scheme, "etcd") == 0)
        assert_int_equal(before.clock_us, 0); /* etcd reports no time. */
    else
        assert_true(before.clock_us > INT64_C(1700000000000000));

    /* This stays ahead of the clock until the test ends. */
    uint64_t target = before.last + 600000000;
    assert_int_equal(suite->admin->tokens(holder->conn, true, target, deadline, &after, &error),
                     OP_OK);
    assert_true(after.last >= target);

    contender_new_owner(holder);
    assert_true(contender_acquire(suite, holder, false));
    assert_true(holder->grant.token > target);
    token = holder->grant.token;

    assert_int_equal(suite->admin->tokens(holder->conn, true, 0, deadline, &after, &error), OP_OK);

    /* Advancing must not change the token of the current holder. */
    struct lock_record record = {0};
    assert_int_equal(contender_count_records(suite, holder, "advance", &record), 1);
    if (record.token) assert_int_equal(record.token, token);
    assert_true(contender_release(suite, holder));

    contender_new_owner(holder);
    assert_true(contender_acquire(suite, holder, false));
    assert_true(holder->grant.token > token + TOKEN_RESEED_GAP);
    assert_true(contender_release(suite, holder));
}

static void test_list_reports_holders(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "records");
    struct contender *rival = contender_new(suite, "records");
    struct contender *unrelated = contender_new(suite, "other");
    struct lock_record record = {0};

    assert_int_equal(contender_count_records(suite, holder, "records", NULL), 0);

    assert_true(contender_acquire(suite, holder, false));
    assert_true(contender_acquire(suite, unrelated, false));
    assert_int_equal(contender_count_records(suite, rival, "records", &record), 1);
    assert_string_equal(record.name, "records");
    assert_int_equal(record.position, 0);
    assert_false(record.shared);
    if (record.token) assert_int_equal(record.token, holder->grant.token);
    if (*record.holder_info) assert_string_equal(record.holder_info, holder->holder_info);
    assert_true(contender_count_records(suite, rival, NULL, NULL) >= 2);

    assert_true(contender_release(suite, holder));
    assert_int_equal(contender_count_records(suite, rival, "records", NULL), 0);
    assert_true(contender_release(suite, unrelated));
}

const struct contract_case basic_cases[] = {
    CASE(test_capabilities_match_operations, ALWAYS),
    CASE(test_held_lock_excludes_other_clients, ALWAYS),
    CASE(test_held_lock_excludes_same_client, ALWAYS),
    CASE(test_repeated_acquire_returns_same_grant, OWNERS),
    CASE(test_second_release_is_rejected, OWNERS),
    CASE(test_wrong_owner_or_token_is_rejected, OWNERS),
    CASE(test_old_grant_cannot_affect_new_holder, OWNERS),
    CASE(test_renew_does_not_recreate_released_lock, LEASE_PER_LOCK),
    CASE(test_renew_does_not_shorten_a_fixed_lease, LEASE_PER_LOCK),
    CASE(test_batch_renew_reports_each_result, LEASE_PER_LOCK),
    CASE(test_batch_release_reports_each_result, OWNERS),
    CASE(test_cancel_removes_own_grant, OWNERS),
    CASE(test_cancel_without_acquire_has_no_effect, ALWAYS),
    CASE(test_grant_survives_reconnect, OWNERS),
    CASE(test_tokens_strictly_increase, ALWAYS),
    CASE(test_advance_raises_later_tokens, TOKEN_ADMIN),
    CASE(test_list_reports_holders, ALWAYS),
    {0},
};
