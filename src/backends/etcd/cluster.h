/* Tracks the health of the endpoints and the latency of the cluster. All functions except open and
 * close are thread-safe.
 *
 * A request to a paused member, or one that a member forwarded to a failed leader, stays silent for
 * too long. The client therefore gives it up after a timeout, and new connections prefer another
 * endpoint. A fixed timeout would not work. A short one gives up every request of a cluster that is
 * only slow, and the retries add to its load. A long one uses up the lease. So the timeout is twice
 * the recent peak latency, and at least a second. A request that was given up counts as a sample,
 * so the timeout doubles until the replies of a slow cluster arrive in time. */
#ifndef PAWL_BACKENDS_ETCD_CLUSTER_H
#define PAWL_BACKENDS_ETCD_CLUSTER_H
#include "backends/etcd/etcd.h"

enum op_result etcd_open(const struct url *url, struct backend_caps *caps, struct backend **ret,
                         pawl_error *error);
void etcd_close(struct backend *backend, bool forked);

/* Returns the endpoint that a new connection should try first. */
size_t etcd_choose_endpoint(struct backend *backend);

/* Makes new connections try another endpoint before this one, and then another of its
 * addresses. `address` is 0 if it is unknown. */
void etcd_skip_endpoint(struct backend *backend, size_t endpoint, uint64_t address);

/* Records how long a request took, or how long it waited without a reply. */
void etcd_record_latency(struct backend *backend, int64_t sent_ns, int64_t now_ns);

/* Returns how long to wait for one endpoint before trying another. */
int64_t etcd_failover_timeout_ns(struct backend *backend, int64_t now_ns);
#endif
