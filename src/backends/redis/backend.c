/* The operation table of the Redis backend, and the lifetime of clients and connections. */
#include "backends/redis/conn.h"
#include "module.h"
#include "os/random.h"
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static enum op_result redis_open(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    unsigned char id[RESP_CLIENT_ID_LEN / 2];
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    atomic_init(&backend->server_changed_fd, -1);
    random_bytes(id, sizeof id);
    hex_encode(id, sizeof id, backend->client_id);
    enum op_result result = resp_config_parse(url, &backend->config, error);
    if (result != OP_OK) {
        resp_config_free(&backend->config);
        free(backend);
        return result;
    }

    *ret = backend;
    return OP_OK;
}

static void redis_close(struct backend *backend, bool forked) {
    redis_notify_close(backend, forked);
    if (backend->server_changed_fd >= 0) close(backend->server_changed_fd);
    resp_config_free(&backend->config);
    free(backend);
}

static enum op_result redis_connect(struct backend *backend, struct deadline deadline,
                                    struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    conn->backend = backend;
    struct sentinel_watch watch = {.resp.fd = -1};
    char run_id[RESP_SERVER_ID_SIZE];
    enum op_result result = OP_FAILED;
    if (backend->config.master && !(conn->watch = malloc(sizeof *conn->watch)))
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    else
        result = redis_connect_primary(backend, NULL, deadline, &conn->resp, run_id, &watch, error);
    if (result != OP_OK) {
        free(conn->watch);
        free(conn);
        return result;
    }

    if (conn->watch) *conn->watch = watch;
    conn->counter_key_length =
        (size_t)snprintf(conn->counter_key, sizeof conn->counter_key, "%s%s:%s",
                         backend->config.prefix, IDENTITY_TAG, run_id);
    redis_notify_set_server(backend, run_id);
    *ret = conn;
    return OP_OK;
}

static void redis_disconnect(struct backend_conn *conn, bool forked) {
    resp_close(&conn->resp, forked);
    if (conn->watch) sentinel_close(conn->watch, forked);
    free(conn->watch);
    free(conn);
}

static int redis_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max) {
    if (grant || max < 1) return 0;

    ret[0] = conn->resp.fd;
    return 1;
}

/* A grant has no resources on the client. */
static void redis_free_grant(struct lock_grant *grant, bool forked) {
    (void)grant;
    (void)forked;
}

static const struct backend_ops redis_backend = {
    .caps = {.scheme = "redis",
             .lease_scope = LEASE_SCOPE_LOCK,
             .fifo = true,
             .notifications = true,
             .renew_batch = MAX_BATCH,
             .ttl_min_ms = 100,
             .ttl_max_ms = 24 * 3600 * 1000},
    .open = redis_open,
    .close = redis_close,
    .connect = redis_connect,
    .disconnect = redis_disconnect,
    .fds = redis_fds,
    .acquire = redis_acquire,
    .cancel = redis_cancel,
    .release = redis_release,
    .renew = redis_renew,
    .verify = redis_verify,
    .free_grant = redis_free_grant,
    .list = redis_list,
    .break_lock = redis_break,
    .doctor = redis_doctor,
    .tokens = redis_tokens,
    .notify_open = redis_notify_open,
    .notify_fd = redis_notify_fd,
    .notify_read = redis_notify_read,
    .notify_close = redis_notify_close,
};

MODULE_EXPORT_BACKEND(redis_backend);
