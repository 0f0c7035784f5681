/* The operation table of the Redis backend, and the lifetime of a client. */
#include "backends/redis/cluster.h"
#include "backends/redis/conn.h"
#include "net/resolve.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/random.h"
#include <stdlib.h>
#include <string.h>

static enum op_result parse_token_rule(const struct url *url, enum token_rule *ret,
                                       pawl_error *error) {
    const char *rule = url_param(url, "token");
    if (!rule) {
        *ret = TOKEN_RULE_AUTO;
    } else if (strcmp(rule, RULE_COUNT) == 0) {
        *ret = TOKEN_RULE_COUNT;
    } else if (strcmp(rule, RULE_CLOCK) == 0) {
        *ret = TOKEN_RULE_CLOCK;
    } else {
        error_set(error, PAWL_EINVALID, NULL, "url %s: token must be count or clock",
                  url->redacted);
        return OP_FAILED;
    }
    return OP_OK;
}

static enum op_result redis_open(const struct url *url, struct backend_caps *caps,
                                 struct backend **ret, pawl_error *error) {
    (void)caps;
    struct backend *backend = calloc(1, sizeof *backend);
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    backend->connect_timeout_ms = url->connect_timeout_ms;
    atomic_init(&backend->topology.changed_fd, -1);
    enum op_result result = parse_token_rule(url, &backend->token_rule, error);
    if (result == OP_OK) result = resp_config_parse(url, &backend->config, error);
    if (result != OP_OK) {
        resp_config_free(&backend->config);
        free(backend);
        return result;
    }

    /* By default all locks of a cluster share one slot, and therefore one token counter. */
    static char cluster_prefix[] = "{pawl}:";
    backend->cluster_config = backend->config;
    if (!backend->config.has_prefix) {
        backend->cluster_config.prefix = cluster_prefix;
        backend->cluster_config.prefix_length = sizeof cluster_prefix - 1;
    }

    pthread_mutex_init(&backend->topology.mutex, NULL);
    *ret = backend;
    return OP_OK;
}

static void redis_start(struct backend *backend, const struct client_info *client) {
    backend->for_correctness = client->for_correctness;

    unsigned char id[RESP_CLIENT_ID_LEN / 2];
    random_bytes(id, sizeof id);
    hex_encode(id, sizeof id, backend->client_id);
}

static void redis_close(struct backend *backend, bool forked) {
    (void)forked;
    int changed_fd = backend->topology.changed_fd;
    poller_close(&changed_fd);
    resp_config_free(&backend->config);
    free(backend);
}

/* An error counts as a reply, because the ACL need not allow PING. */
static void on_pong(struct redis_result *result, void *call) {
    call_complete(call, result->reply ? OP_OK : OP_FAILED);
}

static void redis_check(struct backend_conn *conn, struct call *call) {
    struct resp_args args;
    resp_args_from_argv(&args, (const char *const[]){"PING", NULL});
    struct redis_command command = {
        .args = &args,
        .node = conn->node,
        .deadline = call->deadline,
        .retry_ms = NO_RETRY,
        .action = "connect",
        .name = "",
        .error = &call->error,
    };

    /* A cluster outlives the node through which it was found, so ask any node whose link is open
     * and not silent. */
    for (int i = 0; conn->cluster && i < conn->cluster->n_nodes; i++) {
        struct redis_node *node = conn->cluster->nodes[i];
        if (node->link.state != LINK_CLOSED && !redis_cluster_is_silent(node, clock_now_ns()))
            command.node = node;
    }
    redis_submit(conn, &command, on_pong, call);
}

static struct transport describe_transport(struct backend_conn *conn, struct deadline deadline) {
    const struct resp_config *config = &conn->backend->config;
    if (config->tls) return tls_options_transport(&config->tls_options);

    struct transport transport = tls_plain_transport(
        config->hosts, config->n_hosts,
        "enable TLS on the servers, and write rediss://, or tls=on for sentinels", deadline);

    /* A local sentinel or cluster node can name remote servers. */
    struct redis_node **nodes = conn->cluster ? conn->cluster->nodes : &conn->node;
    for (int i = 0; transport.is_local && i < (conn->cluster ? conn->cluster->n_nodes : 1); i++)
        transport.is_local =
            !nodes[i]->address.port || resolve_is_loopback(nodes[i]->address.host, deadline);
    return transport;
}

const struct conn_ops redis_conn_ops = {
    .open = redis_open,
    .start = redis_start,
    .close = redis_close,
    .connect = redis_connect,
    .subscribe = redis_subscribe,
    .check = redis_check,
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
    .check_name = resp_check_name,
    .scan = redis_scan,
    .transfer = redis_acquire,
};

static const struct lease_ops lease_ops = {
    .renew = redis_renew,
};

static const struct admin_ops admin_ops = {
    .list = redis_list,
    .break_lock = redis_break,
    .doctor = redis_doctor,
    .transport = describe_transport,
    .tokens = redis_tokens,
    .update_period = redis_update_period,
    .fence = &redis_fence_ops,
};

const struct backend_ops redis_backend = {
    .caps = {.scheme = "redis",
             .lease_scope = LEASE_SCOPE_LOCK,
             .single_pipeline = true,
             .shared = true,
             .fifo = true,
             .renew_batch = MAX_BATCH,
             .ttl_min_ms = 100},
    .call_state_size = sizeof(union call_state),
    .conn = &redis_conn_ops,
    .lock = &lock_ops,
    .lease = &lease_ops,
    .admin = &admin_ops,
};
