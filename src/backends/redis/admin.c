/* Lists locks and manages the token counter, for `pawl who`, `pawl ls` and `pawl token`. */
#include "backends/redis/call.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define SCAN_PATTERN_SIZE (2 * RESP_PREFIX_MAX + sizeof "*")
#define SCAN_PAGE_SIZE "500"

/* The elements of the reply of tokens.lua. */
enum { REPLY_LAST, REPLY_SINCE, REPLY_STORED_ID, REPLY_SERVER_ID, REPLY_CLOCK, REPLY_LENGTH };

struct listing {
    struct backend_conn *conn;
    struct deadline deadline;
    lock_record_fn *callback;
    void *data;
    bool stopped; /* The callback returned false. Pending replies must still be read. */
};

static void emit(struct listing *listing, const struct lock_record *record) {
    if (!listing->stopped) listing->stopped = !listing->callback(record, listing->data);
}

static void emit_holder(struct listing *listing, const char *name, const redisReply *value,
                        int64_t remaining_ms) {
    struct lock_record record = {
        .name = name, .holder_info = "", .remaining_ms = remaining_ms < 0 ? -1 : remaining_ms};
    if (resp_value_is_lock(value->str, (size_t)value->len)) {
        record.token = resp_parse_digits(value->str, RESP_TOKEN_LEN);
        record.since_ms =
            (int64_t)resp_parse_digits(value->str + RESP_VALUE_TIME_OFFSET, RESP_TIME_LEN);
        record.holder_info = value->str + RESP_VALUE_INFO_OFFSET;
    }
    emit(listing, &record);
}

static void emit_waiters(struct listing *listing, const char *name, const redisReply *queue) {
    for (size_t i = 0; i < queue->elements; i++) {
        const redisReply *member = queue->element[i];
        struct lock_record record = {
            .name = name, .holder_info = "", .remaining_ms = -1, .position = (int)i + 1};
        if (member->str && member->len >= RESP_OWNER_LEN)
            record.holder_info = member->str + RESP_OWNER_LEN;
        emit(listing, &record);
    }
}

/* Always returns OP_FAILED, because listing has no side effects. */
static enum op_result report_bad_reply(struct backend_conn *conn, const redisReply *reply,
                                       pawl_error *error) {
    if (reply->type == REDIS_REPLY_ERROR)
        resp_map_error(&conn->resp, reply->str, error);
    else
        redis_protocol_error(conn, error);
    return OP_FAILED;
}

static void request_lock_state(struct backend_conn *conn, const char *name) {
    struct resp_keys keys;
    resp_lock_keys(&conn->backend->config, name, strlen(name), &keys);
    keys.lock[keys.lock_length] = '\0';
    keys.queue[keys.queue_length] = '\0';

    resp_append_argv(&conn->resp, (const char *const[]){"GET", keys.lock, NULL});
    resp_append_argv(&conn->resp, (const char *const[]){"PTTL", keys.lock, NULL});
    resp_append_argv(&conn->resp, (const char *const[]){"ZRANGE", keys.queue, "0", "-1", NULL});
}

/* Reads the replies to request_lock_state() and emits the holder and the waiters. */
static enum op_result read_lock_state(struct listing *listing, const char *name,
                                      pawl_error *error) {
    struct backend_conn *conn = listing->conn;
    AUTO_REPLY value = NULL;
    AUTO_REPLY ttl = NULL;
    AUTO_REPLY queue = NULL;

    conn->resp.name = name;
    enum op_result result = resp_read_reply(&conn->resp, listing->deadline, &value, error);
    if (result == OP_OK) result = resp_read_reply(&conn->resp, listing->deadline, &ttl, error);
    if (result == OP_OK) result = resp_read_reply(&conn->resp, listing->deadline, &queue, error);
    if (result != OP_OK) return result;

    if (value->type == REDIS_REPLY_ERROR) return report_bad_reply(conn, value, error);
    if (ttl->type != REDIS_REPLY_INTEGER) return report_bad_reply(conn, ttl, error);
    if (queue->type != REDIS_REPLY_ARRAY) return report_bad_reply(conn, queue, error);

    if (value->type == REDIS_REPLY_STRING) emit_holder(listing, name, value, ttl->integer);
    emit_waiters(listing, name, queue);
    return OP_OK;
}

/* Builds a glob pattern that matches every key with this prefix. */
static void format_scan_pattern(const char *prefix, char ret[SCAN_PATTERN_SIZE]) {
    for (; *prefix; prefix++) {
        if (strchr("*?[]\\^", *prefix)) *ret++ = '\\';
        *ret++ = *prefix;
    }
    strcpy(ret, "*");
}

static bool decode_lock_name(const struct backend_conn *conn, const redisReply *key,
                             char ret[NAME_MAX_BYTES + 1]) {
    return key->str && resp_lock_name(&conn->backend->config, key->str, (size_t)key->len, ret);
}

/* Lists the locks on one page of SCAN results in a single round trip. */
static enum op_result list_page(struct listing *listing, const redisReply *keys,
                                pawl_error *error) {
    struct backend_conn *conn = listing->conn;
    char name[NAME_MAX_BYTES + 1];

    for (size_t i = 0; i < keys->elements; i++)
        if (decode_lock_name(conn, keys->element[i], name)) request_lock_state(conn, name);
    enum op_result result = resp_flush(&conn->resp, listing->deadline, error);
    if (result != OP_OK) return result;

    for (size_t i = 0; i < keys->elements; i++) {
        if (!decode_lock_name(conn, keys->element[i], name)) continue;

        pawl_error cause = PAWL_ERROR_INIT;
        result = read_lock_state(listing, name, &cause);
        bool wrong_key_type = result == OP_FAILED && cause.code == PAWL_EUNSAFE;
        if (result != OP_OK && !wrong_key_type) {
            error_copy(error, &cause);
            return OP_INDETERMINATE; /* Unread replies make the connection unusable. */
        }
    }
    return OP_OK;
}

static enum op_result list_all(struct listing *listing, pawl_error *error) {
    struct resp_conn *resp = &listing->conn->resp;
    char cursor[UINT64_DIGITS + 1] = "0";
    char pattern[SCAN_PATTERN_SIZE];
    format_scan_pattern(listing->conn->backend->config.prefix, pattern);

    do {
        AUTO_REPLY reply = NULL;
        resp->name = "";
        resp_append_argv(resp, (const char *const[]){"SCAN", cursor, "MATCH", pattern, "COUNT",
                                                     SCAN_PAGE_SIZE, NULL});
        enum op_result result = resp_flush(resp, listing->deadline, error);
        if (result == OP_OK) result = resp_read_reply(resp, listing->deadline, &reply, error);
        if (result != OP_OK) return result;
        if (reply->type != REDIS_REPLY_ARRAY || reply->elements != 2 || !reply->element[0]->str)
            return report_bad_reply(listing->conn, reply, error);

        snprintf(cursor, sizeof cursor, "%s", reply->element[0]->str);
        result = list_page(listing, reply->element[1], error);
        if (result != OP_OK) return result;
    } while (!listing->stopped && strcmp(cursor, "0") != 0);
    return OP_OK;
}

enum op_result redis_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                          void *data, struct deadline deadline, pawl_error *error) {
    struct listing listing = {
        .conn = conn, .deadline = deadline, .callback = callback, .data = data};
    conn->resp.action = name ? "inspect" : "list locks";
    if (!name) return list_all(&listing, error);

    conn->resp.name = name;
    request_lock_state(conn, name);
    enum op_result result = resp_flush(&conn->resp, deadline, error);
    return result == OP_OK ? read_lock_state(&listing, name, error) : result;
}

enum op_result redis_tokens(struct backend_conn *conn, bool advance, uint64_t target,
                            struct deadline deadline, struct token_info *ret, pawl_error *error) {
    conn->resp.action = advance ? "advance the token counter" : "read the token counter";
    conn->resp.name = "";

    char now_ms[UINT64_DIGITS + 1], target_text[UINT64_DIGITS];
    struct resp_args args = {.n = SCRIPT_HEADER_ARGS};
    snprintf(now_ms, sizeof now_ms, "%lld", (long long)(clock_wall_us() / 1000));
    resp_arg(&args, conn->counter_key, conn->counter_key_length);
    resp_arg_string(&args, now_ms);
    if (advance) resp_arg(&args, target_text, redis_format_decimal(target, 1, target_text));

    AUTO_REPLY reply = NULL;
    enum op_result result =
        redis_call_script(conn, &script_tokens, &args, 1, deadline, &reply, error);
    if (result != OP_OK) return result;
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements != REPLY_LENGTH)
        return redis_protocol_error(conn, error);
    for (size_t i = 0; i < REPLY_LENGTH; i++)
        if (!reply->element[i]->str) return redis_protocol_error(conn, error);

    ret->last = strtoull(reply->element[REPLY_LAST]->str, NULL, 10);
    ret->since = strtoull(reply->element[REPLY_SINCE]->str, NULL, 10);
    snprintf(ret->stored_id, sizeof ret->stored_id, "%s", reply->element[REPLY_STORED_ID]->str);
    snprintf(ret->server_id, sizeof ret->server_id, "%s", reply->element[REPLY_SERVER_ID]->str);
    ret->clock_us = strtoll(reply->element[REPLY_CLOCK]->str, NULL, 10);
    return OP_OK;
}
