/* The operation table of advisory locks. postgresql.h has an overview. */
#include "backends/postgresql/lease.h"
#include "backends/postgresql/postgresql.h"

/* The end of every transaction takes time proportional to the number of locks in its session.
 * Further locks therefore go to another session. */
#define MAX_LOCKS_PER_SESSION 1500

static void start(struct backend *backend, const struct client_info *client) {
    backend->ttl_ms = client->ttl_ms;

    /* The error for a label that does not fit is ignored here. Each acquire reports it, and the
     * other operations do not need the label. */
    pg_application_format(client->holder_info, backend->application, NULL);
}

static enum conn_status process(struct backend_conn *conn, const struct wait_set *ready,
                                pawl_error *error) {
    (void)ready;
    if (pg_wait_is_parked(conn)) return pg_pipeline_flush(conn, error);
    return pg_pipeline_process(conn, error);
}

static const struct conn_ops conn_ops = {
    .open = pg_open,
    .start = start,
    .close = pg_close,
    .connect = pg_connect,
    .check = pg_lock_ping,
    .disconnect = pg_disconnect,
    .flush = pg_pipeline_flush,
    .wait_set = pg_pipeline_wait_set,
    .process = process,
    .explain_timeout = pg_explain_timeout,
};

static int check_slots(struct backend *backend, const char *name, pawl_error *error) {
    (void)name;
    if (backend->key_mode != KEY_INT8 && backend->key_mode != KEY_INT4X2) return PAWL_OK;

    return error_set(
        error, PAWL_EUNSUPPORTED, NULL,
        "advisory-key=int8 and advisory-key=int4x2 have no slots; use a URL without advisory-key");
}

static const struct lock_ops lock_ops = {
    .acquire = pg_lock_acquire,
    .cancel = pg_wait_cancel,
    .release = pg_lock_release,
    .verify = pg_lock_verify,
    .scan = pg_lock_scan,
    .grant_fd = pg_grant_fd,
    .free_grant = pg_grant_free,
    .identify = pg_identify,
    .check_slots = check_slots,
};

static const struct session_ops session_ops = {.ping = pg_lock_ping};

static const struct admin_ops admin_ops = {
    .list = pg_admin_list,
    .break_lock = pg_admin_break_lock,
    .doctor = pg_doctor,
    .transport = pg_transport,
    .tokens = pg_admin_tokens,
    .init = pg_init,
    .init_script = pawl_sql,
    .update_period = pg_update_period,
    .fence = &pg_fence_ops,
};

static const struct backend_ops *variant(const struct url *url) {
    return pg_config_selects_leases(url) ? &pg_lease_backend : NULL;
}

const struct backend_ops postgresql_backend = {
    .caps = {.scheme = "postgresql",
             .lease_scope = LEASE_SCOPE_NONE,
             .shared = true,
             .fifo = true,
             .max_grants_per_conn = MAX_LOCKS_PER_SESSION},
    .call_state_size = sizeof(struct pg_call),
    .conn = &conn_ops,
    .lock = &lock_ops,
    .session = &session_ops,
    .admin = &admin_ops,
    .variant = variant,
};
