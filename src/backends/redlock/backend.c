/* URL parsing and the operation table of the Redlock backend. */
#include "backends/redlock/acquire.h"
#include "backends/redlock/admin.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/doctor.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/fanout.h"
#include "backends/redlock/notify.h"
#include "backends/redlock/release.h"
#include "backends/redlock/renew.h"
#include "backends/redlock/scan.h"
#include "backends/redlock/tokens.h"
#include "base/duration.h"
#include "module.h"
#include "os/random.h"
#include <stdlib.h>
#include <string.h>

#define NODES_MIN 3
#define URL_TIMEOUT_MAX_MS 10000

static bool parse_int(const char *text, int min, int max, int *ret) {
    char *end;
    long value = strtol(text, &end, 10);
    if (!*text || *end || value < min || value > max) return false;

    *ret = (int)value;
    return true;
}

static enum op_result reject_url(const struct url *url, int code, const char *reason,
                                 pawl_error *error) {
    error_set(error, code, NULL, "cannot use URL %s: %s", url->redacted, reason);
    return OP_FAILED;
}

static bool has_duplicate_host(const struct resp_config *config) {
    const struct url_host *hosts = config->hosts;

    for (size_t i = 0; i < config->n_hosts; i++)
        for (size_t j = 0; j < i; j++)
            if (hosts[i].port == hosts[j].port && strcmp(hosts[i].host, hosts[j].host) == 0)
                return true;
    return false;
}

static enum op_result parse_url(const struct url *url, struct backend *backend, pawl_error *error) {
    const char *quorum = url_param(url, "quorum");
    const char *timeout = url_param(url, "instance-timeout");
    const char *durable = url_param(url, "durable");
    int64_t timeout_ms = 0;

    if (timeout && (!duration_parse(timeout, 1, &timeout_ms) || timeout_ms < 1 ||
                    timeout_ms > URL_TIMEOUT_MAX_MS))
        return reject_url(url, PAWL_EINVALID, "instance-timeout must be from 1ms to 10s", error);
    if (durable && strcmp(durable, "on") != 0 && strcmp(durable, "off") != 0)
        return reject_url(url, PAWL_EINVALID, "durable must be on or off", error);
    if (resp_config_parse(url, &backend->config, error) != OP_OK) return OP_FAILED;

    backend->timeout_ms = timeout_ms;
    backend->connect_timeout_ms = url->connect_timeout_ms;
    backend->durable = durable && strcmp(durable, "on") == 0;
    backend->node_count = (int)backend->config.n_hosts;
    backend->quorum = backend->node_count / 2 + 1;

    if (backend->config.n_hosts > NODES_MAX)
        return reject_url(url, PAWL_EUNSUPPORTED, "Redlock supports at most 15 instances", error);
    if (backend->node_count < NODES_MIN)
        return reject_url(url, PAWL_EUNSAFE,
                          "Redlock needs at least three independent instances to tolerate a "
                          "failure; use redis:// for a single server",
                          error);
    if (backend->node_count % 2 == 0 && !quorum)
        return reject_url(url, PAWL_EUNSAFE,
                          "an even number of instances adds no fault tolerance; list an odd "
                          "number, or set quorum=",
                          error);
    if (quorum && !parse_int(quorum, backend->quorum, backend->node_count, &backend->quorum))
        return reject_url(url, PAWL_EUNSAFE,
                          "quorum must be more than half of the instances and at most all of them",
                          error);
    if (has_duplicate_host(&backend->config))
        return reject_url(url, PAWL_EUNSAFE, "an instance is named twice", error);
    return OP_OK;
}

static void redlock_close(struct backend *backend, bool forked) {
    (void)forked;
    resp_config_free(&backend->config);
    free(backend);
}

static enum op_result redlock_open(const struct url *url, struct backend_caps *caps,
                                   struct backend **ret, pawl_error *error) {
    (void)caps;
    struct backend *backend = calloc(1, sizeof *backend);
    if (!backend) return redlock_out_of_memory(error);

    if (parse_url(url, backend, error) != OP_OK) {
        redlock_close(backend, false);
        return OP_FAILED;
    }

    keys_init(backend);
    *ret = backend;
    return OP_OK;
}

static void redlock_start(struct backend *backend, const struct client_info *client) {
    unsigned char client_id[RESP_CLIENT_ID_LEN / 2];
    random_bytes(client_id, sizeof client_id);
    hex_encode(client_id, sizeof client_id, backend->client_id);

    backend->ttl_ms = client->ttl_ms;
    backend->holder_info = client->holder_info;
}

struct check {
    struct fanout fanout;
    struct call *call;
};

/* An error counts as a reply, because the ACL need not allow PING. */
static void finish_check(void *data) {
    struct check *check = data;
    bool has_quorum = node_set_count(check->fanout.replied) >= check->fanout.required_replies;
    if (!has_quorum) redlock_explain_failure(&check->fanout, &check->call->error);
    fanout_complete_call(check->call, has_quorum ? OP_OK : OP_FAILED);
    fanout_destroy(&check->fanout);
    free(check);
}

static void redlock_check(struct backend_conn *conn, struct call *call) {
    static const struct fanout_handlers handlers = {.end = finish_check};
    struct check *check = malloc(sizeof *check);
    if (!check) {
        call_complete(call, redlock_out_of_memory(&call->error));
        return;
    }

    struct fanout_request request;
    fanout_request_init(&request, NULL, 0);
    resp_arg_string(&request.args, "PING");
    check->call = call;
    fanout_init_call(&check->fanout, conn, call, "connect", &(struct lock_request){.name = ""},
                     check);
    fanout_start(&check->fanout, &request, redlock_all_nodes(conn), conn->backend->quorum,
                 &handlers);
}

static struct transport describe_transport(struct backend_conn *conn, struct deadline deadline) {
    const struct resp_config *config = &conn->backend->config;
    if (config->tls) return tls_options_transport(&config->tls_options);
    return tls_plain_transport(config->hosts, config->n_hosts,
                               "enable TLS on the instances, and write redlocks://", deadline);
}

static const struct conn_ops conn_ops = {
    .open = redlock_open,
    .start = redlock_start,
    .close = redlock_close,
    .connect = redlock_connect,
    .subscribe = redlock_subscribe,
    .check = redlock_check,
    .disconnect = redlock_disconnect,
    .flush = redlock_flush,
    .wait_set = redlock_wait_set,
    .process = redlock_process,
    .explain_timeout = redlock_explain_timeout,
};

static const struct lock_ops lock_ops = {
    .acquire = redlock_acquire,
    .cancel = redlock_cancel,
    .release = redlock_release,
    .verify = redlock_verify,
    .check_name = resp_check_name,
    .scan = redlock_scan,
    .free_grant = redlock_free_grant,
    .free_request = redlock_free_request,
};

static const struct lease_ops lease_ops = {
    .renew = redlock_renew,
};

static const struct admin_ops admin_ops = {
    .list = redlock_list,
    .doctor = redlock_doctor,
    .transport = describe_transport,
    .tokens = redlock_tokens,
    .init = redlock_init,
};

const struct backend_ops redlock_backend = {
    .caps = {.scheme = "redlock",
             .lease_scope = LEASE_SCOPE_LOCK,
             .single_pipeline = true,
             .renew_batch = RENEW_BATCH,
             .ttl_min_ms = 100},
    .call_state_size = sizeof(struct redlock_call),
    .conn = &conn_ops,
    .lock = &lock_ops,
    .lease = &lease_ops,
    .admin = &admin_ops,
};
MODULE_DEFINE(redlock, &redlock_backend);
