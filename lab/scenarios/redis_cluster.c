#include "lab/harness/redis_cluster.h"
#include "lab/scenarios/fixture.h"
#include <stdio.h>

struct cluster {
    struct server *nodes;
    char key[80]; /* the lock's key */
    struct redis_shard shard;
};

static void start_cluster(struct fixture *fixture, struct cluster *ret) {
    ret->nodes = fixture_server(fixture);
    for (int i = 1; i < REDIS_CLUSTER_NODES; i++)
        fixture_server(fixture);

    redis_cluster_start(ret->nodes, NULL, true);
    snprintf(ret->key, sizeof ret->key, "%s%s", fixture_has_pawl(fixture) ? "{pawl}:" : "",
             FIXTURE_LOCK);
    ret->shard = redis_cluster_locate(ret->nodes, ret->nodes, ret->key);
    fixture_set_ttl(fixture, 120000);
}

static bool has_failed_over(void *data) {
    const struct cluster *cluster = data;
    const struct server *replica = cluster->shard.replica;
    return redis_cluster_locate(cluster->nodes, replica, cluster->key).primary == replica;
}

static void run_partition(struct fixture *fixture) {
    struct cluster cluster;
    start_cluster(fixture, &cluster);
    struct worker *a = fixture_worker(fixture, "A", cluster.shard.primary->url);
    struct worker *b = fixture_worker(fixture, "B", cluster.shard.replica->url);

    redis_cluster_isolate(cluster.nodes, cluster.shard.primary, true);
    fixture_fault(fixture, "primary", "the lock's primary is cut off from the other nodes");
    worker_must_acquire(fixture, a, 15000);

    redis_cluster_configure_failover(cluster.nodes, 1000, true);
    fixture_wait_until(fixture, has_failed_over, &cluster, 60000, "the replica to be promoted");
    fixture_log(fixture, "the majority promotes a replica that does not have the lock");

    worker_must_acquire(fixture, b, 15000);
    worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

static void run_reshard(struct fixture *fixture) {
    struct cluster cluster;
    start_cluster(fixture, &cluster);
    struct worker *a = fixture_worker(fixture, "A", cluster.shard.primary->url);
    struct worker *b = fixture_worker(fixture, "B", cluster.shard.other_primary->url);

    worker_must_acquire(fixture, a, 15000);
    fixture_fault(fixture, "slot", "the lock's slot starts to move to another primary");
    if (!redis_cluster_begin_migration(&cluster.shard) ||
        !redis_cluster_move_key(&cluster.shard, cluster.key))
        fixture_fail(fixture, "cannot start the migration");
    worker_write(fixture, a);

    if (!redis_cluster_finish_migration(cluster.nodes, &cluster.shard))
        fixture_fail(fixture, "cannot finish the migration");
    fixture_fault_end(fixture, "slot", "the slot has moved");
    if (worker_try(fixture, b)) worker_write(fixture, b);
    worker_write(fixture, a);

    worker_release(fixture, a);
    if (worker_acquire(fixture, b, 2000))
        worker_write(fixture, b);
    else
        fixture_violation(fixture, "the lock is still held after A has released it");
}

const struct scenario scenario_cluster_partition = {
    .name = "cluster-partition",
    .title = "an isolated Redis Cluster primary grants a lock before it is replaced",
    .summary = "A primary is cut off from the other nodes, but A can still reach it and acquires "
               "the lock. The majority promotes its replica, where B also acquires the lock.",
    .assumption = "A Redis Cluster needs a majority, so only one side of a partition grants locks.",
    .explanation = "The majority only decides failovers. An isolated primary accepts writes until "
                   "cluster-node-timeout has passed, and they are then lost. The new primary "
                   "issues higher tokens, so a guard rejects A's write.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_redis,
    .naive_breaks = true,
    .pawl_breaks = true,
    .run = run_partition};

const struct scenario scenario_cluster_reshard = {
    .name = "cluster-reshard",
    .title = "a held lock moves to another Redis Cluster node",
    .summary = "A holds the lock while its slot is migrated. A then releases it on the old node, "
               "which replies MOVED. The lock stays held until its TTL expires.",
    .assumption = "A lock is a single key, so a client for a single server is enough.",
    .explanation = "Resharding can move any key at any time. pawl follows the redirection, and the "
                   "token counter moves with the lock because it is in the same slot.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_redis,
    .naive_description = "SET NX PX and compare-and-delete, without following redirections",
    .naive_breaks = true,
    .run = run_reshard};
