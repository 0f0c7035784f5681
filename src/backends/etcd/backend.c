/* The operation tables of the etcd backend. */
#include "backends/etcd/admin.h"
#include "backends/etcd/batch.h"
#include "backends/etcd/cluster.h"
#include "backends/etcd/doctor.h"
#include "backends/etcd/fixed.h"
#include "backends/etcd/identity.h"
#include "backends/etcd/lease.h"
#include "backends/etcd/lock.h"
#include "backends/etcd/token.h"

static void start(struct backend *backend, const struct client_info *client) {
    backend->ttl_ms = client->ttl_ms;
}

static struct transport describe_transport(struct backend_conn *conn, struct deadline deadline) {
    const struct etcd_config *config = &conn->backend->config;
    if (config->tls) return tls_options_transport(&config->tls_options);
    return tls_plain_transport(config->hosts, config->n_hosts,
                               "enable TLS on the members, and write etcds://", deadline);
}

static const struct conn_ops conn_ops = {
    .open = etcd_open,
    .start = start,
    .close = etcd_close,
    .connect = etcd_connect,
    .subscribe = etcd_subscribe,
    .check = etcd_check_conn,
    .disconnect = etcd_disconnect,
    .flush = etcd_batch_flush,
    .wait_set = etcd_wait_set,
    .process = etcd_process,
    .explain_timeout = etcd_explain_timeout,
};

static const struct admin_ops admin_ops = {
    .list = etcd_list,
    .break_lock = etcd_break,
    .doctor = etcd_doctor,
    .transport = describe_transport,
    .tokens = etcd_token_get_or_advance,
    .update_period = etcd_update_period,
};

const struct backend_ops etcd_backend = {
    .caps = {.scheme = "etcd",
             .lease_scope = LEASE_SCOPE_SHARED,
             .shared = true,
             .fifo = true,
             .renew_batch = 1,
             .max_calls_per_conn = 64, /* A few hundred requests saturate a member. */
             .ttl_min_ms = 1000},
    .call_state_size = sizeof(struct etcd_fixed_task),
    .conn = &conn_ops,
    .lock = &etcd_lock_ops,
    .lease = &etcd_lease_ops,
    .admin = &admin_ops,
};
