/* Tests locks on a Redis Cluster with three primaries and three replicas.
 *
 * The argument selects the layout: "slot" for the default prefix, or "spread". All tests share one
 * cluster, and each leaves it healthy. */
#include "backends/redis/cluster.h"
#include "lab/harness/redis_cluster.h"
#include "lab/torture/cluster.h"
#include "pawl.h"
#include "tests/c/system/redis/assertions.h"
#include "tests/c/system/redis/probe.h"
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>

enum { WAIT_MS = 60000, LONG_TTL_MS = 600000, N_LOCKS = 30, N_THREADS = 4 };

static struct server nodes[REDIS_CLUSTER_NODES];
static bool spread;
static char url[512];
static const char *lock_key;     /* of the lock "n" */
static struct redis_shard shard; /* of that key */
static pawl_client *client;
static pawl_client *other;
static pawl_error error = PAWL_ERROR_INIT;

static pawl_client *open_client(const char *text, int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = ttl_ms;
    pawl_client *ret;
    assert_ok(pawl_open(text, &options, &ret, &error));
    return ret;
}

static pawl_client *open_at(const struct server *node, const char *login) {
    char text[256];
    snprintf(text, sizeof text, "redis://%s127.0.0.1:%d%s", login, node->port,
             spread ? "?prefix=pawl:" : "");
    return open_client(text, LONG_TTL_MS);
}

static void settle(void) {
    redis_cluster_settle(nodes);
    shard = redis_cluster_locate(nodes, &nodes[0], lock_key);
    assert_true(shard.primary && shard.replica && shard.other_primary);
}

static void run_everywhere(const char *command) {
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        free(server_redis(nodes[i].port, "%s", command));
}

static int setup(void **state) {
    (void)state;
    settle();
    run_everywhere("FLUSHALL");
    run_everywhere("CONFIG RESETSTAT");
    client = open_client(url, LONG_TTL_MS);
    other = open_client(url, LONG_TTL_MS);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++) {
        if (nodes[i].pid)
            server_kill(&nodes[i], SIGCONT);
        else
            server_restart(&nodes[i]);
    }
    pawl_close(client);
    pawl_close(other);
    return 0;
}

static int try_acquire(pawl_client *owner, const char *name, int64_t wait_ms, pawl_lock **ret,
                       pawl_error *ret_error) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    return pawl_acquire(owner, name, &options, ret, ret_error);
}

static pawl_lock *acquire(pawl_client *owner, const char *name) {
    pawl_lock *lock;
    assert_ok(try_acquire(owner, name, WAIT_MS, &lock, &error));
    return lock;
}

/* Returns the token. */
static int64_t cycle(pawl_client *owner, const char *name) {
    pawl_lock *lock = acquire(owner, name);
    int64_t token = pawl_token(lock);
    assert_ok(pawl_release(lock, WAIT_MS, &error));
    return token;
}

/* The first name is "n". The result is valid until the next call. */
static const char *nth_name(int i) {
    static char name[16];
    snprintf(name, sizeof name, "n%.0d", i);
    return name;
}

static void migrate(void) {
    assert_true(redis_cluster_begin_migration(&shard));
    assert_true(redis_cluster_finish_migration(nodes, &shard));
    settle();
}

static bool replica_is_promoted(void *unused) {
    (void)unused;
    return redis_cluster_locate(nodes, shard.other_primary, lock_key).primary == shard.replica;
}

static void promote_replica(void) {
    run_redis(shard.replica, "CLUSTER FAILOVER TAKEOVER");
    assert_true(poll_until(replica_is_promoted, NULL, WAIT_MS));
}

/* A planned failover loses no writes. Redis abandons it after five seconds. */
static void fail_over_as_planned(void) {
    do
        free(server_redis(shard.replica->port, "CLUSTER FAILOVER"));
    while (!poll_until(replica_is_promoted, NULL, 10000));
    settle();
}

static int64_t replication_offset(const struct server *node) {
    static const char field[] = "master_repl_offset:";
    char *info = server_redis(node->port, "INFO replication");
    int64_t offset = info ? atoll(strstr(info, field) + strlen(field)) : -1;
    free(info);
    return offset;
}

static bool replica_has_caught_up(void *unused) {
    (void)unused;
    int64_t written = replication_offset(shard.primary);
    return written > 0 && replication_offset(shard.replica) >= written;
}

/* --- routing --- */

static void test_slots_match_the_server(void **state) {
    (void)state;
    static const char *const keys[] = {"a",     "123456789", "{a}b", "b{a}{c}",     "{}a",
                                       "{}{a}", "{{a}}",     "}{a",  "\xc3\xa9\xff"};
    for (size_t i = 0; i < sizeof keys / sizeof *keys; i++)
        assert_int_equal(redis_key_slot(keys[i], strlen(keys[i])),
                         server_redis_int(nodes[0].port, "CLUSTER KEYSLOT %s", keys[i]));

    for (int slot = 0; slot < CLUSTER_SLOTS; slot++) {
        char tag[16];
        snprintf(tag, sizeof tag, "{%u}", redis_slot_tag(slot));
        assert_int_equal(redis_key_slot(tag, strlen(tag)), slot);
    }
}

static void test_every_node_leads_to_the_same_lock(void **state) {
    (void)state;
    pawl_lock *lock = acquire(client, "n");
    assert_int_equal(server_redis_int(shard.primary->port, "SETNX %s foreign", lock_key), 0);

    for (int i = 0; i < REDIS_CLUSTER_NODES; i++) {
        pawl_client *through_node = open_at(&nodes[i], "");
        assert_ok(pawl_connect(through_node, WAIT_MS, &error));
        assert_int_equal(try_acquire(through_node, "n", 0, &lock, &error), PAWL_EBUSY);
        pawl_close(through_node);
    }
}

/* The latency makes the client check the server's identity each time, so no acquire is repeated. */
static void test_load_follows_the_layout_with_two_requests_per_cycle(void **state) {
    (void)state;
    enum { N_CYCLES = 300 };
    struct proxy *proxies[REDIS_CLUSTER_NODES];
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++) {
        proxies[i] = proxy_start(nodes[i].port);
        proxy_delay(proxies[i], PROXY_TO_CLIENT, 1);
    }

    char mapped[512];
    redis_cluster_url(nodes, proxies, spread ? "pawl:" : NULL, mapped, sizeof mapped);
    struct probe distant;
    probe_ready(&distant, "%s", mapped);
    for (int i = 0; i < N_CYCLES; i++) {
        probe_name(&distant, nth_name(i));
        assert_int_equal(probe_acquire(&distant, false), OP_OK);
        assert_int_equal(probe_release(&distant), OP_OK);
    }
    probe_close(&distant);

    int64_t total = 0;
    int n_loaded = 0;
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++) {
        int64_t calls = count_script_calls(&nodes[i]);
        char *errors = server_redis(nodes[i].port, "INFO errorstats");
        assert_null(strstr(errors, "MOVED"));
        free(errors);
        if (calls) print_message("# node %d ran %lld scripts\n", i, (long long)calls);
        if (calls) assert_true(proxy_bytes(proxies[i], PROXY_TO_SERVER) > calls);
        total += calls;
        n_loaded += calls > 2 * N_CYCLES * 3 / 10;
        proxy_stop(proxies[i]);
    }
    assert_int_equal(total, 2 * N_CYCLES);
    assert_int_equal(n_loaded, spread ? REDIS_CLUSTER_PRIMARIES : 1);
}

/* An idle link is closed while its node has no slots, as with a replica before its promotion. */
static void test_link_that_was_closed_as_idle_reopens_at_once(void **state) {
    (void)state;
    struct probe probe;
    probe_ready(&probe, "%s", url);
    struct redis_cluster *view = probe.conn->cluster;
    struct redis_node *node = view->nodes[view->owner[shard.slot]];

    node->owns_slots = false;
    probe_backend->conn->flush(probe.conn, NULL);
    node->owns_slots = true;
    node->reconnect_at_ns = INT64_MAX;

    probe_name(&probe, "n");
    assert_int_equal(probe_acquire(&probe, false), OP_OK);
    probe_close(&probe);
}

static void test_settings_that_cannot_apply_are_refused(void **state) {
    (void)state;
    static const char *const cases[][2] = {
        {"?prefix={}a", "hash tag"}, {"?prefix={a", "hash tag"}, {"/1", "no such database"}};

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct probe probe;
        probe_open(&probe, "%s%s", nodes[0].url, cases[i][0]);
        assert_int_equal(probe_connect(&probe), OP_FAILED);
        assert_int_equal(probe.error.code, PAWL_EINVALID);
        assert_non_null(strstr(probe.error.message, cases[i][1]));
        probe_close(&probe);
    }
}

/* --- a batch of locks, without the core's retries --- */

static struct probe holder;
static struct held_lock {
    char name[16];
    struct lock_request request;
    struct lock_grant grant;
    struct backend_lease lease;
} held[N_LOCKS];

static void hold_batch(void) {
    probe_ready(&holder, "%s", url);
    holder.request.ttl_ms = LONG_TTL_MS;

    for (int i = N_LOCKS - 1; i >= 0; i--) {
        struct held_lock *lock = &held[i];
        probe_name(&holder, strcpy(lock->name, nth_name(i)));
        assert_int_equal(probe_acquire(&holder, false), OP_OK);
        lock->request = holder.request;
        lock->request.name = lock->name;
        lock->grant = (struct lock_grant){.request = &lock->request, .token = holder.grant.token};
        lock->lease = (struct backend_lease){.ttl_ms = LONG_TTL_MS, .grant = &lock->grant};
    }
}

/* Returns the number of renewed locks. None may be reported as lost. */
static int renew_batch(void) {
    struct backend_lease *leases[N_LOCKS];
    enum op_result results[N_LOCKS];
    int64_t remaining_ms[N_LOCKS];
    for (int i = 0; i < N_LOCKS; i++)
        leases[i] = &held[i].lease;
    if (blocking_renew(probe_backend, &holder.conn, leases, N_LOCKS, probe_soon(WAIT_MS), results,
                       remaining_ms, &error) != OP_OK)
        return 0;

    int n_renewed = 0;
    for (int i = 0; i < N_LOCKS; i++) {
        assert_int_not_equal(results[i], OP_REJECTED);
        n_renewed += results[i] == OP_OK;
    }
    return n_renewed;
}

static bool whole_batch_renews(void *unused) {
    (void)unused;
    return renew_batch() == N_LOCKS;
}

static bool count_record(const struct lock_record *record, void *count) {
    (void)record;
    return ++*(int *)count > 0;
}

static int count_listed(const char *name) {
    int n = 0;
    assert_int_equal(probe_backend->admin->list(holder.conn, name, count_record, &n,
                                                probe_soon(WAIT_MS), &error),
                     OP_OK);
    return n;
}

/* --- resharding --- */

static void assert_batch_is_held(void) {
    pawl_lock *lock;
    run_everywhere("SCRIPT FLUSH");
    assert_int_equal(renew_batch(), N_LOCKS);
    assert_int_equal(count_listed(NULL), N_LOCKS);
    assert_int_equal(count_listed("n"), 1);
    assert_int_not_equal(try_acquire(other, "n", 100, &lock, &error), PAWL_OK);
}

/* Guarantees: redis-13 */
static void test_locks_stay_held_in_every_phase_of_a_migration(void **state) {
    (void)state;
    hold_batch();
    assert_true(redis_cluster_begin_migration(&shard));
    assert_batch_is_held();
    assert_true(redis_cluster_move_key(&shard, lock_key));
    assert_batch_is_held();
    assert_true(redis_cluster_finish_migration(nodes, &shard));
    settle();
    assert_batch_is_held();

    assert_int_equal(probe_release(&holder), OP_OK);
    assert_true((uint64_t)cycle(other, "n") > holder.grant.token);
    probe_close(&holder);
}

/* Guarantees: redis-13 */
static void test_stalled_migration_allows_release_but_not_acquire(void **state) {
    (void)state;
    pawl_lock *lock = acquire(client, "n");
    int64_t token = pawl_token(lock);
    assert_true(redis_cluster_begin_migration(&shard));
    assert_true(redis_cluster_move_key(&shard, lock_key));
    assert_ok(pawl_verify(lock, WAIT_MS, &error));
    assert_ok(pawl_release(lock, WAIT_MS, &error));

    struct probe probe;
    probe_ready(&probe, "%s", url);
    probe_name(&probe, "n");
    probe.request.ttl_ms = 400;
    assert_int_equal(probe_acquire(&probe, false), OP_FAILED);
    assert_non_null(strstr(probe.error.message, "is being migrated"));
    probe_close(&probe);

    assert_true(redis_cluster_finish_migration(nodes, &shard));
    assert_true(cycle(other, "n") > token);
}

static void start_reader(struct probe *reader) {
    probe_ready(reader, "%s", url);
    probe_name(reader, "n");
    reader->request.shared = true;
    reader->request.ttl_ms = reader->lease.ttl_ms = LONG_TTL_MS;
    assert_int_equal(probe_acquire(reader, false), OP_OK);
}

static bool note_remaining(const struct lock_record *record, void *remaining_ms) {
    *(int64_t *)remaining_ms = record->remaining_ms;
    return true;
}

/* Guarantees: redis-10 */
static void test_readers_keep_their_lock_across_a_migration(void **state) {
    (void)state;
    struct probe readers[2];
    for (int i = 0; i < 2; i++)
        start_reader(&readers[i]);

    assert_true(redis_cluster_begin_migration(&shard));
    assert_int_equal(probe_release(&readers[0]), OP_OK);
    assert_int_equal(probe_renew(&readers[1]), OP_OK);

    /* The three keys are on different nodes. */
    assert_true(redis_cluster_move_key(&shard, lock_key));
    readers[1].lease.ttl_ms = 3 * LONG_TTL_MS;
    assert_int_equal(probe_renew(&readers[1]), OP_OK);
    assert_int_equal(probe_renew(&readers[0]), OP_REJECTED);
    assert_true(redis_cluster_finish_migration(nodes, &shard));
    settle();

    int64_t remaining_ms = 0;
    probe_backend->admin->list(readers[1].conn, "n", note_remaining, &remaining_ms,
                               probe_soon(WAIT_MS), &error);
    assert_true(remaining_ms > 2 * LONG_TTL_MS);

    char *keys = server_redis(shard.primary->port, "KEYS *[:}]n");
    int n_extended = 0;
    for (char *rest = keys, *key; (key = strsep(&rest, "\n"));)
        n_extended += server_redis_int(shard.primary->port, "PTTL %s", key) > 2 * LONG_TTL_MS;
    free(keys);
    assert_int_equal(n_extended, 3);

    assert_int_equal(probe_release(&readers[1]), OP_OK);
    assert_true((uint64_t)cycle(other, "n") > readers[1].grant.token);
    for (int i = 0; i < 2; i++)
        probe_close(&readers[i]);
}

static void test_migration_does_not_revive_a_reader(void **state) {
    (void)state;
    struct probe reader;
    start_reader(&reader);
    assert_int_equal(server_redis_int(shard.primary->port, "DEL %s", lock_key), 1);
    pawl_lock *writer = acquire(client, "n");

    assert_true(redis_cluster_begin_migration(&shard));
    assert_true(redis_cluster_move_key(&shard, lock_key));
    enum op_result renewed = probe_renew(&reader);
    assert_true(redis_cluster_finish_migration(nodes, &shard));

    assert_int_equal(renewed, OP_REJECTED);
    assert_ok(pawl_release(writer, WAIT_MS, &error));
    probe_close(&reader);
}

static bool is_unsubscribed(void *data) {
    struct probe *waiter = data;
    probe_acquire(waiter, false);
    probe_is_woken(waiter);
    return !waiter->subscription;
}

static void test_notifications_follow_the_lock(void **state) {
    (void)state;
    struct probe waiter;
    pawl_lock *lock = acquire(client, "n");
    probe_ready(&waiter, "%s", url);
    probe_name(&waiter, "n");
    assert_int_equal(probe_subscribe(&waiter), OP_OK);
    assert_int_equal(probe_acquire(&waiter, true), OP_REJECTED);

    migrate();
    assert_ok(pawl_release(lock, WAIT_MS, &error));
    assert_true(poll_until(probe_is_woken, &waiter, WAIT_MS));

    fail_over_as_planned();
    assert_true(poll_until(is_unsubscribed, &waiter, WAIT_MS));
    probe_close(&waiter);
}

static struct {
    atomic_bool stop;
    atomic_int grants;
    atomic_int holders;
    atomic_int violations;
    atomic_llong last_token;
} load;

static void *contend(void *owner) {
    while (!load.stop) {
        pawl_lock *lock;
        pawl_error failure = PAWL_ERROR_INIT;
        int code = try_acquire(owner, "n", WAIT_MS, &lock, &failure);
        if (code == PAWL_OK) {
            load.violations += ++load.holders > 1;
            load.violations +=
                atomic_exchange(&load.last_token, pawl_token(lock)) >= pawl_token(lock);
            code = pawl_verify(lock, WAIT_MS, &failure);
            clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), 2), -1);
            load.holders--;
            load.grants++;
            pawl_release(lock, WAIT_MS, NULL);
        }
        if (code) fprintf(stderr, "%s\n", failure.message);
        load.violations += code != PAWL_OK;
    }
    return NULL;
}

static bool has_more_grants(void *before) {
    return load.grants > *(int *)before + 10;
}

/* Guarantees: redis-13 */
static void test_planned_changes_under_load_keep_mutual_exclusion(void **state) {
    (void)state;
    pthread_t threads[N_THREADS];
    for (int i = 0; i < N_THREADS; i++)
        assert_int_equal(pthread_create(&threads[i], NULL, contend, i % 2 ? client : other), 0);

    int n_changes = getenv("PAWL_TEST_FULL") ? 40 : 4;
    for (int i = 0; i < n_changes; i++) {
        /* Redis votes on a shard only once in two node timeouts, so fail over only once. */
        if (i == n_changes / 2)
            fail_over_as_planned();
        else
            migrate();
        assert_true(poll_until(has_more_grants, &(int){load.grants}, WAIT_MS));
    }

    load.stop = true;
    for (int i = 0; i < N_THREADS; i++)
        pthread_join(threads[i], NULL);
    assert_int_equal(load.violations, 0);
}

/* A denied CLUSTER FAILOVER looks like one whose election has not started yet. */
static void test_torture_starts_no_migration_while_a_failover_is_pending(void **state) {
    (void)state;
    struct cluster_faults faults = {.nodes = nodes, .prefix = "pawl:"};
    struct fault failover = {.kind = FAULT_SWITCH};
    struct fault migration = {.kind = FAULT_MIGRATE};

    run_everywhere("ACL SETUSER default -cluster|failover");
    while (!cluster_fault_begin(&faults, &failover))
        settle();
    run_everywhere("ACL SETUSER default +@all");

    int64_t abandoned_ns = clock_after_ms(clock_now_ns(), 5000);
    cluster_fault_end(&faults, FAULT_SWITCH);
    bool migrating = cluster_fault_begin(&faults, &migration);
    if (migrating) cluster_fault_end(&faults, FAULT_MIGRATE);

    assert_true(!migrating || clock_now_ns() > abandoned_ns);
}

/* --- failures --- */

/* Guarantees: redis-15 */
static void test_renewals_leave_a_hung_primary(void **state) {
    (void)state;
    hold_batch();
    assert_true(poll_until(replica_has_caught_up, NULL, WAIT_MS));
    server_kill(shard.primary, SIGSTOP);

    if (spread) {
        /* The other nodes' results are reported after an eighth of the shortest TTL. */
        held[0].lease.ttl_ms = 2000;
        assert_in_range(renew_batch(), 1, N_LOCKS - 1);
        held[0].lease.ttl_ms = LONG_TTL_MS;
    }

    promote_replica();
    assert_true(poll_until(whole_batch_renews, NULL, WAIT_MS));
    probe_close(&holder);
}

/* Guarantees: redis-15 */
static void test_client_outlives_the_node_in_its_url(void **state) {
    (void)state;
    pawl_close(client);
    client = open_at(shard.primary, "");
    pawl_lock *lock = acquire(client, "n");
    int64_t token = pawl_token(lock);
    assert_true(poll_until(replica_has_caught_up, NULL, WAIT_MS));

    server_kill(shard.primary, SIGKILL);
    promote_replica();
    assert_ok(pawl_verify(lock, WAIT_MS, &error));
    assert_ok(pawl_release(lock, WAIT_MS, &error));
    assert_true(cycle(client, "n") > token);
}

static void test_node_without_slots_does_not_hide_the_cluster(void **state) {
    (void)state;
    struct server empty = {0};
    char bus_port[8];
    snprintf(bus_port, sizeof bus_port, "%d", server_free_port());
    const char *const options[] = {"--cluster-enabled", "yes", "--cluster-port", bus_port, NULL};
    server_start_redis(&empty, options);

    char text[256];
    snprintf(text, sizeof text, "redis://127.0.0.1:%d,127.0.0.1:%d", empty.port, nodes[0].port);
    pawl_close(client);
    client = open_client(text, LONG_TTL_MS);
    int code = pawl_connect(client, WAIT_MS, &error);

    server_stop(&empty);
    assert_ok(code);
}

static bool is_revoked(void *lock) {
    return pawl_verify(lock, WAIT_MS, NULL) == PAWL_ELOST;
}

static bool abandon_migration(void *data) {
    const struct server *node = data;
    char *reply = server_redis(node->port, "CLUSTER SETSLOT %d STABLE", shard.slot);
    bool accepted = reply && strncmp(reply, "OK", 2) == 0;
    free(reply);
    return accepted;
}

/* The migration is abandoned, so the lock stays behind on a node that does not own its slot. */
/* Guarantees: redis-14 */
static void test_tokens_rise_after_a_primary_dies_during_a_migration(void **state) {
    (void)state;
    pawl_lock *lost = acquire(client, "n");
    assert_true(redis_cluster_begin_migration(&shard));
    assert_true(redis_cluster_move_key(&shard, lock_key));
    assert_true(poll_until(replica_has_caught_up, NULL, WAIT_MS));

    server_kill(shard.primary, SIGKILL);
    assert_true(poll_until(abandon_migration, shard.other_primary, WAIT_MS));
    promote_replica();
    assert_true(poll_until(abandon_migration, shard.replica, WAIT_MS));

    assert_true(poll_until(is_revoked, lost, WAIT_MS));
    assert_true(cycle(other, "n") > pawl_token(lost));
}

/* The target restarts without the lock and the token counter. */
/* Guarantees: redis-14 */
static void test_tokens_rise_after_the_target_of_a_migration_dies(void **state) {
    (void)state;
    pawl_lock *lost = acquire(client, "n");
    assert_true(redis_cluster_begin_migration(&shard));
    assert_true(redis_cluster_move_key(&shard, lock_key));
    char *counter_key = server_redis(shard.primary->port, "KEYS *%%n:*");
    assert_true(redis_cluster_move_key(&shard, counter_key));
    free(counter_key);

    pawl_lock *lock;
    server_kill(shard.other_primary, SIGKILL);
    assert_int_not_equal(try_acquire(other, "n", 100, &lock, &error), PAWL_OK);

    server_restart(shard.other_primary);
    assert_true(poll_until(abandon_migration, shard.other_primary, WAIT_MS));
    assert_true(poll_until(abandon_migration, shard.primary, WAIT_MS));
    assert_true(poll_until(is_revoked, lost, WAIT_MS));
    assert_true(cycle(other, "n") > pawl_token(lost));
}

/* Guarantees: redis-14 */
static void test_tokens_rise_after_a_partition_loses_grants(void **state) {
    (void)state;
    cycle(other, "n");
    redis_cluster_isolate(nodes, shard.primary, true);
    for (int i = 0; i < 50; i++)
        cycle(client, "n");
    pawl_lock *lost = acquire(client, "n");

    promote_replica();
    run_redis(shard.primary, "CONFIG SET cluster-node-timeout 500");
    assert_true(poll_until(is_revoked, lost, WAIT_MS));
    assert_true(pawl_token(acquire(other, "n")) > pawl_token(lost));
    redis_cluster_isolate(nodes, shard.primary, false);
}

int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {
        CASE(slots_match_the_server),
        CASE(every_node_leads_to_the_same_lock),
        CASE(load_follows_the_layout_with_two_requests_per_cycle),
        CASE(link_that_was_closed_as_idle_reopens_at_once),
        CASE(settings_that_cannot_apply_are_refused),
        CASE(locks_stay_held_in_every_phase_of_a_migration),
        CASE(stalled_migration_allows_release_but_not_acquire),
        CASE(readers_keep_their_lock_across_a_migration),
        CASE(migration_does_not_revive_a_reader),
        CASE(notifications_follow_the_lock),
        CASE(planned_changes_under_load_keep_mutual_exclusion),
        CASE(torture_starts_no_migration_while_a_failover_is_pending),
        CASE(renewals_leave_a_hung_primary),
        CASE(client_outlives_the_node_in_its_url),
        CASE(node_without_slots_does_not_hide_the_cluster),
        CASE(tokens_rise_after_a_partition_loses_grants),
        CASE(tokens_rise_after_the_target_of_a_migration_dies),
        CASE(tokens_rise_after_a_primary_dies_during_a_migration),
    };
    if (getenv("ONLY")) cmocka_set_test_filter(getenv("ONLY"));
    spread = argc > 1 && strcmp(argv[1], "spread") == 0;
    lock_key = spread ? "pawl:n" : "{pawl}:n";

    redis_cluster_start(nodes, NULL, true);
    redis_cluster_url(nodes, NULL, spread ? "pawl:" : NULL, url, sizeof url);
    int n_failed = cmocka_run_group_tests_name("redis cluster", tests, NULL, NULL);
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        server_stop(&nodes[i]);
    return n_failed;
}
