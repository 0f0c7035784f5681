/* The operation table of the etcd backend, and its open and close operations. */
#include "backends/etcd/etcd.h"
#include "module.h"
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static void close_backend(struct backend *backend, bool forked) {
    (void)forked;
    if (backend->watch_pipe_read >= 0) close(backend->watch_pipe_read);
    if (backend->watch_pipe_write >= 0) close(backend->watch_pipe_write);
    etcd_config_free(&backend->config);
    free(backend->cluster_ids);
    free(backend);
}

static enum op_result open_backend(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    int pipe_fds[2] = {-1, -1};

    if (!backend) return etcd_out_of_memory(error);
    enum op_result result = etcd_config_parse(url, &backend->config, error);
    if (result == OP_OK && pipe2(pipe_fds, O_CLOEXEC | O_NONBLOCK | O_DIRECT)) {
        error_errno(error, PAWL_EINTERNAL, NULL, "cannot create a pipe for watch requests");
        result = OP_FAILED;
    }

    backend->watch_pipe_read = pipe_fds[0];
    backend->watch_pipe_write = pipe_fds[1];
    if (result == OP_OK &&
        !(backend->cluster_ids = calloc(backend->config.n_hosts, sizeof *backend->cluster_ids))) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        result = OP_FAILED;
    }

    if (result == OP_OK)
        *ret = backend;
    else
        close_backend(backend, false);
    return result;
}

static void close_conn(struct backend_conn *conn, bool forked) {
    http2_close(conn->http, forked);
    free(conn);
}

static enum op_result open_conn(struct backend *backend, struct deadline deadline,
                                struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) return etcd_out_of_memory(error);
    enum op_result result = etcd_connect_any(backend, false, deadline, conn, error);
    if (result == OP_OK)
        *ret = conn;
    else
        free(conn);
    return result;
}

static int get_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max) {
    if (!conn || grant || max < 1) return 0;
    *ret = http2_fd(conn->http);
    return 1;
}

static void configure(struct backend *backend, int64_t ttl_ms, const char *holder_info) {
    (void)holder_info;
    backend->ttl_ms = ttl_ms;
}

static const struct backend_ops etcd_backend = {
    .caps = {.scheme = "etcd",
             .lease_scope = LEASE_SCOPE_SHARED,
             .fifo = true,
             .notifications = true,
             .renew_batch = 16,
             .ttl_min_ms = 1000,
             .ttl_max_ms = INT64_C(86400000)},
    .open = open_backend,
    .close = close_backend,
    .configure = configure,
    .connect = open_conn,
    .disconnect = close_conn,
    .fds = get_fds,
    .acquire = etcd_acquire,
    .cancel = etcd_cancel,
    .release = etcd_release,
    .renew = lease_renew,
    .verify = etcd_verify,
    .free_grant = etcd_free_grant,
    .create_lease = lease_ensure_created,
    .revoke_lease = lease_revoke,
    .free_lease = lease_free,
    .list = admin_list,
    .break_lock = admin_break,
    .doctor = doctor_run,
    .tokens = token_get_or_advance,
    .notify_open = notify_open,
    .notify_fd = notify_fd,
    .notify_read = notify_read,
    .notify_close = notify_close,
    .notify_watch = notify_watch,
};
MODULE_EXPORT_BACKEND(etcd_backend);
