#include "lab/torture/cluster.h"
#include <signal.h>
#include <stdlib.h>
#include <string.h>

enum { NODE_TIMEOUT_MS = 1000 };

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
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++) {
        char *role = server_redis(cluster->nodes[i].port, "ROLE");
        if (role && strstr(role, "master") == role) primaries |= 1u << i;
        free(role);
    }

    unsigned promoted = cluster->primaries ? primaries & ~cluster->primaries : 0;
    cluster->failovers += __builtin_popcount(promoted);
    cluster->primaries = primaries;

    /* Two failovers can restore the roles, but each raises the epoch. So does a migration. */
    long long epoch = highest_config_epoch(cluster->nodes);
    if (cluster->latest && cluster->latest->kind != FAULT_MIGRATE)
        cluster->latest->caused_failover = epoch > cluster->epoch;
    cluster->epoch = epoch;
}

bool cluster_fault_begin(struct cluster_faults *cluster, struct fault *fault) {
    struct redis_shard *shard = &cluster->shard;
    if (cluster->active || !redis_cluster_is_healthy(cluster->nodes)) return false;

    char key[64];
    snprintf(key, sizeof key, "%slock%d", cluster->prefix, fault->index + 1);
    *shard = redis_cluster_locate(cluster->nodes, cluster->nodes, key);
    if (!shard->replica) return false;

    /* A slow machine must not turn a planned change into a failover that excuses overlaps. */
    bool planned = fault->kind == FAULT_MIGRATE || fault->kind == FAULT_SWITCH;
    redis_cluster_configure_failover(cluster->nodes,
                                     planned ? 5 * NODE_TIMEOUT_MS : NODE_TIMEOUT_MS, !planned);
    cluster_count_failovers(cluster);
    cluster->active = true;
    cluster->latest = fault;

    if (fault->kind == FAULT_MIGRATE && redis_cluster_begin_migration(shard))
        redis_cluster_move_key(shard, key);
    if (fault->kind == FAULT_SWITCH) free(server_redis(shard->replica->port, "CLUSTER FAILOVER"));
    if (fault->kind == FAULT_CRASH) server_kill(shard->primary, SIGKILL);
    if (fault->kind == FAULT_HANG) server_kill(shard->primary, SIGSTOP);
    if (fault->kind == FAULT_ISOLATE) redis_cluster_isolate(cluster->nodes, shard->primary, true);
    return true;
}

static bool finish_migration(void *data) {
    struct cluster_faults *cluster = data;
    return redis_cluster_finish_migration(cluster->nodes, &cluster->shard);
}

void cluster_fault_end(struct cluster_faults *cluster, enum fault_kind kind) {
    struct server *primary = cluster->shard.primary;
    if (kind == FAULT_MIGRATE) cluster->migrations += poll_until(finish_migration, cluster, 30000);
    if (kind == FAULT_CRASH) server_spawn(primary);
    if (kind == FAULT_HANG) server_kill(primary, SIGCONT);
    if (kind == FAULT_ISOLATE) redis_cluster_isolate(cluster->nodes, primary, false);
    cluster->active = false;
}
