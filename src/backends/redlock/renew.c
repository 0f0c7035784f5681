/* Both operations wait for a slow instance for as long as its reply could change the result. A
 * renewal then reads the remaining replies, to find the instances that need a repair. */
#include "backends/redlock/renew.h"
#include "backends/redlock/batch.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/keys.h"
#include "backends/redlock/recovery.h"
#include "backends/redlock/release.h"
#include "backends/redlock/repair.h"
#include "os/clock.h"
#include <assert.h>

#define REPEATS_MAX 3

static void send_renewal(void *data);
static void send_verification(void *data);

static void record_vote(struct batch *batch, int i, const redisReply *reply) {
    const struct backend *backend = batch->fanout.conn->backend;
    char code = redlock_reply_code(reply);

    batch_record_statuses(batch, i, reply);
    if (batch->repeats == REPEATS_MAX) return;

    if (code == REPLY_WRONG_EPOCH || (code == REPLY_RESTARTED && backend->durable)) {
        batch->repeatable = true;
        batch->fanout.required_replies = backend->quorum;
    }
}

/* Returns false if the votes are final. Otherwise the `end` handler will repeat the request. */
static bool repeat_after_recovery(struct batch *batch, const struct fanout_handlers *handlers) {
    struct fanout *fanout = &batch->fanout;
    int confirmed = 0;

    for (int i = 0; i < batch->n; i++)
        confirmed += batch_result(batch, i) == OP_OK;
    if (confirmed == batch->n || !batch->repeatable) return false;

    batch->repeatable = false;
    batch->repeats++;
    if (recovery_start(fanout->conn, true))
        recovery_await(fanout, batch->call->deadline, handlers);
    else
        fanout_sleep(fanout, 0, handlers);
    return true;
}

static void repair_instances(struct batch *batch, node_set nodes) {
    struct redlock_grant *grants[RENEW_BATCH];
    node_set targets = 0;
    int n = 0;

    for (int i = 0; i < batch->n; i++) {
        const struct batch_entry *entry = &batch->entries[i];
        if (!(entry->not_held & nodes) || batch_result(batch, i) != OP_OK) continue;

        grants[n++] = entry->grant;
        targets |= entry->not_held & nodes;
    }
    if (n == 0) return;

    recovery_start_in_background(batch->fanout.conn);
    redlock_repair(batch->fanout.conn, grants, n, targets);
}

static void on_late_reply(void *data, int node, redisReply **reply) {
    batch_record_statuses(data, node, *reply);
    repair_instances(data, node_set_of(node));
}

/* After OP_INDETERMINATE, the core attributes a missing lock to its delayed release. That is only
 * justified if a quorum may have accepted the request. */
static enum op_result undecided_result(const struct batch *batch) {
    const struct fanout *fanout = &batch->fanout;
    if (!batch->may_shorten) return OP_INDETERMINATE;

    node_set accepted = batch->entries[0].held | fanout->interrupted | fanout_pending(fanout);
    return node_set_count(accepted) >= fanout->conn->backend->quorum ? OP_INDETERMINATE : OP_FAILED;
}

static void finish_renewal(void *data) {
    static const struct fanout_handlers late_handlers = {on_late_reply, batch_free};
    static const struct fanout_handlers repeat = {.end = send_renewal};
    struct batch *batch = data;
    struct call *call = batch->call;
    int undecided = 0;
    if (repeat_after_recovery(batch, &repeat)) return;

    for (int i = 0; i < batch->n; i++) {
        struct lease_renewal *renewal = &call->renewals[i];
        struct redlock_grant *grant = batch->entries[i].grant;

        renewal->result = batch_result(batch, i);
        if (renewal->result == OP_REJECTED && batch->fanout.wrong_epoch)
            renewal->result = OP_INDETERMINATE;

        if (renewal->result == OP_OK) {
            renewal->remaining_ms = renewal->lease->ttl_ms;
            grant->expires_at_ns = clock_after_ms(batch->fanout.started_ns, renewal->remaining_ms);
            if (batch->may_shorten) redlock_reschedule_waiter(batch->fanout.conn, grant);
        } else if (renewal->result == OP_REJECTED) {
            grant->ended = true;
        } else {
            undecided++;
        }
    }

    if (call->renewals[0].lease->grant->request->fixed && !batch->may_shorten &&
        call->renewals[0].result == OP_OK)
        redlock_warn_of_long_lease(batch->fanout.conn->backend, batch->entries[0].ttl_ms, call);
    if (undecided) redlock_explain_failure(&batch->fanout, &call->error);
    fanout_complete_call(call, undecided == batch->n ? undecided_result(batch) : OP_OK);
    repair_instances(batch, batch->fanout.replied);
    fanout_continue_in_background(&batch->fanout, &late_handlers);
}

static void on_renewal_reply(void *data, int node, redisReply **reply) {
    struct batch *batch = data;
    record_vote(batch, node, *reply);

    /* The core learns the results of a batch together. Once one lease is confirmed, the batch stops
     * waiting for a stalled instance, or that lease could expire before the core hears of its
     * renewal. */
    for (int i = 0; i < batch->n; i++)
        if (batch_result(batch, i) == OP_OK) batch->fanout.required_replies = 0;
    if (batch_is_decided(batch)) finish_renewal(batch);
}

/* A renewal with a short TTL is valid in any epoch, because every recovery already knows that TTL.
 * A long or fixed lease gets a later end, which a recovery between two votes would leave out of its
 * delay. Such a renewal therefore names the current epoch. */
static void send_renewal(void *data) {
    static const struct fanout_handlers handlers = {on_renewal_reply, finish_renewal};
    struct batch *batch = data;
    const char *epoch = "";

    for (int i = 0; i < batch->n; i++)
        if (batch->may_shorten || batch->call->renewals[i].lease->grant->request->fixed ||
            batch->entries[i].ttl_ms > SHORT_TTL_MAX_MS)
            epoch = recovery_current_epoch(batch->fanout.conn);
    batch_commit(batch, epoch, 0, &handlers);
}

void redlock_renew(struct backend_conn *conn, struct call *call) {
    int n = call->n_renewals;
    assert(n > 0 && n <= RENEW_BATCH);

    struct batch *batch = batch_new(n);
    if (!batch) {
        call_complete(call, redlock_out_of_memory(&call->error));
        return;
    }

    batch->call = call;
    batch->may_shorten = n == 1 && call->renewals[0].may_shorten;
    fanout_init_call(&batch->fanout, conn, call,
                     n == 1 ? "renew" : "renew several locks, including",
                     call->renewals[0].lease->grant->request, batch);
    for (int i = 0; i < n; i++)
        batch_add(batch, call->renewals[i].lease->grant->priv, call->renewals[i].lease->ttl_ms);
    send_renewal(batch);
}

static void finish_verification(void *data) {
    static const struct fanout_handlers repeat = {.end = send_verification};
    struct batch *batch = data;
    if (repeat_after_recovery(batch, &repeat)) return;

    enum op_result result = batch_result(batch, 0);
    if (result == OP_INDETERMINATE) redlock_explain_failure(&batch->fanout, &batch->call->error);
    fanout_complete_call(batch->call, result);
    batch_free(batch);
}

static void on_verification_reply(void *data, int node, redisReply **reply) {
    record_vote(data, node, *reply);
    if (batch_is_decided(data)) finish_verification(data);
}

static void send_verification(void *data) {
    static const struct fanout_handlers handlers = {on_verification_reply, finish_verification};
    struct batch *batch = data;
    const struct backend_conn *conn = batch->fanout.conn;
    const struct redlock_grant *grant = batch->entries[0].grant;
    struct fanout_request request;
    struct redlock_keys keys;
    char owner[RESP_OWNER_LEN + 1];
    char ceiling[DECIMAL_SIZE];

    batch->entries[0].held = batch->entries[0].not_held = 0;
    fanout_request_init(&request, &redlock_script_verify, 2);
    request.epoch = "";
    keys_for_lock(conn->backend, grant->name, grant->name_len, &keys);
    resp_arg_string(&request.args, conn->backend->meta_key);
    keys_add_lock(&request.args, &keys);
    keys_format_owner(conn->backend, grant->owner, owner);
    resp_arg(&request.args, owner, RESP_OWNER_LEN);
    fanout_add_number(&request, grant->ceiling, ceiling);
    fanout_start(&batch->fanout, &request, redlock_all_nodes(conn), ALL_REPLIES, &handlers);
}

void redlock_verify(struct backend_conn *conn, struct call *call) {
    struct redlock_grant *grant = redlock_grant_of(call->grant);
    struct batch *batch = grant ? batch_new(1) : NULL;
    if (!batch) {
        call_complete(call, grant ? redlock_out_of_memory(&call->error) : OP_REJECTED);
        return;
    }

    batch->call = call;
    batch_add(batch, grant, 0);
    fanout_init_call(&batch->fanout, conn, call, "verify", call->grant->request, batch);
    send_verification(batch);
}
