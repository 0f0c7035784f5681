/* wait.c: waiting, handing over, sharing, and the end of a time to live. */
#include "os/clock.h"
#include "tests/contract/contract.h"
#include "tests/lib/active_clock.h"
#include "tests/lib/timing.h"
#include <stdio.h>
#include <string.h>

static const struct backend_caps *caps_of(struct suite *suite) {
    return &suite->backend->caps;
}
/* Longer than a machine stands still between two steps of a test. */
static int64_t short_ttl(struct suite *suite) {
    return caps_of(suite)->ttl_min_ms > 1500 ? caps_of(suite)->ttl_min_ms : 1500;
}

static void waiter_is_served(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "served"), *b = contender_new(suite, "served");
    assert_true(contender_acquire(suite, a, false));
    assert_false(contender_acquire(suite, b, true));
    assert_true(b->busy.retry_after_ms > 0);
    if (*b->busy.holder) assert_string_equal(b->busy.holder, a->holder_info);
    assert_true(contender_release(suite, a));
    assert_true(contender_await(suite, b));
    assert_true(b->grant.token > a->grant.token);
    assert_true(contender_verify(suite, b));
    assert_true(contender_release(suite, b));
}

static void in_order(void **state) {
    struct suite *suite = *state;
    struct contender *line[6], *barger = contender_new(suite, "order");
    for (int i = 0; i < 6; i++) {
        line[i] = contender_new(suite, "order");
        assert_int_equal(contender_acquire(suite, line[i], i > 0), i == 0);
    }
    for (int i = 0; i < 5; i++) {
        assert_true(contender_release(suite, line[i]));
        for (int j = 5; j > i + 1; j--)
            assert_false(contender_acquire(suite, line[j], true));
        assert_false(contender_acquire(suite, barger, false));
        assert_true(contender_await(suite, line[i + 1]));
        assert_true(line[i + 1]->grant.token > line[i]->grant.token);
    }
    assert_true(contender_release(suite, line[5]));
    assert_true(contender_acquire(suite, barger, false));
    assert_true(contender_release(suite, barger));
}

static void waiters_are_recorded(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "line"), *b = contender_new(suite, "line");
    struct lock_record record = {0};
    assert_true(contender_acquire(suite, a, false));
    assert_false(contender_acquire(suite, b, true));
    assert_true(b->busy.queued);
    assert_int_equal(contender_records(suite, a, "line", &record), 2);
    assert_int_equal(record.position, 1);
    contender_cancel(suite, b);
    assert_int_equal(contender_records(suite, a, "line", &record), 1);
    assert_int_equal(record.position, 0);
}

static void hub_wakes_exactly_one(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "hub"), *b = contender_new(suite, "hub"),
                     *c = contender_beside(suite, b, "hub");
    struct contender *d = contender_new(suite, "hub");
    assert_true(contender_acquire(suite, a, false));
    assert_false(contender_acquire(suite, b, true));
    assert_false(contender_acquire(suite, c, true));
    assert_false(contender_acquire(suite, d, true));
    contender_hear_all(suite); /* where a waiter is told when its watch stands */
    b->woken = c->woken = d->woken = 0;
    assert_true(contender_release(suite, a));
    for (int64_t end = soon().at_ns; !b->woken && clock_now_ns() < end;)
        contender_hear(suite, b, end);
    assert_true(contender_acquire(suite, b, true));
    contender_hear(suite, b, 0);
    contender_hear(suite, d, 0);
    assert_int_equal(b->woken, 1);
    assert_int_equal(c->woken, 0);
    assert_int_equal(d->woken, 0);
    assert_true(contender_release(suite, b));
    for (int64_t end = soon().at_ns; !c->woken && clock_now_ns() < end;)
        contender_hear(suite, c, end);
    assert_int_equal(c->woken, 1);
    assert_true(contender_acquire(suite, c, true));
}

static void forget_hands_on(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "hands-on"), *b = contender_new(suite, "hands-on");
    struct contender *c = contender_new(suite, "hands-on"), *d = contender_new(suite, "hands-on");
    assert_true(contender_acquire(suite, a, false));
    assert_false(contender_acquire(suite, b, true));
    assert_false(contender_acquire(suite, c, true));
    assert_false(contender_acquire(suite, d, true));
    contender_cancel(suite, c); /* leaves from the middle */
    assert_true(contender_release(suite, a));
    contender_cancel(suite, b); /* perhaps it was just handed to b */
    if (caps_of(suite)->notifications && caps_of(suite)->fifo)
        assert_true(contender_records(suite, a, "hands-on", NULL) <= 1); /* only d remains */
    int64_t sent = active_clock_ns();
    assert_true(contender_await(suite, d));
    if (caps_of(suite)->notifications) assert_elapsed_ms(active_elapsed_ms(sent), 0, 400);
    assert_true(contender_release(suite, d));
    assert_int_equal(contender_records(suite, d, "hands-on", NULL), 0);
}

static void waiter_that_died_costs_a_claim_time(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "dead"), *b = contender_new(suite, "dead"),
                     *c = contender_new(suite, "dead");
    assert_true(contender_acquire(suite, a, false));
    assert_false(contender_acquire(suite, b, true));
    assert_false(contender_acquire(suite, c, true));
    assert_true(contender_release(suite, a)); /* b is told, and never comes */
    assert_false(contender_acquire(suite, c, true));
    suite->fixture->pass_ms(1000);
    assert_true(contender_await(suite, c));
    assert_false(contender_acquire(suite, b, true));
    assert_true(contender_release(suite, c));
    assert_true(contender_await(suite, b));
}

static void expiry_frees(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "expiry"), *b = contender_new(suite, "expiry");
    contender_ttl(a, short_ttl(suite));
    int64_t earliest_expiry_ns = clock_after_ms(clock_now_ns(), short_ttl(suite) - 1);
    assert_true(contender_acquire(suite, a, false));
    if (a->grant.remaining_ms >= 0) assert_in_range(a->grant.remaining_ms, 1, short_ttl(suite));
    for (int quarter = 0; quarter < 4; quarter++) {
        if (contender_acquire(suite, b, false)) assert_true(clock_now_ns() >= earliest_expiry_ns);
        suite->fixture->pass_ms(short_ttl(suite) / 4 + 15);
    }
    assert_true(contender_await(suite, b));
    assert_true(b->grant.token > a->grant.token);
    assert_false(contender_verify(suite, a));
    assert_false(contender_release(suite, a));
    if (caps_of(suite)->lease_scope == LEASE_SCOPE_LOCK) assert_false(contender_renew(suite, a));
    assert_true(contender_verify(suite, b));
    assert_true(contender_release(suite, b));
}

static void expiry_serves_the_first_waiter(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "expiry-wait"),
                     *b = contender_new(suite, "expiry-wait");
    contender_ttl(a, short_ttl(suite));
    assert_true(contender_acquire(suite, a, false));
    assert_false(contender_acquire(suite, b, true));
    if (caps_of(suite)->lease_scope == LEASE_SCOPE_LOCK)
        assert_true(b->busy.retry_after_ms <= short_ttl(suite) + 1000); /* else it is told */
    suite->fixture->pass_ms(short_ttl(suite) + 50);
    assert_true(contender_await(suite, b));
    assert_true(contender_release(suite, b));
}

static void renew_holds_on(void **state) {
    struct suite *suite = *state;
    struct contender *a = contender_new(suite, "holds-on"), *b = contender_new(suite, "holds-on");
    int64_t ttl = 2 * short_ttl(suite);
    contender_ttl(a, ttl);
    assert_true(contender_acquire(suite, a, false));
    for (int i = 0; i < 12; i++) {
        suite->fixture->pass_ms(ttl / 10);
        assert_true(contender_renew(suite, a));
    }
    assert_false(contender_acquire(suite, b, false));
    assert_true(contender_verify(suite, a));
    assert_true(contender_release(suite, a));
}

static void shared_matrix(void **state) {
    struct suite *suite = *state;
    struct contender *r1 = contender_new(suite, "matrix"), *r2 = contender_new(suite, "matrix"),
                     *w = contender_new(suite, "matrix");
    struct lock_record record = {0};
    contender_shared(r1);
    contender_shared(r2);
    assert_true(contender_acquire(suite, r1, false));
    assert_true(contender_acquire(suite, r2, false));
    assert_int_not_equal(r1->grant.token, r2->grant.token);
    assert_false(contender_acquire(suite, w, false));
    assert_int_equal(contender_records(suite, w, "matrix", &record), 2);
    assert_true(record.shared);
    assert_true(contender_release(suite, r1));
    assert_false(contender_acquire(suite, w, false));
    assert_true(contender_release(suite, r2));
    assert_true(contender_acquire(suite, w, false));
    assert_true(w->grant.token > r2->grant.token);
    contender_new_owner(r1);
    assert_false(contender_acquire(suite, r1, false));
    assert_true(contender_release(suite, w));
    assert_true(contender_acquire(suite, r1, false));
    assert_true(contender_release(suite, r1));
}

static void shared_is_refused_where_it_is_not(void **state) {
    struct suite *suite = *state;
    struct contender *r = contender_new(suite, "no-shared"),
                     *other = contender_new(suite, "no-shared");
    struct lock_grant grant = {0};
    pawl_error error = PAWL_ERROR_INIT;
    contender_shared(r);
    enum op_result result =
        suite->backend->acquire(r->conn, &r->request, false, soon(), &grant, &r->busy, &error);
    if (result ==
        OP_OK) { /* the core refuses it before; if it comes here, it is at least exclusive */
        assert_false(contender_acquire(suite, other, false));
        suite->backend->free_grant(&grant, false);
    } else {
        assert_int_equal(result, OP_FAILED);
        assert_int_equal(error.code, PAWL_EUNSUPPORTED);
    }
}

static void readers_go_together(void **state) {
    struct suite *suite = *state;
    struct contender *w = contender_new(suite, "together"), *r1 = contender_new(suite, "together");
    struct contender *r2 = contender_new(suite, "together"), *w2 = contender_new(suite, "together");
    struct contender *r3 = contender_new(suite, "together");
    contender_shared(r1);
    contender_shared(r2);
    contender_shared(r3);
    assert_true(contender_acquire(suite, w, false));
    assert_false(contender_acquire(suite, r1, true));
    assert_false(contender_acquire(suite, r2, true));
    assert_false(contender_acquire(suite, w2, true));
    assert_false(contender_acquire(suite, r3, true));
    assert_true(contender_release(suite, w));
    assert_true(contender_await(suite, r2));
    assert_true(contender_await(suite, r1));
    assert_false(contender_acquire(suite, r3, true)); /* a writer waits before it */
    assert_true(contender_release(suite, r1));
    assert_false(contender_acquire(suite, w2, true));
    assert_true(contender_release(suite, r2));
    assert_true(contender_await(suite, w2));
    assert_true(contender_release(suite, w2));
    assert_true(contender_await(suite, r3));
    assert_true(contender_release(suite, r3));
}

const struct contract_case wait_cases[] = {
    CASE(waiter_is_served, ALWAYS),
    CASE(in_order, FIFO),
    CASE(waiters_are_recorded, NOTIFIER),
    CASE(hub_wakes_exactly_one, NOTIFIER | FIFO),
    CASE(forget_hands_on, ALWAYS),
    CASE(waiter_that_died_costs_a_claim_time, NOTIFIER | FIFO | LOCK_LIFE),
    CASE(expiry_frees, TTL),
    CASE(expiry_serves_the_first_waiter, TTL),
    CASE(renew_holds_on, TTL),
    CASE(shared_matrix, SHARED),
    CASE(shared_is_refused_where_it_is_not, NOT_SHARED),
    CASE(readers_go_together, SHARED | FIFO),
    {0},
};
