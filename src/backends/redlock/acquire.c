#include "backends/redlock/acquire.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/recovery.h"
#include "backends/redlock/release.h"
#include "backends/redlock/repair.h"
#include "backends/redlock/votes.h"
#include "base/token.h"
#include "os/clock.h"
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#define ATTEMPTS_MAX 4 /* per call, while epochs change or instances are being recovered */

/* The hints of concurrent attempts are this far apart. An instance whose floor has moved ahead
 * ignores lower hints, and these larger steps let the hints pass that floor sooner. */
#define CONCURRENT_HINT_STEP 4

struct acquisition {
    struct fanout fanout;
    struct call *call; /* valid until it completes */
    int attempts;
    bool recovered; /* the call has waited for a recovery */

    /* The current attempt. */
    struct redlock_grant *grant;
    char epoch[EPOCH_LEN + 1];
    struct votes votes;
    node_set unknown; /* these instances may have the lock, although they have not voted for it */
    bool wrong_epoch;
    bool commit_refused;
    enum op_result failure;
};

/* Storage for the optional arguments of acquire.lua and release.lua. */
struct queue_args {
    char member[QUEUE_MEMBER_SIZE];
    char score[DECIMAL_SIZE];
};

static void start_attempt(struct acquisition *acquisition);

static struct redlock_request *request_state(const struct acquisition *acquisition) {
    return acquisition->call->request->priv;
}

static void free_acquisition(void *data) {
    struct acquisition *acquisition = data;

    fanout_destroy(&acquisition->fanout);
    fanout_free_replies(acquisition->votes.busy_replies);
    redlock_grant_unref(acquisition->grant);
    free(acquisition);
}

static void finish(struct acquisition *acquisition, enum op_result result) {
    fanout_complete_call(acquisition->call, result);
    free_acquisition(acquisition);
}

static void add_queue_args(const struct acquisition *acquisition, struct fanout_request *request,
                           struct queue_args *args) {
    if (!acquisition->call->queue) return;

    keys_format_member(acquisition->votes.backend, acquisition->call->request, args->member);
    resp_arg_string(&request->args, args->member);
    fanout_add_number(request, request_state(acquisition)->queued_at_ms, args->score);
}

/* --- hints --- */

static void remember_token(struct backend *backend, uint64_t token) {
    /* The next hint is above this token and raises every instance to it. A value far ahead of the
     * clock would waste the token range for good, so it is ignored. */
    if (token > backend->highest_token && token <= (uint64_t)(clock_wall_us() + TOKEN_DAY_US))
        redlock_raise(&backend->highest_token, token);
}

/* Returns a value above all known tokens and all hints in flight, so that every instance proposes
 * it. The attempt then needs neither a commit nor a repair. */
static uint64_t next_hint(const struct backend_conn *conn) {
    uint64_t step = list_is_empty(&conn->active.fanouts) ? 1 : CONCURRENT_HINT_STEP;

    for (int i = 0; i < conn->backend->node_count; i++)
        if (!conn->nodes[i].needs_recovery) remember_token(conn->backend, conn->nodes[i].floor);
    return atomic_fetch_add(&conn->backend->highest_token, step) + step;
}

/* --- success --- */

/* Accepts a reply of acquire.lua or of commit.lua. */
static bool confirms_token(const redisReply *reply, uint64_t token) {
    if (redlock_is_status_reply(reply, 1)) return reply->str[1] == STATUS_HELD;
    return redlock_reply_code(reply) == REPLY_GRANTED &&
           strtoull(reply->str + 1, NULL, 10) <= token;
}

static void on_late_reply(void *data, int node, redisReply **reply) {
    struct acquisition *acquisition = data;
    struct fanout *fanout = &acquisition->fanout;
    struct redlock_grant *grant = acquisition->grant;
    uint32_t released_on = grant->released_on;

    if (redlock_reply_code(*reply) == REPLY_GRANTED)
        remember_token(fanout->conn->backend, strtoull((*reply)->str + 1, NULL, 10));
    if (fanout_abstained(fanout, node)) recovery_start_in_background(fanout->conn);

    if (!released_on) {
        if (!confirms_token(*reply, grant->token))
            redlock_repair(fanout->conn, &grant, 1, node_set_of(node));
    } else if (released_on != fanout->conn->id || node_set_has(fanout->resent, node)) {
        /* The release did not follow this request on the same link, so it may have arrived first
         * and found nothing. Release the lock again on this instance. */
        redlock_release_late_grant(fanout->conn, grant, node);
    }
}

static void succeed(struct acquisition *acquisition) {
    static const struct fanout_handlers late_handlers = {on_late_reply, free_acquisition};
    struct fanout *fanout = &acquisition->fanout;
    struct backend_conn *conn = fanout->conn;
    struct redlock_request *state = request_state(acquisition);
    struct redlock_grant *grant = acquisition->grant;
    struct call *call = acquisition->call;

    assert(votes_have_quorum(&acquisition->votes, grant->token));
    assert(grant->token != 0);
    call->grant->token = grant->token;
    call->grant->remaining_ms = votes_remaining_ms(&acquisition->votes, grant->token);
    call->grant->priv = redlock_grant_ref(grant);
    grant->ceiling = grant->token;
    grant->expires_at_ns = clock_after_ms(fanout->started_ns, call->grant->remaining_ms);
    redlock_grant_unref(state->grant);
    state->grant = redlock_grant_ref(grant);
    state->release_undecided = false;
    state->release_reached = state->release_denied = 0;

    strcpy(call->warning, conn->warning);
    *conn->warning = 0;
    redlock_warn_of_long_lease(conn->backend, acquisition->fanout.ttl_ms, call);
    fanout_complete_call(call, OP_OK);

    node_set lacking =
        redlock_all_nodes(conn) & ~votes_confirming(&acquisition->votes, grant->token);
    lacking &= ~(fanout_pending(fanout) | fanout->failed);
    if (lacking) recovery_start_in_background(conn);
    redlock_repair(conn, &grant, 1, lacking);
    fanout_continue_in_background(fanout, &late_handlers);
}

/* --- failure --- */

static bool should_retry(const struct acquisition *acquisition) {
    const struct backend_conn *conn = acquisition->fanout.conn;

    if (acquisition->failure == OP_REJECTED || acquisition->attempts == ATTEMPTS_MAX) return false;
    if (conn->closing || clock_now_ns() >= acquisition->fanout.deadline_ns) return false;
    return acquisition->wrong_epoch || (!acquisition->recovered && recovery_may_help(conn));
}

static void on_rolled_back(void *data) {
    struct acquisition *acquisition = data;

    if (should_retry(acquisition))
        start_attempt(acquisition);
    else
        finish(acquisition, acquisition->failure);
}

static void roll_back(struct acquisition *acquisition, node_set targets) {
    static const struct fanout_handlers handlers = {.end = on_rolled_back};
    struct release_request script;
    struct queue_args queue_args;

    redlock_prepare_release(acquisition->votes.backend, acquisition->grant, &script);
    add_queue_args(acquisition, &script.request, &queue_args);
    fanout_start(&acquisition->fanout, &script.request, targets, 0, &handlers);
    fanout_narrow(&acquisition->fanout, acquisition->votes.granted);
}

/* If instances in another epoch could change the result, the lock is not known to be busy. */
static bool is_busy(const struct acquisition *acquisition) {
    const struct votes *votes = &acquisition->votes;

    if (node_set_count(votes->granted | votes->busy) < votes->backend->quorum) return false;
    if (redlock_blocks_quorum(votes->backend, node_set_count(votes->busy))) return true;
    return !acquisition->wrong_epoch && (votes->busy || acquisition->commit_refused);
}

static void fail(void *data) {
    struct acquisition *acquisition = data;
    struct redlock_request *state = request_state(acquisition);
    struct call *call = acquisition->call;
    node_set possible_grants = acquisition->votes.granted | acquisition->unknown;

    if (possible_grants) acquisition->failure = OP_INDETERMINATE;
    if (is_busy(acquisition)) {
        acquisition->failure = OP_REJECTED;
        state->unsettled = 0;
        votes_fill_busy_info(&acquisition->votes, state->attempt, &call->busy);
        if (call->busy.tie) state->tied |= (uint16_t)possible_grants;
    } else {
        redlock_explain_failure(&acquisition->fanout, &call->error);
    }

    for (int i = 0; i < acquisition->votes.backend->node_count; i++) {
        const char *owner = votes_busy_owner(&acquisition->votes, i);
        if (owner) redlock_release_if_own(acquisition->fanout.conn, call->request, owner, i);
    }

    /* The next attempt needs a new owner value. Otherwise a delayed release could delete its lock,
     * or a delayed grant of this attempt could be counted in another epoch. */
    if (possible_grants || acquisition->wrong_epoch) {
        state->attempt++;
        if (acquisition->failure != OP_REJECTED && state->unsettled < UNSETTLED_MAX)
            state->unsettled++;
    }

    if (possible_grants)
        roll_back(acquisition, possible_grants);
    else
        on_rolled_back(acquisition);
}

/* --- commit --- */

static void on_commit_reply(void *data, int node, redisReply **reply) {
    struct acquisition *acquisition = data;
    struct fanout *fanout = &acquisition->fanout;
    const struct redlock_grant *grant = acquisition->grant;

    if (fanout->wrong_epoch) acquisition->wrong_epoch = true;
    if (fanout_abstained(fanout, node)) return;

    if (!redlock_is_status_reply(*reply, 1)) {
        fanout_record_bad_reply(fanout, node, *reply);
    } else if ((*reply)->str[1] == STATUS_HELD) {
        /* A commit restarts the lease, so the full TTL remains. */
        votes_record_grant(&acquisition->votes, node, grant->token, acquisition->fanout.ttl_ms);
        if (votes_have_quorum(&acquisition->votes, grant->token)) succeed(acquisition);
    } else {
        acquisition->commit_refused = true;
    }
}

static void commit(struct acquisition *acquisition) {
    static const struct fanout_handlers handlers = {on_commit_reply, fail};
    const struct backend *backend = acquisition->votes.backend;
    const struct redlock_grant *grant = acquisition->grant;
    struct fanout_request request;
    struct redlock_keys keys;
    char ttl[DECIMAL_SIZE];
    char token[DECIMAL_SIZE];
    char owner[RESP_OWNER_LEN + 1];

    fanout_request_init(&request, &redlock_script_commit, 4);
    keys_for_lock(backend, grant->name, grant->name_len, &keys);
    resp_arg_string(&request.args, backend->meta_key);
    keys_add_lock(&request.args, &keys);
    keys_add_counter(&request.args, &keys);
    resp_arg_string(&request.args, backend->leases_key);
    fanout_add_epoch(&request, acquisition->epoch);
    keys_format_owner(backend, grant->owner, owner);
    resp_arg(&request.args, owner, RESP_OWNER_LEN);
    fanout_add_number(&request, (uint64_t)acquisition->fanout.ttl_ms, ttl);
    fanout_add_number(&request, grant->token, token);
    resp_arg_string(&request.args, "acquire");

    node_set supporters = votes_supporters(&acquisition->votes, grant->token);
    assert(node_set_count(acquisition->votes.granted) >= backend->quorum);
    assert(node_set_count(supporters) < backend->quorum);
    node_set targets = (acquisition->votes.granted | acquisition->unknown) & ~supporters;
    fanout_start(&acquisition->fanout, &request, targets,
                 backend->quorum - node_set_count(supporters), &handlers);
}

/* --- proposals --- */

static void choose_token(void *data) {
    struct acquisition *acquisition = data;
    const struct fanout *fanout = &acquisition->fanout;
    const struct votes *votes = &acquisition->votes;

    acquisition->unknown = fanout_pending(fanout) | fanout->interrupted;
    acquisition->wrong_epoch = fanout->wrong_epoch != 0;
    acquisition->grant->token = votes_choose_token(votes);

    if (votes_have_quorum(votes, acquisition->grant->token))
        succeed(acquisition);
    else if (node_set_count(votes->granted) >= votes->backend->quorum)
        commit(acquisition);
    else
        fail(acquisition);
}

static void on_proposal(void *data, int node, redisReply **reply) {
    struct acquisition *acquisition = data;
    struct fanout *fanout = &acquisition->fanout;
    struct votes *votes = &acquisition->votes;
    int quorum = votes->backend->quorum;

    if (fanout_abstained(fanout, node)) return;
    if (!votes_record(votes, node, reply, acquisition->fanout.ttl_ms)) {
        fanout_record_bad_reply(fanout, node, *reply);
        return;
    }
    remember_token(fanout->conn->backend, votes->tokens[node]);

    bool refused = redlock_blocks_quorum(votes->backend, node_set_count(votes->busy)) &&
                   node_set_count(votes->granted | votes->busy) >= quorum;
    if (refused || votes_have_quorum(votes, votes->tokens[node])) choose_token(acquisition);
}

/* Returns false if out of memory. */
static bool reset_attempt(struct acquisition *acquisition) {
    const struct backend_conn *conn = acquisition->fanout.conn;

    redlock_grant_unref(acquisition->grant);
    acquisition->grant = redlock_grant_new(conn->backend, acquisition->call->request);
    if (!acquisition->grant) return false;

    fanout_free_replies(acquisition->votes.busy_replies);
    acquisition->votes = (struct votes){.backend = conn->backend};
    acquisition->commit_refused = false;
    acquisition->call->error.code = PAWL_OK;
    strcpy(acquisition->epoch, recovery_current_epoch(conn));
    return true;
}

static void request_proposals(void *data) {
    static const struct fanout_handlers handlers = {on_proposal, choose_token};
    struct acquisition *acquisition = data;
    struct backend_conn *conn = acquisition->fanout.conn;

    if (!reset_attempt(acquisition)) {
        redlock_out_of_memory(&acquisition->call->error);
        finish(acquisition, acquisition->failure);
        return;
    }

    const struct redlock_grant *grant = acquisition->grant;
    struct fanout_request request;
    struct redlock_keys keys;
    struct queue_args queue_args;
    char ttl[DECIMAL_SIZE];
    char hint[DECIMAL_SIZE];
    char value[GRANT_VALUE_SIZE];

    redlock_release_unsettled(conn, acquisition->call->request);
    fanout_request_init(&request, &redlock_script_acquire, 6);
    keys_for_lock(conn->backend, grant->name, grant->name_len, &keys);
    keys_add_lock(&request.args, &keys);
    keys_add_counter(&request.args, &keys);
    resp_arg_string(&request.args, conn->backend->meta_key);
    keys_add_queue_and_turn(&request.args, &keys);
    resp_arg_string(&request.args, conn->backend->leases_key);
    redlock_grant_format_value(conn->backend, grant, value);
    resp_arg_string(&request.args, value);
    fanout_add_number(&request, (uint64_t)acquisition->fanout.ttl_ms, ttl);
    fanout_add_number(&request, next_hint(conn), hint);
    fanout_add_epoch(&request, acquisition->epoch);
    add_queue_args(acquisition, &request, &queue_args);
    if (!acquisition->call->queue && acquisition->call->waited_ms > STARVING_MS)
        resp_arg_string(&request.args, CLAIM_TURN);
    fanout_start(&acquisition->fanout, &request, redlock_all_nodes(conn), conn->backend->quorum,
                 &handlers);
}

static void start_attempt(struct acquisition *acquisition) {
    static const struct fanout_handlers handlers = {.end = request_proposals};
    struct fanout *fanout = &acquisition->fanout;
    bool is_retry = acquisition->attempts++ > 0;

    assert(acquisition->attempts <= ATTEMPTS_MAX);
    if (!recovery_start(fanout->conn, is_retry)) {
        request_proposals(acquisition);
        return;
    }

    acquisition->recovered = true;
    recovery_await(fanout, acquisition->call->deadline, &handlers);
}

void redlock_acquire(struct backend_conn *conn, struct call *call) {
    struct lock_request *request = call->request;
    if (!request->priv) request->priv = calloc(1, sizeof(struct redlock_request));

    struct redlock_request *state = request->priv;
    struct acquisition *acquisition = state ? malloc(sizeof *acquisition) : NULL;
    if (!acquisition) {
        call_complete(call, redlock_out_of_memory(&call->error));
        return;
    }

    if (call->queue && !state->queued_at_ms) state->queued_at_ms = (uint64_t)clock_wall_us() / 1000;
    *acquisition = (struct acquisition){.call = call, .failure = OP_FAILED};
    fanout_init_call(&acquisition->fanout, conn, call, "acquire", request, acquisition);

    /* At the deadline, the attempt rolls back, so that its partial grants block no other client. */
    acquisition->fanout.deadline_ns = call->deadline.at_ns;
    start_attempt(acquisition);
}
