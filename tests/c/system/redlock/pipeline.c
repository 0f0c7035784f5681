/* Drives the backend directly, with many calls in flight on one connection.
 *
 * test_redlock.py provides the instances and their proxies. */
#include "backends/redlock/grant.h"
#include "os/random.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/lib/harness.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#define CALLS 200
#define INSTANCE_COUNT 3
#define PIPELINE_TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

extern const struct backend_ops redlock_backend;

static const struct backend_ops *const ops = &redlock_backend;
static struct url *url;
static struct backend *backend;
static struct backend_conn *conn;
static pawl_error error = PAWL_ERROR_INIT;

static char names[CALLS][NAME_MAX_BYTES + 1];
static struct lock_request requests[CALLS];
static struct lock_grant grants[CALLS];
static struct call calls[CALLS];

static struct deadline within_ms(int64_t ms) {
    return (struct deadline){clock_after_ms(clock_now_ns(), ms), -1};
}

static void read_remaining_replies(void) {
    struct deadline deadline = within_ms(60000);
    for (int i = 0; i < INSTANCE_COUNT; i++)
        while (conn->nodes[i].link.n_pending)
            assert_int_equal(blocking_step(ops, conn, deadline, &error), PAWL_OK);
}

static void connect_all(void) {
    assert_int_equal(ops->conn->connect(backend, within_ms(60000), &conn, &error), OP_OK);
    read_remaining_replies();
}

static int setup(void **state) {
    (void)state;
    assert_int_equal(url_parse(harness_call("start"), &url, &error), PAWL_OK);
    assert_int_equal(blocking_open(ops, url, &backend, &error), OP_OK);
    backend->ttl_ms = 600000; /* A busy machine must not look like a dead link. */
    assert_int_equal(ops->admin->init(backend, 0, within_ms(60000), &error), OP_OK);
    connect_all();

    for (int i = 0; i < CALLS; i++) {
        sprintf(names[i], "%0*d", NAME_MAX_BYTES, i);
        requests[i] =
            (struct lock_request){.name = names[i], .name_len = NAME_MAX_BYTES, .ttl_ms = 600000};
        random_bytes(requests[i].owner, sizeof requests[i].owner);
        grants[i] = (struct lock_grant){.request = &requests[i]};
        calls[i] = (struct call){.request = &requests[i], .grant = &grants[i]};
    }
    return 0;
}

static int teardown(void **state) {
    (void)state;
    blocking_disconnect(ops, &conn);
    for (int i = 0; i < CALLS; i++) {
        ops->lock->free_grant(&grants[i], false);
        ops->lock->free_request(&requests[i], false);
    }
    ops->conn->close(backend, false);
    url_free(url);
    return 0;
}

static void run_all(call_submit_fn *submit) {
    blocking_pipeline(ops, &conn, submit, calls, CALLS, within_ms(60000));
    for (int i = 0; i < CALLS; i++)
        if (calls[i].result != OP_OK) fail_msg("call %d failed: %s", i, calls[i].error.message);
}

static int64_t count_locks(int i) {
    return atoll(harness_call("count_locks %d", i));
}

/* Guarantees: redlock-15 */
static void test_concurrent_cycles_take_two_requests_each(void **state) {
    (void)state;
    int64_t before = atoll(harness_call("calls"));

    run_all(ops->lock->acquire);
    run_all(ops->lock->release);
    read_remaining_replies();
    assert_int_equal(atoll(harness_call("calls")) - before, 2 * CALLS * INSTANCE_COUNT);
}

/* Submits the call. In the middle of the pipeline, drops the replies and resets the links. */
static void acquire_and_reset_links(struct backend_conn *connection, struct call *call) {
    ops->lock->acquire(connection, call);
    if (call != &calls[CALLS / 2]) return;

    for (int i = 0; i < INSTANCE_COUNT; i++)
        harness_call("drop_replies %d 1", i);
    ops->conn->flush(connection, &error);
    for (int i = 0; i < INSTANCE_COUNT; i++) {
        while (count_locks(i) == 0)
            assert_true(clock_now_ns() < call->deadline.at_ns);
        harness_call("cut %d", i);
        harness_call("drop_replies %d 0", i);
    }
}

static void test_calls_survive_reset_in_the_middle_of_a_pipeline(void **state) {
    (void)state;
    run_all(acquire_and_reset_links);
    run_all(ops->lock->verify);
    run_all(ops->lock->release);

    read_remaining_replies();
    for (int i = 0; i < INSTANCE_COUNT; i++)
        assert_int_equal(count_locks(i), 0);
}

/* The first instance grants the lock, and the grants of the others are never reported. */
static void test_closed_connection_leaves_no_grant_in_the_way(void **state) {
    (void)state;
    struct deadline deadline = within_ms(60000);
    struct call_list completed = {0};
    struct redlock_call call_state = {0};
    for (int i = 1; i < INSTANCE_COUNT; i++)
        harness_call("drop_replies %d 1", i);

    calls[0].deadline = deadline;
    calls[0].completed = &completed;
    calls[0].state = &call_state;
    ops->lock->acquire(conn, &calls[0]);
    while (conn->nodes[0].link.n_pending)
        assert_int_equal(blocking_step(ops, conn, deadline, &error), PAWL_OK);
    while (count_locks(1) + count_locks(2) < 2)
        assert_true(clock_now_ns() < deadline.at_ns);

    ops->conn->disconnect(conn, CLOSE_ABORT);
    assert_int_equal(calls[0].result, OP_INDETERMINATE);
    while (count_locks(0))
        assert_true(clock_now_ns() < deadline.at_ns);

    for (int i = 1; i < INSTANCE_COUNT; i++)
        harness_call("drop_replies %d 0", i);
    connect_all();
    run_all(ops->lock->acquire);
}

/* Every call completes although the instance never replies. */
/* Guarantees: redlock-12 */
static void test_stalled_instance_has_a_bounded_backlog(void **state) {
    (void)state;
    const size_t limit = 8 << 20;
    harness_call("pause 2");

    /* A cycle has seven keys that contain the name. */
    for (size_t sent = 0; sent < limit * 3 / 2; sent += CALLS * 7 * NAME_MAX_BYTES) {
        run_all(ops->lock->acquire);
        run_all(ops->lock->release);
        for (int i = 0; i < CALLS; i++)
            ops->lock->free_grant(&grants[i], false);
        assert_true(conn->nodes[2].pending_bytes < limit + RESP_KEY_SIZE * 3);
    }
}

static void test_grant_that_arrives_after_its_release_is_removed(void **state) {
    (void)state;
    struct backend_conn *first = conn;
    harness_call("freeze 2 1");
    run_all(ops->lock->acquire);

    /* This connection never gets as far as sending to the third instance. */
    assert_int_equal(ops->conn->connect(backend, within_ms(60000), &conn, &error), OP_OK);
    run_all(ops->lock->release);
    blocking_disconnect(ops, &conn);

    conn = first;
    harness_call("freeze 2 0");
    read_remaining_replies();
    assert_int_equal(atoi(harness_call("send 2 DBSIZE")), CALLS + 1); /* no locks */
}

/* The replies take longer than a silent link is normally kept. */
/* Guarantees: redlock-11 */
static void test_slow_renewal_counts(void **state) {
    (void)state;
    struct backend_lease lease = {.ttl_ms = 600000, .grant = &grants[0]};
    struct backend_lease *leases[] = {&lease};
    enum op_result result = OP_FAILED;
    int64_t remaining_ms;
    run_all(ops->lock->acquire);
    read_remaining_replies();

    backend->ttl_ms = 1000;
    harness_call("kill 2");
    harness_call("delay_replies 1 1300");
    int connections = atoi(harness_call("connections 1"));
    blocking_renew(ops, &conn, leases, 1, within_ms(60000), &result, &remaining_ms, &error);
    assert_int_equal(result, OP_OK);
    assert_int_equal(atoi(harness_call("connections 1")), connections);
}

static void test_undecided_lease_does_not_hold_up_its_batch(void **state) {
    (void)state;
    struct backend_lease healthy = {.ttl_ms = 600000, .grant = &grants[0]};
    struct backend_lease undecided = {.ttl_ms = 600000, .grant = &grants[1]};
    struct backend_lease *leases[] = {&healthy, &undecided};
    enum op_result results[2] = {OP_FAILED, OP_FAILED};
    int64_t remaining_ms[2];
    strcpy(names[1], "undecided");
    requests[1].name_len = strlen(names[1]);
    run_all(ops->lock->acquire);
    read_remaining_replies();

    harness_call("send 1 DEL pawl:undecided");
    harness_call("freeze 2 1");
    blocking_renew(ops, &conn, leases, 2, within_ms(60000), results, remaining_ms, &error);
    assert_int_equal(results[0], OP_OK);
    assert_int_equal(results[1], OP_INDETERMINATE);
}

static void name_first_request(const char *name) {
    strcpy(names[0], name);
    requests[0].name_len = strlen(name);
}

static void acquire_job(void) {
    struct lock_busy_info busy;

    name_first_request("job");
    assert_int_equal(blocking_acquire(ops, &conn, &requests[0], false, within_ms(60000), &grants[0],
                                      &busy, &error),
                     OP_OK);
}

static void renew_and_explain_timeout(struct backend_conn *connection, struct call *call) {
    int64_t start_ns = clock_now_ns();
    ops->lease->renew(connection, call);
    ops->conn->explain_timeout(connection, call, &error);
    assert_non_null(strstr(error.message, "0 of 3 instances replied, 2 are needed: 127.0.0.1:"));

    /* After a second, the instances count as unresponsive rather than slow. */
    if (clock_now_ns() - start_ns >= NS_PER_S) return;
    assert_non_null(strstr(error.message, ": timed out after "));
    assert_non_null(strstr(error.message, "use a TTL longer than 600000 ms"));
}

static void test_slow_renewal_suggests_longer_ttl(void **state) {
    (void)state;
    struct backend_lease lease = {.ttl_ms = 600000, .grant = &grants[0]};
    struct lease_renewal renewal = {.lease = &lease};
    struct call call = {.renewals = &renewal, .n_renewals = 1};

    acquire_job();
    blocking_call(ops, &conn, renew_and_explain_timeout, &call, within_ms(60000), &error);
}

/* Submits the call. The second instance confirms it, loses its data and is recovered before the
 * request reaches the first instance. */
static void renew_across_recovery(struct backend_conn *connection, struct call *call) {
    harness_call("freeze 0 1");
    ops->lease->renew(connection, call);
    while (connection->nodes[1].link.n_pending)
        assert_int_equal(blocking_step(ops, connection, call->deadline, &error), PAWL_OK);

    harness_call("send 1 FLUSHALL");
    harness_call("recover_by_another_client 1");
    harness_call("freeze 0 0");
}

/* The recovery did not see the longer TTL, so the instance votes before the extension would end. */
/* Guarantees: redlock-3 */
static void test_extension_does_not_count_votes_across_a_recovery(void **state) {
    (void)state;
    struct backend_lease lease = {.ttl_ms = 10 * requests[0].ttl_ms, .grant = &grants[0]};
    struct lease_renewal renewal = {.lease = &lease};
    struct call call = {.renewals = &renewal, .n_renewals = 1};
    requests[0].fixed = true;
    acquire_job();
    read_remaining_replies();

    harness_call("send 2 DEL pawl:job");
    blocking_call(ops, &conn, renew_across_recovery, &call, within_ms(60000), &error);
    assert_int_not_equal(renewal.result, OP_OK);
}

/* The lock expires early on the second instance, and another client uses it on the last two. Only
 * then does the third instance receive the first request. */
static void test_late_grant_does_not_hide_a_loss_from_the_release(void **state) {
    (void)state;
    backend->timeout_ms = 60000;
    harness_call("freeze 2 1");
    acquire_job();

    harness_call("send 1 DEL pawl:job");
    for (int i = 1; i < INSTANCE_COUNT; i++)
        harness_call("send %d SET pawl:%%c:job %lld", i, (long long)grants[0].token + 1);
    harness_call("freeze 2 0");
    read_remaining_replies();

    backend->slow = 0;
    assert_int_equal(blocking_release(ops, &conn, &grants[0], within_ms(60000), &error),
                     OP_REJECTED);
}

/* Another client initializes the instances after the first two were marked. The third loses that
 * client's lock before it is marked. */
static void acquire_across_first_start(struct backend_conn *connection, struct call *call) {
    harness_call("freeze 2 1");
    ops->lock->acquire(connection, call);
    while (connection->nodes[0].link.n_pending || connection->nodes[1].link.n_pending)
        assert_int_equal(blocking_step(ops, connection, call->deadline, &error), PAWL_OK);

    harness_call("hold_by_another_client");
    harness_call("send 2 FLUSHALL");
    harness_call("freeze 2 0");
    while (connection->recovery)
        assert_int_equal(blocking_step(ops, connection, call->deadline, &error), PAWL_OK);
}

static void test_first_start_does_not_count_votes_across_another_one(void **state) {
    (void)state;
    blocking_disconnect(ops, &conn);
    for (int i = 0; i < INSTANCE_COUNT; i++)
        harness_call("send %d FLUSHALL", i);
    connect_all();

    blocking_call(ops, &conn, acquire_across_first_start, &calls[0], within_ms(60000), &error);
    assert_int_equal(calls[0].result, OP_OK);
    read_remaining_replies();
    assert_int_equal(count_locks(2), 0);
}

static void acquire_with_first_reply_ahead(struct backend_conn *connection, struct call *call) {
    harness_call("freeze 1 1");
    ops->lock->acquire(connection, call);
    while (connection->nodes[0].link.n_pending)
        assert_int_equal(blocking_step(ops, connection, call->deadline, &error), PAWL_OK);
    harness_call("freeze 1 0");
}

/* Guarantees: redlock-15 */
static void test_higher_proposal_of_a_minority_needs_no_commit(void **state) {
    (void)state;
    long long counter = clock_wall_us() + 600000000;
    backend->timeout_ms = 60000;
    backend->slow = 0;
    name_first_request("job");
    harness_call("send 0 SET pawl:%%c:job %lld", counter);

    blocking_call(ops, &conn, acquire_with_first_reply_ahead, &calls[0], within_ms(60000), &error);
    assert_int_equal(calls[0].result, OP_OK);
    assert_in_range(grants[0].token, 1, counter);

    /* A repair makes the first instance count. */
    struct deadline deadline = within_ms(60000);
    while (redlock_grant_of(&grants[0])->ceiling <= (uint64_t)counter)
        assert_int_equal(blocking_step(ops, conn, deadline, &error), PAWL_OK);
}

static bool is_out_of_memory;
static call_submit_fn *operation;

/* The linker redirects these functions here. */
__typeof__(malloc) __wrap_malloc, __real_malloc;
__typeof__(calloc) __wrap_calloc, __real_calloc;

void *__wrap_calloc(size_t n, size_t size) {
    return is_out_of_memory ? NULL : __real_calloc(n, size);
}

void *__wrap_malloc(size_t size) {
    return is_out_of_memory ? NULL : __real_malloc(size);
}

static void submit_without_memory(struct backend_conn *connection, struct call *call) {
    is_out_of_memory = true;
    operation(connection, call);
    is_out_of_memory = false;
    assert_false(list_is_empty(&call->completed->calls));
}

static void test_call_without_memory_fails_at_once(void **state) {
    (void)state;
    call_submit_fn *operations[] = {ops->lock->acquire, ops->lock->verify, ops->lock->release,
                                    ops->lock->cancel};
    for (int i = 0; i < 4; i++) {
        operation = operations[i];
        if (operation != ops->lock->acquire)
            blocking_call(ops, &conn, ops->lock->acquire, &calls[i], within_ms(60000), &error);

        blocking_call(ops, &conn, submit_without_memory, &calls[i], within_ms(60000), &error);
        assert_int_equal(calls[i].result, OP_FAILED);
        assert_non_null(strstr(error.message, "out of memory"));
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        PIPELINE_TEST(test_concurrent_cycles_take_two_requests_each),
        PIPELINE_TEST(test_calls_survive_reset_in_the_middle_of_a_pipeline),
        PIPELINE_TEST(test_closed_connection_leaves_no_grant_in_the_way),
        PIPELINE_TEST(test_stalled_instance_has_a_bounded_backlog),
        PIPELINE_TEST(test_grant_that_arrives_after_its_release_is_removed),
        PIPELINE_TEST(test_slow_renewal_counts),
        PIPELINE_TEST(test_slow_renewal_suggests_longer_ttl),
        PIPELINE_TEST(test_undecided_lease_does_not_hold_up_its_batch),
        PIPELINE_TEST(test_extension_does_not_count_votes_across_a_recovery),
        PIPELINE_TEST(test_late_grant_does_not_hide_a_loss_from_the_release),
        PIPELINE_TEST(test_first_start_does_not_count_votes_across_another_one),
        PIPELINE_TEST(test_higher_proposal_of_a_minority_needs_no_commit),
        PIPELINE_TEST(test_call_without_memory_fails_at_once),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
