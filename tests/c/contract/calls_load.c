/* Tests one client with hundreds of concurrent callers. */
#include "tests/c/contract/network.h"
#include <stdio.h>
#include <string.h>

enum { CALLERS = 256, MAX_CONNECTIONS = 10, PATIENT_MS = 60000 };

struct caller {
    pthread_t thread;
    pawl_client *client;
    char name[32];
    int code;
    pawl_error error;
};

static void *acquire_and_release(void *data) {
    struct caller *caller = data;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.wait_ms = PATIENT_MS;
    caller->code = pawl_acquire(caller->client, caller->name, &options, &lock, &caller->error);
    if (caller->code == PAWL_OK) caller->code = pawl_release(lock, PATIENT_MS, &caller->error);
    return NULL;
}

static void run_threads(pawl_client *client, int n_names) {
    static struct caller callers[CALLERS];
    for (int i = 0; i < CALLERS; i++) {
        struct caller *caller = &callers[i];
        *caller = (struct caller){.client = client, .error = PAWL_ERROR_INIT};
        snprintf(caller->name, sizeof caller->name, "thread/%d", i % n_names);
        assert_int_equal(pthread_create(&caller->thread, NULL, acquire_and_release, caller), 0);
    }

    for (int i = 0; i < CALLERS; i++)
        pthread_join(callers[i].thread, NULL);
    for (int i = 0; i < CALLERS; i++)
        if (callers[i].code) fail_msg("thread %d: %s", i, callers[i].error.message);
}

static void release_all(pawl_client *client, pawl_lock *locks[CALLERS]) {
    for (int i = 0; i < CALLERS; i++)
        assert_int_equal(pawl_release_async(locks[i], NULL), PAWL_OK);
    call_expect_events(client, CALLERS, PAWL_EVENT_RELEASED, PAWL_OK);
    for (int i = 0; i < CALLERS; i++)
        pawl_lock_unref(locks[i]);
}

static void test_threads_and_async_callers_share_a_client(void **state) {
    pawl_client *client = call_open(*state);
    pawl_lock *locks[CALLERS];

    call_acquire_many(client, "async", PATIENT_MS, locks, CALLERS);
    run_threads(client, CALLERS / 4);
    call_expect_events(client, CALLERS, PAWL_EVENT_GRANTED, PAWL_OK);
    call_await_entries(client, NULL, CALLERS);

    fixture_set_clock_slow(true); /* An asynchronous release is given up after 5 s. */
    release_all(client, locks);
    fixture_set_clock_slow(false);
    call_await_entries(client, NULL, 0);
    pawl_close(client);
}

/* Replies are so slow that one request per connection would miss the deadlines. */
static void test_requests_are_pipelined_on_few_connections(void **state) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = TTL_MS;
    pawl_client *client = network_open(*state, &options);
    pawl_lock *locks[CALLERS];
    call_release(call_acquire(client, "first", AWAIT_MS));

    network_delay_replies(200);
    call_acquire_many(client, "async", AWAIT_MS, locks, CALLERS);
    call_expect_events(client, CALLERS, PAWL_EVENT_GRANTED, PAWL_OK);
    release_all(client, locks);
    run_threads(client, CALLERS);

    assert_in_range(atoi(harness_call("most_connections")), 1, MAX_CONNECTIONS);
    network_close(client);
}

/* Guarantees: all-9 */
static void test_close_releases_held_locks_and_those_in_flight(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *observer = call_open(*state);
    pawl_lock *locks[CALLERS];

    call_acquire_many(client, "held", PATIENT_MS, locks, CALLERS);
    call_expect_events(client, CALLERS, PAWL_EVENT_GRANTED, PAWL_OK);
    call_acquire_many(client, "held", PATIENT_MS, locks, CALLERS);
    call_acquire_many(client, "in-flight", PATIENT_MS, locks, CALLERS);
    call_expect_events(client, 1, PAWL_EVENT_GRANTED, PAWL_OK);

    call_close_patiently(client);
    call_await_entries(observer, NULL, 0);
    pawl_close(observer);
}

/* Guarantees: all-6 */
static void test_overload_is_refused_until_there_is_room(void **state) {
    enum { LIMIT = 4 };
    pawl_options options = PAWL_OPTIONS_INIT;
    options.max_pending = LIMIT;
    pawl_client *client = call_open_with(*state, &options);
    pawl_lock *held = call_acquire(client, "busy", 0);
    pawl_lock *waiters[LIMIT];
    for (int i = 0; i < LIMIT; i++)
        waiters[i] = call_acquire_async(client, "busy", PAWL_FOREVER);

    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *extra = NULL;
    assert_int_equal(call_try(client, "free"), PAWL_EOVERLOAD);
    assert_int_equal(pawl_acquire_async(client, "free", NULL, NULL, &extra, &error),
                     PAWL_EOVERLOAD);
    assert_non_null(strstr(error.message, "max_pending"));
    assert_null(extra);

    call_release(held);
    assert_int_equal(pawl_wait(waiters[0], AWAIT_MS, NULL), PAWL_OK);
    assert_int_equal(call_try(client, "free"), PAWL_OK);
    pawl_close(client);
}

const struct contract_case load_cases[] = {
    CASE(test_threads_and_async_callers_share_a_client, MANY_LOCKS),
    CASE(test_requests_are_pipelined_on_few_connections, SERVERS | MANY_LOCKS | PIPELINING),
    CASE(test_close_releases_held_locks_and_those_in_flight, MANY_LOCKS),
    CASE(test_overload_is_refused_until_there_is_room, ALWAYS),
    {0},
};
