#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "os/clock.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define CONNECT_GRACE_MS 50

int epoch_compare(const char *left, const char *right) {
    return strncmp(left, right, EPOCH_NUMBER_LEN);
}

void epoch_reset(struct backend_conn *conn, uint64_t number) {
    snprintf(conn->epoch, sizeof conn->epoch, "%0*llu.", EPOCH_NUMBER_LEN,
             (unsigned long long)number);
    memset(conn->epoch + EPOCH_ID_OFFSET, '0', EPOCH_LEN - EPOCH_ID_OFFSET);
}

void epoch_adopt(struct backend_conn *conn, const char *epoch) {
    if (epoch_compare(epoch, conn->epoch) > 0) memcpy(conn->epoch, epoch, EPOCH_LEN);
}

/* Returns how long to wait for the remaining instances after a quorum has connected. */
static int64_t grace_period_ms(const struct backend *backend, bool first_start) {
    if (first_start) return ALL_NODES_TIMEOUT_MS;
    return backend->timeout_ms ? backend->timeout_ms : CONNECT_GRACE_MS;
}

static void wait_for_connections(struct backend_conn *conn, struct deadline deadline) {
    struct backend *backend = conn->backend;
    int64_t grace_end_ns = INT64_MAX;

    for (;;) {
        struct pollfd fds[NODES_MAX + 1];
        nfds_t pending = 0;
        nfds_t slow = 0;
        int ready = 0;
        int empty = 0;

        for (int i = 0; i < backend->node_count; i++) {
            struct redlock_node *node = &conn->nodes[i];
            node_continue_connect(node, deadline);
            ready += node->state == NODE_READY;
            empty += node->state == NODE_READY && node->empty;
            if (!node_is_connecting(node)) continue;

            slow += atomic_load(&backend->slow[i]);
            fds[pending].fd = node_fd(node, &fds[pending].events);
            pending++;
        }

        int64_t now = clock_now_ns();
        if (ready >= backend->quorum) {
            bool first_start = empty == ready;
            if (slow == pending && !first_start) return;
            if (grace_end_ns == INT64_MAX)
                grace_end_ns = clock_after_ms(now, grace_period_ms(backend, first_start));
        }
        int64_t end_ns = min_i64(grace_end_ns, deadline.at_ns);
        if (pending == 0 || now >= end_ns) return;

        fds[pending] = (struct pollfd){.fd = deadline.cancel_fd, .events = POLLIN};
        if (poll(fds, pending + 1, clock_poll_ms(now, end_ns)) > 0 && fds[pending].revents) return;
    }
}

/* Returns the number of connected instances. */
static int connect_nodes(struct backend_conn *conn, struct deadline deadline) {
    struct backend *backend = conn->backend;
    int ready = 0;

    for (int i = 0; i < backend->node_count; i++) {
        node_init(&conn->nodes[i], &backend->config, &backend->config.hosts[i]);
        node_connect(&conn->nodes[i], deadline);
    }
    wait_for_connections(conn, deadline);

    for (int i = 0; i < backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];
        ready += node->state == NODE_READY;
        if (!node_is_connecting(node)) continue;

        atomic_store(&backend->slow[i], true);
        error_set(&node->error, PAWL_EUNREACHABLE, node->name, "%s: " TIMED_OUT "%s", node->name,
                  node->state == NODE_TLS_HANDSHAKE ? " (check that the port uses TLS)" : "");
    }
    return ready;
}

/* Rejects configurations that are invalid even if the other instances form a quorum. */
static bool check_instances(const struct backend_conn *conn, pawl_error *error) {
    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];

        if (node->misconfigured && node->handshake.replica) {
            error_set(error, PAWL_EUNSAFE, node->name,
                      "%s is a replica and may lack locks that its primary has granted; use "
                      "independent instances for Redlock",
                      node->name);
            return false;
        }
        if (node->misconfigured && node->error.code == PAWL_EUNSUPPORTED) {
            error_copy(error, &node->error);
            return false;
        }
        if (node->state != NODE_READY) continue;

        for (int j = 0; j < i; j++) {
            const struct redlock_node *other = &conn->nodes[j];
            if (other->state == NODE_READY &&
                strcmp(other->handshake.run_id, node->handshake.run_id) == 0) {
                error_set(error, PAWL_EUNSAFE, node->name,
                          "%s and %s are the same Redis instance, which would vote twice; list "
                          "each instance once",
                          other->name, node->name);
                return false;
            }
        }
    }
    return true;
}

enum op_result redlock_connect(struct backend *backend, struct deadline deadline,
                               struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *conn =
        calloc(1, sizeof *conn + (size_t)backend->node_count * sizeof *conn->nodes);
    if (!conn) return redlock_out_of_memory(error);

    conn->backend = backend;
    conn->fanout.deadline.cancel_fd = deadline.cancel_fd;
    redlock_set_action(conn, "connect", "");
    epoch_reset(conn, 0);

    int ready = connect_nodes(conn, deadline);
    bool valid = check_instances(conn, error);
    if (!valid || ready < backend->quorum) {
        if (valid) redlock_report_failure(conn, ready, error);
        redlock_disconnect(conn, false);
        return OP_FAILED;
    }

    for (int i = 0; i < backend->node_count; i++)
        if (!conn->nodes[i].needs_recovery) epoch_adopt(conn, conn->nodes[i].epoch);
    *ret = conn;
    return OP_OK;
}

void redlock_disconnect(struct backend_conn *conn, bool forked) {
    for (int i = 0; i < conn->backend->node_count; i++)
        node_close(&conn->nodes[i], forked);
    free(conn);
}

/* There are no descriptors to watch, because a closed connection does not end a lock. */
int redlock_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max) {
    (void)conn;
    (void)grant;
    (void)ret;
    (void)max;
    return 0;
}
