/* Tests shared mode: the leases of readers, their queue, and other kinds of clients. */
#include "tests/c/system/redis/assertions.h"
#include "tests/c/system/redis/probe.h"
#include <stdio.h>

#define WAIT_MS 60000
#define LONG_TTL_MS 600000
#define N_READERS 3

static struct server server;
static struct probe readers[N_READERS];
static struct probe writer;

static void start_client(struct probe *probe, bool shared) {
    probe_ready(probe, "%s", server.url);
    assert_int_equal(probe_subscribe(probe), OP_OK);
    probe_name(probe, "n");
    probe->request.shared = shared;
    probe->request.ttl_ms = LONG_TTL_MS;
    probe->lease.ttl_ms = LONG_TTL_MS;
}

static int setup(void **state) {
    (void)state;
    server_start_redis(&server, NULL);
    for (int i = 0; i < N_READERS; i++)
        start_client(&readers[i], true);
    start_client(&writer, false);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    for (int i = 0; i < N_READERS; i++)
        probe_close(&readers[i]);
    probe_close(&writer);
    server_stop(&server);
    return 0;
}

static uint64_t acquire(struct probe *probe) {
    if (probe_acquire(probe, true) != OP_OK) fail_msg("not granted: %s", probe->error.message);
    return probe->grant.token;
}

static bool is_lost(void *probe) {
    return probe_verify(probe) == OP_REJECTED;
}

static bool is_granted(void *probe) {
    return probe_acquire(probe, true) == OP_OK;
}

static int64_t count_lock_keys(void) {
    return server_redis_int(server.port, "EXISTS pawl:n pawl:%%s:n pawl:%%h:n pawl:%%q:n");
}

/* Guarantees: redis-10 */
static void test_each_reader_has_its_own_lease(void **state) {
    (void)state;
    acquire(&readers[0]);
    readers[1].request.ttl_ms = 100;
    acquire(&readers[1]);

    assert_true(poll_until(is_lost, &readers[1], WAIT_MS));
    assert_int_equal(probe_renew(&readers[1]), OP_REJECTED);
    assert_int_equal(probe_release(&readers[1]), OP_REJECTED);
    assert_int_equal(probe_acquire(&writer, false), OP_REJECTED);

    assert_int_equal(probe_renew(&readers[0]), OP_OK);
    assert_int_equal(server_redis_int(server.port, "HLEN pawl:%%h:n"), 1);
    assert_int_equal(probe_release(&readers[0]), OP_OK);
    assert_int_equal(count_lock_keys(), 0);
}

static void test_released_reader_does_not_prolong_a_dead_one(void **state) {
    (void)state;
    acquire(&readers[0]);
    readers[1].request.ttl_ms = 300;
    acquire(&readers[1]);
    assert_int_equal(probe_acquire(&writer, true), OP_REJECTED);

    assert_int_equal(probe_release(&readers[0]), OP_OK);
    assert_true(poll_until(probe_is_woken, &writer, WAIT_MS));
    assert_true(poll_until(is_granted, &writer, WAIT_MS));
    assert_true(writer.grant.token > readers[1].grant.token);
    assert_true(is_lost(&readers[1]));
}

/* A delayed release is a renewal. If it were indeterminate, its retry would hide a loss. */
static void test_refused_renewal_is_not_indeterminate(void **state) {
    (void)state;
    acquire(&readers[0]);
    free(server_redis(server.port, "REPLICAOF 127.0.0.1 1"));
    assert_int_equal(probe_renew(&readers[0]), OP_FAILED);
}

static void test_extending_a_fixed_lease_never_shortens_it(void **state) {
    (void)state;
    readers[0].request.fixed = true;
    acquire(&readers[0]);

    readers[0].request.ttl_ms = readers[0].lease.ttl_ms = 100;
    assert_int_equal(probe_renew(&readers[0]), OP_OK);
    assert_true(server_redis_int(server.port, "PTTL pawl:n") > LONG_TTL_MS / 2);
}

/* An acquire on an abandoned connection can arrive after its retry and after an extension. */
static void assert_late_acquire_keeps_extension(struct probe *holder) {
    holder->request.fixed = true;
    acquire(holder);

    holder->request.ttl_ms = holder->lease.ttl_ms = 3 * LONG_TTL_MS;
    assert_int_equal(probe_renew(holder), OP_OK);

    holder->request.ttl_ms = LONG_TTL_MS;
    acquire(holder);
    assert_true(server_redis_int(server.port, "PTTL pawl:n") > 2 * LONG_TTL_MS);
    assert_int_equal(probe_release(holder), OP_OK);
}

/* Guarantees: redis-11 */
static void test_late_acquire_does_not_shorten_a_readers_lease(void **state) {
    (void)state;
    assert_late_acquire_keeps_extension(&readers[0]);
}

/* Guarantees: redis-11 */
static void test_late_acquire_does_not_shorten_a_writers_lease(void **state) {
    (void)state;
    assert_late_acquire_keeps_extension(&writer);

    run_redis(&server, "ACL SETUSER default -info"); /* The clock rule has no fast path. */
    assert_late_acquire_keeps_extension(&writer);
}

/* Guarantees: redis-10 */
static void test_readers_do_not_overtake_a_waiting_writer(void **state) {
    (void)state;
    acquire(&readers[0]);
    assert_int_equal(probe_acquire(&writer, true), OP_REJECTED);
    assert_int_equal(probe_acquire(&readers[1], false), OP_REJECTED);
    assert_int_equal(probe_acquire(&readers[1], true), OP_REJECTED);

    assert_int_equal(probe_renew(&readers[0]), OP_OK);
    assert_int_equal(probe_release(&readers[0]), OP_OK);
    assert_true(poll_until(probe_is_woken, &writer, WAIT_MS));
    assert_true(poll_until(is_granted, &writer, WAIT_MS));
}

static void test_cancelled_writer_lets_all_waiting_readers_in(void **state) {
    (void)state;
    acquire(&readers[0]);
    assert_int_equal(probe_acquire(&writer, true), OP_REJECTED);
    for (int i = 1; i < N_READERS; i++)
        assert_int_equal(probe_acquire(&readers[i], true), OP_REJECTED);

    probe_cancel(&writer);
    for (int i = 1; i < N_READERS; i++) {
        assert_true(poll_until(probe_is_woken, &readers[i], WAIT_MS));
        assert_true(acquire(&readers[i]) > readers[i - 1].grant.token);
    }
}

static void test_dead_writer_does_not_block_readers(void **state) {
    (void)state;
    acquire(&readers[0]);
    assert_int_equal(probe_acquire(&writer, true), OP_REJECTED);

    blocking_disconnect(probe_backend, &writer.subscription);
    assert_true(poll_until(is_granted, &readers[1], WAIT_MS));
}

static void test_repeated_acquire_keeps_the_grant(void **state) {
    (void)state;
    uint64_t token = acquire(&readers[0]);
    assert_true(acquire(&readers[1]) > token);
    assert_int_equal(probe_acquire(&writer, true), OP_REJECTED);

    assert_int_equal(acquire(&readers[0]), token);
    assert_int_equal(probe_release(&readers[0]), OP_OK);
    assert_int_equal(probe_release(&readers[0]), OP_REJECTED);
    assert_int_equal(probe_verify(&readers[1]), OP_OK);
}

static void test_cancel_removes_a_waiter_a_handover_and_a_grant(void **state) {
    (void)state;
    acquire(&writer);
    assert_int_equal(probe_acquire(&readers[0], true), OP_REJECTED);
    assert_int_equal(probe_acquire(&readers[1], true), OP_REJECTED);
    probe_cancel(&readers[1]);
    assert_int_equal(probe_release(&writer), OP_OK);
    probe_cancel(&readers[0]);
    assert_int_equal(count_lock_keys(), 0);

    acquire(&readers[0]);
    acquire(&readers[1]);
    assert_int_equal(probe_cancel(&readers[1]), OP_OK);
    assert_int_equal(probe_verify(&readers[0]), OP_OK);
    assert_int_equal(probe_cancel(&readers[0]), OP_OK);
    assert_int_equal(count_lock_keys(), 0);
}

/* Guarantees: redis-10 */
static void test_set_nx_clients_count_as_writers(void **state) {
    (void)state;
    assert_int_equal(server_redis_int(server.port, "SETNX pawl:n foreign"), 1);
    assert_int_equal(probe_acquire(&readers[0], false), OP_REJECTED);

    run_redis(&server, "DEL pawl:n");
    acquire(&readers[0]);
    assert_int_equal(server_redis_int(server.port, "SETNX pawl:n foreign"), 0);
}

static void break_lock(bool immediate) {
    struct break_result result = {0};
    assert_int_equal(probe_backend->admin->break_lock(writer.conn, &writer.request, immediate,
                                                      probe_soon(WAIT_MS), &result, &writer.error),
                     OP_OK);
}

static void test_break_ends_every_reader(void **state) {
    (void)state;
    acquire(&readers[0]);
    acquire(&readers[1]);
    break_lock(false);
    assert_int_equal(probe_renew(&readers[0]), OP_REJECTED);
    assert_int_equal(probe_acquire(&readers[2], false), OP_REJECTED);

    /* A new group must not revive the readers of the broken one. */
    break_lock(true);
    acquire(&readers[2]);
    assert_int_equal(probe_renew(&readers[1]), OP_REJECTED);
    assert_int_equal(probe_release(&readers[1]), OP_REJECTED);
    assert_int_equal(probe_verify(&readers[2]), OP_OK);
}

static void test_joining_after_a_promotion_reseeds(void **state) {
    (void)state;
    uint64_t token = acquire(&readers[0]);
    run_redis(&server, "REPLICAOF 127.0.0.1 1");
    run_redis(&server, "REPLICAOF NO ONE");

    assert_true(acquire(&readers[1]) > token + 1);
    assert_int_equal(probe_renew(&readers[0]), OP_OK);
}

static void test_readers_renew_and_release_on_a_full_server(void **state) {
    (void)state;
    acquire(&readers[0]);
    acquire(&readers[1]);

    run_redis(&server, "CONFIG SET maxmemory 1");
    for (int i = 0; i < 2; i++) {
        assert_int_equal(probe_renew(&readers[i]), OP_OK);
        assert_int_equal(probe_release(&readers[i]), OP_OK);
    }
}

static void test_evicted_readers_still_exclude_a_writer(void **state) {
    (void)state;
    acquire(&readers[0]);
    run_redis(&server, "DEL pawl:%s:n");

    assert_int_equal(probe_renew(&readers[0]), OP_REJECTED);
    assert_int_equal(probe_acquire(&readers[1], false), OP_REJECTED);
    assert_int_equal(probe_acquire(&writer, false), OP_REJECTED);
}

static bool check_next_record(const struct lock_record *record, void *data) {
    const struct probe *const expected[] = {&readers[0], &readers[1], &writer, &readers[2]};
    int index = (*(int *)data)++;
    assert_in_range(index, 0, 3);

    assert_string_equal(record->name, "n");
    assert_string_equal(record->holder_info, expected[index]->holder_info);
    assert_int_equal(record->token, expected[index]->grant.token);
    assert_int_equal(record->shared, expected[index]->request.shared);
    assert_int_equal(record->position, index < 2 ? 0 : index - 1);
    return true;
}

static void test_listing_shows_each_reader_and_waiter(void **state) {
    (void)state;
    for (int i = 0; i < N_READERS; i++)
        snprintf(readers[i].holder_info, sizeof readers[i].holder_info, "pid=%d", i);
    readers[1].request.ttl_ms = 2 * LONG_TTL_MS;
    acquire(&readers[0]);
    acquire(&readers[1]);
    assert_int_equal(probe_acquire(&writer, true), OP_REJECTED);
    assert_int_equal(probe_acquire(&readers[2], true), OP_REJECTED);

    int n_records = 0;
    assert_int_equal(probe_backend->admin->list(writer.conn, NULL, check_next_record, &n_records,
                                                probe_soon(WAIT_MS), &writer.error),
                     OP_OK);
    assert_int_equal(n_records, 4);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(each_reader_has_its_own_lease),
        CASE(released_reader_does_not_prolong_a_dead_one),
        CASE(refused_renewal_is_not_indeterminate),
        CASE(extending_a_fixed_lease_never_shortens_it),
        CASE(late_acquire_does_not_shorten_a_readers_lease),
        CASE(late_acquire_does_not_shorten_a_writers_lease),
        CASE(readers_do_not_overtake_a_waiting_writer),
        CASE(cancelled_writer_lets_all_waiting_readers_in),
        CASE(dead_writer_does_not_block_readers),
        CASE(repeated_acquire_keeps_the_grant),
        CASE(cancel_removes_a_waiter_a_handover_and_a_grant),
        CASE(set_nx_clients_count_as_writers),
        CASE(break_ends_every_reader),
        CASE(joining_after_a_promotion_reseeds),
        CASE(readers_renew_and_release_on_a_full_server),
        CASE(evicted_readers_still_exclude_a_writer),
        CASE(listing_shows_each_reader_and_waiter),
    };
    return cmocka_run_group_tests_name("redis shared mode", tests, NULL, NULL);
}
