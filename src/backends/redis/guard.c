/* Stores guard records in Redis. Each operation is one call of lua/guard.lua. The record of a
 * resource is the hash PREFIX "%g:" RESOURCE.
 *
 * A seal or reset then also changes the lock's fence, with lua/fence.lua. That is a second call,
 * because in a cluster the fence is in another slot. The record comes first, because it detects a
 * damaged token or a wrong lock. If the fence then refuses, the record keeps the stale token, which
 * refuses only holders that are even older.
 *
 * Records are only as durable as the server. A failover may lose the latest writes. */
#include "backends/redis/conn.h"
#include "base/token.h"
#include "guard/redis_fence.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_DATA_BYTES (INT64_C(32) << 20) /* Half of the maximum reply size. */
#define IDLE_NS (10 * NS_PER_MS)
#define ROLE_CHECK_NS (10 * NS_PER_MS)

/* The fields of a record, in the order in which guard.lua returns them. */
enum {
    FIELD_LOCK,
    FIELD_TOKEN,
    FIELD_RULE,
    FIELD_USED,
    FIELD_WRITTEN,
    FIELD_WRITER,
    FIELD_TIME,
    FIELD_SERVICE,
    N_FIELDS
};

/* The elements of a rejection from guard.lua. */
enum { REPLY_REASON, REPLY_NOW, REPLY_FIELDS, REPLY_LENGTH = REPLY_FIELDS + N_FIELDS };

struct guard_store {
    struct backend *backend;
    struct backend_conn *conn; /* NULL when disconnected. */
    int64_t last_used_ns;
    int64_t role_checked_ns;
    struct redis_command command; /* The context of the current operation. */
    pawl_error error;
};

static int redis_guard_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    struct guard_store *store = calloc(1, sizeof *store);
    if (!store) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    pawl_error cause = PAWL_ERROR_INIT;
    if (redis_conn_ops.open(url, NULL, &store->backend, &cause) != OP_OK) {
        error_copy(error, &cause);
        free(store);
        return cause.code;
    }

    *ret = store;
    return PAWL_OK;
}

static void disconnect(struct guard_store *store) {
    if (store->conn) redis_disconnect(store->conn, CLOSE_NORMAL);
    store->conn = NULL;
}

static void redis_guard_close(struct guard_store *store) {
    disconnect(store);
    redis_conn_ops.close(store->backend, false);
    free(store);
}

/* A write cannot be repeated safely, so a hang-up or a failover must be detected before it. */
static bool is_usable(struct guard_store *store, struct deadline deadline) {
    int64_t now = clock_now_ns();
    if (now - store->last_used_ns >= IDLE_NS) redis_process(store->conn, NULL, NULL);
    store->last_used_ns = now;

    redis_conn_confirm_primary(store->conn, deadline);
    return store->conn->status == CONN_OK;
}

static int report_failure(const struct guard_store *store, pawl_error *error) {
    error_copy(error, &store->error);
    return store->error.code;
}

static int prepare_connection(struct guard_store *store, const char *action, const char *resource,
                              struct deadline deadline, pawl_error *error) {
    store->error = (pawl_error)PAWL_ERROR_INIT;
    store->command = (struct redis_command){
        .n_keys = 1,
        .deadline = deadline,
        .action = action,
        .name = resource,
        .error = &store->error,
    };
    if (store->conn && is_usable(store, deadline)) return PAWL_OK;

    disconnect(store);
    enum op_result result = redis_connect(store->backend, deadline, &store->conn, &store->error);
    return result == OP_OK ? PAWL_OK : report_failure(store, error);
}

#define RECORD_KEY_SIZE (RESP_KEY_SIZE + sizeof "%g:")

static void format_key(const struct guard_store *store, const char *resource,
                       char ret[RECORD_KEY_SIZE]) {
    const struct resp_config *config = store->conn->config;
    snprintf(ret, RECORD_KEY_SIZE, "%s%%g:%s", config->prefix, resource);
}

static const struct {
    const char *reason;
    int code;
} rejections[] = {{"stale", PAWL_GSTALE},        {"wrong-lock", PAWL_GWRONGLOCK},
                  {"damaged", PAWL_GBADTOKEN},   {"no-token", PAWL_GNOTOKEN},
                  {"no-record", PAWL_GNORECORD}, {"rule", PAWL_EINVALID},
                  {"local", PAWL_GWRONGLOCK}};

static void parse_mark(const char *const fields[N_FIELDS], struct guard_mark *ret) {
    *ret = (struct guard_mark){.token = strtoull(fields[FIELD_TOKEN], NULL, 10),
                               .rule = guard_rule_by_name(fields[FIELD_RULE]),
                               .used = *fields[FIELD_USED] == '1',
                               .written = *fields[FIELD_WRITTEN] == '1',
                               .at_us = strtoll(fields[FIELD_TIME], NULL, 10)};
    snprintf(ret->lock, sizeof ret->lock, "%s", fields[FIELD_LOCK]);
    snprintf(ret->writer, sizeof ret->writer, "%s", fields[FIELD_WRITER]);
    snprintf(ret->service, sizeof ret->service, "%s", fields[FIELD_SERVICE]);
}

static int parse_script_reply(struct guard_store *store, const redisReply *reply,
                              struct guard_state *ret, pawl_error *error) {
    const char *fields[N_FIELDS];
    bool valid = reply->type == REDIS_REPLY_ARRAY && reply->elements == REPLY_LENGTH;
    if (reply->type == REDIS_REPLY_STATUS) return PAWL_OK;

    for (size_t i = 0; valid && i < REPLY_LENGTH; i++)
        valid = reply->element[i]->type == REDIS_REPLY_STRING;

    for (size_t i = 0; valid && i < sizeof rejections / sizeof *rejections; i++) {
        if (strcmp(rejections[i].reason, reply->element[REPLY_REASON]->str) != 0) continue;

        for (int field = 0; field < N_FIELDS; field++)
            fields[field] = reply->element[REPLY_FIELDS + field]->str;
        parse_mark(fields, &ret->mark);
        ret->now_us = strtoll(reply->element[REPLY_NOW]->str, NULL, 10);
        ret->checked = rejections[i].code != PAWL_GNORECORD;
        return rejections[i].code;
    }

    redis_protocol_error(store->conn, error);
    return PAWL_EUNREACHABLE;
}

static int run_script(struct guard_store *store, const char *key, bool expires,
                      const struct guard_request *request, redisReply **ret, pawl_error *error) {
    static const char *const operations[] = {"seal", "put", "reset"};
    char token[24], options[64];
    int length = snprintf(options, sizeof options, "%d now=%" PRId64,
                          request->fence.accept_jump != 0, clock_wall_us());
    if (expires) sprintf(options + length, " keep=%d", GUARD_PERIOD_KEEP_S * 1000);

    struct resp_args args = {0};
    struct redis_command command = store->command;
    command.script = &script_guard;
    command.args = &args;
    resp_arg_string(&args, key);

    resp_arg_string(&args, operations[request->intent]);
    resp_arg_string(&args, request->fence.lock);
    resp_arg(&args, token, (size_t)snprintf(token, sizeof token, "%" PRId64, request->fence.token));
    resp_arg_string(&args, request->fence.rule ? guard_rule_name(request->fence.rule) : "");
    resp_arg_string(&args, request->writer);
    resp_arg_string(&args, request->fence.service ? request->fence.service : "");
    resp_arg_string(&args, options);
    if (request->intent == GUARD_WRITE)
        resp_arg(&args, request->data ? request->data : "", request->length);

    return redis_run(store->conn, &command, ret) == OP_OK ? PAWL_OK : report_failure(store, error);
}

/* A replica may be writable. A failover can lose the latest writes anyway, so a busy writer does
 * not check the role every time. */
static void check_role_when_due(struct guard_store *store) {
    int64_t now = clock_now_ns();
    if (now - store->role_checked_ns < ROLE_CHECK_NS) return;

    store->role_checked_ns = now;
    redis_require_primary(store->conn);
}

static int change_record(struct guard_store *store, const struct guard_target *target,
                         const struct guard_request *request, struct guard_state *ret,
                         pawl_error *error) {
    static const char *const actions[] = {"seal", "write", "reset"};
    struct deadline deadline = {target->deadline_ns, -1};
    if (request->length > MAX_DATA_BYTES)
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot write '%s': a Redis guard record is limited to 32 MiB",
                         target->resource);
    int code =
        prepare_connection(store, actions[request->intent], target->resource, deadline, error);
    if (code) return code;

    AUTO_REPLY reply = NULL;
    char key[RECORD_KEY_SIZE];
    format_key(store, target->resource, key);
    check_role_when_due(store);
    code = run_script(store, key, guard_is_period_record(target->resource), request, &reply, error);
    if (code) return code;

    return parse_script_reply(store, reply, ret, error);
}

/* Parses an HGETALL reply. Returns NULL if it is not a valid record. */
static pawl_guard_record *parse_record(const char *resource, const redisReply *hash) {
    static const char *const names[] = {"lock",    "token", "rule", "used",
                                        "written", "by",    "at",   "service"};
    const char *fields[N_FIELDS] = {"", "", "", "", "", "", "", ""};
    const char *data = "";
    struct guard_mark mark;
    size_t length = 0;

    for (size_t i = 0; i + 1 < hash->elements; i += 2) {
        if (!hash->element[i]->str || !hash->element[i + 1]->str) return NULL;

        const redisReply *value = hash->element[i + 1];
        const char *name = hash->element[i]->str;
        if (strcmp(name, "data") == 0) {
            data = value->str;
            length = (size_t)value->len;
        }
        for (int field = 0; field < N_FIELDS; field++)
            if (strcmp(names[field], name) == 0) fields[field] = value->str;
    }

    parse_mark(fields, &mark);
    if (!mark.rule || !*mark.lock || !mark.token) return NULL;
    return guard_record_new(resource, &mark, data, length);
}

/* Sets store->error on failure. */
static int read_hash(struct guard_store *store, const struct guard_target *target,
                     char ret_key[RECORD_KEY_SIZE], redisReply **ret) {
    struct deadline deadline = {target->deadline_ns, -1};
    int code = prepare_connection(store, "read", target->resource, deadline, NULL);
    if (code) return code;

    format_key(store, target->resource, ret_key);
    redis_require_primary(store->conn);
    const char *const argv[] = {"HGETALL", ret_key, NULL};
    enum op_result result = redis_run_argv(store->conn, store->command, argv, ret);
    return result == OP_OK ? PAWL_OK : store->error.code;
}

static int redis_guard_read(struct guard_store *store, const struct guard_target *target,
                            pawl_guard_record **ret, pawl_error *error) {
    AUTO_REPLY hash = NULL;
    char key[RECORD_KEY_SIZE];
    int code = read_hash(store, target, key, &hash);

    /* A new connection looks for the primary again. */
    bool connection_broke = code && !hash && store->conn;
    if (connection_broke && clock_now_ns() < target->deadline_ns)
        code = read_hash(store, target, key, &hash);
    if (code) return report_failure(store, error);
    if (hash->elements == 0) return PAWL_GNORECORD;

    *ret = parse_record(target->resource, hash);
    if (*ret) return PAWL_OK;
    return error_set(
        error, PAWL_EUNSAFE, store->conn->last_node->link.name,
        "%s: the key %s is not a guard record and was left unchanged; inspect it with redis-cli",
        store->conn->last_node->link.name, key);
}

/* Calls fence.lua, whose last argument is `detail`. */
static int change_fence(struct guard_store *store, const char *operation, const char *lock,
                        int64_t token, const char *detail, pawl_error *error) {
    char key[REDIS_FENCE_KEY_SIZE], token_text[24];
    redis_fence_key(lock, key);
    snprintf(token_text, sizeof token_text, "%" PRId64, token);

    AUTO_REPLY reply = NULL;
    struct redis_command command = store->command;
    command.script = &script_fence;
    command.action = operation;
    command.name = key;
    const char *const argv[] = {key, operation, token_text, detail, NULL};
    if (redis_run_argv(store->conn, command, argv, &reply)) return report_failure(store, error);
    if (reply->elements != 2 || !reply->element[0]->str || !reply->element[1]->str) {
        redis_protocol_error(store->conn, error);
        return PAWL_EUNREACHABLE;
    }

    const char *node = store->conn->last_node->link.name;
    const char *answer = reply->element[0]->str;
    const char *current = reply->element[1]->str;
    if (strcmp(answer, "ok") == 0) return PAWL_OK;
    if (strcmp(answer, "missing") == 0) return PAWL_GNORECORD;
    if (strcmp(answer, "local") == 0)
        return error_set(error, PAWL_GWRONGLOCK, node,
                         "local token %s: the lock of a server has raised %.200s. Use the URL of "
                         "that lock service (-u). To leave it for good, run pawl guard reset URL "
                         "LOCK --to %s.",
                         token_text, key, current);
    return error_set(error, PAWL_GSTALE, node,
                     "stale token %s; current is %s, which a later holder has stored in %.200s. "
                     "If the lock has moved to a new service, run pawl token advance URL --to %s.",
                     token_text, current, key, current);
}

/* Sets the record and the fence that have the name of the resource. The fence of the record's lock
 * follows, unless a later holder has raised it above the record. The fences come first, so that an
 * interrupted reset can be repeated. */
static int reset(struct guard_store *store, const struct guard_target *target,
                 const struct guard_request *request, struct guard_state *ret, pawl_error *error) {
    int64_t token = request->fence.token;
    char limit[24];
    pawl_guard_record *record = NULL;
    int code = redis_guard_read(store, target, &record, error);
    if (code == PAWL_OK) {
        snprintf(limit, sizeof limit, "%" PRId64, record->token);
        code = change_fence(store, "reset", record->lock, token, limit, error);
        free(record);
    }
    if (code && code != PAWL_GNORECORD && code != PAWL_GSTALE) return code;

    snprintf(limit, sizeof limit, "%" PRIu64, TOKEN_MAX);
    int fence_code = change_fence(store, "reset", target->resource, token, limit, error);
    if (fence_code && fence_code != PAWL_GNORECORD) return fence_code;

    code = change_record(store, target, request, ret, error);
    return code == PAWL_GNORECORD ? fence_code : code;
}

static int redis_guard_execute(struct guard_store *store, const struct guard_target *target,
                               const struct guard_request *request, struct guard_state *ret,
                               pawl_error *error) {
    if (request->intent == GUARD_WRITE || guard_is_period_record(target->resource))
        return change_record(store, target, request, ret, error);
    if (request->intent == GUARD_RESET) return reset(store, target, request, ret, error);

    int code = change_record(store, target, request, ret, error);
    if (code) return code;

    const struct guard_fence *fence = &request->fence;
    return change_fence(store, "seal", fence->lock, fence->token,
                        fence->service ? fence->service : "", error);
}

const struct guard_store_ops guard_redis = {.scheme = "redis",
                                            .open = redis_guard_open,
                                            .close = redis_guard_close,
                                            .execute = redis_guard_execute,
                                            .read = redis_guard_read};
