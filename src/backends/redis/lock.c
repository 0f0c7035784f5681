/* Lock operations. Each one formats the arguments of a script in lua/ and interprets its reply. */
#include "backends/redis/conn.h"
#include "backends/redis/keys.h"
#include "base/holder_info.h"
#include "base/token.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include "os/random.h"
#include <assert.h>
#include <stdio.h>
#include <string.h>

#define POLL_MS 75     /* The retry interval of a waiter that cannot expect a notification. */
#define STAGGER_MS 100 /* Each waiter retries this much later than the one before it. */
#define MAX_STAGGERED_WAITERS 1000
#define RELEASE_RETRY_MS 250
#define MAX_WALL_MS INT64_C(9999999999999)

/* The arguments of one script call, and the buffers that they point into. */
struct lock_call {
    struct redis_command command;
    struct resp_args args;
    struct redis_keys keys;
    char request[RESP_OWNER_LEN + RESP_TIME_LEN + HOLDER_INFO_SIZE];
    char grant[RESP_GRANT_LEN + 1];
    char ttl[UINT64_DIGITS];
    char time[RESP_TIME_LEN];
    char options[sizeof OPTION_JOIN OPTION_POLL OPTION_KEEP_RULE OPTION_CLOCK];
};

static void format_owner(const struct backend *backend, const struct lock_request *request,
                         char ret[RESP_OWNER_LEN + 1]) {
    hex_encode(request->owner, REQUEST_ID_BYTES,
               mempcpy(ret, backend->client_id, RESP_CLIENT_ID_LEN));
}

void redis_format_grant(const struct backend *backend, const struct lock_grant *grant,
                        char ret[RESP_GRANT_LEN + 1]) {
    resp_format_digits(grant->token, RESP_TOKEN_LEN, ret);
    ret[RESP_TOKEN_LEN] = ':';
    format_owner(backend, grant->request, ret + RESP_VALUE_OWNER_OFFSET);
}

/* `pawl who` shows this time, and the server checks its own clock against it before reseeding. */
static void format_wall_time(char ret[RESP_TIME_LEN]) {
    int64_t now_ms = clock_wall_us() / 1000;
    if (now_ms < 0 || now_ms > MAX_WALL_MS) now_ms = 0;
    resp_format_digits((uint64_t)now_ms, RESP_TIME_LEN, ret);
}

static const char *holder_info_of(const struct lock_request *request) {
    return request->holder_info ? request->holder_info : "";
}

/* The scripts that implement an operation, and the keys that they declare. */
struct operation {
    const char *action;
    const struct resp_script *exclusive;
    const struct resp_script *shared;
    enum key_scope scope;
};

enum operation_id { ACQUIRE, DETACH, ADOPT, BREAK, CANCEL, RELEASE, DELETE, VERIFY };

static const struct operation operations[] = {
    [ACQUIRE] = {"acquire", &script_acquire, &script_acquire_shared, KEYS_GRANT},
    [DETACH] = {"detach", &script_transfer, NULL, KEYS_GRANT},
    [ADOPT] = {"adopt", &script_transfer, NULL, KEYS_GRANT},
    [BREAK] = {"break", &script_break, NULL, KEYS_GRANT},
    [CANCEL] = {"cancel the request for", &script_release, &script_release_shared, KEYS_HANDOVER},
    [RELEASE] = {"release", &script_release, &script_release_shared, KEYS_HANDOVER},
    [DELETE] = {"release", &script_delete, &script_release_shared, KEYS_HOLDER},
    [VERIFY] = {"verify", &script_verify, &script_verify_shared, KEYS_HOLDER},
};

/* Selects the script and adds its keys. */
static void init_call(struct lock_call *call, struct backend_conn *conn, enum operation_id id,
                      const struct lock_request *request) {
    const struct operation *operation = &operations[id];
    bool shared = request->shared && operation->shared;

    call->command = (struct redis_command){
        .script = shared ? operation->shared : operation->exclusive,
        .args = &call->args,
        .n_keys = redis_declare_keys(conn, request->name, operation->scope, shared, &call->keys,
                                     &call->args),
        .action = operation->action,
        .name = request->name,
    };
}

static void add_time_arg(struct lock_call *call) {
    format_wall_time(call->time);
    resp_arg(&call->args, call->time, RESP_TIME_LEN);
}

/* Adds OWNER TIME HOLDER_INFO as one argument, which is cheaper for the server than three. */
static void add_request_arg(struct lock_call *call, const struct backend *backend,
                            const struct lock_request *request) {
    const char *info = holder_info_of(request);
    size_t info_length = strnlen(info, HOLDER_INFO_SIZE - 1);

    format_owner(backend, request, call->request);
    format_wall_time(call->request + RESP_OWNER_LEN);
    memcpy(call->request + RESP_OWNER_LEN + RESP_TIME_LEN, info, info_length);
    resp_arg(&call->args, call->request, RESP_OWNER_LEN + RESP_TIME_LEN + info_length);
}

static void submit(struct backend_conn *conn, struct redis_command *command,
                   redis_handler_fn *handler, struct call *call) {
    command->deadline = call->deadline;
    command->error = &call->error;
    redis_submit(conn, command, handler, call);
}

/* Warns at most once per client. */
static void warn_missing_permission(const struct redis_result *result, const char *message,
                                    struct call *call) {
    if (atomic_exchange(&result->conn->backend->permission_warning_sent, true)) return;
    snprintf(call->warning, sizeof call->warning,
             "%s: %s; pawl doctor --acl prints the required ACL", result->node->link.name, message);
}

static int64_t retry_delay_ms(int64_t remaining_ms, int64_t position, bool foreign_holder) {
    if (remaining_ms < 0) remaining_ms = INT64_MAX; /* The key has no TTL. */

    /* Other lock libraries do not notify on release, so the first waiter has to poll. */
    bool must_poll = position < 0 || (position == 0 && foreign_holder);
    if (must_poll) return remaining_ms < POLL_MS ? remaining_ms + EXPIRY_MARGIN_MS : POLL_MS;

    return min_i64(remaining_ms, MAX_RETRY_MS) + EXPIRY_MARGIN_MS +
           min_i64(position, MAX_STAGGERED_WAITERS) * STAGGER_MS;
}

static enum op_result parse_busy_reply(const struct redis_result *result, struct call *call) {
    const redisReply *reply = result->reply;
    struct lock_busy_info *ret = &call->busy;
    if (!resp_is_array_of(reply, "iiS")) return redis_protocol_error(result->conn, &call->error);

    int64_t remaining_ms = reply->element[0]->integer;
    int64_t position = reply->element[1]->integer;
    const redisReply *value = reply->element[2];
    bool foreign = !resp_value_is_lock(value->str, (size_t)value->len);

    ret->wake_fd = -1;
    ret->queued = position >= 0;
    ret->retry_after_ms = retry_delay_ms(remaining_ms, call->queue ? position : -1, foreign);
    snprintf(ret->holder, sizeof ret->holder, "%s",
             foreign ? "" : value->str + RESP_VALUE_INFO_OFFSET);

    if (position == POSITION_DENIED && call->queue)
        warn_missing_permission(result,
                                "cannot join the queue without sorted set permissions, so waiters "
                                "poll and are served in any order",
                                call);
    return OP_REJECTED;
}

/* The identity check
 *
 * A promoted server must reseed the counter before its first grant (lua/next_token.lua), so
 * acquire.lua checks the server's identity atomically with the grant. The check calls INFO, which
 * is expensive. A grant without it is therefore accepted for TRUST_NS after a checked request was
 * sent to the node. This assumes that a server is not demoted and promoted again within that
 * time.
 *
 * An unchecked grant that arrives later is requested again with the check, which replaces the token
 * if necessary. To make that rare, the check is skipped only if the server is very close and most
 * of the time is left. */
#define TRUST_NS (10 * NS_PER_MS)
#define MIN_TRUST_LEFT_NS (8 * NS_PER_MS)
#define MAX_TRUSTED_LATENCY_NS (NS_PER_MS / 2)

static bool can_skip_check(const struct redis_node *node, int64_t now_ns) {
    return node->acquire_latency_ns <= MAX_TRUSTED_LATENCY_NS &&
           node->trusted_until_ns - now_ns >= MIN_TRUST_LEFT_NS;
}

static bool needs_full_check(const struct backend_conn *conn) {
    return conn->proxied || conn->saw_clock_rule || conn->backend->token_rule == TOKEN_RULE_CLOCK;
}

static const char *identity_check(const struct backend_conn *conn, bool trusted) {
    if (trusted) return CHECK_NONE;
    if (conn->cluster || needs_full_check(conn)) return CHECK_FULL;
    return CHECK_PROMOTION;
}

static bool is_doctor_lock(const struct lock_request *request) {
    return strncmp(request->name, DOCTOR_LOCK_NAME "-", strlen(DOCTOR_LOCK_NAME "-")) == 0;
}

static void add_options_arg(struct lock_call *script, const struct backend *backend,
                            const struct call *call) {
    char *end = script->options;
    if (call->queue)
        end = stpcpy(end, OPTION_JOIN);
    else if (call->waited_ms > STARVING_MS)
        end = stpcpy(end, OPTION_JOIN OPTION_POLL);
    if (is_doctor_lock(call->request)) end = stpcpy(end, OPTION_KEEP_RULE);

    if (backend->token_rule == TOKEN_RULE_CLOCK)
        end = stpcpy(end, OPTION_CLOCK);
    else if (backend->token_rule == TOKEN_RULE_COUNT || backend->for_correctness)
        end = stpcpy(end, OPTION_COUNT);

    if (end > script->options) resp_arg_string(&script->args, script->options);
}

/* Returns the token, or 0 if the reply has none. */
static uint64_t parse_grant_reply(const struct redis_result *result, struct call *call) {
    struct backend_conn *conn = result->conn;
    for (int i = 0; i < RESP_TOKEN_LEN; i++)
        if (result->reply->str[i] < '0' || result->reply->str[i] > '9') return 0;

    const char *note = result->reply->str + RESP_TOKEN_LEN;
    conn->saw_clock_rule = *note != '\0';
    if (strcmp(note, NOTE_SWITCHED) == 0 && conn->backend->token_rule == TOKEN_RULE_AUTO)
        snprintf(call->warning, sizeof call->warning,
                 "%s: cannot read the server's identity with INFO, so all locks with this prefix "
                 "now use the weaker clock rule for tokens; see pawl doctor",
                 result->node->link.name);

    uint64_t token = resp_parse_digits(result->reply->str, RESP_TOKEN_LEN);
    return token <= TOKEN_MAX ? token : 0;
}

static void on_granted(const struct redis_result *result, struct call *call) {
    struct acquire_state *state = call->state;
    int64_t now_ns = clock_now_ns();
    assert(!state->granted || !state->trusted_until_ns); /* a repeated request is checked */
    result->node->acquire_latency_ns = now_ns - state->sent_ns;
    state->granted = true;
    uint64_t token = parse_grant_reply(result, call);

    if (!state->trusted_until_ns) {
        result->node->trusted_until_ns = state->sent_ns + TRUST_NS;
    } else if (now_ns >= state->trusted_until_ns || result->node != state->node) {
        redis_acquire(result->conn, call);
        return;
    }

    call->grant->token = token;
    call->grant->remaining_ms = call->request->ttl_ms;
    call->grant->priv = NULL;
    call_complete(call, token ? OP_OK : redis_protocol_error(result->conn, &call->error));
}

static void on_acquire(struct redis_result *result, void *data) {
    struct call *call = data;
    const struct acquire_state *state = call->state;

    if (result->status != OP_OK)
        call_complete(call, state->granted ? OP_INDETERMINATE : result->status);
    else if (result->reply->type == REDIS_REPLY_STRING)
        on_granted(result, call);
    else if (call->replaced && resp_is_code(result->reply, 0))
        call_complete(call, OP_REJECTED);
    else
        call_complete(call, parse_busy_reply(result, call));
}

void redis_acquire(struct backend_conn *conn, struct call *call) {
    const struct lock_request *request = call->request;
    struct lock_call script;
    init_call(&script, conn,
              request->reserves ? DETACH
              : request->adopts ? ADOPT
                                : ACQUIRE,
              request);
    add_request_arg(&script, conn->backend, request);
    resp_arg(&script.args, script.ttl, resp_format_decimal((uint64_t)request->ttl_ms, script.ttl));

    struct acquire_state *state = call->state;
    state->node = redis_route(conn, script.keys.lock, strlen(script.keys.lock));
    state->sent_ns = clock_now_ns();
    bool trusted = !state->granted && !request->shared && !call->replaced &&
                   !needs_full_check(conn) && can_skip_check(state->node, state->sent_ns);
    state->trusted_until_ns = trusted ? state->node->trusted_until_ns : 0;
    if (call->replaced) hex_encode(call->replaced->request->owner, REQUEST_ID_BYTES, script.grant);
    resp_arg_string(&script.args, call->replaced ? script.grant : identity_check(conn, trusted));
    add_options_arg(&script, conn->backend, call);

    /* The lease counts from the submission, so each retry inside this call shortens it. After a
     * quarter of the TTL the call fails, and the core's retry starts a new count. */
    script.command.retry_ms = request->ttl_ms / 4;
    script.command.may_batch = script.command.script == &script_acquire && !state->granted;
    submit(conn, &script.command, on_acquire, call);
}

enum op_result redis_break(struct backend_conn *conn, const struct lock_request *request,
                           bool immediate, struct deadline deadline, struct break_result *ret,
                           pawl_error *error) {
    struct lock_call call;
    init_call(&call, conn, BREAK, request);
    call.command.deadline = deadline;
    call.command.error = error;
    add_request_arg(&call, conn->backend, request);
    if (immediate) resp_arg_string(&call.args, "1");

    AUTO_REPLY reply = NULL;
    enum op_result result = redis_run(conn, &call.command, &reply);
    if (result != OP_OK) return result;
    if (resp_is_code(reply, 0)) return OP_REJECTED;
    if (!resp_is_array_of(reply, "is")) return redis_protocol_error(conn, error);

    const redisReply *value = reply->element[1];
    ret->free_in_ms = reply->element[0]->integer;
    if (resp_value_is_lock(value->str, (size_t)value->len)) {
        ret->token = resp_parse_digits(value->str, RESP_TOKEN_LEN);
        snprintf(ret->holder, sizeof ret->holder, "%s", value->str + RESP_VALUE_INFO_OFFSET);
    }
    return OP_OK;
}

static enum op_result parse_release_reply(const struct redis_result *result, struct call *call) {
    const redisReply *reply = result->reply;
    if (resp_reply_has_code(reply, "WRONGTYPE")) return OP_REJECTED;
    if (result->status != OP_OK) return result->status;
    if (!resp_is_code(reply, RELEASE_NOT_NOTIFIED))
        return redis_protocol_error(result->conn, &call->error);

    if (reply->integer == RELEASE_NOT_NOTIFIED)
        warn_missing_permission(result,
                                "cannot notify the next waiter without the PUBLISH permission, so "
                                "it may wait 5 seconds longer",
                                call);
    return reply->integer == RELEASE_NOT_HELD ? OP_REJECTED : OP_OK;
}

static void on_release(struct redis_result *result, void *call) {
    call_complete(call, parse_release_reply(result, call));
}

void redis_cancel(struct backend_conn *conn, struct call *call) {
    struct lock_call script;
    init_call(&script, conn, CANCEL, call->request);
    format_owner(conn->backend, call->request, script.request);
    resp_arg(&script.args, script.request, RESP_OWNER_LEN);
    add_time_arg(&script);
    resp_arg_string(&script.args, holder_info_of(call->request));
    submit(conn, &script.command, on_release, call);
}

/* Submits a script whose only argument is the grant. */
static void submit_with_grant(struct backend_conn *conn, enum operation_id id,
                              redis_handler_fn *handler, struct call *call) {
    struct lock_call script;
    init_call(&script, conn, id, call->grant->request);
    redis_format_grant(conn->backend, call->grant, script.grant);
    resp_arg(&script.args, script.grant, RESP_GRANT_LEN);
    submit(conn, &script.command, handler, call);
}

/* A migrating slot refuses a script with TRYAGAIN if it has only some of the script's keys. The
 * lock is then freed by a script that omits the queue and the counter, and thus the handover. */
static void on_first_release(struct redis_result *result, void *call) {
    if (resp_reply_has_code(result->reply, "TRYAGAIN"))
        submit_with_grant(result->conn, DELETE, on_release, call);
    else
        on_release(result, call);
}

void redis_release(struct backend_conn *conn, struct call *call) {
    struct lock_call script;
    init_call(&script, conn, RELEASE, call->grant->request);
    redis_format_grant(conn->backend, call->grant, script.grant);
    resp_arg(&script.args, script.grant, RESP_GRANT_LEN);
    add_time_arg(&script);
    script.command.retry_ms = RELEASE_RETRY_MS;
    script.command.may_batch = script.command.script == &script_release;
    submit(conn, &script.command, on_first_release, call);
}

static void on_verify(struct redis_result *result, void *data) {
    struct call *call = data;

    if (result->status != OP_OK)
        call_complete(call, result->status);
    else if (!resp_is_code(result->reply, 1))
        call_complete(call, redis_protocol_error(result->conn, &call->error));
    else
        call_complete(call, result->reply->integer == 1 ? OP_OK : OP_REJECTED);
}

void redis_verify(struct backend_conn *conn, struct call *call) {
    submit_with_grant(conn, VERIFY, on_verify, call);
}
