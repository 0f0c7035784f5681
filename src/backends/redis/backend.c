/* The operation table of the Redis backend, and the lifetime of a client. */
#include "backends/redis/request.h"
#include "os/random.h"
#include <stdlib.h>
#include <unistd.h>

static enum op_result redis_open(const struct url *url, struct backend_caps *caps,
                                 struct backend **ret, pawl_error *error) {
    (void)caps;
    struct backend *backend = calloc(1, sizeof *backend);
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    atomic_init(&backend->server_changed_fd, -1);
    enum op_result result = resp_config_parse(url, &backend->config, error);
    if (result != OP_OK) {
        resp_config_free(&backend->config);
        free(backend);
        return result;
    }

    *ret = backend;
    return OP_OK;
}

static void redis_start(struct backend *backend, const struct client_info *client) {
    (void)client;
    unsigned char id[RESP_CLIENT_ID_LEN / 2];
    random_bytes(id, sizeof id);
    hex_encode(id, sizeof id, backend->client_id);
}

static void redis_close(struct backend *backend, bool forked) {
    redis_notify_close(backend, forked);
    if (backend->server_changed_fd >= 0) close(backend->server_changed_fd);
    resp_config_free(&backend->config);
    free(backend);
}

static enum op_result connect_and_record(struct backend *backend, struct deadline deadline,
                                         struct backend_conn **ret, pawl_error *error) {
    enum op_result result = redis_connect(backend, deadline, ret, error);
    if (result == OP_OK) redis_notify_set_server(backend, (*ret)->node->link.handshake.run_id);
    return result;
}

const struct conn_ops redis_conn_ops = {
    .open = redis_open,
    .start = redis_start,
    .close = redis_close,
    .connect = connect_and_record,
    .disconnect = redis_disconnect,
    .flush = redis_flush,
    .wait_set = redis_wait_set,
    .process = redis_process,
    .explain_timeout = redis_explain_timeout,
};

static const struct lock_ops lock_ops = {
    .acquire = redis_acquire,
    .cancel = redis_cancel,
    .release = redis_release,
    .verify = redis_verify,
};

static const struct lease_ops lease_ops = {
    .renew = redis_renew,
};

static const struct notify_ops notify_ops = {
    .open = redis_notify_open,
    .fd = redis_notify_fd,
    .read = redis_notify_read,
    .close = redis_notify_close,
};

static const struct admin_ops admin_ops = {
    .list = redis_list,
    .break_lock = redis_break,
    .doctor = redis_doctor,
    .tokens = redis_tokens,
};

const struct backend_ops redis_backend = {
    .caps = {.scheme = "redis",
             .lease_scope = LEASE_SCOPE_LOCK,
             .fifo = true,
             .renew_batch = MAX_BATCH,
             .ttl_min_ms = 100,
             .ttl_max_ms = 24 * 3600 * 1000},
    .call_state_size = sizeof(struct acquire_state),
    .conn = &redis_conn_ops,
    .lock = &lock_ops,
    .lease = &lease_ops,
    .notify = &notify_ops,
    .admin = &admin_ops,
};
