/* Tests acquiring a lock while the service is down or unresponsive. The client retries until
 * wait_ms expires. It then reports a busy lock if its last request got a reply, and the connection
 * error otherwise. */
#include "os/clock.h"
#include "tests/c/contract/network.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/timing.h"
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static struct {
    atomic_int degraded_events;
    atomic_int waiting_events;
    bool freeze_on_wait; /* Freeze the proxies when the client finds the lock busy. */
    _Atomic int64_t waiting_at_ms;
} observer;

static void observe_event(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    if (event->type == PAWL_EVENT_DEGRADED) atomic_fetch_add(&observer.degraded_events, 1);
    if (event->type != PAWL_EVENT_WAITING) return;
    if (observer.freeze_on_wait) network_freeze(true);
    observer.waiting_at_ms = call_now_ms();
    atomic_fetch_add(&observer.waiting_events, 1);
}

/* Opens a client that connects through the proxies. */
static pawl_client *open_proxied(struct suite *suite) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = 5000;
    options.observe = observe_event;
    memset(&observer, 0, sizeof observer);
    return network_open(suite, &options);
}

static void initialize_service(struct suite *suite) {
    pawl_client *direct = call_open(suite);
    call_release(call_acquire(direct, "first", AWAIT_MS));
    pawl_close(direct);
}

static int acquire_and_release(pawl_client *client, int64_t wait_ms, pawl_error *error) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock = NULL;
    options.wait_ms = wait_ms;
    int code = pawl_acquire(client, "away", &options, &lock, error);
    if (lock) call_release(lock);
    return code;
}

static void test_acquire_waits_for_service_to_come_up(void **state) {
    struct suite *suite = *state;
    initialize_service(suite);
    pawl_client *proxied = open_proxied(suite);
    struct call_thread waiter = {.client = proxied, .name = "away", .wait_ms = 60000};

    network_cut(true);
    call_thread_start(&waiter);
    int64_t deadline_ms = call_now_ms() + AWAIT_MS;
    while (atomic_load(&observer.degraded_events) < 2 && call_now_ms() < deadline_ms)
        clock_sleep_ms(5);

    network_cut(false);
    call_thread_join(&waiter);
    assert_true(observer.degraded_events >= 2);
    assert_int_equal(waiter.code, PAWL_OK);
    call_release(waiter.lock);
    network_close(proxied);
}

/* With a timeout, the call fails when it expires. Otherwise it fails immediately. */
/* Guarantees: all-5 */
static void test_unreachable_error_names_every_server(void **state) {
    struct suite *suite = *state;
    static const int64_t waits_ms[] = {0, PAWL_FOREVER, 700, 700};

    initialize_service(suite);
    pawl_client *proxied = open_proxied(suite);
    network_cut(true);

    for (int i = 0; i < 4; i++) {
        if (i == 3) {
            network_cut(false);
            network_freeze(true);
        }
        pawl_error error = PAWL_ERROR_INIT;
        int64_t start = call_now_ms();
        int64_t active_start = call_active_ms();
        int code = acquire_and_release(proxied, waits_ms[i], &error);
        if (code != PAWL_EUNREACHABLE) fail_msg("%d: %s", code, error.message);
        assert_true(call_active_ms() - active_start < AWAIT_MS);
        if (waits_ms[i] == 700) assert_true(call_now_ms() - start >= 700);
        char *ports = harness_call("proxy_ports");
        for (char *port; (port = strsep(&ports, " "));) {
            if (!strstr(error.message, port))
                fail_msg("port %s is missing from the error: %s", port, error.message);
        }
    }

    network_freeze(false);
    network_close(proxied);
}

/* Guarantees: all-2 */
static void test_outage_is_reported_to_every_caller(void **state) {
    static const char *const also[] = {"other"};
    initialize_service(*state);
    pawl_client *proxied = open_proxied(*state);
    network_cut(true);
    call_acquire_async(proxied, "away", 60000);

    for (int i = 0; i < 4; i++) {
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        options.wait_ms = i % 2 * 50;
        options.also = also;
        options.n_also = i >= 2;
        call_expect_acquire(proxied, "away", options, PAWL_EUNREACHABLE);
    }
    network_close(proxied);
}

static pawl_client *open_for_problems(struct suite *suite, int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = ttl_ms;
    options.flags = PAWL_PROBLEM_EVENTS;
    initialize_service(suite);
    return network_open(suite, &options);
}

static pawl_event expect_problem(pawl_client *client, int type) {
    pawl_event event;
    do
        event = call_next_event(client, 3 * AWAIT_MS);
    while (event.type == PAWL_EVENT_WARNING || event.type == PAWL_EVENT_RENEWAL_LATE);

    assert_int_equal(event.type, type);
    assert_string_equal(pawl_name(event.lock), "away");
    assert_true(*event.message);
    return event;
}

static void test_problem_events_of_a_waiter_outlive_the_lock(void **state) {
    pawl_client *client = open_for_problems(*state, TTL_MS);
    struct call_thread waiter = {.client = client, .name = "away", .wait_ms = 60000};

    network_cut(true);
    call_thread_start(&waiter);
    expect_problem(client, PAWL_EVENT_DEGRADED);
    assert_int_equal(call_next_event(client, 300).type, 0); /* despite further retries */

    network_cut(false);
    call_thread_join(&waiter);
    assert_int_equal(waiter.code, PAWL_OK);
    call_release(waiter.lock);
    expect_problem(client, PAWL_EVENT_RECOVERED);
    network_close(client);
}

static void test_problem_events_of_a_holder(void **state) {
    pawl_client *client = open_for_problems(*state, 24000);
    pawl_lock *lock = call_acquire(client, "away", AWAIT_MS);

    network_freeze(true);
    expect_problem(client, PAWL_EVENT_DEGRADED);
    network_freeze(false);
    expect_problem(client, PAWL_EVENT_RECOVERED);
    call_release(lock);
    network_close(client);
}

static void test_problem_events_are_limited(void **state) {
    pawl_client *client = open_for_problems(*state, TTL_MS);
    pawl_lock *locks[200];
    int64_t start_ms = call_now_ms();
    int counts[PAWL_EVENT_CLOSED + 1] = {0};

    network_cut(true);
    call_acquire_many(client, "many", 300, locks, 200);
    while (counts[PAWL_EVENT_FAILED] < 200 && counts[0] == 0)
        counts[call_next_event(client, 3 * AWAIT_MS).type]++;

    assert_int_equal(counts[PAWL_EVENT_FAILED], 200);
    assert_true(counts[PAWL_EVENT_DEGRADED] <= 10 * (1 + (call_now_ms() - start_ms) / 10000));
    network_close(client);
}

/* Guarantees: all-5 */
static void test_short_wait_suffices_for_the_first_use(void **state) {
    pawl_client *client = call_open(*state);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = 1;
    options.also = (const char *[]){"other"};
    options.n_also = 1;
    call_expect_acquire(client, "first", options, PAWL_OK);
    pawl_close(client);
}

/* Guarantees: all-5 */
static void test_short_wait_acquires_a_free_lock(void **state) {
    initialize_service(*state);
    pawl_client *proxied = open_proxied(*state);
    network_delay_replies(60);
    call_release(call_acquire(proxied, "away", 1));
    network_close(proxied);
}

struct frozen_wait {
    int code;
    pawl_error error;
    int64_t frozen_after_ms; /* INT64_MAX if the wait never began */
    int64_t duration_ms;
};

/* Waits for a busy lock, and freezes the network as soon as the client reports that it waits. */
static struct frozen_wait wait_through_freeze(struct suite *suite, int64_t timeout_ms) {
    struct frozen_wait wait = {.error = PAWL_ERROR_INIT};
    pawl_client *direct = call_open(suite);
    pawl_client *proxied = open_proxied(suite);
    pawl_lock *held = call_acquire(direct, "away", AWAIT_MS);

    observer.freeze_on_wait = true;
    int64_t start = call_now_ms();
    wait.code = acquire_and_release(proxied, timeout_ms, &wait.error);
    wait.duration_ms = call_now_ms() - start;
    wait.frozen_after_ms = observer.waiting_events ? observer.waiting_at_ms - start : INT64_MAX;

    network_freeze(false);
    network_close(proxied);
    call_release(held);
    pawl_close(direct);
    return wait;
}

/* The lock was busy a moment ago, so a request that is still in flight at the timeout does not mean
 * that the service is unreachable. */
static void test_timeout_with_request_in_flight_reports_busy(void **state) {
    struct frozen_wait wait = wait_through_freeze(*state, 500);
    if (wait.code == PAWL_ETIMEOUT) assert_non_null(strstr(wait.error.message, "busy, held by"));

    /* After a longer stall, the client is right to report the service as unreachable. */
    skip_unless(wait.frozen_after_ms != INT64_MAX && wait.duration_ms < 950,
                "the machine was too slow to set up the case");
    if (wait.code != PAWL_ETIMEOUT) fail_msg("%d: %s", wait.code, wait.error.message);
}

static void test_waiter_reports_a_service_that_freezes(void **state) {
    struct frozen_wait wait = wait_through_freeze(*state, 3500);

    /* A freeze in the last second of the wait cannot be noticed. */
    skip_unless(wait.frozen_after_ms < 2000, "the machine was too slow to set up the case");
    if (wait.code != PAWL_EUNREACHABLE) fail_msg("%d: %s", wait.code, wait.error.message);
}

/* The waiter's last reply was "busy", but that is no evidence for long. */
static void test_try_behind_a_waiter_reports_a_service_that_freezes(void **state) {
    pawl_client *direct = call_open(*state);
    pawl_client *proxied = open_proxied(*state);
    pawl_lock *held = call_acquire(direct, "away", AWAIT_MS);
    pawl_lock *waiter = call_acquire_async(proxied, "away", PAWL_FOREVER);
    pawl_error error = PAWL_ERROR_INIT;

    for (int frozen = 0; frozen <= 1; frozen++) {
        network_freeze(frozen);
        clock_sleep_ms(frozen ? 3000 : 1200);
        int code = acquire_and_release(proxied, 0, &error);
        if (code != (frozen ? PAWL_EUNREACHABLE : PAWL_EBUSY))
            fail_msg("%d: %s", code, error.message);
    }

    network_freeze(false);
    pawl_release(waiter, 0, NULL);
    network_close(proxied);
    call_release(held);
    pawl_close(direct);
}

static pawl_client *open_patient(struct suite *suite) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = 120000;
    return network_open(suite, &options);
}

static void test_lost_lock_is_released_without_waiting_for_the_service(void **state) {
    pawl_client *direct = call_open(*state);
    pawl_client *proxied = open_patient(*state);

    for (size_t n_also = 0; n_also <= 1; n_also++) {
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        options.also = (const char *[]){"rest"};
        options.n_also = n_also;
        pawl_lock *lock = call_expect_acquire(proxied, "gone", options, PAWL_OK);
        call_revoke(*state, "gone");
        assert_int_equal(pawl_verify(lock, 3 * AWAIT_MS, NULL), PAWL_ELOST);

        /* With a budget of 0, a release that waited would be pending. */
        network_freeze(true);
        int code = pawl_release_begin(lock, 0, NULL);
        pawl_lock_unref(lock);
        network_freeze(false);
        assert_int_equal(code, PAWL_ELOST);
    }

    call_release(call_acquire(direct, "rest", 3 * AWAIT_MS));
    network_close(proxied);
    pawl_close(direct);
}

static void test_connect_asks_the_service_every_time(void **state) {
    pawl_client *client = open_patient(*state);
    pawl_lock *lock = call_acquire(client, "kept", 3 * AWAIT_MS);
    assert_int_equal(pawl_connect(client, 3 * AWAIT_MS, NULL), PAWL_OK);

    network_freeze(true);
    int code = pawl_connect(client, 200, NULL);
    network_freeze(false);
    assert_int_equal(code, PAWL_EUNREACHABLE);

    assert_int_equal(pawl_connect(client, 3 * AWAIT_MS, NULL), PAWL_OK);
    call_release(lock); /* the failed check has not ended its session */
    network_close(client);
}

const struct contract_case outage_cases[] = {
    CASE(test_lost_lock_is_released_without_waiting_for_the_service, SERVERS),
    CASE(test_connect_asks_the_service_every_time, SERVERS),
    CASE(test_acquire_waits_for_service_to_come_up, SERVERS),
    CASE(test_unreachable_error_names_every_server, SERVERS),
    CASE(test_outage_is_reported_to_every_caller, SERVERS),
    CASE(test_problem_events_of_a_waiter_outlive_the_lock, SERVERS),
    CASE(test_problem_events_of_a_holder, SERVERS),
    CASE(test_problem_events_are_limited, SERVERS),
    CASE(test_short_wait_suffices_for_the_first_use, ALWAYS),
    CASE(test_short_wait_acquires_a_free_lock, SERVERS),
    CASE(test_timeout_with_request_in_flight_reports_busy, SERVERS),
    CASE(test_waiter_reports_a_service_that_freezes, SERVERS),
    CASE(test_try_behind_a_waiter_reports_a_service_that_freezes, SERVERS),
    {0},
};
