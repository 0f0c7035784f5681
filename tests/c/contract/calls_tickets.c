/* Handing a lock to another client. tests/faults/test_lost_replies.py loses the replies. */
#include "tests/c/contract/calls.h"
#include <string.h>
#include <unistd.h>

#define LONG_MS 600000
#define PATIENCE_MS (6 * AWAIT_MS)

struct detached {
    char ticket[PAWL_TICKET_SIZE];
    int64_t token;
};

static struct detached detach(pawl_lock *lock, int64_t ttl_ms) {
    struct detached ret = {.token = pawl_token(lock)};
    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_detach(lock, ttl_ms, PATIENCE_MS, ret.ticket, &error)) fail_msg("%s", error.message);

    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    call_release(lock); /* must not end the reservation */
    return ret;
}

static pawl_acquire_options with_ticket(const char *ticket) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = PATIENCE_MS;
    options.ticket = ticket;
    return options;
}

static pawl_lock *start_adoption(pawl_client *client, const char *ticket) {
    pawl_acquire_options options = with_ticket(ticket);
    pawl_lock *lock = NULL;
    assert_int_equal(pawl_acquire_async(client, "job", &options, NULL, &lock, NULL), PAWL_OK);
    return lock;
}

static int copy_holder(const pawl_entry *entry, void *data) {
    *(pawl_entry *)data = *entry;
    assert_string_equal(entry->label, "contract");
    return 1;
}

static pawl_entry inspect_holder(pawl_client *client) {
    pawl_entry entry = {0};
    assert_int_equal(pawl_inspect(client, "job", PATIENCE_MS, copy_holder, &entry, NULL), PAWL_OK);
    return entry;
}

/* Guarantees: set-9 */
static void test_ticket_outlives_its_client_and_works_once(void **state) {
    pawl_client *worker = call_open(*state);

    for (int fixed = 0; fixed < 2; fixed++) {
        pawl_client *client = call_open(*state);
        pawl_acquire_options options = with_ticket(NULL);
        options.fixed = fixed;
        struct detached first = detach(call_expect_acquire(client, "job", options, 0), LONG_MS);
        assert_int_equal(call_try(client, "job"), PAWL_EBUSY);
        pawl_close(client);

        pawl_entry entry = inspect_holder(worker);
        assert_true(entry.held && entry.detached && entry.pid == getpid());
        assert_in_range(entry.remaining_ms, LONG_MS / 2, LONG_MS + 2000);

        pawl_lock *lock = call_expect_acquire(worker, "job", with_ticket(first.ticket), PAWL_OK);
        assert_true(pawl_token(lock) > first.token);
        options = with_ticket(first.ticket);
        options.enclosing = lock;
        call_expect_acquire(worker, "job", options, PAWL_ETICKET);
        entry = inspect_holder(worker);
        assert_true(!entry.detached && entry.token == pawl_token(lock));
        assert_in_range(entry.remaining_ms, 1, LONG_MS / 2);

        /* A job that is retried passes the lock on again. */
        struct detached second = detach(lock, LONG_MS);
        call_expect_acquire(worker, "job", with_ticket(first.ticket), PAWL_ETICKET);
        lock = call_expect_acquire(worker, "job", with_ticket(second.ticket), PAWL_OK);
        assert_true(pawl_token(lock) > second.token);
        assert_int_equal(pawl_verify(lock, PATIENCE_MS, NULL), PAWL_OK);
        call_release(lock);

        call_expect_acquire(worker, "job", with_ticket(second.ticket), PAWL_ETICKET);
        assert_int_equal(call_count_entries(worker, "job"), 0);
    }
    pawl_close(worker);
}

/* The waiter and two of the adopters share a client. */
/* Guarantees: set-9 */
static void test_ticket_is_granted_to_one_of_its_racing_adopters(void **state) {
    pawl_client *clients[] = {call_open(*state), call_open(*state), call_open(*state)};

    for (int round = 0; round < 3; round++) {
        pawl_lock *lock = call_acquire(clients[round], "job", PATIENCE_MS);
        pawl_lock *waiter = call_acquire_async(clients[0], "job", LONG_MS);
        if (((struct suite *)*state)->backend->caps.fifo) call_await_entries(clients[1], "job", 2);
        struct detached detached = detach(lock, LONG_MS);

        pawl_lock *adopters[4], *winner = NULL;
        for (int i = 0; i < 4; i++)
            adopters[i] = start_adoption(clients[(round + i) % 4 % 3], detached.ticket);
        for (int i = 0; i < 4; i++) {
            int code = pawl_wait(adopters[i], PAWL_FOREVER, NULL);
            if (code == PAWL_OK && !winner) {
                winner = adopters[i];
            } else {
                assert_int_equal(code, PAWL_ETICKET);
                call_release(adopters[i]);
            }
        }

        assert_non_null(winner);
        int64_t token = pawl_token(winner);
        assert_true(token > detached.token);
        assert_int_equal(pawl_wait(waiter, 0, NULL), PAWL_EPENDING);
        call_release(winner);
        assert_int_equal(pawl_wait(waiter, PATIENCE_MS, NULL), PAWL_OK);
        assert_true(pawl_token(waiter) > token);
        call_release(waiter);
    }
    for (int i = 0; i < 3; i++)
        pawl_close(clients[i]);
}

/* The first adoptions race with the expiry, and may end either way. The last one is too late. */
/* Guarantees: set-9 */
static void test_ticket_that_expires_never_makes_two_holders(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *rival = call_open(*state);
    int64_t ttl_ms = ((struct suite *)*state)->backend->caps.ttl_min_ms;
    const int percents[] = {95, 105, 0};

    for (int i = 0; i < 3; i++) {
        pawl_lock *lock = call_acquire(client, "job", PATIENCE_MS);
        char ticket[PAWL_TICKET_SIZE];
        int code = pawl_detach(lock, ttl_ms, PATIENCE_MS, ticket, NULL);
        pawl_lock_unref(lock);
        if (code == PAWL_ELOST) continue; /* the reservation expired before etcd confirmed it */
        assert_int_equal(code, PAWL_OK);

        pawl_lock *waiter = call_acquire_async(rival, "job", LONG_MS);
        pawl_wait(waiter, percents[i] ? ttl_ms * percents[i] / 100 : PATIENCE_MS, NULL);
        pawl_lock *adopter = start_adoption(client, ticket);
        code = pawl_wait(adopter, PAWL_FOREVER, NULL);

        int64_t token = pawl_token(adopter);
        if (code == PAWL_OK && percents[i])
            assert_int_equal(pawl_wait(waiter, 0, NULL), PAWL_EPENDING);
        else
            assert_int_equal(code, PAWL_ETICKET);
        call_release(adopter);
        assert_int_equal(pawl_wait(waiter, PATIENCE_MS, NULL), PAWL_OK);
        assert_true(pawl_token(waiter) > token);
        call_release(waiter);
    }
    pawl_close(client);
    pawl_close(rival);
}

/* Guarantees: set-9 */
static void test_ticket_ends_with_a_break(void **state) {
    pawl_client *client = call_open(*state);
    pawl_break_result result = PAWL_BREAK_RESULT_INIT;
    struct detached detached = detach(call_acquire(client, "job", PATIENCE_MS), LONG_MS);

    assert_int_equal(pawl_break(client, "job", 0, PATIENCE_MS, &result, NULL), PAWL_OK);
    assert_int_equal(result.free_in_ms, 0);
    assert_non_null(strstr(result.holder, "a ticket from"));
    call_expect_acquire(client, "job", with_ticket(detached.ticket), PAWL_ETICKET);

    /* A holder that has not noticed a break cannot reserve the lock of the next one. */
    pawl_client *rival = call_open(*state);
    pawl_lock *broken = call_acquire(client, "job", PATIENCE_MS);
    call_revoke(*state, "job");
    pawl_lock *next = call_acquire(rival, "job", PATIENCE_MS);
    assert_int_equal(pawl_detach(broken, LONG_MS, PATIENCE_MS, detached.ticket, NULL), PAWL_ELOST);
    pawl_lock_unref(broken);
    call_release(next);
    pawl_close(client);
    pawl_close(rival);
}

static void test_ticket_for_another_lock_is_a_mistake(void **state) {
    pawl_client *client = call_open(*state);
    struct detached detached = detach(call_acquire(client, "job", PATIENCE_MS), LONG_MS);
    pawl_acquire_options options = with_ticket(detached.ticket);
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock;

    assert_int_equal(pawl_acquire(client, "other", &options, &lock, &error), PAWL_EINVALID);
    assert_null(strstr(error.message, detached.ticket + 5));
    call_expect_acquire(client, "job", with_ticket(""), PAWL_EINVALID);
    call_expect_acquire(client, "job", with_ticket(detached.ticket + 1), PAWL_EINVALID);
    options.fixed = 1;
    call_expect_acquire(client, "job", options, PAWL_EINVALID);
    options = with_ticket(detached.ticket);
    options.slots = 2;
    call_expect_acquire(client, "job", options, PAWL_EUNSUPPORTED);

    /* The same backend cannot tell another server from a ticket that has been used. */
    pawl_client *elsewhere;
    bool is_mem = strcmp(((struct suite *)*state)->fixture->scheme, "mem") == 0;
    assert_int_equal(pawl_open("mem:elsewhere", NULL, &elsewhere, NULL), PAWL_OK);
    call_expect_acquire(elsewhere, "job", with_ticket(detached.ticket),
                        is_mem ? PAWL_ETICKET : PAWL_EINVALID);
    pawl_close(elsewhere);

    call_expect_acquire(client, "job", with_ticket(detached.ticket), PAWL_OK);
    pawl_close(client);
}

/* Guarantees: set-10 */
static void test_ticket_that_is_refused_leaves_the_lock_held(void **state) {
    const struct backend_ops *backend = ((struct suite *)*state)->backend;
    pawl_client *client = call_open(*state);
    enum { PLAIN, SHARED_LOCK, SLOT, SET };

    for (int kind = PLAIN; kind <= SET; kind++) {
        pawl_acquire_options options = with_ticket(NULL);
        options.shared = kind == SHARED_LOCK;
        options.slots = kind == SLOT ? 2 : 0;
        options.also = (const char *[]){"job too"};
        options.n_also = kind == SET;
        if (options.shared && !backend->caps.shared) continue;

        pawl_lock *lock = call_expect_acquire(client, "job", options, PAWL_OK);
        bool is_supported = kind == PLAIN && backend->lock->transfer;
        pawl_error error = PAWL_ERROR_INIT;
        char ticket[PAWL_TICKET_SIZE] = "";
        assert_int_equal(pawl_detach(lock, is_supported ? 0 : LONG_MS, 0, ticket, &error),
                         is_supported ? PAWL_EINVALID : PAWL_EUNSUPPORTED);
        assert_true(is_supported || strstr(error.message, "; use "));
        assert_string_equal(ticket, "");
        assert_int_equal(pawl_verify(lock, PATIENCE_MS, NULL), PAWL_OK);
        call_release(lock);
    }
    pawl_close(client);
}

const struct contract_case ticket_cases[] = {
    CASE(test_ticket_outlives_its_client_and_works_once, TICKETS | ADMIN),
    CASE(test_ticket_is_granted_to_one_of_its_racing_adopters, TICKETS),
    CASE(test_ticket_that_expires_never_makes_two_holders, TICKETS),
    CASE(test_ticket_ends_with_a_break, TICKETS | BREAKABLE),
    CASE(test_ticket_for_another_lock_is_a_mistake, TICKETS),
    CASE(test_ticket_that_is_refused_leaves_the_lock_held, ALWAYS),
    {0},
};
