/* Semaphores. */
#include "pawl_private.h"
#include "tests/c/contract/calls.h"
#include "tests/c/contract/network.h"
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#define NAME "pool"

static pawl_acquire_options slot_options(int slots, int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.slots = slots;
    options.wait_ms = wait_ms;
    return options;
}

static pawl_lock *acquire_slot(pawl_client *client, int slots, int64_t wait_ms, int code) {
    return call_expect_acquire(client, NAME, slot_options(slots, wait_ms), code);
}

static pawl_lock *start_waiter(pawl_client *client) {
    pawl_acquire_options options = slot_options(2, PAWL_FOREVER);
    pawl_lock *lock;
    assert_int_equal(pawl_acquire_begin(client, NAME, &options, NULL, 0, &lock, NULL),
                     PAWL_EPENDING);
    return lock;
}

/* Guarantees: set-1 */
static void test_slots_admit_exactly_their_number_of_holders(void **state) {
    static const char *const names[] = {NULL, NAME, NAME "#2", NAME "#3"};
    pawl_client *client = call_open(*state);
    pawl_client *other = call_open(*state);
    pawl_lock *by_slot[4] = {0};

    for (int i = 0; i < 3; i++) {
        pawl_lock *lock = acquire_slot(client, 3, i * AWAIT_MS, PAWL_OK);
        assert_in_range(pawl_slot(lock), 1, 3);
        assert_null(by_slot[pawl_slot(lock)]);
        assert_string_equal(pawl_name(lock), names[pawl_slot(lock)]);
        assert_int_equal(pawl_verify(lock, AWAIT_MS, NULL), PAWL_OK);
        by_slot[pawl_slot(lock)] = lock;
    }
    acquire_slot(client, 3, 0, PAWL_EBUSY);
    acquire_slot(other, 3, 0, PAWL_EBUSY);
    acquire_slot(other, 3, 2000, PAWL_ETIMEOUT);

    int64_t token = pawl_token(by_slot[2]);
    call_release(by_slot[2]);
    pawl_lock *next = acquire_slot(other, 3, AWAIT_MS, PAWL_OK);
    assert_int_equal(pawl_slot(next), 2);
    assert_true(pawl_token(next) > token);

    /* The largest limit in use applies. */
    assert_int_equal(pawl_slot(acquire_slot(other, 4, 0, PAWL_OK)), 4);
    pawl_close(client);
    pawl_close(other);
}

/* Guarantees: set-2 */
static void test_slots_go_to_waiters_in_order(void **state) {
    pawl_client *holder = call_open(*state);
    pawl_client *client = call_open(*state);
    pawl_lock *previous = call_acquire(holder, NAME "#2", 0);
    pawl_lock *waiters[3];
    call_acquire(holder, NAME, 0);

    for (int i = 0; i < 3; i++)
        waiters[i] = start_waiter(client);
    assert_int_equal(pawl_slot(waiters[0]), 0);
    assert_string_equal(pawl_name(waiters[0]), NAME);

    for (int i = 0; i < 3; i++) {
        call_release(previous);
        pawl_event event = call_expect_events(client, 1, PAWL_EVENT_GRANTED, PAWL_OK);
        assert_ptr_equal(event.lock, waiters[i]);
        assert_int_equal(event.token, pawl_token(waiters[i]));
        previous = waiters[i];
    }
    pawl_close(client);
    pawl_close(holder);
}

/* Guarantees: set-1 */
static void test_slots_stay_available_behind_a_stuck_waiter(void **state) {
    pawl_client *stuck = call_open(*state);
    pawl_client *client = call_open(*state);
    call_acquire(stuck, NAME "#0", 0);

    acquire_slot(client, 2, 0, PAWL_OK);
    pawl_lock *waiter = start_waiter(client);
    assert_int_equal(pawl_wait(waiter, 3 * AWAIT_MS, NULL), PAWL_OK);

    /* The last free slot is reserved for the stuck waiter, but nobody holds it. */
    call_release(waiter);
    acquire_slot(client, 2, 0, PAWL_OK);
    pawl_close(client);
    pawl_close(stuck);
}

/* Scans must find exactly the held slots, whatever the name and its neighbours look like. */
static void test_slots_scan_shows_the_held_slots(void **state) {
    static const char *const names[] = {"scan", "a \"b\\c/{d},%#2", "größe"};
    static const char *const suffixes[] = {"",    "#0",  "#2",   "#72", "#1024",
                                           "#03", "#4x", "#5#6", "-7",  "#1025"};
    pawl_client *client = call_open(*state);

    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        char name[64], held[PAWL_MAX_SLOTS + 1];
        char expected[PAWL_MAX_SLOTS + 1] = {[0] = 1, [1] = 1, [2] = 1, [72] = 1, [1024] = 1};
        pawl_lock *locks[sizeof suffixes / sizeof *suffixes];

        for (size_t k = 0; k < sizeof locks / sizeof *locks; k++) {
            snprintf(name, sizeof name, "%s%s", names[i], suffixes[k]);
            locks[k] = call_acquire(client, name, AWAIT_MS);
        }
        assert_int_equal(pawl_scan_slots(client, names[i], PAWL_MAX_SLOTS, AWAIT_MS, held, NULL),
                         0);
        assert_memory_equal(held, expected, sizeof held);

        for (size_t k = 0; k < sizeof locks / sizeof *locks; k++)
            call_release(locks[k]);
    }
    pawl_close(client);
}

/* Guarantees: set-1 */
static void test_slots_waiter_that_gives_up_leaves_nothing(void **state) {
    pawl_client *holder = call_open(*state);
    pawl_client *client = call_open(*state);
    acquire_slot(holder, 2, 0, PAWL_OK);
    acquire_slot(holder, 2, 0, PAWL_OK);

    pawl_lock *waiter = start_waiter(client);
    call_await_entries(holder, NAME "#0", 1);
    call_release(waiter);

    pawl_acquire_options options = slot_options(2, PAWL_FOREVER);
    options.cancel_fd = poller_open_wakeup();
    poller_signal(options.cancel_fd);
    call_expect_acquire(client, NAME, options, PAWL_ECANCELLED);
    poller_close(&options.cancel_fd);
    call_await_entries(holder, NAME "#0", 0);

    start_waiter(client);
    call_await_entries(holder, NAME "#0", 1);
    pawl_shutdown(client);
    call_expect_events(client, 1, PAWL_EVENT_FAILED, PAWL_ECLOSED);
    call_await_entries(holder, NAME "#0", 0);
    pawl_close(client);
    pawl_close(holder);
}

enum { N_SLOTS = 3, N_THREADS = 8, N_ROUNDS = 5 };
static atomic_int holders[N_SLOTS + 1];
static atomic_llong last_tokens[N_SLOTS + 1];

static void *contend(void *client) {
    pawl_acquire_options options = slot_options(N_SLOTS, 6 * AWAIT_MS);

    for (int i = 0; i < N_ROUNDS; i++) {
        pawl_lock *lock;
        if (pawl_acquire(client, NAME, &options, &lock, NULL)) return "an acquisition failed";

        int slot = pawl_slot(lock);
        if (holders[slot]++ > 0) return "a slot has two holders";
        if (atomic_exchange(&last_tokens[slot], pawl_token(lock)) >= pawl_token(lock))
            return "a token did not increase";
        if (pawl_verify(lock, AWAIT_MS, NULL)) return "the service does not confirm a slot";
        holders[slot]--;
        pawl_release(lock, 0, NULL);
    }
    return NULL;
}

/* Guarantees: set-1 */
static void test_slots_have_one_holder_each_under_contention(void **state) {
    call_run_threads(*state, N_THREADS, contend);
}

static void test_slots_refuse_invalid_combinations(void **state) {
    pawl_client *client = call_open(*state);
    pawl_acquire_options options = slot_options(2, 0);
    char long_name[511];

    acquire_slot(client, -1, 0, PAWL_EINVALID);
    acquire_slot(client, PAWL_MAX_SLOTS + 1, 0, PAWL_EINVALID);
    snprintf(long_name, sizeof long_name, "%0510d", 0);
    call_expect_acquire(client, long_name, options, PAWL_EINVALID);

    options.also = (const char *[]){"other"};
    options.n_also = 1;
    call_expect_acquire(client, NAME, options, PAWL_EINVALID);

    const struct suite *suite = *state;
    options.n_also = 0;
    options.shared = 1;
    call_expect_acquire(client, NAME, options,
                        suite->backend->caps.shared ? PAWL_EINVALID : PAWL_EUNSUPPORTED);

    assert_int_equal(call_count_entries(client, NULL), 0);
    pawl_close(client);
}

/* The wait is shorter than a round trip. That does not make the service unreachable. */
static void test_slots_wait_times_out_on_a_distant_service(void **state) {
    pawl_client *client = network_open(*state, NULL);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.slots = 2;
    options.wait_ms = 100;

    call_acquire(client, "distant#0", AWAIT_MS);
    call_acquire(client, "distant#2", AWAIT_MS);
    pawl_client *other = call_open(*state);
    call_acquire(other, "distant", AWAIT_MS);

    network_delay_replies(200);
    call_expect_acquire(client, "distant", options, PAWL_ETIMEOUT);
    network_delay_replies(0);
    network_close(client);
    pawl_close(other);
}

const struct contract_case slot_cases[] = {
    CASE(test_slots_admit_exactly_their_number_of_holders, ALWAYS),
    CASE(test_slots_go_to_waiters_in_order, ALWAYS),
    CASE(test_slots_stay_available_behind_a_stuck_waiter, ALWAYS),
    CASE(test_slots_scan_shows_the_held_slots, ALWAYS),
    CASE(test_slots_waiter_that_gives_up_leaves_nothing, ALWAYS),
    CASE(test_slots_have_one_holder_each_under_contention, ALWAYS),
    CASE(test_slots_refuse_invalid_combinations, ALWAYS),
    CASE(test_slots_wait_times_out_on_a_distant_service, SERVERS),
    {0},
};
