/* Tests that tokens keep increasing after data loss, and are consecutive otherwise. */
#include "backends/redis/node.h"
#include "backends/redis/redis.h"
#include "base/token.h"
#include "lab/harness/proxy.h"
#include "lab/harness/skew.h"
#include "os/clock.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/redis/assertions.h"
#include "tests/c/system/redis/probe.h"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static struct server server_a, server_b, server_c;
static struct probe client_a;
static uint64_t last_token;
static bool is_valkey;

static void start_replication(const struct server *replica, const struct server *primary) {
    char text[64];
    snprintf(text, sizeof text, "REPLICAOF 127.0.0.1 %d", primary->port);
    run_redis(replica, text);
}

static bool is_synced(void *data) {
    struct server **pair = data;
    char *on_replica = server_redis(pair[0]->port, "GET mark");
    char *on_primary = server_redis(pair[1]->port, "GET mark");
    bool same = on_replica && on_primary && *on_replica && strcmp(on_replica, on_primary) == 0;
    free(on_replica);
    free(on_primary);
    return same;
}

/* Waits until the replica has all of the primary's data. */
static void wait_for_sync(struct server *replica, struct server *primary) {
    static int number;
    char text[64];
    struct server *pair[] = {replica, primary};
    snprintf(text, sizeof text, "SET mark %d", ++number);
    run_redis(primary, text);
    assert_true(poll_until(is_synced, pair, 10000));
}

static int setup(void **state) {
    (void)state;
    server_start_redis(&server_a, NULL);
    probe_ready(&client_a, "%s", server_a.url);
    last_token = 0;

    char *info = server_redis(server_a.port, "INFO server");
    assert_non_null(info);
    is_valkey = strstr(info, "valkey_version:") != NULL;
    free(info);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    probe_close(&client_a);
    server_stop(&server_a);
    server_stop(&server_b);
    server_stop(&server_c);
    return 0;
}

/* Acquires and releases a lock. Asserts that its token is higher than the previous one. */
static uint64_t next_token(struct probe *probe) {
    probe_name(probe, "n");
    if (probe_acquire(probe, false) != OP_OK) fail_msg("%s", probe->error.message);
    if (probe->grant.token <= last_token)
        fail_msg("token %llu is not above the previous token %llu",
                 (unsigned long long)probe->grant.token, (unsigned long long)last_token);
    last_token = probe->grant.token;
    probe_release(probe);
    return last_token;
}

static void issue_tokens(struct probe *probe, int n) {
    for (int i = 0; i < n; i++)
        next_token(probe);
}

static struct token_info read_counter(struct probe *probe) {
    struct token_info counter = {0};
    if (probe_backend->admin->tokens(probe->conn, false, 0, probe_soon(10000), &counter,
                                     &probe->error) != OP_OK)
        fail_msg("%s", probe->error.message);
    return counter;
}

static void assert_consecutive(struct probe *probe) {
    uint64_t before = last_token;
    assert_int_equal(next_token(probe), before + 1);
}

/* Asserts that the counter restarts at the current time. */
static void assert_reseeded(struct probe *probe) {
    int64_t max_clock_lead_us = is_valkey ? 2000 : 0; /* Its TIME can be slightly ahead. */
    int64_t before_us = clock_wall_us();
    uint64_t token = next_token(probe);
    assert_in_range(token, before_us, clock_wall_us() + max_clock_lead_us);
}

static void reconnect(struct probe *probe) {
    probe_drop(probe);
    if (probe_connect(probe) != OP_OK) fail_msg("%s", probe->error.message);
}

static void test_counter_starts_at_current_time(void **state) {
    (void)state;
    int64_t now = clock_wall_us();
    issue_tokens(&client_a, 5);
    assert_in_range(last_token, now, clock_wall_us() + 2 * 1000000);
    struct token_info counter = read_counter(&client_a);
    assert_int_equal(counter.last, last_token);
    assert_int_equal(counter.since, last_token - 5);
    assert_string_equal(counter.stored_id, counter.server_id);
}

/* Guarantees: redis-3 */
static void test_tokens_increase_after_data_loss(void **state) {
    (void)state;
    issue_tokens(&client_a, 3);
    run_redis(&server_a, "FLUSHALL");
    issue_tokens(&client_a, 3);

    server_restart(&server_a);
    reconnect(&client_a);
    issue_tokens(&client_a, 3);
}

/* Guarantees: redis-3 */
static void test_restart_with_data_reseeds(void **state) {
    (void)state;
    static const char *const durable[] = {"--appendonly", "yes", "--appendfsync", "always", NULL};
    server_start_redis(&server_b, durable);
    struct probe probe;
    probe_ready(&probe, "%s", server_b.url);
    issue_tokens(&probe, 3);

    server_restart(&server_b);
    reconnect(&probe);
    assert_reseeded(&probe);
    assert_consecutive(&probe);
    probe_close(&probe);
}

/* Guarantees: redis-3 */
static void test_restoring_old_snapshot_reseeds(void **state) {
    (void)state;
    issue_tokens(&client_a, 3);
    run_redis(&server_a, "SAVE");
    issue_tokens(&client_a, 200);

    server_restart(&server_a); /* This loses the grants made after SAVE. */
    reconnect(&client_a);
    assert_reseeded(&client_a);
}

static bool is_free(void *data) {
    (void)data;
    return probe_acquire(&client_a, false) == OP_OK;
}

static void test_restored_lock_expires_within_its_ttl(void **state) {
    (void)state;
    client_a.request.ttl_ms = 6000; /* The lock must outlast the restart. */
    probe_name(&client_a, "n");
    assert_int_equal(probe_acquire(&client_a, false), OP_OK);
    last_token = client_a.grant.token;
    run_redis(&server_a, "SAVE");
    server_restart(&server_a);
    reconnect(&client_a);
    probe_name(&client_a, "n");
    assert_int_equal(probe_acquire(&client_a, false), OP_REJECTED);
    assert_true(poll_until(is_free, NULL, (int)latency_limit_ms(7500)));
    assert_true(client_a.grant.token > last_token);
}

/* The process and the connection survive, so only replid2 and its offset reveal the data loss. */
/* Guarantees: redis-3 */
static void test_demotion_and_promotion_reseeds(void **state) {
    (void)state;
    server_start_redis(&server_b, NULL);
    issue_tokens(&client_a, 3);

    start_replication(&server_b, &server_a);
    wait_for_sync(&server_b, &server_a);
    run_redis(&server_b, "REPLICAOF NO ONE");
    issue_tokens(&client_a, 100); /* Server B misses these grants. */
    start_replication(&server_a, &server_b);
    wait_for_sync(&server_a, &server_b);

    run_redis(&server_a, "REPLICAOF NO ONE");
    assert_reseeded(&client_a);
    assert_consecutive(&client_a);
}

/* Changes the server's replication IDs and leaves its data intact. */
static void demote_and_promote(void) {
    run_redis(&server_a, "REPLICAOF 127.0.0.1 1");
    run_redis(&server_a, "REPLICAOF NO ONE");
}

static uint64_t last_promotion_us;

/* The request is buffered before the promotion, and sent more than 10 ms later. */
static void acquire_across_promotion(struct backend_conn *conn, struct call *call) {
    /* Emulate a very close server, for which the client skips the identity check. */
    conn->node->acquire_latency_ns = 0;
    conn->node->trusted_until_ns = clock_after_ms(clock_now_ns(), 10);
    probe_backend->lock->acquire(conn, call);

    demote_and_promote();
    run_redis(&server_a, "CONFIG RESETSTAT");
    last_promotion_us = (uint64_t)clock_wall_us();
    clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), 10), -1);
}

/* Guarantees: redis-3 */
static void test_late_unchecked_grant_is_rechecked(void **state) {
    (void)state;
    struct probe *probe = &client_a;
    int64_t n_requests = 0;

    /* A client that is preempted just before the request does not skip the check. */
    for (int i = 0; i < 500 && n_requests != 2; i++) {
        issue_tokens(probe, 2);
        probe_name(probe, "n");
        struct call call = {.request = &probe->request, .grant = &probe->grant};
        assert_int_equal(blocking_call(probe_backend, &probe->conn, acquire_across_promotion, &call,
                                       probe_soon(60000), &probe->error),
                         OP_OK);
        assert_true(probe->grant.token > last_promotion_us);
        last_token = probe->grant.token;
        n_requests = count_script_calls(&server_a);
        probe_release(probe);
    }

    assert_int_equal(n_requests, 2); /* The client repeated the request with the check. */
}

/* Guarantees: redis-3 */
static void test_handover_after_promotion_reseeds(void **state) {
    (void)state;
    struct probe waiter;
    probe_ready(&waiter, "%s", server_a.url);
    assert_int_equal(probe_subscribe(&waiter), OP_OK);
    probe_name(&client_a, "n");
    assert_int_equal(probe_acquire(&client_a, false), OP_OK);
    probe_name(&waiter, "n");
    assert_int_equal(probe_acquire(&waiter, true), OP_REJECTED);

    demote_and_promote();
    uint64_t promoted_us = (uint64_t)clock_wall_us();
    assert_int_equal(probe_release(&client_a), OP_OK);
    assert_int_equal(probe_acquire(&waiter, true), OP_OK);
    assert_true(waiter.grant.token > promoted_us);
    last_token = waiter.grant.token;

    /* A repeated request returns the same token. */
    assert_int_equal(probe_acquire(&waiter, true), OP_OK);
    assert_int_equal(waiter.grant.token, last_token);
    assert_int_equal(probe_release(&waiter), OP_OK);
    assert_consecutive(&client_a);
    probe_close(&waiter);
}

static void test_adding_a_replica_does_not_reseed(void **state) {
    (void)state;
    server_start_redis(&server_b, NULL);
    issue_tokens(&client_a, 3);

    start_replication(&server_b, &server_a);
    wait_for_sync(&server_b, &server_a);
    assert_consecutive(&client_a);
}

static bool replid2_is_cleared(void *data) {
    (void)data;
    char *info = server_redis(server_b.port, "INFO replication");
    bool gone =
        info && strstr(info, "master_replid2:0000000000000000000000000000000000000000") != NULL;
    free(info);
    return gone;
}

/* A promoted primary clears replid2 after repl-backlog-ttl without replicas. No data is lost. */
static void test_backlog_expiry_does_not_reseed(void **state) {
    (void)state;
    static const char *const short_backlog[] = {"--repl-backlog-ttl", "3", NULL};
    struct probe probe;
    server_start_redis(&server_b, short_backlog);
    server_start_redis(&server_c, NULL);
    issue_tokens(&client_a, 3);

    start_replication(&server_b, &server_a);
    wait_for_sync(&server_b, &server_a);
    run_redis(&server_b, "REPLICAOF NO ONE");
    probe_ready(&probe, "%s", server_b.url);
    assert_reseeded(&probe);

    start_replication(&server_c, &server_b);
    wait_for_sync(&server_c, &server_b);
    assert_consecutive(&probe);
    server_stop(&server_c);
    assert_false(replid2_is_cleared(NULL));
    assert_true(poll_until(replid2_is_cleared, NULL, 20000));
    assert_consecutive(&probe);
    reconnect(&probe);
    assert_consecutive(&probe);
    probe_close(&probe);
}

/* Guarantees: redis-3 */
static void test_tokens_increase_across_two_failovers(void **state) {
    (void)state;
    struct probe client_b, client_c;
    server_start_redis(&server_b, NULL);
    server_start_redis(&server_c, NULL);
    start_replication(&server_b, &server_a);
    start_replication(&server_c, &server_a);
    issue_tokens(&client_a, 3);
    wait_for_sync(&server_b, &server_a);
    wait_for_sync(&server_c, &server_a);

    run_redis(&server_c, "REPLICAOF NO ONE"); /* Server C misses the following grants. */
    issue_tokens(&client_a, 50);
    wait_for_sync(&server_b, &server_a);
    server_kill(&server_a, SIGKILL);
    run_redis(&server_b, "REPLICAOF NO ONE");
    probe_ready(&client_b, "%s", server_b.url);
    assert_reseeded(&client_b);
    issue_tokens(&client_b, 50);

    server_kill(&server_b, SIGKILL);
    probe_ready(&client_c, "%s", server_c.url);
    next_token(&client_c);
    assert_consecutive(&client_c);
    probe_close(&client_b);
    probe_close(&client_c);
}

/* Guarantees: redis-4 */
static void test_old_primary_issues_lower_tokens(void **state) {
    (void)state;
    struct probe client_b;
    server_start_redis(&server_b, NULL);
    issue_tokens(&client_a, 3);

    start_replication(&server_b, &server_a);
    wait_for_sync(&server_b, &server_a);
    run_redis(&server_b, "REPLICAOF NO ONE");
    probe_ready(&client_b, "%s", server_b.url);
    uint64_t promoted = next_token(&client_b);

    for (int i = 0; i < 1000; i++) {
        last_token = 0;
        assert_true(next_token(&client_a) < promoted);
    }

    reconnect(&client_a);
    last_token = 0;
    assert_true(next_token(&client_a) <
                promoted); /* Reconnecting does not reseed the old primary. */
    probe_close(&client_b);
}

/* Guarantees: redis-2 */
static void test_failover_can_grant_a_held_lock(void **state) {
    (void)state;
    struct probe client_b;
    server_start_redis(&server_b, NULL);
    next_token(&client_a);
    start_replication(&server_b, &server_a);
    wait_for_sync(&server_b, &server_a);

    run_redis(&server_b, "REPLICAOF NO ONE"); /* Server B misses the next grant. */

    probe_name(&client_a, "n");
    assert_int_equal(probe_acquire(&client_a, false), OP_OK);
    probe_ready(&client_b, "%s", server_b.url);
    probe_name(&client_b, "n");
    assert_int_equal(probe_acquire(&client_b, false), OP_OK);

    assert_int_equal(probe_renew(&client_a), OP_OK);
    assert_true(client_b.grant.token > client_a.grant.token);
    probe_close(&client_b);
}

/* Guarantees: redis-3 */
static void test_clock_steps_matter_only_when_reseeding(void **state) {
    (void)state;
    if (is_valkey) skip(); /* The preloaded library does not shift its TIME. */

    struct probe probe;
    server_b.preload = skew_library();
    server_start_redis(&server_b, NULL);
    probe_ready(&probe, "%s", server_b.url);
    issue_tokens(&probe, 3);

    int64_t now = server_time_s(&server_b);
    skew_set(&server_b, -3600 * 1000);
    int64_t shifted = server_time_s(&server_b);
    if (shifted > now - 3590 || shifted < now - 3610)
        fail_msg("the server's clock was not shifted");
    assert_consecutive(&probe);

    skew_set(&server_b, 3600 * 1000);
    assert_consecutive(&probe);
    run_redis(&server_b, "FLUSHALL");
    issue_tokens(&probe, 3);

    skew_set(&server_b, 0);
    assert_consecutive(&probe);

    /* Known limit: tokens can decrease if data is lost while the clock is behind the counter. */
    run_redis(&server_b, "FLUSHALL");
    last_token = 0;
    issue_tokens(&probe, 1);

    skew_set(&server_b, INT64_C(25) * 3600 * 1000);
    assert_consecutive(&probe);
    run_redis(&server_b, "FLUSHALL");
    probe_name(&probe, "n");
    assert_int_equal(probe_acquire(&probe, false), OP_FAILED);
    assert_int_equal(probe.error.code, PAWL_EUNSAFE);
    assert_non_null(strstr(probe.error.message, "a day apart"));
    assert_int_equal(server_redis_int(server_b.port, "DBSIZE"), 0);
    probe_close(&probe);
}

static void test_advance_raises_the_counter(void **state) {
    (void)state;
    struct token_info counter;
    issue_tokens(&client_a, 3);
    uint64_t to = last_token + UINT64_C(3600) * 1000000;
    assert_int_equal(probe_backend->admin->tokens(client_a.conn, true, to, probe_soon(10000),
                                                  &counter, &client_a.error),
                     OP_OK);
    assert_int_equal(counter.last, to);
    assert_int_equal(counter.since, to);
    last_token = to;
    assert_consecutive(&client_a);
    assert_int_equal(probe_backend->admin->tokens(client_a.conn, true, 0, probe_soon(10000),
                                                  &counter, &client_a.error),
                     OP_OK);
    assert_int_equal(counter.last,
                     last_token + TOKEN_RESEED_GAP); /* The counter is ahead of the clock. */
    assert_int_equal(probe_backend->admin->tokens(client_a.conn, true, TOKEN_MAX, probe_soon(10000),
                                                  &counter, &client_a.error),
                     OP_FAILED);
    assert_non_null(strstr(client_a.error.message, "used up"));
}

static void connect_without_info(struct probe *probe, const struct server *server) {
    run_redis(server, "ACL SETUSER app on >pw ~* &* +@all -@dangerous");
    probe_ready(probe, "redis://app:pw@127.0.0.1:%d", server->port);
}

/* Guarantees: redis-6 */
static void test_all_clients_follow_a_switch_to_the_clock_rule(void **state) {
    (void)state;
    struct probe restricted;
    connect_without_info(&restricted, &server_a);
    issue_tokens(&client_a, 3);

    for (int i = 0; i < 3; i++) {
        assert_reseeded(&restricted);
        assert_reseeded(&client_a);
        assert_reseeded(&client_a);
    }
    assert_string_equal(read_counter(&client_a).stored_id, "clock");
    probe_close(&restricted);
}

/* Guarantees: redis-5 */
static void test_clock_rule_survives_a_restore_without_reconnecting(void **state) {
    (void)state;
    struct probe restricted;
    connect_without_info(&restricted, &server_a);
    next_token(&restricted);
    run_redis(&server_a, "COPY pawl:%n backup");
    issue_tokens(&restricted, 50);

    run_redis(&server_a, "RENAME backup pawl:%n");
    next_token(&restricted);
    probe_close(&restricted);
}

/* Guarantees: redis-5 */
static void test_clock_rule_survives_data_loss_without_time(void **state) {
    (void)state;
    struct probe restricted;
    connect_without_info(&restricted, &server_a);
    run_redis(&server_a, "ACL SETUSER app -time");

    for (int i = 0; i < 20; i++) {
        next_token(&restricted);
        clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), 2), -1); /* The clock has 1 ms ticks. */
        issue_tokens(&restricted, 3);
        assert_true(last_token < (uint64_t)clock_wall_us() + 2000);
        run_redis(&server_a, "FLUSHALL");
    }
    probe_close(&restricted);
}

static void test_replica_is_detected_without_info(void **state) {
    (void)state;
    struct probe restricted;
    connect_without_info(&restricted, &server_a);
    assert_int_equal(probe_acquire(&restricted, false), OP_OK);

    run_redis(&server_a, "REPLICAOF 127.0.0.1 1");
    assert_int_equal(probe_verify(&restricted), OP_FAILED);
    assert_non_null(strstr(restricted.error.message, "the server is a replica"));

    probe_drop(&restricted);
    assert_int_equal(probe_connect(&restricted), OP_FAILED);
    assert_non_null(strstr(restricted.error.message, "is a replica; connect to the primary or"));
    probe_close(&restricted);
}

/* Other clients increment the key that is named after the run ID, and parse the identity key. */
static void test_counter_is_shared_with_other_clients(void **state) {
    (void)state;
    issue_tokens(&client_a, 3);
    char *identity = server_redis(server_a.port, "GET pawl:%%n");
    char *info = server_redis(server_a.port, "INFO server");
    char run_id[41];
    int end = 0;
    sscanf(identity, "%40[0-9a-f] %*40[0] %*16[0-9] -1%n", run_id, &end);
    assert_int_equal(end, strlen(identity));
    assert_non_null(strstr(info, run_id));
    free(identity);
    free(info);

    last_token++;
    assert_int_equal(server_redis_int(server_a.port, "INCR pawl:%%n:%s", run_id), last_token);
    assert_consecutive(&client_a);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(counter_starts_at_current_time),
        CASE(tokens_increase_after_data_loss),
        CASE(restart_with_data_reseeds),
        CASE(restoring_old_snapshot_reseeds),
        CASE(restored_lock_expires_within_its_ttl),
        CASE(demotion_and_promotion_reseeds),
        CASE(late_unchecked_grant_is_rechecked),
        CASE(handover_after_promotion_reseeds),
        CASE(adding_a_replica_does_not_reseed),
        CASE(backlog_expiry_does_not_reseed),
        CASE(tokens_increase_across_two_failovers),
        CASE(old_primary_issues_lower_tokens),
        CASE(failover_can_grant_a_held_lock),
        CASE(clock_steps_matter_only_when_reseeding),
        CASE(advance_raises_the_counter),
        CASE(all_clients_follow_a_switch_to_the_clock_rule),
        CASE(clock_rule_survives_a_restore_without_reconnecting),
        CASE(clock_rule_survives_data_loss_without_time),
        CASE(counter_is_shared_with_other_clients),
        CASE(replica_is_detected_without_info),
    };
    return cmocka_run_group_tests_name("redis tokens", tests, NULL, NULL);
}
