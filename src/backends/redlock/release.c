#include "backends/redlock/release.h"
#include "backends/redlock/errors.h"
#include "os/clock.h"
#include <assert.h>
#include <stdlib.h>
#include <string.h>

/* A release waits for a deciding vote for a third of the TTL, within these limits. */
#define DECIDING_VOTE_MIN_MS 1000
#define DECIDING_VOTE_MAX_MS 10000

struct release {
    struct fanout fanout;
    struct call *call;
    struct redlock_request *state; /* may be NULL for a cancellation */
    node_set released;             /* these instances had the lock */
    node_set gone;                 /* an earlier call may have released it on these instances */
    node_set denied;               /* these instances did not have it */
};

/* The caller appends the owner. */
static void prepare_request(const struct backend *backend, const char *name, size_t name_len,
                            struct release_request *ret) {
    fanout_request_init(&ret->request, &redlock_script_release, 5);
    keys_for_lock(backend, name, name_len, &ret->keys);
    keys_add_lock(&ret->request.args, &ret->keys);
    keys_add_queue_and_turn(&ret->request.args, &ret->keys);
    resp_arg_string(&ret->request.args, backend->meta_key);
    resp_arg_string(&ret->request.args, backend->leases_key);
    resp_arg_string(&ret->request.args, backend->channel_prefix);
    resp_arg_string(&ret->request.args, backend->durable ? "yes" : "no");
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

    assert(grant->released_on); /* a held lock must keep its instances */
    redlock_prepare_release(conn->backend, grant, &script);
    send_without_waiting(conn, &script, node_set_of(node));
}

void redlock_reschedule_waiter(struct backend_conn *conn, const struct redlock_grant *grant) {
    struct release_request script;

    fanout_request_init(&script.request, &redlock_script_reschedule, 2);
    keys_for_lock(conn->backend, grant->name, grant->name_len, &script.keys);
    keys_add_lock(&script.request.args, &script.keys);
    resp_arg(&script.request.args, script.keys.base.queue, script.keys.base.queue_length);
    resp_arg_string(&script.request.args, conn->backend->channel_prefix);
    send_without_waiting(conn, &script, redlock_all_nodes(conn));
}

void redlock_release_unsettled(struct backend_conn *conn, const struct lock_request *request) {
    const struct redlock_request *state = request->priv;

    for (unsigned age = 1; age <= state->unsettled; age++) {
        struct release_request script;
        unsigned char owner[OWNER_BYTES];

        keys_derive_owner(request, state->attempt - age, owner);
        keys_format_owner(conn->backend, owner, script.owner);
        prepare_request(conn->backend, request->name, request->name_len, &script);
        resp_arg_string(&script.request.args, script.owner);
        send_without_waiting(conn, &script, redlock_all_nodes(conn));
    }
}

void redlock_release_if_own(struct backend_conn *conn, const struct lock_request *request,
                            const char *owner, int node) {
    struct release_request script;
    keys_format_owner(conn->backend, request->owner, script.owner);
    if (memcmp(owner, script.owner, OWNER_PREFIX_LEN) != 0) return;

    prepare_request(conn->backend, request->name, request->name_len, &script);
    resp_arg(&script.request.args, owner, RESP_OWNER_LEN);
    send_without_waiting(conn, &script, node_set_of(node));
}

static void finish(struct release *release, enum op_result result) {
    if (result == OP_INDETERMINATE)
        redlock_explain_failure(&release->fanout, &release->call->error);
    fanout_complete_call(release->call, result);
    fanout_destroy(&release->fanout);
    free(release);
}

/* After a tie, a quorum of replies is not enough. A vote that stays behind could block the lock
 * together with the other side of the tie, which may be a key that a release has left on a
 * minority. The result is therefore indeterminate, and the core retries, until each instance that
 * may have voted has replied. */
static void finish_cancellation(void *data) {
    struct release *release = data;
    struct redlock_request *state = release->state;
    node_set replied = release->released | release->denied;
    int yes = release->released ? node_set_count(replied) : 0;
    enum op_result result =
        redlock_tally(release->fanout.conn->backend, yes, node_set_count(release->denied));

    if (state) state->tied &= (uint16_t)~replied;
    finish(release, state && state->tied ? OP_INDETERMINATE : result);
}

/* A cancellation waits for every responsive instance. */
static void on_cancellation_reply(void *data, int i, redisReply **reply) {
    struct release *release = data;

    if ((*reply)->type != REDIS_REPLY_INTEGER)
        fanout_record_bad_reply(&release->fanout, i, *reply);
    else if ((*reply)->integer > 0)
        release->released |= node_set_of(i);
    else
        release->denied |= node_set_of(i);
}

static bool is_lost(const struct release *release) {
    return redlock_blocks_quorum(release->fanout.conn->backend,
                                 node_set_count(release->denied | release->state->release_denied));
}

static enum op_result release_result(const struct release *release) {
    int quorum = release->fanout.conn->backend->quorum;

    if (node_set_count(release->released) >= quorum) return OP_OK;
    if (is_lost(release) || node_set_count(release->released | release->gone) >= quorum)
        return OP_REJECTED;
    return OP_INDETERMINATE;
}

static void finish_release(void *data) {
    struct release *release = data;
    struct redlock_request *state = release->state;
    const struct fanout *fanout = &release->fanout;
    enum op_result result = release_result(release);

    /* If a retry returns OP_REJECTED, the core assumes that the undecided call had released the
     * lock, and reports success. Here the instances show that the lock was already lost, so the
     * call must fail with PAWL_ELOST instead. */
    if (state->release_undecided && is_lost(release)) {
        error_set(&release->call->error, PAWL_ELOST, NULL, "no quorum had the lock");
        result = OP_FAILED;
    }

    state->release_undecided = result == OP_INDETERMINATE;
    state->release_reached |=
        (uint16_t)(release->released | fanout->interrupted | fanout_pending(fanout));
    state->release_denied |= (uint16_t)release->denied;
    finish(release, result);
}

/* An instance has not confirmed the lock, so the remaining ones decide whether it was lost. A retry
 * could not tell: this request will have deleted the key wherever it existed. So the call waits for
 * the slow replies. */
static void await_deciding_votes(struct fanout *fanout) {
    int64_t wait_ms =
        max_i64(DECIDING_VOTE_MIN_MS, min_i64(fanout->ttl_ms / 3, DECIDING_VOTE_MAX_MS));

    fanout->required_replies = ALL_REPLIES;
    fanout->deadline_ns = clock_after_ms(clock_now_ns(), wait_ms);
}

static void record_denial(struct release *release, int i) {
    release->denied |= node_set_of(i);
    error_set(fanout_error(&release->fanout, i), PAWL_ELOST, NULL, "does not have the lock");
    await_deciding_votes(&release->fanout);
}

/* A release completes as soon as its result is known. As in commit.lua, a proposal above the
 * ceiling does not count, because it may have followed another client's grant. */
static void on_release_reply(void *data, int i, redisReply **reply) {
    struct release *release = data;
    struct fanout *fanout = &release->fanout;
    if ((*reply)->type != REDIS_REPLY_INTEGER) {
        fanout_record_bad_reply(fanout, i, *reply);
        await_deciding_votes(fanout);
        return;
    }

    int64_t proposal = (*reply)->integer;
    int64_t ceiling = (int64_t)redlock_grant_of(release->call->grant)->ceiling;

    if (proposal < 0 || proposal > ceiling || node_set_has(release->state->release_denied, i))
        record_denial(release, i);
    else if (proposal > 0)
        release->released |= node_set_of(i);
    else if (node_set_has(release->state->release_reached, i))
        release->gone |= node_set_of(i);
    else if (node_set_has(fanout->interrupted, i))
        error_set(fanout_error(fanout, i), PAWL_EUNREACHABLE, NULL, "the reply was lost");
    else
        record_denial(release, i);

    if (release_result(release) != OP_INDETERMINATE) finish_release(release);
}

static void start(struct backend_conn *conn, struct call *call, const struct lock_request *request,
                  const struct release_request *script, const char *action,
                  const struct fanout_handlers *handlers) {
    struct release *release = malloc(sizeof *release);
    if (!release) {
        call_complete(call, redlock_out_of_memory(&call->error));
        return;
    }

    /* A copy of this release can arrive much later, and would delete a new grant with the same
     * owner value. The next attempt therefore gets another one. */
    struct redlock_request *state = request->priv;
    if (state) state->attempt++;

    *release = (struct release){.call = call, .state = state};
    fanout_init_call(&release->fanout, conn, call, action, request, release);
    fanout_start(&release->fanout, &script->request, redlock_all_nodes(conn), conn->backend->quorum,
                 handlers);
}

static void mark_released(const struct backend_conn *conn, struct redlock_grant *grant) {
    grant->ended = true;
    grant->released_on = conn->id;
}

void redlock_release(struct backend_conn *conn, struct call *call) {
    static const struct fanout_handlers handlers = {on_release_reply, finish_release};
    const struct lock_request *request = call->grant->request;
    struct redlock_grant *grant = redlock_grant_of(call->grant);
    struct release_request script;
    char member[QUEUE_MEMBER_SIZE];
    if (!grant || !request->priv) {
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
    start(conn, call, request, &script, "release", &handlers);
}

void redlock_cancel(struct backend_conn *conn, struct call *call) {
    static const struct fanout_handlers handlers = {on_cancellation_reply, finish_cancellation};
    const struct lock_request *request = call->request;
    struct redlock_request *state = request->priv;
    struct release_request script;
    char member[QUEUE_MEMBER_SIZE];

    if (state && state->grant) mark_released(conn, state->grant);

    keys_format_member(conn->backend, request, member);
    prepare_request(conn->backend, request->name, request->name_len, &script);
    resp_arg(&script.request.args, member, OWNER_PREFIX_LEN);
    resp_arg_string(&script.request.args, member);
    start(conn, call, request, &script, "cancel the request for", &handlers);
}
