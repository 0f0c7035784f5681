/* Leases. All keys of a client that have the same TTL share one lease. */
#ifndef PAWL_BACKENDS_ETCD_LEASE_H
#define PAWL_BACKENDS_ETCD_LEASE_H
#include "backends/etcd/conn.h"

/* A lease with a shorter TTL may expire during a leader election. */
#define RECOMMENDED_TTL_MS 5000

extern const struct lease_ops etcd_lease_ops;

/* Reads the remaining time of any lease, or -1 if it has expired. The resolution is one second. */
enum op_result etcd_lease_read_ttl(struct backend_conn *conn, int64_t id, struct deadline deadline,
                                   int64_t *ret_remaining_ms, pawl_error *error);
#endif
