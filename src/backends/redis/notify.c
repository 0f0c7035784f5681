/* Subscribes to the client's channel on every primary that serves locks. net/resp/subscriber.h
 * explains why, and reads the messages. A cluster forwards each message to its other nodes, so a
 * waiter is still woken after its slot has moved. */
#include "backends/redis/cluster.h"
#include "backends/redis/conn.h"
#include "backends/redis/race.h"
#include "backends/redis/sentinel.h"
#include "net/resp/errors.h"
#include "os/poller.h"
#include <stdio.h>
#include <stdlib.h>

static void on_subscribed(struct resp_outcome *outcome, void *data) {
    (void)data;
    struct resp_link *link = outcome->link;
    if (!outcome->reply || outcome->reply->type != REDIS_REPLY_ERROR) return;

    link->resp.action = "subscribe to notifications";
    link->resp.name = "";
    resp_map_error(&link->resp, outcome->reply->str, &link->error);
    resp_link_close(link, CLOSE_NORMAL);
}

static void send_subscribe(struct resp_link *link, size_t index, void *data) {
    (void)index;
    const struct backend_conn *conn = data;
    char channel[RESP_PREFIX_MAX + sizeof RESP_CHANNEL_TAG + RESP_CLIENT_ID_LEN];
    snprintf(channel, sizeof channel, "%s%s%s", conn->config->prefix, RESP_CHANNEL_TAG,
             conn->backend->client_id);

    link->on_message = resp_discard_message;
    resp_link_send_argv(link, (const char *const[]){"SUBSCRIBE", channel, NULL}, on_subscribed,
                        NULL);
}

static void subscribe_on_primary(struct backend_conn *conn, struct waker *waker,
                                 struct deadline deadline, pawl_error *error) {
    struct resp_link *link = &conn->node->link;
    if (conn->watch) resp_link_close(&conn->watch->link, CLOSE_NORMAL);

    send_subscribe(link, 0, conn);
    if (resp_link_wait(link, deadline))
        conn->subscriber = resp_subscriber_new(&link, 1, 0, waker, error);
    else
        error_copy(error, &link->error);
}

/* Succeeds if any node does, so that a dead node does not affect the waiters on the others. */
static void subscribe_in_cluster(struct backend_conn *conn, struct waker *waker,
                                 struct deadline deadline, pawl_error *error) {
    struct redis_node **nodes;
    int n_nodes = redis_conn_nodes(conn, &nodes);
    struct url_host hosts[CLUSTER_MAX_NODES];
    struct resp_link *links[CLUSTER_MAX_NODES];

    size_t n = 0;
    for (int i = 0; i < n_nodes; i++) {
        struct redis_node *node = nodes[i];
        resp_link_close(&node->link, CLOSE_NORMAL);
        if (!node->serves_locks) continue;

        hosts[n] = (struct url_host){.host = node->address.host, .port = node->address.port};
        links[n++] = &node->link;
    }
    if (n == 0) {
        error_set(error, PAWL_EUNREACHABLE, NULL, "no cluster node owns the slot of '%s'",
                  conn->config->prefix);
        return;
    }

    const struct redis_race race = {
        .config = conn->config,
        .hosts = hosts,
        .n_hosts = n,
        .role = RESP_CLUSTER_NODE,
        .n_wanted = n,
        .prepare = send_subscribe,
        .data = conn,
    };
    struct resp_link *results = redis_race_run(&race, deadline, error);
    if (!results) return;

    for (size_t i = 0; i < n; i++)
        *links[i] = results[i];
    free(results);
    conn->subscriber = resp_subscriber_new(links, n, 0, waker, error);
}

enum op_result redis_subscribe(struct backend *backend, struct waker *waker,
                               struct deadline deadline, struct backend_conn **ret,
                               pawl_error *error) {
    struct redis_topology *topology = &backend->topology;
    if (topology->changed_fd < 0) topology->changed_fd = poller_open_wakeup();
    if (topology->changed_fd < 0) {
        error_errno(error, PAWL_EINTERNAL, NULL, "cannot create a descriptor for notifications");
        return OP_FAILED;
    }

    if (backend->proxied) {
        error_set(error, PAWL_EDENIED, NULL, "the proxy forwards only commands that have a key");
        return OP_FAILED;
    }

    struct backend_conn *conn;
    if (redis_connect(backend, deadline, &conn, error) != OP_OK) return OP_FAILED;

    struct redis_node **nodes;
    int n_nodes = redis_conn_nodes(conn, &nodes);
    conn->subscribed_primaries = redis_topology_hash(nodes, n_nodes);
    if (conn->cluster)
        subscribe_in_cluster(conn, waker, deadline, error);
    else
        subscribe_on_primary(conn, waker, deadline, error);

    if (!conn->subscriber) {
        redis_disconnect(conn, CLOSE_ABORT);
        return OP_FAILED;
    }
    *ret = conn;
    return OP_OK;
}
