#include "lab/scenarios/fixture.h"
#include <signal.h>
#include <stdlib.h>
#include <string.h>

struct sentinels {
    struct server *redis[3];
    struct server *sentinel[3];
};

/* Returns whether the integer that follows `key` in the command's reply is at least `minimum`. */
static bool field_at_least(int port, const char *command, const char *key, int minimum) {
    char *text = server_redis(port, "%s", command);
    char *at = text ? strstr(text, key) : NULL;
    bool ok = at && atoi(at + strlen(key)) >= minimum;
    free(text);
    return ok;
}

/* Returns whether every sentinel has discovered both replicas and the other sentinels. */
static bool is_settled(void *data) {
    const struct sentinels *cluster = data;
    for (int i = 0; i < 3; i++)
        if (!field_at_least(cluster->sentinel[i]->port, "SENTINEL MASTER mymaster", "num-slaves\n",
                            2) ||
            !field_at_least(cluster->sentinel[i]->port, "SENTINEL MASTER mymaster",
                            "num-other-sentinels\n", 2))
            return false;
    return field_at_least(cluster->redis[0]->port, "INFO replication", "connected_slaves:", 2);
}

static bool has_failed_over(void *data) {
    const struct sentinels *cluster = data;
    for (int i = 0; i < 3; i++) {
        char *text =
            server_redis(cluster->sentinel[i]->port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        char *line = text ? strchr(text, '\n') : NULL;
        bool old = !line || atoi(line + 1) == cluster->redis[0]->port;
        free(text);
        if (old) return false;
    }
    return true;
}

static void start_cluster(struct fixture *fixture, struct sentinels *cluster) {
    char primary_address[32];
    for (int i = 0; i < 3; i++)
        cluster->redis[i] = fixture_server(fixture);
    server_start_redis(cluster->redis[0], NULL);
    snprintf(primary_address, sizeof primary_address, "127.0.0.1 %d", cluster->redis[0]->port);
    for (int i = 1; i < 3; i++)
        server_start_redis(cluster->redis[i],
                           (const char *[]){"--replicaof", primary_address, NULL});

    for (int i = 0; i < 3; i++)
        server_start_sentinel(cluster->sentinel[i] = fixture_server(fixture),
                              cluster->redis[0]->port, "");
    fixture_wait_until(fixture, is_settled, cluster, 20000, "the sentinels to discover each other");
}

static void pause_replicas(struct fixture *fixture, struct sentinels *cluster, int first) {
    for (int i = first; i < 3; i++)
        server_kill(cluster->redis[i], SIGSTOP);
    /* Disconnect the replicas, or they would read the buffered stream when they resume. */
    free(server_redis(cluster->redis[0]->port, "CLIENT KILL TYPE replica"));
    fixture_fault(fixture, "replicas",
                  first == 1 ? "the replicas start to lag" : "one replica starts to lag");
}

static bool has_replica(void *data) {
    const struct sentinels *cluster = data;
    return field_at_least(cluster->redis[0]->port, "INFO replication", "connected_slaves:", 1);
}

static void run(struct fixture *fixture, bool uses_wait) {
    struct sentinels cluster;
    char url[128];

    start_cluster(fixture, &cluster);
    snprintf(url, sizeof url, "redis+sentinel://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d/mymaster",
             cluster.sentinel[0]->port, cluster.sentinel[1]->port, cluster.sentinel[2]->port);
    fixture_set_ttl(fixture, 20000);

    struct worker *a = fixture_worker(fixture, "A", url);
    struct worker *b = fixture_worker(fixture, "B", url);

    pause_replicas(fixture, &cluster, 1);
    if (uses_wait) {
        if (!fixture_has_pawl(fixture) && worker_try(fixture, a))
            fixture_fail(fixture, "WAIT succeeded although no replica was connected");
        server_kill(cluster.redis[1], SIGCONT);
        fixture_wait_until(fixture, has_replica, &cluster, 10000, "a replica to reconnect");
        fixture_log(fixture, "the first replica reconnects, while the second still lags");
    }

    worker_must_acquire(fixture, a, 5000);
    server_kill(cluster.redis[0], SIGKILL);
    if (uses_wait) server_kill(cluster.redis[1], SIGKILL);
    fixture_fault(fixture, "primary",
                  uses_wait ? "the primary and the only replica with A's lock crash"
                            : "the primary crashes before it replicates A's lock");

    for (int i = 1 + uses_wait; i < 3; i++)
        server_kill(cluster.redis[i], SIGCONT);
    fixture_fault_end(fixture, "replicas", "the surviving replicas resume");

    fixture_wait_until(fixture, has_failed_over, &cluster, 20000, "a replica to be promoted");
    fixture_fault_end(fixture, "primary",
                      "Sentinel has promoted a replica that does not have the lock");

    /* The new primary needs a replica for B's WAIT to succeed. */
    if (uses_wait) {
        server_restart(cluster.redis[1]);
        free(
            server_redis(cluster.redis[1]->port, "REPLICAOF 127.0.0.1 %d", cluster.redis[2]->port));
        fixture_log(fixture, "the crashed replica restarts empty and follows the new primary");
    }

    worker_must_acquire(fixture, b, 15000);
    worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

static void run_async(struct fixture *fixture) {
    run(fixture, false);
}

static void run_wait(struct fixture *fixture) {
    run(fixture, true);
}

const struct scenario scenario_redis_failover = {
    .name = "redis-failover",
    .title = "Sentinel promotes a replica that has not received the lock",
    .summary = "A acquires the lock on the primary, which crashes before it replicates the key. "
               "Sentinel promotes a replica. B finds no key there and also acquires the lock.",
    .assumption = "With Sentinel the lock is highly available.",
    .explanation =
        "Replication is asynchronous, so a failover can lose a grant without the holder noticing. "
        "The new primary still issues higher tokens, so a guard rejects A's write.",
    .service = "redis",
    .needs = "redis-server redis-sentinel",
    .naive = &naive_redis,
    .naive_breaks = true,
    .pawl_breaks = true,
    .run = run_async};

const struct scenario scenario_redis_failover_wait = {
    .name = "redis-failover-wait",
    .title = "a failover loses the lock even though a replica acknowledged it",
    .summary = "A treats the lock as held only after WAIT confirms that a replica has it. The "
               "primary and that replica then crash. Sentinel promotes the other replica, which "
               "does not have the lock.",
    .assumption = "With WAIT, or min-replicas-to-write, replication is synchronous.",
    .explanation = "These settings make a loss less likely, but Sentinel can still promote a "
                   "replica that does not have the key.",
    .service = "redis",
    .needs = "redis-server redis-sentinel",
    .naive = &naive_wait,
    .naive_breaks = true,
    .pawl_breaks = true,
    .run = run_wait};
