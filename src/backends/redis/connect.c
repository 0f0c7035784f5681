/* Finds the primary or the cluster, directly or through sentinels, and connects to it.
 *
 * Proxies
 *
 * A proxy such as twemproxy or Envoy forwards only commands that have a key, and may choose among
 * several servers by the first key. It reveals itself by contradicting the ordinary handshake: it
 * hangs up at INFO, or it claims to be a cluster and refuses CLUSTER SLOTS. From then on the client
 * sends only commands with a key, and reads INFO through a script. It therefore learns whether the
 * servers form a cluster, and uses the same keys as a client that connects to them directly. */
#include "backends/redis/cluster.h"
#include "backends/redis/conn.h"
#include "backends/redis/race.h"
#include "backends/redis/sentinel.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The hosts of the URL, followed by the cluster nodes that earlier connections have found. */
struct seeds {
    struct known_nodes known;
    struct url_host *hosts;
    size_t n;
};

static enum op_result out_of_memory(pawl_error *error) {
    error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return OP_FAILED;
}

/* A server that restarts also hangs up, and mistaking it for a proxy would change the token rule.
 * So the host must run a script, and then hang up at INFO on the same connection. */
static void probe_for_proxy(struct backend *backend, const struct url_host *host,
                            struct deadline deadline, pawl_error *error) {
    struct resp_link link = {.state = LINK_CLOSED};
    resp_link_open(&link, &backend->config, host, RESP_PROXY);
    if (!resp_link_wait(&link, deadline)) {
        bool replied = link.handshake.next > 0 && !link.handshake.hung_up;
        if (replied || link.error.code == PAWL_ECANCELLED) error_copy(error, &link.error);
        return;
    }

    resp_link_send_argv(&link, (const char *const[]){"INFO", "server", NULL}, NULL, NULL);
    bool answered = resp_link_wait(&link, deadline);
    if (!answered && link.error.code == PAWL_EUNREACHABLE && clock_now_ns() < deadline.at_ns)
        backend->proxied = true;
    resp_link_close(&link, CLOSE_NORMAL);
}

/* Connects conn->node to the first usable host, or to the Unix socket if `hosts` is NULL. */
static enum op_result connect_first(struct backend_conn *conn, const struct url_host *hosts,
                                    size_t n_hosts, enum resp_role role, struct deadline deadline,
                                    pawl_error *error) {
    int hung_up = -1;
    const struct redis_race race = {
        .config = conn->config,
        .hosts = hosts,
        .n_hosts = n_hosts,
        .role = role,
        .n_wanted = 1,
        .ret_hung_up = &hung_up,
    };
    struct resp_link *links = redis_race_run(&race, deadline, error);
    if (!links) {
        bool is_first_contact = !conn->proxied && conn->backend->topology.primaries == 0;
        if (hung_up >= 0 && is_first_contact)
            probe_for_proxy(conn->backend, hosts ? &hosts[hung_up] : NULL, deadline, error);
        return OP_FAILED;
    }

    size_t winner = 0;
    while (links[winner].state != LINK_READY)
        winner++;

    struct redis_address *address = &conn->node->address;
    snprintf(address->host, sizeof address->host, "%s", hosts ? hosts[winner].host : "localhost");
    address->port = hosts ? hosts[winner].port : 0;
    conn->node->link = links[winner];
    free(links);
    return OP_OK;
}

/* The sentinels may be out of date, so the handshake confirms that the server is a primary. */
static enum op_result connect_via_sentinel(struct backend_conn *conn, struct deadline deadline,
                                           pawl_error *error) {
    const struct resp_config *config = conn->config;
    struct sentinel_watch *watch = conn->watch;
    if (redis_sentinel_find_primary(config, deadline, watch, error) != OP_OK) return OP_FAILED;

    struct redis_address *address = &conn->node->address;
    strcpy(address->host, watch->primary_host);
    address->port = watch->primary_port;
    resp_config_map_address(config, address->host, &address->port);

    struct resp_link *link = &conn->node->link;
    struct url_host primary = {.host = address->host, .port = address->port};
    if (resp_link_open(link, config, &primary, RESP_PRIMARY) &&
        redis_conn_await_handshake(conn, deadline))
        return OP_OK;

    error_set(error, link->error.code, link->error.node,
              "sentinel %s reports that '%s' is at %s:%d: %.330s", watch->link.name, config->master,
              watch->primary_host, watch->primary_port, link->error.message);
    return OP_FAILED;
}

static bool is_in_url(const struct resp_config *config, const struct url_host *host) {
    for (size_t i = 0; i < config->n_hosts; i++)
        if (config->hosts[i].port == host->port && strcmp(config->hosts[i].host, host->host) == 0)
            return true;
    return false;
}

/* Returns false if memory is exhausted. The caller frees ret->hosts. */
static bool list_seeds(struct backend *backend, struct seeds *ret) {
    const struct resp_config *config = &backend->config;
    struct known_nodes *known = &ret->known;
    redis_topology_get_known(&backend->topology, known);

    ret->n = 0;
    ret->hosts = calloc(config->n_hosts + MAX_KNOWN_NODES, sizeof *ret->hosts);
    if (!ret->hosts) return false;

    for (size_t i = 0; i < config->n_hosts; i++)
        ret->hosts[ret->n++] = config->hosts[i];
    for (size_t i = 0; i < known->n; i++) {
        struct url_host host = {.host = known->address[i].host, .port = known->address[i].port};
        if (!is_in_url(config, &host)) ret->hosts[ret->n++] = host;
    }
    return true;
}

/* Returns false if the address is not a seed. */
static bool remove_seed(struct seeds *seeds, const struct redis_address *address) {
    for (size_t i = 0; i < seeds->n; i++) {
        struct url_host *host = &seeds->hosts[i];
        if (host->port != address->port || strcmp(host->host, address->host) != 0) continue;

        seeds->n--;
        memmove(host, host + 1, (seeds->n - i) * sizeof *host);
        return true;
    }
    return false;
}

static enum op_result connect_node(struct backend_conn *conn, const struct seeds *seeds,
                                   struct deadline deadline, pawl_error *error) {
    if (conn->config->master) return connect_via_sentinel(conn, deadline, error);

    enum resp_role role = conn->proxied ? RESP_PROXY : RESP_PRIMARY_OR_CLUSTER_NODE;
    if (conn->config->socket_path) return connect_first(conn, NULL, 1, role, deadline, error);

    if (seeds->known.n) role = RESP_CLUSTER_NODE;
    return connect_first(conn, seeds->hosts, seeds->n, role, deadline, error);
}

static enum op_result load_slots(struct backend_conn *conn, struct deadline deadline,
                                 pawl_error *error) {
    const struct redis_command command = {
        .node = conn->node,
        .deadline = deadline,
        .action = "read the slots of the cluster",
        .name = "",
        .error = error,
    };
    const char *const argv[] = {"CLUSTER", "SLOTS", NULL};
    AUTO_REPLY reply = NULL;
    const char *node = conn->node->link.name;
    enum op_result result = redis_run_argv(conn, command, argv, &reply);

    /* A server that reports cluster mode but does not know CLUSTER SLOTS is a proxy. Any other
     * refusal, such as BUSY or NOPERM, can come from a real node. */
    bool is_unsupported = result == OP_INDETERMINATE || error->code == PAWL_EUNSUPPORTED;
    if (result != OP_OK && reply && is_unsupported && conn->backend->topology.primaries == 0)
        conn->backend->proxied = true;
    if (resp_reply_has_code(reply, "NOPERM"))
        error_set(error, PAWL_EDENIED, node,
                  "%s: cannot read the slots of the Redis Cluster; the user also needs "
                  "+cluster|slots +asking ~%s* &%s* on every node",
                  node, conn->config->prefix, conn->config->prefix);
    if (result != OP_OK) return OP_FAILED;
    if (redis_cluster_update(conn->cluster, command.node, reply)) return OP_OK;

    error_set(error, PAWL_EUNREACHABLE, node,
              "%s: the Redis Cluster has no slots; assign them with redis-cli --cluster create",
              node);
    return OP_FAILED;
}

static enum op_result use_cluster_keys(struct backend_conn *conn, pawl_error *error) {
    const struct resp_config *config = &conn->backend->cluster_config;
    conn->config = config;
    conn->clustered = true;
    conn->spread = !redis_has_hash_tag(config->prefix, config->prefix_length);
    if (conn->spread && strchr(config->prefix, '{')) {
        error_set(error, PAWL_EINVALID, conn->node->link.name,
                  "the prefix '%s' has an empty or unclosed hash tag; on a Redis Cluster, use a "
                  "prefix such as {pawl}: or one without braces",
                  config->prefix);
        return OP_FAILED;
    }

    conn->node->link.resp.prefix = config->prefix;
    return OP_OK;
}

static enum op_result use_cluster(struct backend_conn *conn, struct deadline deadline,
                                  pawl_error *error) {
    conn->node->owns_slots = true; /* Keep the link open until the slots are known. */
    conn->cluster = redis_cluster_new(conn->backend, conn->config, conn->node);
    return conn->cluster ? load_slots(conn, deadline, error) : out_of_memory(error);
}

static enum op_result use_primary(struct backend_conn *conn, pawl_error *error) {
    const char *node = conn->node->link.name;
    if (conn->config->map && !conn->config->master) {
        error_set(error, PAWL_EINVALID, node,
                  "%s is not part of a Redis Cluster; remove the map parameter", node);
        return OP_FAILED;
    }

    conn->node->serves_locks = true;
    redis_topology_set_primary(&conn->backend->topology, conn->node);
    return OP_OK;
}

static enum op_result establish(struct backend_conn *conn, const struct seeds *seeds,
                                struct deadline deadline, pawl_error *error) {
    if (connect_node(conn, seeds, deadline, error) != OP_OK) return OP_FAILED;

    bool is_cluster = conn->node->link.handshake.cluster;
    if (is_cluster && use_cluster_keys(conn, error) != OP_OK) return OP_FAILED;
    if (is_cluster && !conn->proxied) return use_cluster(conn, deadline, error);
    return use_primary(conn, error);
}

static enum op_result try_seeds(struct backend *backend, struct seeds *seeds,
                                struct deadline deadline, struct backend_conn **ret,
                                pawl_error *error) {
    pawl_error cause = PAWL_ERROR_INIT;
    bool try_again;
    do {
        struct backend_conn *conn = redis_conn_new(backend);
        if (!conn) return out_of_memory(error);

        conn->proxied = backend->proxied;
        if (establish(conn, seeds, deadline, &cause) == OP_OK) {
            *ret = conn;
            return OP_OK;
        }

        try_again = conn->watch && conn->watch->failover.code;

        if (backend->proxied && !conn->proxied) {
            try_again = true;
        } else if (conn->cluster && cause.code == PAWL_EUNREACHABLE) {
            /* A node that was removed from the cluster or restarted empty knows no slots, so try
             * the other seeds. */
            try_again = remove_seed(seeds, &conn->node->address) && seeds->n > 0;
        }
        redis_disconnect(conn, CLOSE_NORMAL);
    } while (try_again && clock_now_ns() < deadline.at_ns);

    error_copy(error, &cause);
    return OP_FAILED;
}

enum op_result redis_connect(struct backend *backend, struct deadline deadline,
                             struct backend_conn **ret, pawl_error *error) {
    struct seeds seeds;
    if (!list_seeds(backend, &seeds)) return out_of_memory(error);

    enum op_result result = try_seeds(backend, &seeds, deadline, ret, error);
    free(seeds.hosts);
    return result;
}
