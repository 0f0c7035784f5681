#include "backends/redlock/release.h"
#include "backends/redlock/errors.h"
#include <stdlib.h>

#define UNSETTLED_MAX 8 /* the grants of older attempts are left to expire */

struct release {
    struct fanout fanout;
    struct call *call;
    bool cancelling;
    int released; /* the number of instances that had the lock */
    int not_held;
};

/* The caller appends the owner. */
static void prepare_request(const struct backend *backend, const char *name, size_t name_len,
                            struct release_request *ret) {
    fanout_request_init(&ret->request, &redlock_script_release, 3);
    keys_for_lock(backend, name, name_len, &ret->keys);
    keys_add_lock(&ret->request.args, &ret->keys);
    keys_add_queue_and_turn(&ret->request.args, &ret->keys);
    resp_arg_string(&ret->request.args, backend->channel_prefix);
}

void redlock_prepare_release(const struct backend *backend, const struct redlock_grant *grant,
                             struct release_request *ret) {
    prepare_request(backend, grant->name, grant->name_len, ret);
    keys_format_owner(backend, grant->owner, ret->owner);
    resp_arg(&ret->request.args, ret->owner, RESP_OWNER_LEN);
}

static void send_without_waiting(struct backend_conn *conn, const struct release_request *script,
                                 node_set targets) {
    struct fanout fanout;

    fanout_init(&fanout, conn, "release", "", NULL);
    fanout_start(&fanout, &script->request, targets, ALL_REPLIES, NULL);
    fanout_destroy(&fanout);
}

void redlock_release_late_grant(struct backend_conn *conn, const struct redlock_grant *grant,
                                int node) {
    struct release_request script;

    redlock_prepare_release(conn->backend, grant, &script);
    send_without_waiting(conn, &script, node_set_of(node));
}

void redlock_release_unsettled(struct backend_conn *conn, const struct lock_request *request) {
    const struct redlock_request *state = request->priv;

    for (unsigned age = 1; age <= state->unsettled && age <= UNSETTLED_MAX; age++) {
        struct release_request script;
        unsigned char owner[OWNER_BYTES];

        keys_derive_owner(request, state->attempt - age, owner);
        keys_format_owner(conn->backend, owner, script.owner);
        prepare_request(conn->backend, request->name, request->name_len, &script);
        resp_arg_string(&script.request.args, script.owner);
        send_without_waiting(conn, &script, redlock_all_nodes(conn));
    }
}

static enum op_result current_result(const struct release *release) {
    const struct backend *backend = release->fanout.conn->backend;
    int replies = release->released + release->not_held;

    if (release->cancelling && release->released && replies >= backend->quorum) return OP_OK;
    return redlock_tally(backend, release->released, release->not_held);
}

static void finish(void *data) {
    struct release *release = data;
    enum op_result result = current_result(release);

    if (result == OP_INDETERMINATE)
        redlock_explain_failure(&release->fanout, &release->call->error);
    fanout_complete_call(release->call, result);
    fanout_destroy(&release->fanout);
    free(release);
}

/* As in commit.lua, a proposal above the ceiling may have followed another client's grant. */
static bool was_held(const struct release *release, uint64_t proposal) {
    if (proposal == 0) return false;
    return release->cancelling || proposal <= redlock_grant_of(release->call->grant)->ceiling;
}

/* A release completes as soon as its result is known. A cancellation waits for every responsive
 * instance. */
static void on_reply(void *data, int i, redisReply **reply) {
    struct release *release = data;
    struct fanout *fanout = &release->fanout;

    if ((*reply)->type != REDIS_REPLY_INTEGER) {
        fanout_record_bad_reply(fanout, i, *reply);
    } else if (was_held(release, (uint64_t)(*reply)->integer)) {
        release->released++;
    } else if (release->cancelling || !node_set_has(fanout->interrupted, i)) {
        release->not_held++;
    } else {
        /* The request was sent twice, and the first copy may have released the lock. */
        error_set(fanout_error(fanout, i), PAWL_EUNREACHABLE, NULL, "the reply was lost");
    }

    if (!release->cancelling && current_result(release) != OP_INDETERMINATE) finish(release);
}

static void start(struct backend_conn *conn, struct call *call, const struct lock_request *request,
                  const struct release_request *script, bool cancelling) {
    static const struct fanout_handlers handlers = {on_reply, finish};
    struct release *release = malloc(sizeof *release);
    if (!release) {
        call_complete(call, redlock_out_of_memory(&call->error));
        return;
    }

    /* A release can be repeated much later, so its owner value must never be used again. */
    struct redlock_request *state = request->priv;
    if (state) state->attempt++;

    *release = (struct release){.call = call, .cancelling = cancelling};
    fanout_init_call(&release->fanout, conn, call,
                     cancelling ? "cancel the request for" : "release", request, release);
    fanout_start(&release->fanout, &script->request, redlock_all_nodes(conn), conn->backend->quorum,
                 &handlers);
}

static void mark_released(const struct backend_conn *conn, struct redlock_grant *grant) {
    grant->ended = true;
    grant->released_on = conn->id;
}

void redlock_release(struct backend_conn *conn, struct call *call) {
    const struct lock_request *request = call->grant->request;
    struct redlock_grant *grant = redlock_grant_of(call->grant);
    struct release_request script;
    char member[QUEUE_MEMBER_SIZE];
    if (!grant) {
        call_complete(call, OP_REJECTED);
        return;
    }

    mark_released(conn, grant);
    redlock_prepare_release(conn->backend, grant, &script);

    /* The request may still be queued on instances that did not grant it. */
    if (grant->queued) {
        keys_format_member(conn->backend, request, member);
        resp_arg_string(&script.request.args, member);
    }
    start(conn, call, request, &script, false);
}

void redlock_cancel(struct backend_conn *conn, struct call *call) {
    const struct lock_request *request = call->request;
    struct redlock_request *state = request->priv;
    struct release_request script;
    char member[QUEUE_MEMBER_SIZE];

    if (state && state->grant) mark_released(conn, state->grant);

    keys_format_member(conn->backend, request, member);
    prepare_request(conn->backend, request->name, request->name_len, &script);
    resp_arg(&script.request.args, member, OWNER_PREFIX_LEN);
    resp_arg_string(&script.request.args, member);
    start(conn, call, request, &script, true);
}
