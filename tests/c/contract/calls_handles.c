/* Tests shutdown and the lifetime of handles. The sanitizers detect most failures here. */
#include "tests/c/contract/calls.h"

/* Guarantees: all-11 */
static void test_handles_stay_valid_after_shutdown(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *rival = call_open(*state);
    call_acquire(rival, "busy", 0);
    pawl_lock *held = call_acquire(client, "held", 0);
    pawl_lock *pending = call_acquire_async(client, "busy", PAWL_FOREVER);
    struct call_thread waiter = {.client = client, .name = "held"};
    int64_t token = pawl_token(held);
    call_thread_start(&waiter);
    assert_false(call_readable(pawl_lost_fd(held), 50));

    pawl_shutdown(client);
    pawl_shutdown(client);
    call_thread_join(&waiter);
    assert_int_equal(waiter.code, PAWL_ECLOSED);
    assert_int_equal(pawl_wait(pending, AWAIT_MS, NULL), PAWL_ECLOSED);
    assert_int_equal(pawl_check(held), PAWL_ELOST);
    assert_int_equal(pawl_token(held), token);
    assert_true(call_readable(pawl_lost_fd(held), 0));
    assert_int_equal(call_try(rival, "held"), PAWL_OK);
    call_await_entries(rival, "busy", 1);

    pawl_lock *late = NULL;
    assert_int_equal(call_try(client, "late"), PAWL_ECLOSED);
    assert_int_equal(pawl_acquire_async(client, "late", NULL, NULL, &late, NULL), PAWL_ECLOSED);
    assert_int_equal(pawl_connect(client, AWAIT_MS, NULL), PAWL_ECLOSED);
    assert_int_equal(pawl_connect_async(client, AWAIT_MS, NULL, NULL), PAWL_ECLOSED);
    assert_int_equal(pawl_verify_async(held, AWAIT_MS, NULL), PAWL_ECLOSED);
    assert_int_equal(pawl_release_async(held, NULL), PAWL_ECLOSED);

    pawl_client_unref(client);
    assert_string_equal(pawl_name(held), "held");
    assert_int_equal(pawl_release(held, AWAIT_MS, NULL), PAWL_ELOST);
    pawl_lock_unref(pending);
    pawl_close(rival);
}

static void test_async_shutdown_ends_with_closed_event(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *rival = call_open(*state);
    pawl_client *unused = call_open(*state);
    call_acquire(client, "held", 0);

    pawl_shutdown_async(client);
    pawl_shutdown_async(client);
    pawl_event event = call_expect_events(client, 1, PAWL_EVENT_LOST, PAWL_ELOST);
    assert_int_equal(event.reason, PAWL_LOST_CLOSED);
    assert_null(call_expect_events(client, 1, PAWL_EVENT_CLOSED, PAWL_OK).lock);
    assert_int_equal(call_try(rival, "held"), PAWL_OK);
    pawl_shutdown(client);
    assert_int_equal(call_next_event(client, 0).type, 0);

    pawl_shutdown_async(unused);
    call_expect_events(unused, 1, PAWL_EVENT_CLOSED, PAWL_OK);

    pawl_close(client);
    pawl_close(rival);
    pawl_close(unused);
}

static void test_lock_keeps_its_client_alive(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *rival = call_open(*state);
    pawl_lock *lock = pawl_lock_ref(call_acquire(client, "alive", 0));

    pawl_client_unref(client);
    pawl_lock_unref(lock);
    assert_int_equal(pawl_verify(lock, AWAIT_MS, NULL), PAWL_OK);
    assert_int_equal(call_try(rival, "alive"), PAWL_EBUSY);

    pawl_lock_unref(lock);
    call_release(call_acquire(rival, "alive", AWAIT_MS));
    pawl_close(rival);
}

static void test_lock_of_event_outlives_its_last_reference(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *rival = call_open(*state);
    pawl_lock *lock = call_acquire_async(client, "event", AWAIT_MS);
    pawl_event event = call_expect_events(client, 1, PAWL_EVENT_GRANTED, PAWL_OK);

    pawl_lock_unref(lock);
    call_release(call_acquire(rival, "event", AWAIT_MS));
    assert_string_equal(pawl_name(event.lock), "event");
    assert_int_equal(pawl_check(event.lock), PAWL_ELOST);

    pawl_close(client);
    pawl_close(rival);
}

/* Each of these finalizers owns one reference. */

static void *shut_down_client(void *client) {
    pawl_shutdown(client);
    pawl_client_unref(client);
    return NULL;
}

static void *release_lock(void *lock) {
    pawl_release_begin(lock, AWAIT_MS, NULL);
    pawl_lock_unref(lock);
    return NULL;
}

static void *verify_lock(void *lock) {
    pawl_verify_async(lock, AWAIT_MS, NULL);
    pawl_verify(lock, AWAIT_MS, NULL);
    pawl_lock_unref(lock);
    return NULL;
}

static void *drop_lock(void *lock) {
    pawl_lock_unref(lock);
    return NULL;
}

enum { FINALIZERS = 4, PERMUTATIONS = 24 };

static void run_finalizers(struct suite *suite, int permutation, bool concurrent) {
    pawl_client *client = call_open(suite);
    pawl_lock *held = call_acquire(client, "finalized", AWAIT_MS);
    pawl_lock *pending = call_acquire_async(client, "finalized", PAWL_FOREVER);
    struct {
        void *(*run)(void *);
        void *handle;
    } left[FINALIZERS] = {
        {shut_down_client, client},
        {release_lock, held},
        {verify_lock, pawl_lock_ref(held)},
        {drop_lock, pending},
    };
    pthread_t threads[FINALIZERS];

    for (int n = FINALIZERS; n > 0; n--) {
        int i = permutation % n;
        permutation /= n;
        assert_int_equal(pthread_create(&threads[n - 1], NULL, left[i].run, left[i].handle), 0);
        if (!concurrent) pthread_join(threads[n - 1], NULL);
        left[i] = left[n - 1];
    }

    for (int i = 0; concurrent && i < FINALIZERS; i++)
        pthread_join(threads[i], NULL);
}

/* A round that leaks its lock makes the next one time out. */
/* Guarantees: all-11 */
static void test_finalizers_can_run_in_any_order_and_thread(void **state) {
    for (int permutation = 0; permutation < PERMUTATIONS; permutation++) {
        run_finalizers(*state, permutation, true);
        run_finalizers(*state, permutation, false);
    }
}

static _Thread_local pawl_lock *other_reference;

static void drop_other_reference(void) {
    pthread_t thread;
    assert_int_equal(pthread_create(&thread, NULL, drop_lock, other_reference), 0);
    pthread_join(thread, NULL);
    other_reference = NULL;
}

/* Simulates a thread that is preempted in the observer. */
static void drop_during_event(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    if (other_reference && event->type == PAWL_EVENT_FAILED) drop_other_reference();
}

/* Guarantees: all-11 */
static void test_last_reference_can_be_dropped_during_a_release(void **state) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.observe = drop_during_event;
    pawl_client *client = call_open_with(*state, &options);
    pawl_client *rival = call_open(*state);
    call_acquire(rival, "dropped", AWAIT_MS);
    pawl_lock *pending = call_acquire_async(client, "dropped", PAWL_FOREVER);
    other_reference = pawl_lock_ref(pending);
    pawl_client_unref(client);

    assert_int_equal(pawl_release(pending, 0, NULL), PAWL_OK);
    if (other_reference) drop_other_reference(); /* the worker has delivered the event */
    pawl_close(rival);
}

const struct contract_case handle_cases[] = {
    CASE(test_handles_stay_valid_after_shutdown, ALWAYS),
    CASE(test_async_shutdown_ends_with_closed_event, ALWAYS),
    CASE(test_lock_keeps_its_client_alive, ALWAYS),
    CASE(test_lock_of_event_outlives_its_last_reference, ALWAYS),
    CASE(test_finalizers_can_run_in_any_order_and_thread, ALWAYS),
    CASE(test_last_reference_can_be_dropped_during_a_release, ALWAYS),
    {0},
};
