#include "backends/redlock/notify.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include <string.h>

_Static_assert(NODES_MAX <= SUBSCRIBER_MAX_FDS, "the subscriber must poll each instance directly");

/* Returns the number of instances that have confirmed. Closes the links of those that refuse. */
static int send_subscribe(struct backend_conn *conn, struct deadline deadline) {
    const struct backend *backend = conn->backend;
    struct fanout_request request = {0};
    redisReply *replies[NODES_MAX] = {0};
    char channel[INTERNAL_KEY_SIZE + RESP_CLIENT_ID_LEN];

    strcpy(stpcpy(channel, backend->channel_prefix), backend->client_id);
    resp_arg_string(&request.args, "SUBSCRIBE");
    resp_arg_string(&request.args, channel);
    redlock_set_action(conn, "subscribe to lock notifications", "");
    redlock_run(conn, &request, redlock_all_nodes(conn), backend->quorum, deadline, replies);

    int confirmed = 0;
    for (int i = 0; i < backend->node_count; i++) {
        if (replies[i] && replies[i]->type == REDIS_REPLY_ERROR)
            fanout_record_bad_reply(&conn->fanout, i, replies[i]);
        else if (replies[i])
            confirmed++;
    }

    /* Without a quorum, the links stay open. The error would otherwise count these instances as
     * unreachable, although they have replied. */
    for (int i = 0; i < backend->node_count && confirmed >= backend->quorum; i++)
        if (replies[i] && replies[i]->type == REDIS_REPLY_ERROR)
            resp_link_close(&conn->nodes[i].link, CLOSE_NORMAL);

    fanout_free_replies(replies);
    return confirmed;
}

enum op_result redlock_subscribe(struct backend *backend, struct waker *waker,
                                 struct deadline deadline, struct backend_conn **ret,
                                 pawl_error *error) {
    struct backend_conn *conn;
    if (redlock_connect(backend, deadline, &conn, error) != OP_OK) return OP_FAILED;

    struct resp_link *links[NODES_MAX];
    for (int i = 0; i < backend->node_count; i++) {
        links[i] = &conn->nodes[i].link;
        links[i]->on_message = resp_discard_message;
    }

    int confirmed = send_subscribe(conn, deadline);
    if (confirmed >= backend->quorum)
        conn->subscriber =
            resp_subscriber_new(links, (size_t)backend->node_count, backend->quorum, waker, error);
    else
        redlock_report_failure(conn, confirmed, error);

    if (!conn->subscriber) {
        redlock_disconnect(conn, CLOSE_NORMAL);
        return OP_FAILED;
    }
    *ret = conn;
    return OP_OK;
}
