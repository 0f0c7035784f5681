/* Runs a Redis Cluster with three primaries and three replicas, and changes its topology.
 *
 * `nodes` is always an array of REDIS_CLUSTER_NODES servers. Stop each one with server_stop. */
#ifndef PAWL_LAB_HARNESS_REDIS_CLUSTER_H
#define PAWL_LAB_HARNESS_REDIS_CLUSTER_H
#include "backends/redis/slot.h"
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"

enum { REDIS_CLUSTER_PRIMARIES = 3, REDIS_CLUSTER_NODES = 6 };

/* The first three nodes start as primaries. `options` is as for server_start_redis. With
 * `partitionable`, the cluster bus runs through proxies. Automatic failover is initially off, so
 * that a slow machine cannot cause one. */
void redis_cluster_start(struct server nodes[], const char *const options[], bool partitionable);

/* Sets the node timeout, and turns automatic failover on or off. */
void redis_cluster_configure_failover(struct server nodes[], int timeout_ms, bool automatic);

/* Returns whether all nodes agree on the topology and all replicas are connected. */
bool redis_cluster_is_healthy(struct server nodes[]);

/* Turns automatic failover off and waits until the cluster is healthy. Exits on failure. */
void redis_cluster_settle(struct server nodes[]);

/* Formats a URL. `prefix` may be NULL. With `proxies`, clients reach each node through its proxy.
 */
void redis_cluster_url(const struct server nodes[], struct proxy *const proxies[],
                       const char *prefix, char *ret, size_t size);

/* The nodes that store a key. */
struct redis_shard {
    int slot;
    struct server *primary;       /* NULL if unknown */
    struct server *replica;       /* NULL if unknown */
    struct server *other_primary; /* of another shard */
};

/* Asks `witness` where a key is. */
struct redis_shard redis_cluster_locate(struct server nodes[], const struct server *witness,
                                        const char *key);

struct hash_slots {
    uint8_t bits[CLUSTER_SLOTS / 8];
};

static inline void hash_slots_add(struct hash_slots *set, int slot) {
    set->bits[slot / 8] |= (uint8_t)(1 << slot % 8);
}

static inline bool hash_slots_contain(const struct hash_slots *set, int slot) {
    return set->bits[slot / 8] >> slot % 8 & 1;
}

/* Adds the slots that `primary` claims to serve. */
void redis_cluster_add_slots(struct server nodes[], const struct server *primary,
                             struct hash_slots *set);

/* These steps move a shard's slot to its other_primary, as redis-cli --cluster reshard does. They
 * return false if a node refuses. Finishing moves all remaining keys. */
bool redis_cluster_begin_migration(const struct redis_shard *shard);
bool redis_cluster_move_key(const struct redis_shard *shard, const char *key);
bool redis_cluster_finish_migration(struct server nodes[], const struct redis_shard *shard);

/* Cuts one node of a partitionable cluster off from the others. Clients can still reach it. */
void redis_cluster_isolate(struct server nodes[], const struct server *node, bool on);
#endif
