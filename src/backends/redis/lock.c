/* Lock operations. Each one formats the arguments of a script in lua/ and interprets its reply. */
#include "backends/redis/call.h"
#include "backends/redis/conn.h"
#include "base/holder_info.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define LOCK_KEYS 3    /* The lock, its queue and the token counter. */
#define TRUST_MS 10    /* See call_acquire(). */
#define POLL_MS 75     /* The retry interval of a waiter that cannot expect a notification. */
#define STAGGER_MS 100 /* Each waiter retries this much later than the one before it. */
#define MAX_STAGGERED_WAITERS 1000
#define MAX_WALL_MS INT64_C(9999999999999)

_Static_assert(SCRIPT_HEADER_ARGS + 3 * MAX_BATCH <= RESP_MAX_ARGS,
               "a renewal needs a key, a grant and a TTL for each lock");

/* The arguments of one script call, and the buffers that they point into. */
struct lock_call {
    struct resp_args args;
    struct resp_keys keys;
    char request[RESP_OWNER_LEN + RESP_TIME_LEN + HOLDER_INFO_SIZE];
    char grant[RESP_GRANT_LEN + 1];
    char ttl[UINT64_DIGITS];
    char time[RESP_TIME_LEN];
};

/* The buffers for one lock in a renewal batch. */
struct renewal {
    struct resp_keys keys;
    char grant[RESP_GRANT_LEN + 1];
    char ttl[UINT64_DIGITS];
};

static void format_owner(const struct backend *backend, const struct lock_request *request,
                         char ret[RESP_OWNER_LEN + 1]) {
    static const char hex[] = "0123456789abcdef";
    char *out = mempcpy(ret, backend->client_id, RESP_CLIENT_ID_LEN);
    for (int i = 0; i < REQUEST_ID_BYTES; i++) {
        *out++ = hex[request->owner[i] >> 4];
        *out++ = hex[request->owner[i] & 0xf];
    }
    *out = '\0';
}

static void format_grant(const struct backend *backend, const struct lock_grant *grant,
                         char ret[RESP_GRANT_LEN + 1]) {
    redis_format_decimal(grant->token, RESP_TOKEN_LEN, ret);
    ret[RESP_TOKEN_LEN] = ':';
    format_owner(backend, grant->request, ret + RESP_VALUE_OWNER_OFFSET);
}

/* `pawl who` shows this time, and the server checks its own clock against it before reseeding. */
static void format_wall_time(char ret[RESP_TIME_LEN]) {
    int64_t now_ms = clock_wall_us() / 1000;
    if (now_ms < 0 || now_ms > MAX_WALL_MS) now_ms = 0;
    redis_format_decimal((uint64_t)now_ms, RESP_TIME_LEN, ret);
}

static const char *holder_info_of(const struct lock_request *request) {
    return request->holder_info ? request->holder_info : "";
}

/* Sets the context for error messages and adds the keys. */
static void init_call(struct lock_call *call, struct backend_conn *conn, const char *action,
                      const struct lock_request *request) {
    conn->resp.action = action;
    conn->resp.name = request->name;

    resp_lock_keys(&conn->backend->config, request->name, request->name_len, &call->keys);
    call->args.n = SCRIPT_HEADER_ARGS;
    resp_arg(&call->args, call->keys.lock, call->keys.lock_length);
    resp_arg(&call->args, call->keys.queue, call->keys.queue_length);
    resp_arg(&call->args, conn->counter_key, conn->counter_key_length);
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

/* Warns at most once per client. */
static void warn_missing_permission(struct backend_conn *conn, const char *message,
                                    pawl_error *error) {
    if (atomic_exchange(&conn->backend->permission_warning_sent, true)) return;
    error_set(error, PAWL_OK, conn->resp.node, "%s: %s; pawl doctor --acl prints the required ACL",
              conn->resp.node, message);
}

static int64_t retry_delay_ms(int64_t remaining_ms, int64_t position, bool foreign_holder) {
    if (remaining_ms < 0) remaining_ms = INT64_MAX; /* The key has no TTL. */

    /* Other lock libraries do not notify on release, so the first waiter has to poll. */
    bool must_poll = position < 0 || (position == 0 && foreign_holder);
    if (must_poll) return remaining_ms < POLL_MS ? remaining_ms + EXPIRY_MARGIN_MS : POLL_MS;

    return MIN(remaining_ms, MAX_RETRY_MS) + EXPIRY_MARGIN_MS +
           MIN(position, MAX_STAGGERED_WAITERS) * STAGGER_MS;
}

static enum op_result parse_busy_reply(struct backend_conn *conn, const redisReply *reply,
                                       struct lock_busy_info *ret, pawl_error *error) {
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements != 3)
        return redis_protocol_error(conn, error);

    int64_t remaining_ms = reply->element[0]->integer;
    int64_t position = reply->element[1]->integer;
    const redisReply *value = reply->element[2];
    bool foreign = !resp_value_is_lock(value->str, (size_t)value->len);

    ret->wake_fd = -1;
    ret->queued = position >= 0;
    ret->foreign = foreign;
    ret->retry_after_ms = retry_delay_ms(remaining_ms, position, foreign);
    snprintf(ret->holder, sizeof ret->holder, "%s",
             foreign ? "" : value->str + RESP_VALUE_INFO_OFFSET);

    if (position == POSITION_DENIED)
        warn_missing_permission(conn,
                                "cannot join the queue without sorted set permissions, so waiters "
                                "poll and are served in any order",
                                error);
    return OP_REJECTED;
}

/* acquire.lua checks the server's identity atomically with the grant. The check is expensive, so it
 * is skipped for TRUST_MS after a checked request was sent on this connection. This assumes that a
 * server is not demoted and promoted again within that time.
 *
 * If an unchecked grant arrives after that time, the request is repeated with the check, which
 * replaces the token if necessary. */
static enum op_result call_acquire(struct backend_conn *conn, struct resp_args *args, bool queue,
                                   struct deadline deadline, redisReply **ret, pawl_error *error) {
    int n_args = args->n;

    for (bool already_granted = false;; already_granted = true) {
        int64_t sent_ns = clock_now_ns();
        bool trusted = sent_ns < conn->trusted_until_ns;
        args->n = n_args;
        if (queue)
            resp_arg_string(args, trusted ? MODE_JOIN_TRUST : MODE_JOIN);
        else if (trusted)
            resp_arg_string(args, MODE_TRUST);

        enum op_result result =
            redis_call_script(conn, &script_acquire, args, LOCK_KEYS, deadline, ret, error);
        if (result == OP_FAILED && already_granted) return OP_INDETERMINATE;
        if (result != OP_OK || (*ret)->type != REDIS_REPLY_STRING) return result;

        if (!trusted) conn->trusted_until_ns = clock_after_ms(sent_ns, TRUST_MS);
        if (!trusted || clock_now_ns() < conn->trusted_until_ns) return OP_OK;

        conn->trusted_until_ns = 0;
        freeReplyObject(*ret);
        *ret = NULL;
    }
}

enum op_result redis_acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                             struct deadline deadline, struct lock_grant *ret,
                             struct lock_busy_info *ret_busy, pawl_error *error) {
    struct lock_call call;
    init_call(&call, conn, "acquire", request);
    add_request_arg(&call, conn->backend, request);
    resp_arg(&call.args, call.ttl, redis_format_decimal((uint64_t)request->ttl_ms, 1, call.ttl));

    AUTO_REPLY reply = NULL;
    enum op_result result = sentinel_check_primary(conn, deadline, error);
    if (result == OP_OK) result = call_acquire(conn, &call.args, queue, deadline, &reply, error);
    if (result != OP_OK) return result;
    if (reply->type != REDIS_REPLY_STRING) return parse_busy_reply(conn, reply, ret_busy, error);

    uint64_t token = strtoull(reply->str, NULL, 10);
    if (!token) return redis_protocol_error(conn, error);

    ret->token = token;
    ret->remaining_ms = request->ttl_ms;
    ret->pinned_conn = NULL;
    ret->priv = NULL;
    return OP_OK;
}

enum op_result redis_break(struct backend_conn *conn, const struct lock_request *request,
                           bool immediate, struct deadline deadline, struct break_result *ret,
                           pawl_error *error) {
    struct lock_call call;
    init_call(&call, conn, "break", request);
    add_request_arg(&call, conn->backend, request);
    if (immediate) resp_arg_string(&call.args, "1");

    AUTO_REPLY reply = NULL;
    enum op_result result =
        redis_call_script(conn, &script_break, &call.args, LOCK_KEYS, deadline, &reply, error);
    if (result != OP_OK) return result;
    if (reply->type == REDIS_REPLY_INTEGER) return OP_REJECTED;
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements != 2 || !reply->element[1]->str)
        return redis_protocol_error(conn, error);

    const redisReply *value = reply->element[1];
    ret->free_in_ms = reply->element[0]->integer;
    if (resp_value_is_lock(value->str, (size_t)value->len)) {
        ret->token = resp_parse_digits(value->str, RESP_TOKEN_LEN);
        snprintf(ret->holder, sizeof ret->holder, "%s", value->str + RESP_VALUE_INFO_OFFSET);
    }
    return OP_OK;
}

enum op_result redis_cancel(struct backend_conn *conn, struct lock_request *request,
                            struct deadline deadline, pawl_error *error) {
    struct lock_call call;
    init_call(&call, conn, "cancel the request for", request);
    format_owner(conn->backend, request, call.request);
    resp_arg(&call.args, call.request, RESP_OWNER_LEN);
    add_time_arg(&call);
    resp_arg_string(&call.args, holder_info_of(request));

    AUTO_REPLY reply = NULL;
    enum op_result result =
        redis_call_script(conn, &script_release, &call.args, LOCK_KEYS, deadline, &reply, error);
    if (result != OP_OK) return result;

    bool released = reply->type == REDIS_REPLY_INTEGER && reply->integer != RELEASE_NOT_HELD;
    return released ? OP_OK : OP_REJECTED;
}

static void append_release(struct backend_conn *conn, const struct lock_grant *grant,
                           bool send_source) {
    struct lock_call call;
    init_call(&call, conn, "release", grant->request);
    format_grant(conn->backend, grant, call.grant);
    resp_arg(&call.args, call.grant, RESP_GRANT_LEN);
    add_time_arg(&call);
    redis_append_script(conn, &script_release, send_source, &call.args, LOCK_KEYS);
}

static enum op_result parse_release_reply(struct backend_conn *conn, const redisReply *reply,
                                          pawl_error *error) {
    if (reply->type == REDIS_REPLY_ERROR) {
        if (resp_error_has_code(reply->str, "WRONGTYPE")) return OP_REJECTED;
        return resp_map_error(&conn->resp, reply->str, error);
    }
    if (reply->type != REDIS_REPLY_INTEGER) return redis_protocol_error(conn, error);

    if (reply->integer == RELEASE_NOT_NOTIFIED)
        warn_missing_permission(conn,
                                "cannot notify the next waiter without the PUBLISH permission, so "
                                "it may wait 5 seconds longer",
                                error);
    return reply->integer == RELEASE_NOT_HELD ? OP_REJECTED : OP_OK;
}

/* Pipelines up to MAX_BATCH releases. A second pass resends those that failed with NOSCRIPT. */
static enum op_result release_batch(struct backend_conn *conn, struct lock_grant *const grants[],
                                    int n, struct deadline deadline, enum op_result ret[],
                                    pawl_error *error) {
    bool done[MAX_BATCH] = {false};
    int n_pending = n;

    for (bool send_source = false; n_pending > 0; send_source = true) {
        for (int i = 0; i < n; i++)
            if (!done[i]) append_release(conn, grants[i], send_source);
        enum op_result result = resp_flush(&conn->resp, deadline, error);
        if (result != OP_OK) return result;

        for (int i = 0; i < n; i++) {
            if (done[i]) continue;

            AUTO_REPLY reply = NULL;
            conn->resp.name = grants[i]->request->name;
            result = resp_read_reply(&conn->resp, deadline, &reply, error);
            if (result != OP_OK) return result;
            if (!send_source && reply->type == REDIS_REPLY_ERROR &&
                resp_error_has_code(reply->str, "NOSCRIPT"))
                continue;

            ret[i] = parse_release_reply(conn, reply, error);
            done[i] = true;
            n_pending--;
        }
    }
    return OP_OK;
}

enum op_result redis_release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                             struct deadline deadline, enum op_result ret[], pawl_error *error) {
    for (int i = 0; i < n; i++)
        ret[i] = OP_INDETERMINATE;

    for (int first = 0; first < n; first += MAX_BATCH) {
        enum op_result result = release_batch(conn, grants + first, MIN(n - first, MAX_BATCH),
                                              deadline, ret + first, error);
        if (result != OP_OK) return result;
    }

    for (int i = 0; i < n; i++)
        if (ret[i] == OP_FAILED || ret[i] == OP_INDETERMINATE) return ret[i];
    return OP_OK;
}

static enum op_result renew_batch(struct backend_conn *conn, struct backend_lease *const leases[],
                                  int n, struct renewal buffers[], struct deadline deadline,
                                  enum op_result ret[], int64_t ret_remaining_ms[],
                                  pawl_error *error) {
    struct resp_args args;
    args.n = SCRIPT_HEADER_ARGS;
    for (int i = 0; i < n; i++) {
        const struct lock_request *request = leases[i]->grant->request;
        resp_lock_keys(&conn->backend->config, request->name, request->name_len, &buffers[i].keys);
        resp_arg(&args, buffers[i].keys.lock, buffers[i].keys.lock_length);
    }
    for (int i = 0; i < n; i++) {
        size_t ttl_length = redis_format_decimal((uint64_t)leases[i]->ttl_ms, 1, buffers[i].ttl);
        format_grant(conn->backend, leases[i]->grant, buffers[i].grant);
        resp_arg(&args, buffers[i].grant, RESP_GRANT_LEN);
        resp_arg(&args, buffers[i].ttl, ttl_length);
    }

    AUTO_REPLY reply = NULL;
    enum op_result result =
        redis_call_script(conn, &script_renew, &args, n, deadline, &reply, error);
    if (result != OP_OK) return result;
    if (reply->type != REDIS_REPLY_STRING || reply->len != (size_t)n)
        return redis_protocol_error(conn, error);

    for (int i = 0; i < n; i++) {
        bool renewed = reply->str[i] == '1';
        ret[i] = renewed ? OP_OK : OP_REJECTED;
        ret_remaining_ms[i] = renewed ? leases[i]->ttl_ms : 0;
    }
    return OP_OK;
}

enum op_result redis_renew(struct backend_conn *conn, struct backend_lease *const leases[], int n,
                           struct deadline deadline, enum op_result ret[],
                           int64_t ret_remaining_ms[], pawl_error *error) {
    struct renewal *buffers = malloc((size_t)MIN(n, MAX_BATCH) * sizeof *buffers);
    if (!buffers) {
        error_set(error, PAWL_EINTERNAL, conn->resp.node, "out of memory");
        return OP_FAILED;
    }

    enum op_result result = sentinel_check_primary(conn, deadline, error);
    conn->resp.action = n == 1 ? "renew" : "renew several locks, including";
    for (int first = 0; first < n && result == OP_OK; first += MAX_BATCH) {
        conn->resp.name = leases[first]->grant->request->name;
        result = renew_batch(conn, leases + first, MIN(n - first, MAX_BATCH), buffers, deadline,
                             ret + first, ret_remaining_ms + first, error);
    }

    free(buffers);
    return result;
}

enum op_result redis_verify(struct backend_conn *conn, const struct lock_grant *grant,
                            struct deadline deadline, pawl_error *error) {
    struct resp_conn *resp = &conn->resp;
    struct lock_call call;
    char last_offset[UINT64_DIGITS];
    init_call(&call, conn, "verify", grant->request);

    call.args.n = 0; /* This operation uses no script. */
    resp_arg_string(&call.args, "GETRANGE");
    resp_arg(&call.args, call.keys.lock, call.keys.lock_length);
    resp_arg_string(&call.args, "0");
    resp_arg(&call.args, last_offset, redis_format_decimal(RESP_GRANT_LEN - 1, 1, last_offset));
    resp_append(resp, &call.args);

    /* Check the role after the read, because a value from a replica may be stale. */
    resp_append_argv(resp, (const char *const[]){"INFO", "replication", NULL});

    AUTO_REPLY value = NULL;
    AUTO_REPLY role = NULL;
    enum op_result result = resp_flush(resp, deadline, error);
    if (result == OP_OK) result = resp_read_reply(resp, deadline, &value, error);
    if (result == OP_OK) result = resp_read_reply(resp, deadline, &role, error);
    if (result != OP_OK) return result;

    if (role->type == REDIS_REPLY_ERROR) return resp_map_error(resp, role->str, error);
    if (role->type != REDIS_REPLY_STRING) return redis_protocol_error(conn, error);
    if (!strstr(role->str, "role:master")) return resp_map_error(resp, "PAWLREPLICA", error);
    if (value->type == REDIS_REPLY_ERROR && !resp_error_has_code(value->str, "WRONGTYPE"))
        return resp_map_error(resp, value->str, error);

    format_grant(conn->backend, grant, call.grant);
    bool held = value->type == REDIS_REPLY_STRING && strcmp(value->str, call.grant) == 0;
    return held ? OP_OK : OP_REJECTED;
}
