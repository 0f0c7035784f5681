/* Detects a URL whose endpoints belong to different clusters, which could both grant a lock.
 *
 * A restore can change the cluster ID, but it does so on every endpoint. So a connection that finds
 * a different ID is replaced, and the next connect queries the other endpoints again. */
#ifndef PAWL_BACKENDS_ETCD_IDENTITY_H
#define PAWL_BACKENDS_ETCD_IDENTITY_H
#include "backends/etcd/conn.h"
#include "backends/etcd/etcd.pb-c.h"

/* Implements conn_ops.connect. */
enum op_result etcd_connect(struct backend *backend, struct deadline deadline,
                            struct backend_conn **ret, pawl_error *error);

/* Records the ID that the endpoint reported. Fails if another endpoint reported a different one. */
enum op_result etcd_check_cluster_id(struct backend_conn *conn, uint64_t cluster,
                                     pawl_error *error);

/* Reads the header of a linearizable read, which needs only the permissions for locking. */
enum op_result etcd_read_header(struct backend_conn *conn, struct deadline deadline,
                                Pb__Header *ret, pawl_error *error);

/* Reads the endpoint's cluster ID and checks it. */
enum op_result etcd_check_cluster(struct backend_conn *conn, struct deadline deadline,
                                  pawl_error *error);
#endif
