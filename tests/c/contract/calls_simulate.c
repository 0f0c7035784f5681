/* pawl_simulate. */
#include "tests/c/contract/calls.h"

static void simulate(pawl_client *client, int fault, const char *name) {
    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_simulate(client, fault, name, &error)) fail_msg("%s", error.message);
}

static void assert_reported_lost(pawl_client *client, pawl_lock *lock) {
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    pawl_event event = call_next_event(client, 0);
    assert_int_equal(event.type, PAWL_EVENT_LOST);
    assert_ptr_equal(event.lock, lock);
    assert_int_equal(event.reason, PAWL_LOST_REVOKED);
}

static void test_simulated_loss_reaches_every_holder_of_the_name(void **state) {
    pawl_client *clients[] = {call_open(*state), call_open(*state)};
    pawl_client *elsewhere;
    assert_int_equal(pawl_open("mem:elsewhere", NULL, &elsewhere, NULL), PAWL_OK);
    pawl_lock *spared[] = {call_acquire(elsewhere, "job", 0), call_acquire(clients[0], "job#x", 0),
                           call_acquire(clients[0], "jobs", 0)};

    for (int shared = 0; shared < 2; shared++) {
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        options.shared = shared;
        options.slots = shared ? 0 : 2;
        pawl_lock *first = call_expect_acquire(clients[0], "job", options, PAWL_OK);
        options.also = (const char *[]){"job"};
        options.n_also = (size_t)shared;
        pawl_lock *second = call_expect_acquire(clients[1], shared ? "a" : "job", options, PAWL_OK);

        simulate(clients[0], PAWL_FAULT_LOSS, "job");
        assert_reported_lost(clients[0], first);
        assert_reported_lost(clients[1], second);
        assert_int_equal(call_try(clients[0], "job"), PAWL_OK);
        assert_int_equal(call_try(clients[1], "job#2"), PAWL_OK);
    }
    for (int i = 0; i < 3; i++)
        call_release(spared[i]);

    call_acquire(clients[0], "job", 0);
    pawl_lock *waiter = call_acquire_async(clients[1], "job", PAWL_FOREVER);
    call_await_entries(clients[0], "job", 2);
    simulate(clients[0], PAWL_FAULT_LOSS, "job");
    call_expect_events(clients[1], 1, PAWL_EVENT_GRANTED, PAWL_OK);
    call_release(waiter);

    assert_int_equal(pawl_simulate(clients[0], PAWL_FAULT_LOSS, "job", NULL), PAWL_EINVALID);
    assert_int_equal(pawl_simulate(clients[0], PAWL_FAULT_LOSS, NULL, NULL), PAWL_EINVALID);
    assert_int_equal(pawl_simulate(clients[0], PAWL_FAULT_OUTAGE, "job", NULL), PAWL_EINVALID);
    assert_int_equal(pawl_simulate(clients[0], 0, NULL, NULL), PAWL_EINVALID);
    pawl_close(elsewhere);
    pawl_close(clients[0]);
    pawl_close(clients[1]);
}

static void test_simulated_outage_fails_every_request(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    pawl_lock *held = call_acquire(client, "held", 0);
    pawl_lock *released = call_acquire(client, "released", 0);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_period period = PAWL_PERIOD_INIT;
    int done;
    assert_int_equal(pawl_once_period(client, 3600000, 0, &period, NULL), PAWL_OK);

    /* A call that waited for its timeout would never return. */
    simulate(client, PAWL_FAULT_OUTAGE, NULL);
    call_expect_acquire(client, "new", options, PAWL_EUNREACHABLE);
    options.slots = 2;
    call_expect_acquire(client, "new", options, PAWL_EUNREACHABLE);
    assert_int_equal(pawl_connect(client, PAWL_FOREVER, NULL), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_verify(held, PAWL_FOREVER, NULL), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_inspect(client, NULL, PAWL_FOREVER, NULL, NULL, NULL), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_once_check(held, &period, PAWL_FOREVER, &done, NULL), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_release(released, PAWL_FOREVER, NULL), PAWL_EUNREACHABLE);

    simulate(client, PAWL_FAULT_RECOVERY, NULL);
    assert_int_equal(pawl_verify(held, AWAIT_MS, NULL), PAWL_OK);
    call_acquire(client, "released", 3 * AWAIT_MS);
    pawl_close(client);
}

static pawl_event await_event(pawl_client *client, int type) {
    pawl_event event;
    while ((event = call_next_event(client, 3 * AWAIT_MS)).type != type)
        assert_int_not_equal(event.type, 0);
    return event;
}

static void test_simulated_outage_expires_holders_and_delays_waiters(void **state) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.flags = PAWL_ALL_EVENTS;
    options.ttl_ms = SHORT_TTL_MS;
    pawl_client *holder = call_open_with(*state, &options);
    pawl_client *waiter = call_open_with(*state, &options);
    call_acquire(holder, "job", 0);
    call_acquire_async(waiter, "job", PAWL_FOREVER);
    call_await_entries(holder, "job", 2);
    await_event(waiter, PAWL_EVENT_WAITING);

    simulate(holder, PAWL_FAULT_OUTAGE, NULL);
    await_event(waiter, PAWL_EVENT_DEGRADED);
    await_event(holder, PAWL_EVENT_DEGRADED);
    assert_int_equal(await_event(holder, PAWL_EVENT_LOST).reason, PAWL_LOST_EXPIRED);

    simulate(holder, PAWL_FAULT_RECOVERY, NULL);
    await_event(waiter, PAWL_EVENT_GRANTED);
    pawl_close(holder);
    pawl_close(waiter);
}

static void test_simulation_is_refused_on_a_real_service(void **state) {
    pawl_client *client = call_open(*state);
    assert_int_equal(pawl_simulate(client, PAWL_FAULT_OUTAGE, NULL, NULL), PAWL_EUNSUPPORTED);
    pawl_close(client);
}

const struct contract_case simulation_cases[] = {
    CASE(test_simulated_loss_reaches_every_holder_of_the_name, SIMULATION),
    CASE(test_simulated_outage_fails_every_request, SIMULATION),
    CASE(test_simulated_outage_expires_holders_and_delays_waiters, SIMULATION),
    CASE(test_simulation_is_refused_on_a_real_service, SERVERS),
    {0},
};
