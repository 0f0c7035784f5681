/* basic.c: what a grant is: taken once, proved, renewed, given back, forgotten; and its token. */
#include "base/token.h"
#include "tests/contract/contract.h"
#include <stdio.h>
#include <string.h>

static const struct backend_caps *caps_of(struct suite *suite) {
    return &suite->backend->caps;
}

static void capabilities(void **state) {
    struct suite *suite = *state;
    const struct backend_caps *caps = caps_of(suite);
    const struct backend_ops *b = suite->backend;
    assert_string_equal(caps->scheme, suite->fixture->scheme);
    assert_true(b->open && b->close && b->connect && b->disconnect && b->fds && b->acquire &&
                b->cancel && b->release);
    assert_true(b->verify && b->free_grant && b->list && b->tokens);
    assert_int_equal(caps->notifications,
                     b->notify_open && b->notify_fd && b->notify_read && b->notify_close);
    assert_int_equal(caps->lease_scope == LEASE_SCOPE_SHARED, b->revoke_lease != NULL);
    if (caps->lease_scope != LEASE_SCOPE_NONE) {
        assert_non_null(b->renew);
        assert_true(caps->renew_batch >= 1);
        assert_true(caps->ttl_min_ms >= 1 && caps->ttl_min_ms <= 2000);
        assert_true(caps->ttl_max_ms >= 3600000 && caps->ttl_max_ms <= 86400000);
    }
    if (caps->session_scoped) assert_true(caps->max_grants_per_conn >= 1);
}

static void taken_once(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "taken-once"),
                     *b = contender_new(suite, "taken-once");
    assert_true(contender_acquire(suite, a, false));
    uint64_t first = a->grant.token;
    for (int i = 0; i < 3; i++)
        assert_false(contender_acquire(suite, b, false));
    assert_true(contender_release(suite, a));
    assert_true(contender_acquire(suite, b, false));
    assert_true(b->grant.token > first);
    assert_true(contender_release(suite, b));
}

static void same_client_is_excluded(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "same-client"),
                     *b = contender_beside(suite, a, "same-client");
    assert_true(contender_acquire(suite, a, false));
    assert_false(contender_acquire(suite, b, false));
    assert_true(contender_release(suite, a));
    assert_true(contender_acquire(suite, b, false));
    assert_true(contender_release(suite, b));
}

static void repeat_says_what_is_left(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "repeat"), *b = contender_new(suite, "repeat");
    assert_true(contender_acquire(suite, a, false));
    uint64_t token = a->grant.token;
    for (int i = 0; i < 3; i++) {
        assert_true(contender_acquire(suite, a, i % 2));
        assert_int_equal(a->grant.token, token);
        assert_true(a->grant.remaining_ms <= TTL_MS);
    }
    assert_false(contender_acquire(suite, b, false));
    assert_true(contender_release(suite, a));
    assert_true(contender_acquire(suite, b, false));
    assert_true(contender_release(suite, b));
}

static void released_once(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "released-once");
    assert_true(contender_acquire(suite, a, false));
    assert_true(contender_release(suite, a));
    assert_false(contender_release(suite, a));
    assert_false(contender_verify(suite, a));
}

static void wrong_owner_changes_nothing(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "wrong-owner"),
                     *b = contender_new(suite, "wrong-owner");
    assert_true(contender_acquire(suite, a, false));
    b->grant = a->grant; /* the right token, another owner */
    b->grant.priv = NULL;
    b->grant.request = &b->request;
    assert_false(contender_release(suite, b));
    assert_false(contender_verify(suite, b));
    assert_true(contender_verify(suite, a));
    a->grant.token--; /* the right owner, another token */
    assert_false(contender_release(suite, a));
    assert_false(contender_verify(suite, a));
    a->grant.token++;
    assert_true(contender_verify(suite, a));
    assert_true(contender_release(suite, a));
}

static void older_grant_changes_nothing(void **state) {
    struct suite *suite = *state;
    struct contender *old = contender_new(suite, "older"), *new = contender_new(suite, "older");
    assert_true(contender_acquire(suite, old, false));
    assert_true(contender_release(suite, old));
    assert_true(contender_acquire(suite, new, false));
    assert_false(contender_release(suite, old));
    assert_false(contender_verify(suite, old));
    if (caps_of(suite)->lease_scope == LEASE_SCOPE_LOCK) {
        struct lock_record record;
        contender_ttl(old, 10 * TTL_MS);
        assert_false(contender_renew(suite, old));
        assert_int_equal(contender_records(suite, new, "older", &record), 1);
        assert_in_range(record.remaining_ms, 1, TTL_MS); /* the new lease was not extended */
    }
    assert_true(contender_verify(suite, new));
    assert_true(contender_release(suite, new));
}

static void proved_while_held(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "proved");
    assert_true(contender_acquire(suite, a, false));
    assert_true(contender_verify(suite, a));
    assert_true(contender_release(suite, a));
}

static void renew_never_creates(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "renew"), *b = contender_new(suite, "renew");
    assert_true(contender_acquire(suite, a, false));
    assert_true(contender_renew(suite, a));
    assert_false(contender_acquire(suite, b, false));
    assert_true(contender_release(suite, a));
    assert_false(contender_renew(suite, a));
    assert_int_equal(contender_records(suite, b, "renew", NULL), 0);
    assert_true(contender_acquire(suite, b, false));
    assert_false(contender_renew(suite, a));
    assert_true(contender_renew(suite, b));
    assert_true(contender_release(suite, b));
}

static void renew_answers_each(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "each-a"), *b = contender_beside(suite, a, "each-b");
    struct contender *c = contender_beside(suite, a, "each-c");
    assert_true(contender_acquire(suite, a, false) && contender_acquire(suite, b, false) &&
                contender_acquire(suite, c, false));
    assert_true(contender_release(suite, b));
    struct backend_lease *leases[] = {&a->lease, &b->lease, &c->lease};
    enum op_result result[3] = {OP_INDETERMINATE, OP_INDETERMINATE, OP_INDETERMINATE};
    int64_t left[3] = {0, -7, 0};
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(suite->backend->renew(a->conn, leases, 3, soon(), result, left, &error),
                     OP_OK);
    assert_true(result[0] == OP_OK && result[1] == OP_REJECTED && result[2] == OP_OK);
    assert_in_range(left[0], 1, TTL_MS);
    assert_in_range(left[2], 1, TTL_MS);
}

static void release_answers_each(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "many-a"), *b = contender_beside(suite, a, "many-b");
    struct contender *c = contender_beside(suite, a, "many-c");
    assert_true(contender_acquire(suite, a, false) && contender_acquire(suite, b, false) &&
                contender_acquire(suite, c, false));
    assert_true(contender_release(suite, b));
    struct lock_grant *grants[] = {&a->grant, &b->grant, &c->grant};
    enum op_result result[3] = {OP_INDETERMINATE, OP_INDETERMINATE, OP_INDETERMINATE};
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(suite->backend->release(a->conn, grants, 3, soon(), result, &error), OP_OK);
    assert_true(result[0] == OP_OK && result[1] == OP_REJECTED && result[2] == OP_OK);
    assert_int_equal(contender_records(suite, a, "many-a", NULL) +
                         contender_records(suite, a, "many-c", NULL),
                     0);
}

static void forget_undoes(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "forget"), *b = contender_new(suite, "forget");
    assert_true(contender_acquire(suite, a, false));
    assert_true(contender_cancel(suite, a));
    assert_true(contender_acquire(suite, b, false));
    assert_false(contender_cancel(suite, a)); /* again: another's grant is not touched */
    assert_true(contender_verify(suite, b));
    assert_true(contender_release(suite, b));
}

static void forget_of_nothing(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "nothing"), *b = contender_new(suite, "nothing");
    contender_cancel(suite, a);
    assert_true(contender_acquire(suite, b, false));
    contender_cancel(suite, a);
    assert_true(contender_verify(suite, b));
    assert_true(contender_release(suite, b));
}

static void grant_outlives_session(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "outlives"), *b = contender_new(suite, "outlives");
    pawl_error error = PAWL_ERROR_INIT;
    assert_true(contender_acquire(suite, a, false));
    suite->backend->disconnect(a->conn, false);
    a->conn = NULL;
    assert_false(contender_acquire(suite, b, false));
    assert_int_equal(suite->backend->connect(a->backend, soon(), &a->conn, &error), OP_OK);
    assert_true(contender_verify(suite, a));
    assert_true(contender_release(suite, a));
}

static void tokens_rise(void **state) {
    struct suite *suite = *state;
    struct contender *contender[2] = {contender_new(suite, "rise"), contender_new(suite, "rise")};
    uint64_t last = 0;
    for (int i = 0; i < 1000; i++) {
        struct contender *a = contender[i % 2];
        contender_new_owner(a);
        assert_true(contender_acquire(suite, a, false));
        if (a->grant.token <= last)
            fail_msg("grant %d: token %llu after %llu", i, (unsigned long long)a->grant.token,
                     (unsigned long long)last);
        last = a->grant.token;
        assert_true(contender_release(suite, a));
    }
}

static void tokens_advance(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "advance");
    struct token_info before = {0}, after = {0};
    pawl_error error = PAWL_ERROR_INIT;
    assert_true(contender_acquire(suite, a, false));
    uint64_t token = a->grant.token;
    assert_true(contender_release(suite, a));
    assert_int_equal(suite->backend->tokens(a->conn, false, 0, soon(), &before, &error), OP_OK);
    assert_true(before.last >= token);
    assert_true(before.clock_us > INT64_C(1700000000000000));
    uint64_t to = before.last + 600000000; /* ahead of the clock until the test ends */
    assert_int_equal(suite->backend->tokens(a->conn, true, to, soon(), &after, &error), OP_OK);
    assert_true(after.last >= to);
    contender_new_owner(a);
    assert_true(contender_acquire(suite, a, false));
    assert_true(a->grant.token > to);
    token = a->grant.token;
    assert_int_equal(suite->backend->tokens(a->conn, true, 0, soon(), &after, &error), OP_OK);
    struct lock_record record = {0}; /* the holder has the number that it got */
    assert_int_equal(contender_records(suite, a, "advance", &record), 1);
    if (record.token) assert_int_equal(record.token, token);
    assert_true(contender_release(suite, a));
    contender_new_owner(a);
    assert_true(contender_acquire(suite, a, false));
    assert_true(a->grant.token > token + TOKEN_RESEED_GAP);
    assert_true(contender_release(suite, a));
}

static void records_tell(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "records"), *b = contender_new(suite, "records"),
                     *c = contender_new(suite, "other");
    struct lock_record record = {0};
    assert_int_equal(contender_records(suite, a, "records", NULL), 0);
    assert_true(contender_acquire(suite, a, false));
    assert_true(contender_acquire(suite, c, false));
    assert_int_equal(contender_records(suite, b, "records", &record), 1);
    assert_string_equal(record.name, "records");
    assert_int_equal(record.position, 0);
    assert_false(record.shared);
    if (record.token) assert_int_equal(record.token, a->grant.token);
    if (*record.holder_info) assert_string_equal(record.holder_info, a->holder_info);
    assert_true(contender_records(suite, b, NULL, NULL) >= 2);
    assert_true(contender_release(suite, a));
    assert_int_equal(contender_records(suite, b, "records", NULL), 0);
    assert_true(contender_release(suite, c));
}

const struct contract_case basic_cases[] = {
    CASE(capabilities, ALWAYS),
    CASE(taken_once, ALWAYS),
    CASE(same_client_is_excluded, ALWAYS),
    CASE(repeat_says_what_is_left, OWNERS),
    CASE(released_once, OWNERS),
    CASE(wrong_owner_changes_nothing, OWNERS),
    CASE(older_grant_changes_nothing, OWNERS),
    CASE(proved_while_held, ALWAYS),
    CASE(renew_never_creates, LOCK_LIFE),
    CASE(renew_answers_each, LOCK_LIFE),
    CASE(release_answers_each, OWNERS),
    CASE(forget_undoes, OWNERS),
    CASE(forget_of_nothing, ALWAYS),
    CASE(grant_outlives_session, OWNERS),
    CASE(tokens_rise, ALWAYS),
    CASE(tokens_advance, ALWAYS),
    CASE(records_tell, ALWAYS),
    {0},
};
