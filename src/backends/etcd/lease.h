/* Leases. All keys of a client that have the same TTL share one lease, so one keepalive renews any
 * number of locks and queue positions. When the lease expires, etcd deletes all of them together.
 *
 * A keepalive shows that the lease exists, but not that a key does. A renewal therefore also asks
 * for the names of the lease's keys (core/lease.h). The leader answers from memory, in one reply
 * and without a write, whereas reading each key would cost as much as acquiring it. The list can
 * lag, and has no revisions, so only reading a key proves that a lock is lost (lock.c).
 *
 * A lock that needs an expiry of its own moves to another lease (fixed.h). */
#ifndef PAWL_BACKENDS_ETCD_LEASE_H
#define PAWL_BACKENDS_ETCD_LEASE_H
#include "backends/etcd/conn.h"

/* A lease with a shorter TTL may expire during a leader election. */
#define RECOMMENDED_TTL_MS 5000

extern const struct lease_ops etcd_lease_ops;

/* The reply has the TTL 0 if the lease does not exist. */
extern const struct etcd_method etcd_lease_keep_alive;

/* The state of any client's lease. The resolution is one second. */
struct etcd_lease_ttl {
    int64_t id;
    int64_t remaining_ms; /* -1 if unknown */
    int64_t overdue_ms;   /* how long ago the lease expired, if etcd has not revoked it */
};

/* Fills the etcd_lease_ttl in task->item. See etcd_for_each. */
void etcd_lease_read_ttl(struct etcd_task *task);
#endif
