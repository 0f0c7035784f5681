/* Tests the functions that block for a limited time and return after a signal. */
#include "tests/c/contract/network.h"
#include <signal.h>
#include <stdatomic.h>

enum { LONG_BUDGET_MS = 3 * AWAIT_MS };

static void test_result_within_budget_produces_no_event(void **state) {
    pawl_client *client = call_open(*state);
    pawl_lock *lock;

    assert_int_equal(pawl_acquire_begin(client, "free", NULL, NULL, AWAIT_MS, &lock, NULL),
                     PAWL_OK);
    assert_int_equal(pawl_wait(lock, 0, NULL), PAWL_OK);
    assert_int_equal(pawl_release_begin(lock, AWAIT_MS, NULL), PAWL_OK);
    assert_int_equal(pawl_release_begin(lock, 0, NULL), PAWL_OK);
    assert_int_equal(call_count_entries(client, "free"), 0);
    assert_int_equal(call_next_event(client, 0).type, 0);

    pawl_lock_unref(lock);
    pawl_close(client);
}

static void test_acquisition_continues_after_budget(void **state) {
    pawl_client *holder = call_open(*state);
    pawl_client *rival = call_open(*state);
    pawl_lock *held = call_acquire(holder, "busy", 0);
    pawl_lock *lock;
    int user;

    int64_t start_ms = call_now_ms();
    assert_int_equal(pawl_acquire_begin(rival, "busy", NULL, &user, 100, &lock, NULL),
                     PAWL_EPENDING);
    assert_true(call_now_ms() - start_ms >= 100);
    assert_int_equal(pawl_wait(lock, 0, NULL), PAWL_EPENDING);

    call_release(held);
    assert_ptr_equal(call_expect_events(rival, 1, PAWL_EVENT_GRANTED, PAWL_OK).user, &user);
    assert_int_equal(pawl_wait(lock, 0, NULL), PAWL_OK);

    call_release(lock);
    pawl_close(holder);
    pawl_close(rival);
}

#ifdef _WIN32
NEEDS_POSIX(test_signal_interrupts_only_interruptible_waits)
NEEDS_POSIX(test_signal_interrupts_wait_for_stalled_server)
#else
/* Signals the test's thread repeatedly, because a signal can arrive before the wait begins. */
static struct {
    pthread_t thread;
    pthread_t target;
    atomic_bool stop;
} interrupter;

static void handle_signal(int number) {
    (void)number;
}

static void *send_signals(void *data) {
    while (poller_wait(NULL, 0, 20) == 0 && !interrupter.stop)
        pthread_kill(interrupter.target, SIGUSR1);
    return data;
}

static void start_signals(void) {
    struct sigaction action = {.sa_handler = handle_signal, .sa_flags = SA_RESTART};
    assert_int_equal(sigaction(SIGUSR1, &action, NULL), 0);
    interrupter.target = pthread_self();
    interrupter.stop = false;
    assert_int_equal(pthread_create(&interrupter.thread, NULL, send_signals, NULL), 0);
}

static void stop_signals(void) {
    interrupter.stop = true;
    pthread_join(interrupter.thread, NULL);
}

static void test_signal_interrupts_only_interruptible_waits(void **state) {
    pawl_client *holder = call_open(*state);
    pawl_client *rival = call_open(*state);
    pawl_lock *held = call_acquire(holder, "busy", 0);
    pawl_acquire_options brief = PAWL_ACQUIRE_INIT;
    pawl_lock *lock = NULL;
    brief.wait_ms = 100;

    int64_t start_ms = call_active_ms();
    start_signals();
    int blocking = pawl_acquire(holder, "busy", &brief, &lock, NULL);
    int begun = pawl_acquire_begin(rival, "busy", NULL, NULL, LONG_BUDGET_MS, &lock, NULL);
    int waited = lock ? pawl_wait(lock, LONG_BUDGET_MS, NULL) : begun;
    stop_signals();
    assert_int_equal(blocking, PAWL_ETIMEOUT);
    assert_int_equal(begun, PAWL_EPENDING);
    assert_int_equal(waited, PAWL_EPENDING);
    assert_true(call_active_ms() - start_ms < AWAIT_MS);

    call_release(held);
    assert_int_equal(pawl_wait(lock, AWAIT_MS, NULL), PAWL_OK);
    pawl_close(holder);
    pawl_close(rival);
}

/* The first round is interrupted while it connects, and the second while it awaits a reply. */
static void test_signal_interrupts_wait_for_stalled_server(void **state) {
    pawl_client *client = network_open(*state, NULL);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = LONG_BUDGET_MS;

    for (int round = 0; round < 2; round++) {
        pawl_lock *lock;
        network_freeze(true);
        start_signals();
        int code = pawl_acquire_begin(client, "stalled", &options, NULL, PAWL_FOREVER, &lock, NULL);
        stop_signals();
        network_freeze(false);
        assert_int_equal(code, PAWL_EPENDING);
        call_expect_events(client, 1, PAWL_EVENT_GRANTED, PAWL_OK);

        network_freeze(true);
        start_signals();
        code = pawl_release_begin(lock, PAWL_FOREVER, NULL);
        stop_signals();
        network_freeze(false);
        assert_int_equal(code, PAWL_EPENDING);
        call_expect_events(client, 1, PAWL_EVENT_RELEASED, PAWL_OK);
        assert_int_equal(pawl_wait(lock, 0, NULL), PAWL_OK);
        pawl_lock_unref(lock);
    }
    network_close(client);
}
#endif

const struct contract_case interrupt_cases[] = {
    CASE(test_result_within_budget_produces_no_event, ALWAYS),
    CASE(test_acquisition_continues_after_budget, ALWAYS),
    CASE(test_signal_interrupts_only_interruptible_waits, ALWAYS),
    CASE(test_signal_interrupts_wait_for_stalled_server, SERVERS),
    {0},
};
