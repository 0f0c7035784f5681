#include "lab/torture/cluster.h"
#include "lab/harness/command.h"
#include "os/clock.h"
#include <signal.h>
#include <stdlib.h>
#include <string.h>

enum { NODE_TIMEOUT_MS = 1000, MIGRATION_TIMEOUT_MS = 120000 };

/* Redis abandons CLUSTER FAILOVER after five seconds, and pauses writes for up to twice as long. */
enum { SWITCH_TIMEOUT_MS = 10000 };

static bool is_primary(const struct server *node) {
    char *role = server_redis(node->port, "ROLE");
    bool primary = role && strstr(role, "master") == role;
    free(role);
    return primary;
}

static long long highest_config_epoch(const struct server nodes[]) {
    static const char field[] = "cluster_my_epoch:";
    long long highest = 0;
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++) {
        char *info = server_redis(nodes[i].port, "CLUSTER INFO");
        const char *line = info ? strstr(info, field) : NULL;
        long long epoch = line ? atoll(line + strlen(field)) : 0;
        if (epoch > highest) highest = epoch;
        free(info);
    }
    return highest;
}

void cluster_count_failovers(struct cluster_faults *cluster) {
    unsigned primaries = 0;
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        if (is_primary(&cluster->nodes[i])) primaries |= 1u << i;

    unsigned promoted = cluster->primaries ? primaries & ~cluster->primaries : 0;
    cluster->failovers += __builtin_popcount(promoted);
    cluster->primaries = primaries;

    /* While automatic failover is on, a slow machine can cause one in any shard. */
    for (int i = 0; i < REDIS_CLUSTER_NODES && cluster->latest; i++)
        if (promoted & 1u << i)
            redis_cluster_add_slots(cluster->nodes, &cluster->nodes[i],
                                    &cluster->latest->hash_slots);

    /* Two failovers can restore the roles, but each raises the epoch. So does a migration. */
    long long epoch = highest_config_epoch(cluster->nodes);
    if (cluster->latest && cluster->latest->kind != FAULT_MIGRATE)
        cluster->latest->caused_failover = epoch > cluster->epoch;
    cluster->epoch = epoch;
}

/* The cluster looks healthy while a replica waits to start its election. */
static bool is_switch_pending(const struct cluster_faults *cluster) {
    return clock_now_ns() < cluster->switch_deadline_ns && !is_primary(cluster->shard.replica);
}

/* Returns false if the previous fault can still change the topology. A failover during a migration
 * would leave the importing node without an owner for the slot, and therefore down for good. */
static bool prepare_for_fault(struct cluster_faults *cluster, enum fault_kind kind) {
    if (cluster->active || is_switch_pending(cluster)) return false;

    cluster->switch_deadline_ns = 0;
    if (!redis_cluster_is_healthy(cluster->nodes)) return false;

    /* A slow machine must not turn a planned change into a failover that excuses overlaps. */
    bool planned = kind == FAULT_MIGRATE || kind == FAULT_SWITCH;
    redis_cluster_configure_failover(cluster->nodes,
                                     planned ? 5 * NODE_TIMEOUT_MS : NODE_TIMEOUT_MS, !planned);

    /* A replica may have won an election just before automatic failover was turned off. */
    return !planned || redis_cluster_is_healthy(cluster->nodes);
}

bool cluster_fault_begin(struct cluster_faults *cluster, struct fault *fault) {
    struct redis_shard *shard = &cluster->shard;
    if (!prepare_for_fault(cluster, fault->kind)) return false;

    char key[64];
    snprintf(key, sizeof key, "%slock%d", cluster->prefix, fault->index + 1);
    *shard = redis_cluster_locate(cluster->nodes, cluster->nodes, key);
    if (!shard->replica) return false;

    cluster_count_failovers(cluster);
    cluster->active = true;
    cluster->latest = fault;
    redis_cluster_add_slots(cluster->nodes, shard->primary, &fault->hash_slots);

    if (fault->kind == FAULT_MIGRATE && redis_cluster_begin_migration(shard))
        redis_cluster_move_key(shard, key);
    if (fault->kind == FAULT_SWITCH) free(server_redis(shard->replica->port, "CLUSTER FAILOVER"));
    if (fault->kind == FAULT_CRASH) server_kill(shard->primary, SIGKILL);
    if (fault->kind == FAULT_HANG) server_kill(shard->primary, SIGSTOP);
    if (fault->kind == FAULT_ISOLATE) redis_cluster_isolate(cluster->nodes, shard->primary, true);
    return true;
}

static bool try_to_finish_migration(void *data) {
    struct cluster_faults *cluster = data;
    if (redis_cluster_finish_migration(cluster->nodes, &cluster->shard)) return true;

    redis_cluster_begin_migration(&cluster->shard); /* The first attempt may have timed out. */
    return false;
}

/* A run must not continue on a broken cluster, where it would blame pawl for the failures. */
static void finish_migration(struct cluster_faults *cluster) {
    if (!poll_until(try_to_finish_migration, cluster, MIGRATION_TIMEOUT_MS))
        exit(lab_error("the Redis Cluster did not finish migrating slot %d", cluster->shard.slot));
    cluster->migrations++;
}

void cluster_fault_end(struct cluster_faults *cluster, enum fault_kind kind) {
    struct server *primary = cluster->shard.primary;
    if (kind == FAULT_MIGRATE) finish_migration(cluster);
    if (kind == FAULT_SWITCH)
        cluster->switch_deadline_ns = clock_after_ms(clock_now_ns(), SWITCH_TIMEOUT_MS);
    if (kind == FAULT_CRASH) server_spawn(primary);
    if (kind == FAULT_HANG) server_kill(primary, SIGCONT);
    if (kind == FAULT_ISOLATE) redis_cluster_isolate(cluster->nodes, primary, false);
    cluster->active = false;
}
