/* Tests of the core with backends that are patched to fail at a specific moment. */
#include "api/client.h"
#include "core/renew.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/lib/fault.h"
#include "tests/c/lib/lease_backend.h"
#include "tests/c/lib/session_backend.h"
#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

#include "pawl_binding.h"

#define AWAIT_NS (20 * NS_PER_S)

extern const struct backend_ops mem_backend;
static struct backend_ops patched; /* a copy of a backend, with some operations replaced */
static struct conn_ops patched_conn;
static struct lock_ops patched_lock;
static struct admin_ops patched_admin;
static pawl_error error;

static void copy_backend(const struct backend_ops *original) {
    patched = *original;
    patched_conn = *original->conn;
    patched_lock = *original->lock;
    patched_admin = *original->admin;
    patched.conn = &patched_conn;
    patched.lock = &patched_lock;
    patched.admin = &patched_admin;
}

static pawl_client *open_client(const struct backend_ops *backend, int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client = NULL;
    error = (pawl_error)PAWL_ERROR_INIT;
    options.ttl_ms = ttl_ms;
    assert_int_equal(client_open(backend, "mem:client", &options, &client, &error), PAWL_OK);
    return client;
}

static pawl_lock *acquire(pawl_client *client, const char *name) {
    pawl_lock *lock = NULL;
    if (pawl_acquire(client, name, NULL, &lock, &error)) fail_msg("%s: %s", name, error.message);
    return lock;
}

static bool await(bool (*happened)(void *), void *data) {
    for (int64_t end = clock_now_ns() + AWAIT_NS; clock_now_ns() < end; poll(NULL, 0, 1))
        if (happened(data)) return true;
    return false;
}

/* --- grants that arrive expired --- */

static pawl_lock *pending;
static int late_grants_left;
static int hidden_grants;

static void acquire_too_late(struct backend_conn *conn, struct call *call) {
    mem_backend.lock->acquire(conn, call);
    if (late_grants_left-- > 0) call->grant->remaining_ms = 0;
}

static void check_pending_and_release(struct backend_conn *conn, struct call *call) {
    hidden_grants += pending && pawl_token(pending) == 0 && pawl_check(pending) == PAWL_ELOST &&
                     pawl_remaining_ms(pending) == 0;
    mem_backend.lock->release(conn, call);
}

static void test_expired_grant_is_never_exposed(void **state) {
    (void)state;
    pawl_event event = PAWL_EVENT_INIT;
    copy_backend(&mem_backend);
    patched_lock.acquire = acquire_too_late;
    patched_lock.release = check_pending_and_release;
    pawl_client *client = open_client(&patched, 60000);
    late_grants_left = 2;
    assert_int_equal(pawl_acquire_async(client, "late", NULL, NULL, &pending, &error), PAWL_OK);

    assert_int_equal(pawl_wait(pending, PAWL_FOREVER, &error), PAWL_OK);
    assert_true(pawl_next_event(client, &event));
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    assert_int_equal(hidden_grants, 2);
    assert_true(pawl_token(pending) > 0 && pawl_token(pending) == event.token);

    pawl_lock *lock = pending;
    pending = NULL;
    assert_int_equal(pawl_release(lock, 1000, &error), PAWL_OK);
    pawl_close(client);
}

/* --- indeterminate requests --- */

static bool one_lock_is_left(void *data) {
    pawl_client *client = data;
    scheduler_lock(&client->scheduler);
    bool one = client->n_locks == 1;
    scheduler_unlock(&client->scheduler);
    return one;
}

/* A delayed request could create an orphaned grant. New locks must not keep its lease alive. */
static void test_lease_is_retired_after_a_lost_reply(void **state) {
    (void)state;
    struct fault *fault = fault_new(1);
    pawl_client *client = open_client(fault_backend(fault, lease_backend()), 2000);
    pawl_lock *held = acquire(client, "held");
    fault_inject_once(fault, FAULT_ACQUIRE, FAULT_RESET);
    pawl_lock *retried = acquire(client, "retried");
    assert_ptr_equal(retried->member.lease, held->member.lease);
    assert_int_equal(pawl_release(retried, 1000, &error), PAWL_OK);
    assert_true(await(one_lock_is_left, client)); /* cleanup continues for one ttl */
    pawl_lock *next = acquire(client, "next");
    assert_ptr_not_equal(next->member.lease, held->member.lease);

    pawl_release(next, 1000, &error);
    pawl_release(held, 1000, &error);
    pawl_close(client);
    fault_free(fault);
}

static atomic_int failures_left;

static bool inject_no_leader(pawl_error *ret_error) {
    if (failures_left-- <= 0) return false;
    error_set(ret_error, PAWL_EUNREACHABLE, "test", "no leader");
    return true;
}

static void acquire_during_election(struct backend_conn *conn, struct call *call) {
    if (inject_no_leader(&call->error))
        call_complete(call, OP_INDETERMINATE);
    else
        mem_backend.lock->acquire(conn, call);
}

static enum op_result list_during_election(struct backend_conn *conn, const char *name,
                                           lock_record_fn *callback, void *data,
                                           struct deadline deadline, pawl_error *ret_error) {
    return inject_no_leader(ret_error)
               ? OP_INDETERMINATE
               : mem_backend.admin->list(conn, name, callback, data, deadline, ret_error);
}

static int ignore_entry(const pawl_entry *entry, void *data) {
    (void)entry;
    (void)data;
    return 0;
}

/* An election can outlast several requests. A cluster that never elects a leader must still produce
 * an error. */
static void test_requests_are_retried_during_an_election(void **state) {
    (void)state;
    pawl_acquire_options immediate = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    immediate.wait_ms = 0;
    copy_backend(&mem_backend);
    patched_lock.acquire = acquire_during_election;
    patched_admin.list = list_during_election;
    pawl_client *client = open_client(&patched, 10000);

    for (int i = 0; i < 2; i++) {
        failures_left = 4;
        if (pawl_acquire(client, "n", i ? &immediate : NULL, &lock, &error))
            fail_msg("%s", error.message);
        pawl_release(lock, 1000, NULL);
    }

    failures_left = 4;
    if (pawl_inspect(client, NULL, 0, ignore_entry, NULL, &error)) fail_msg("%s", error.message);
    failures_left = 1000;
    assert_int_equal(pawl_acquire(client, "n", NULL, &lock, &error), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_inspect(client, NULL, 0, ignore_entry, NULL, &error), PAWL_EUNREACHABLE);
    pawl_close(client);
}

static const struct backend_ops *network;
static atomic_int aborted_connections;

static void count_aborts(struct backend_conn *conn, enum close_mode mode) {
    aborted_connections += mode == CLOSE_ABORT;
    network->conn->disconnect(conn, mode);
}

/* After a normal close, the kernel would keep retransmitting the request. */
static void test_acquire_timeout_resets_the_connection(void **state) {
    (void)state;
    struct fault *fault = fault_new(1);
    network = fault_backend(fault, &mem_backend);
    copy_backend(network);
    patched_conn.disconnect = count_aborts;
    pawl_client *client = open_client(&patched, 3000);

    fault_inject_once(fault, FAULT_ACQUIRE, FAULT_REQUEST_LOST);
    acquire(client, "unsent");
    assert_true(aborted_connections > 0);

    pawl_close(client);
    fault_free(fault);
}

/* --- renewals --- */

static int next_event_type(pawl_client *client) {
    pawl_event event = PAWL_EVENT_INIT;
    struct pollfd events = {.fd = pawl_event_fd(client), .events = POLLIN};
    while (!pawl_next_event(client, &event))
        assert_int_equal(poll(&events, 1, AWAIT_NS / NS_PER_MS), 1);
    return event.type;
}

static void test_renewal_is_repeated_on_a_new_connection(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    struct fault *fault = fault_new(1);
    options.ttl_ms = 6000;
    options.flags = PAWL_ALL_EVENTS;
    assert_int_equal(
        client_open(fault_backend(fault, &mem_backend), "mem:client", &options, &client, NULL),
        PAWL_OK);
    pawl_lock *lock = acquire(client, "hedged");

    fault_silence_connections(fault);
    assert_int_equal(next_event_type(client), PAWL_EVENT_DEGRADED);
    assert_int_equal(next_event_type(client), PAWL_EVENT_RECOVERED);
    assert_int_equal(pawl_check(lock), PAWL_OK);
    assert_int_equal(lock->stats.class->renewal_failures, 1);

    /* The first renewal is still in flight. */
    assert_true(fault_get_stats(fault).open_connections >= 2);
    pawl_close(client);
    fault_free(fault);
}

static size_t idle_tasks;

static bool has_only_idle_tasks(void *data) {
    pawl_client *client = data;
    scheduler_lock(&client->scheduler);
    bool is_idle = client->scheduler.n_tasks == idle_tasks;
    scheduler_unlock(&client->scheduler);
    return is_idle;
}

/* The scheduler reserves memory for each task until the client is closed. */
static void test_finished_operations_leave_no_task(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    options.ttl_ms = 6000;
    options.flags = PAWL_ALL_EVENTS;
    assert_int_equal(client_open(&mem_backend, "mem:client", &options, &client, NULL), PAWL_OK);
    idle_tasks = client->scheduler.n_tasks;

    pawl_lock *lock = acquire(client, "tasks");
    assert_int_equal(next_event_type(client), PAWL_EVENT_RENEWED);
    assert_int_equal(pawl_verify(lock, 0, NULL), PAWL_OK);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);
    while (pawl_next_event(client, &(pawl_event)PAWL_EVENT_INIT))
        continue; /* An event keeps its lock until the next call. */
    assert_true(await(has_only_idle_tasks, client));
    pawl_close(client);
}

/* --- session-scoped locks --- */

static bool has_no_connections(void *data) {
    pawl_client *client = data;
    scheduler_lock(&client->scheduler);
    bool none = list_is_empty(&client->pool.routes.conns);
    scheduler_unlock(&client->scheduler);
    return none;
}

/* Another process can keep a duplicate of the socket, and the next one reuses its number. */
static void test_hangup_of_a_closed_connection_is_ignored(void **state) {
    (void)state;
    pawl_client *client = open_client(session_backend(), 15000);
    pawl_lock *lock = acquire(client, "first");

    int copy = fcntl(lock->pin.conn->session_fd, F_DUPFD_CLOEXEC, 0);
    session_backend_disconnect_all();
    assert_true(await(has_no_connections, client));
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_int_equal(pawl_release(lock, 1000, &error), PAWL_ELOST);

    lock = acquire(client, "second");
    shutdown(copy, SHUT_RDWR);
    assert_int_equal(pawl_verify(lock, 0, &error), PAWL_OK);
    assert_int_equal(pawl_release(lock, 1000, &error), PAWL_OK);

    close(copy);
    pawl_close(client);
}

static void test_unlimited_wait_behind_a_fixed_lease_does_not_time_out(void **state) {
    (void)state;
    struct fault *fault = fault_new(1);
    pawl_client *client = open_client(fault_backend(fault, &mem_backend), 60000);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *first, *second;
    options.fixed = 1;
    assert_int_equal(pawl_acquire(client, "fixed", &options, &first, &error), PAWL_OK);

    fault_inject_once(fault, FAULT_ACQUIRE, FAULT_REFUSED);
    assert_int_equal(pawl_acquire_async(client, "fixed", NULL, NULL, &second, &error), PAWL_OK);
    assert_int_equal(pawl_wait(second, PAWL_FOREVER, &error), PAWL_EUNREACHABLE);

    pawl_close(client);
    fault_free(fault);
}

static void test_session_does_not_acquire_a_name_that_it_failed_to_release(void **state) {
    (void)state;
    struct fault *fault = fault_new(1);
    fault_configure(fault, &(struct fault_options){.end_session = session_server_end});
    pawl_client *client = open_client(fault_backend(fault, session_server()), 60000);
    pawl_lock *first = acquire(client, "again");
    pawl_lock *second;
    assert_int_equal(pawl_acquire_async(client, "again", NULL, NULL, &second, &error), PAWL_OK);

    fault_inject_once(fault, FAULT_RELEASE, FAULT_REFUSED);
    assert_int_equal(pawl_release(first, 20000, &error), PAWL_OK);
    assert_int_equal(pawl_wait(second, PAWL_FOREVER, &error), PAWL_OK);
    assert_null(session_server_take_misuse());

    pawl_close(client);
    fault_free(fault);
}

enum { THREADS = 6, ROUNDS = 40, NAMES = 4 };
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pawl_lock *holding[NAMES];
static int overlaps; /* times that two threads held the same lock */

static void hold(pawl_lock *lock, int n) {
    pthread_mutex_lock(&mutex);
    overlaps += holding[n] && pawl_check(holding[n]) == PAWL_OK && pawl_check(lock) == PAWL_OK;
    holding[n] = lock;
    pthread_mutex_unlock(&mutex);
    sched_yield();
    pthread_mutex_lock(&mutex);
    if (holding[n] == lock) holding[n] = NULL;
    pthread_mutex_unlock(&mutex);
}

static void *acquire_and_release(void *data) {
    pawl_client *client = data;
    for (int i = 0; i < ROUNDS; i++) {
        static const int64_t waits[] = {0, 20, 1000};
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        pawl_lock *lock;
        int n = (int)random_between(0, NAMES - 1);
        char name[2] = {(char)('0' + n), 0};
        options.wait_ms = waits[random_between(0, 2)];
        if (pawl_acquire(client, name, &options, &lock, NULL)) continue;
        hold(lock, n);
        pawl_release(lock, random_between(0, 1) * 50, NULL);
    }
    return NULL;
}

static bool nothing_is_held(void *data) {
    (void)data;
    return session_backend_held_count() == 0;
}

/* Runs contending threads with late replies and disconnects. All locks must become free without
 * closing the client. */
static void run_contention(unsigned late_per_mille, unsigned disconnect_per_mille) {
    pthread_t threads[THREADS];
    pawl_client *client = open_client(session_backend(), 600);
    session_backend_set_fault_rates(late_per_mille, disconnect_per_mille);

    for (int i = 0; i < THREADS; i++)
        assert_int_equal(pthread_create(&threads[i], NULL, acquire_and_release, client), 0);
    for (int i = 0; i < THREADS; i++)
        pthread_join(threads[i], NULL);
    session_backend_set_fault_rates(0, 0);
    assert_true(await(nothing_is_held, NULL));

    /* A disconnected holder notices with a delay, so overlaps are possible in that case. */
    if (!disconnect_per_mille) assert_int_equal(overlaps, 0);
    assert_int_equal(session_backend_misuse_count(), 0);
    pawl_close(client);
}

static void test_late_replies_leak_no_locks(void **state) {
    (void)state;
    run_contention(30, 0);
}

static void test_disconnects_leak_no_locks(void **state) {
    (void)state;
    run_contention(10, 20);
}

/* --- retries --- */

static int ties_left;
static int announcements;

static void acquire_after_ties(struct backend_conn *conn, struct call *call) {
    if (call->later_names) announcements += memcmp(call->later_names, "bb\0c\0", 6) == 0;
    if (ties_left-- <= 0) {
        mem_backend.lock->acquire(conn, call);
        return;
    }

    call->busy = (struct lock_busy_info){.tie = true, .wake_fd = -1};
    call_complete(call, OP_REJECTED);
}

static void test_try_outlasts_four_ties_and_announces_its_later_names_once(void **state) {
    (void)state;
    copy_backend(&mem_backend);
    patched_lock.acquire = acquire_after_ties;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = 0;
    options.also = (const char *[]){"bb", "c"};
    options.n_also = 2;

    for (int ties = 0; ties <= 5; ties++) {
        pawl_client *client = open_client(&patched, 60000);
        pawl_lock *lock;
        ties_left = ties;
        announcements = 0;
        int code = pawl_acquire(client, "a", &options, &lock, &error);
        assert_int_equal(code, ties <= 4 ? PAWL_OK : PAWL_EBUSY);
        assert_int_equal(announcements, ties > 0);
        pawl_close(client);
    }
}

static atomic_int requests;

static void acquire_busy_for_an_hour(struct backend_conn *conn, struct call *call) {
    (void)conn;
    requests++;
    call->busy = (struct lock_busy_info){.retry_after_ms = 3600000, .wake_fd = -1};
    call_complete(call, OP_REJECTED);
}

/* Joining the queue and the last check before the timeout can each add a request. */
static void test_waiter_does_not_poll_shortly_before_its_timeout(void **state) {
    (void)state;
    copy_backend(&mem_backend);
    patched_lock.acquire = acquire_busy_for_an_hour;
    pawl_client *client = open_client(&patched, 60000);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.wait_ms = 300;

    requests = 0;
    assert_int_equal(pawl_acquire(client, "n", &options, &lock, &error), PAWL_ETIMEOUT);
    assert_in_range(requests, 1, 4);
    pawl_close(client);
}

static bool has_no_cleanup(void *data) {
    pawl_client *client = data;
    scheduler_lock(&client->scheduler);
    bool none = client->n_active == 0;
    scheduler_unlock(&client->scheduler);
    return none;
}

/* Every release gets three attempts. A fixed lock gets more, because an extension without a reply
 * may have moved it to a lease of its own. */
static void test_release_is_retried_after_the_shared_lease_only_for_a_fixed_lock(void **state) {
    (void)state;
    for (int fixed = 0; fixed <= 1; fixed++) {
        struct fault *fault = fault_new(1);
        pawl_client *client = open_client(fault_backend(fault, lease_backend()), 600000);
        pawl_lock *lock = acquire(client, fixed ? "moved" : "not moved");
        for (int i = 0; i < 5; i++)
            fault_inject_once(fault, FAULT_RELEASE, FAULT_REFUSED);

        scheduler_lock(&client->scheduler);
        lock->request.fixed = fixed;
        renew_end_lease(client, lock->member.lease, PAWL_LOST_EXPIRED, "test");
        scheduler_unlock(&client->scheduler);
        assert_int_equal(pawl_release(lock, 0, NULL), PAWL_ELOST);
        assert_true(await(has_no_cleanup, client));
        assert_int_equal(fault_count(fault, FAULT_RELEASE, FAULT_REFUSED), fixed ? 5 : 3);

        pawl_close(client);
        fault_free(fault);
    }
}

static void acquire_and_count_queued(struct backend_conn *conn, struct call *call) {
    requests += call->queue;
    mem_backend.lock->acquire(conn, call);
}

static void test_try_does_not_join_the_queue(void **state) {
    (void)state;
    copy_backend(&mem_backend);
    patched_lock.acquire = acquire_and_count_queued;
    patched_conn.subscribe = NULL; /* Otherwise no request queues before the subscription. */
    pawl_client *client = open_client(&patched, 60000);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.wait_ms = 0;

    requests = 0;
    assert_int_equal(pawl_acquire(client, "tried", &options, &lock, &error), PAWL_OK);
    assert_int_equal(requests, 0);
    acquire(client, "awaited");
    assert_int_equal(requests, 1);
    pawl_close(client);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_expired_grant_is_never_exposed),
        cmocka_unit_test(test_requests_are_retried_during_an_election),
        cmocka_unit_test(test_lease_is_retired_after_a_lost_reply),
        cmocka_unit_test(test_acquire_timeout_resets_the_connection),
        cmocka_unit_test(test_renewal_is_repeated_on_a_new_connection),
        cmocka_unit_test(test_finished_operations_leave_no_task),
        cmocka_unit_test(test_hangup_of_a_closed_connection_is_ignored),
        cmocka_unit_test(test_unlimited_wait_behind_a_fixed_lease_does_not_time_out),
        cmocka_unit_test(test_session_does_not_acquire_a_name_that_it_failed_to_release),
        cmocka_unit_test(test_late_replies_leak_no_locks),
        cmocka_unit_test(test_disconnects_leak_no_locks),
        cmocka_unit_test(test_try_outlasts_four_ties_and_announces_its_later_names_once),
        cmocka_unit_test(test_waiter_does_not_poll_shortly_before_its_timeout),
        cmocka_unit_test(test_release_is_retried_after_the_shared_lease_only_for_a_fixed_lock),
        cmocka_unit_test(test_try_does_not_join_the_queue),
    };
    return cmocka_run_group_tests_name("client", tests, NULL, NULL);
}
