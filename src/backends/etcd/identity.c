#include "backends/etcd/identity.h"
#include "backends/etcd/cluster.h"
#include "backends/etcd/txn.h"
#include "os/clock.h"
#include <inttypes.h>

enum op_result etcd_read_header(struct backend_conn *conn, struct deadline deadline,
                                Pb__Header *ret, pawl_error *error) {
    char key[INTERNAL_KEY_SIZE];
    etcd_token_key(&conn->backend->config, key);

    struct txn txn;
    txn_init(&txn);
    txn_get(&txn, TXN_THEN, key);

    AUTO_TXN response = NULL;
    if (txn_execute(conn, &txn, deadline, &response, error) != OP_OK) return OP_FAILED;
    *ret = *response->header;
    return OP_OK;
}

static bool refresh_cluster_id(struct backend *backend, size_t i, struct deadline deadline) {
    struct backend_conn *conn;
    if (etcd_connect_member(backend, i, false, deadline, &conn, NULL) != OP_OK) return false;

    Pb__Header header;
    bool replied = etcd_read_header(conn, deadline, &header, NULL) == OP_OK;
    if (replied) atomic_store(&backend->endpoints[i].cluster_id, header.cluster_id);
    etcd_disconnect(conn, CLOSE_NORMAL);
    return replied;
}

/* Queries the endpoints whose IDs differ from this one's. Returns true if a difference remains. */
static bool confirm_other_clusters(struct backend_conn *conn, struct deadline deadline) {
    struct backend *backend = conn->backend;
    uint64_t cluster = atomic_load(&backend->endpoints[conn->endpoint].cluster_id);

    /* The connection may be needed for a renewal, which does not depend on the result. These
     * queries therefore get at most half of the remaining time. */
    int64_t now = clock_now_ns();
    deadline.at_ns =
        now + min_i64((deadline.at_ns - now) / 2, 2 * etcd_failover_timeout_ns(backend, now));

    for (size_t i = 0; cluster && i < backend->config.n_hosts; i++) {
        atomic_ullong *other = &backend->endpoints[i].cluster_id;
        if (atomic_load(other) == 0 || atomic_load(other) == cluster) continue;
        if (!refresh_cluster_id(backend, i, deadline)) return false;
        if (atomic_load(other) != cluster) return true;
    }
    return false;
}

enum op_result etcd_connect(struct backend *backend, struct deadline deadline,
                            struct backend_conn **ret, pawl_error *error) {
    enum op_result result = etcd_connect_any(backend, false, deadline, ret, error);
    if (result == OP_OK) (*ret)->clusters_confirmed = confirm_other_clusters(*ret, deadline);
    return result;
}

enum op_result etcd_check_cluster_id(struct backend_conn *conn, uint64_t cluster,
                                     pawl_error *error) {
    struct backend *backend = conn->backend;
    const char *node = http2_node(conn->http);
    atomic_store(&backend->endpoints[conn->endpoint].cluster_id, cluster);

    for (size_t i = 0; i < backend->config.n_hosts; i++) {
        const struct url_host *host = &backend->config.hosts[i];
        uint64_t other = atomic_load(&backend->endpoints[i].cluster_id);
        if (other == 0 || other == cluster) continue;

        if (conn->clusters_confirmed)
            error_set(error, PAWL_EUNSAFE, node,
                      "the URL names two clusters, whose locks do not exclude each other: %" PRIx64
                      " at %s, %" PRIx64 " at %s:%d; list the members of only one cluster",
                      cluster, node, other, host->host, host->port);
        else
            error_set(error, PAWL_EUNREACHABLE, node,
                      "cannot use %s (cluster %" PRIx64
                      "): %s:%d belonged to another cluster (%" PRIx64
                      ") and has not replied since; start it or remove it from the URL",
                      node, cluster, host->host, host->port, other);
        conn->draining = true;
        return OP_FAILED;
    }

    return OP_OK;
}

enum op_result etcd_check_cluster(struct backend_conn *conn, struct deadline deadline,
                                  pawl_error *error) {
    if (conn->backend->config.n_hosts < 2) return OP_OK;

    Pb__Header header;
    enum op_result result = etcd_read_header(conn, deadline, &header, error);
    return result == OP_OK ? etcd_check_cluster_id(conn, header.cluster_id, error) : result;
}
