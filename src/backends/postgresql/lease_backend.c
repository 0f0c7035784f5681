/* The operation table of leases. Administration covers both kinds of lock, so each function here
 * only unwraps the adapter's connection. */
#include "backends/postgresql/errors.h"
#include "backends/postgresql/lease.h"
#include "backends/postgresql/postgresql.h"

#define TTL_MIN_MS 100

/* All processes of an application share a few connections: PostgreSQL and PgBouncer each admit 100
 * by default. Batches make up for the low limit. */
#define MAX_LOCK_CONNS 4

static enum op_result open_backend(const struct url *url, struct backend_caps *caps,
                                   struct backend **ret, pawl_error *error) {
    if (adapter_open(&pg_lease_ops, url, ret, error) != OP_OK) return OP_FAILED;

    caps->connect_timeout_ms = blocking_config_of(*ret)->backend->connect_timeout_ms;
    return OP_OK;
}

static struct backend_conn *unwrap(struct backend_conn *conn) {
    return blocking_session_of(conn)->conn;
}

static enum op_result list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                           void *data, struct deadline deadline, pawl_error *error) {
    return pg_admin_list(unwrap(conn), name, callback, data, deadline, error);
}

static enum op_result break_lock(struct backend_conn *conn, const struct lock_request *request,
                                 bool immediate, struct deadline deadline, struct break_result *ret,
                                 pawl_error *error) {
    return pg_admin_break_lock(unwrap(conn), request, immediate, deadline, ret, error);
}

static struct transport transport(struct backend_conn *conn, struct deadline deadline) {
    return pg_transport(unwrap(conn), deadline);
}

static enum op_result doctor(struct backend_conn *conn, doctor_report_fn *report, void *data,
                             struct deadline deadline, pawl_error *error) {
    return pg_doctor(unwrap(conn), report, data, deadline, error);
}

static enum op_result tokens(struct backend_conn *conn, bool advance, uint64_t to,
                             struct deadline deadline, struct token_info *ret, pawl_error *error) {
    return pg_admin_tokens(unwrap(conn), advance, to, deadline, ret, error);
}

static enum op_result init(struct backend *backend, uint64_t floor, struct deadline deadline,
                           pawl_error *error) {
    return pg_init(blocking_config_of(backend)->backend, floor, deadline, error);
}

static enum op_result update_period(struct backend_conn *conn, struct period_update *update,
                                    struct deadline deadline, pawl_error *error) {
    return pg_update_period(unwrap(conn), update, deadline, error);
}

static const struct conn_ops conn_ops = {.open = open_backend, ADAPTER_CONN_OPS};

static const struct admin_ops admin_ops = {
    .list = list,
    .break_lock = break_lock,
    .doctor = doctor,
    .transport = transport,
    .tokens = tokens,
    .init = init,
    .init_script = pawl_sql,
    .update_period = update_period,
};

const struct backend_ops pg_lease_backend = {
    .caps = {.scheme = "postgresql",
             .lease_scope = LEASE_SCOPE_LOCK,
             .shared = true,
             .renew_batch = RENEW_ALL_MAX,
             .lock_batch = LOCK_BATCH_MAX,
             .max_lock_conns = MAX_LOCK_CONNS,
             .max_calls_per_conn = 1,
             .ttl_min_ms = TTL_MIN_MS,
             .expired_message = LOST_EXPIRED_MESSAGE
             "; possible causes include a pause of this process, " STALLED_LEASE_CAUSES},
    .call_state_size = sizeof(void (*)(void)),
    .conn = &conn_ops,
    .lock = &adapter_lock_ops,
    .lease = &adapter_lease_ops,
    .admin = &admin_ops,
};
