/* Faults that change the topology of a Redis Cluster. Each one hits the primary of a lock in use.
 */
#ifndef PAWL_LAB_TORTURE_CLUSTER_H
#define PAWL_LAB_TORTURE_CLUSTER_H
#include "lab/harness/redis_cluster.h"
#include "lab/torture/torture.h"

struct cluster_faults {
    struct server *nodes;
    const char *prefix;
    bool active;
    struct fault *latest;
    int64_t switch_deadline_ns; /* when the latest planned failover is abandoned, or 0 */
    struct redis_shard shard;   /* the target of the latest fault */
    unsigned primaries;         /* a bit mask of the nodes at the latest count, or 0 */
    long long epoch;            /* the highest configuration epoch at that count */
    int migrations;             /* completed */
    int failovers;              /* observed */
};

/* Returns false, and does nothing, unless the cluster has recovered from the previous fault. */
bool cluster_fault_begin(struct cluster_faults *cluster, struct fault *fault);
void cluster_fault_end(struct cluster_faults *cluster, enum fault_kind kind);

/* Adds the promotions since the previous count to `failovers`. */
void cluster_count_failovers(struct cluster_faults *cluster);
#endif
