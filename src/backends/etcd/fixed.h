/* Fixed leases. etcd cannot change the TTL of a lease, so each extension moves the key to a new
 * one. That keeps the key's create revision, and with it the token and the queue position. An
 * extension has three requests:
 *
 * 1. Create a lease with the new TTL.
 * 2. Put the key with that lease, if its modification revision is still the one that the client
 *    knows.
 * 3. Revoke the key's previous lease, unless that is the client's shared one.
 *
 * A request that timed out can still arrive later. Without the condition, it could replace a newer
 * lease with a shorter one, or recreate a key that was released. If the client fails between two
 * steps, it only leaves a lease without keys, which expires. */
#ifndef PAWL_BACKENDS_ETCD_FIXED_H
#define PAWL_BACKENDS_ETCD_FIXED_H
#include "backends/etcd/conn.h"

/* The largest state of any call. */
struct etcd_fixed_task {
    struct etcd_task task; /* Must be first. */
    int64_t old_lease;
    int64_t new_lease;
    int64_t expected_revision;
};

extern const struct etcd_method etcd_lease_grant;

/* Implements lease_ops.renew for the lease of one grant. */
void etcd_fixed_replace_lease(struct backend_conn *conn, struct call *call);

/* These revoke the lease, unless it is NO_LEASE. The second then finishes the task with OP_OK. */
void etcd_revoke(struct etcd_task *task, int64_t lease, etcd_reply_fn *on_reply);
void etcd_revoke_and_finish(struct etcd_task *task, int64_t lease);
#endif
