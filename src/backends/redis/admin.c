/* admin.c: what who, ls and token show read. Nothing here changes a lock. */
#include "backends/redis/redis.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static void add(struct backend_conn *s, int n, const char *const words[], const char *key,
                size_t length) {
    struct resp_args a = {.n = 0};
    resp_arg_string(&a, words[0]);
    resp_arg(&a, key, length);
    for (int i = 1; i < n; i++)
        resp_arg_string(&a, words[i]);
    resp_append(&s->wire, &a);
}

/* One reply; an error reply is a fault, whatever it is: looking changes nothing. */
static enum op_result answer(struct backend_conn *s, struct deadline deadline, redisReply **ret,
                             pawl_error *error) {
    enum op_result result = resp_read_reply(&s->wire, deadline, ret, error);
    if (result != OP_OK || (*ret)->type != REDIS_REPLY_ERROR) return result;
    resp_map_error(&s->wire, (*ret)->str, error);
    return OP_FAILED;
}

static bool tell_holder(const char *name, const redisReply *value, int64_t remaining_ms,
                        lock_record_fn *each, void *data) {
    struct lock_record r = {
        .name = name, .holder_info = "", .remaining_ms = remaining_ms < 0 ? -1 : remaining_ms};
    if (resp_value_is_lock(value->str, (size_t)value->len)) {
        r.token = resp_parse_digits(value->str, 16);
        r.since_ms = (int64_t)resp_parse_digits(value->str + RESP_VALUE_TIME_OFFSET, 13);
        r.holder_info = value->str + RESP_VALUE_INFO_OFFSET;
    }
    return each(&r, data);
}

static bool tell_waiters(const char *name, const redisReply *queue, lock_record_fn *each,
                         void *data) {
    for (size_t i = 0; i < queue->elements; i++) {
        const redisReply *member = queue->element[i];
        struct lock_record r = {
            .name = name, .holder_info = "", .remaining_ms = -1, .position = (int)i + 1};
        if (member->str && member->len >= RESP_OWNER_LEN)
            r.holder_info = member->str + RESP_OWNER_LEN;
        if (!each(&r, data)) return false;
    }
    return true;
}

static void ask_name(struct backend_conn *s, const char *name) {
    struct resp_keys keys;
    resp_lock_keys(&s->backend->place, name, strlen(name), &keys);
    add(s, 1, (const char *const[]){"GET"}, keys.lock, keys.lock_length);
    add(s, 1, (const char *const[]){"PTTL"}, keys.lock, keys.lock_length);
    add(s, 3, (const char *const[]){"ZRANGE", "0", "-1"}, keys.queue, keys.queue_length);
}

/* The three answers of a name that was asked. *ret_more: each() wants more. */
static enum op_result hear_name(struct backend_conn *s, const char *name, lock_record_fn *each,
                                void *data, struct deadline deadline, bool *ret_more,
                                pawl_error *error) {
    AUTO_REPLY value = NULL;
    AUTO_REPLY left = NULL;
    AUTO_REPLY queue = NULL;
    s->wire.name = name;
    enum op_result result = resp_read_reply(&s->wire, deadline, &value, error);
    if (result == OP_OK) result = resp_read_reply(&s->wire, deadline, &left, error);
    if (result == OP_OK) result = resp_read_reply(&s->wire, deadline, &queue, error);
    if (result != OP_OK) return result;
    if (value->type == REDIS_REPLY_ERROR || left->type != REDIS_REPLY_INTEGER ||
        queue->type != REDIS_REPLY_ARRAY) {
        const redisReply *bad = value->type == REDIS_REPLY_ERROR  ? value
                                : left->type == REDIS_REPLY_ERROR ? left
                                                                  : queue;
        resp_map_error(&s->wire, bad->str ? bad->str : "an unexpected answer", error);
        return OP_FAILED;
    }
    if (!*ret_more) return OP_OK; /* heard out, for the sake of the connection */
    bool more =
        value->type != REDIS_REPLY_STRING || tell_holder(name, value, left->integer, each, data);
    *ret_more = more && tell_waiters(name, queue, each, data);
    return OP_OK;
}

static enum op_result one_name(struct backend_conn *s, const char *name, lock_record_fn *each,
                               void *data, struct deadline deadline, pawl_error *error) {
    bool more = true;
    s->wire.name = name;
    ask_name(s, name);
    enum op_result result = resp_flush(&s->wire, deadline, error);
    return result == OP_OK ? hear_name(s, name, each, data, deadline, &more, error) : result;
}

/* The prefix with glob characters quoted, and '*' behind it. */
static void pattern(const char *prefix, char ret[2 * RESP_PREFIX_MAX + 2]) {
    size_t n = 0;
    for (; *prefix; prefix++) {
        if (strchr("*?[]\\^", *prefix)) ret[n++] = '\\';
        ret[n++] = *prefix;
    }
    ret[n++] = '*';
    ret[n] = 0;
}

/* The names of one answer of SCAN, asked in one go: thousands of locks would be as many round
 * trips. */
static enum op_result each_key(struct backend_conn *s, const redisReply *keys, lock_record_fn *each,
                               void *data, struct deadline deadline, bool *ret_more,
                               pawl_error *error) {
    char name[NAME_MAX_BYTES + 1];
    for (size_t i = 0; i < keys->elements; i++)
        if (keys->element[i]->str && resp_lock_name(&s->backend->place, keys->element[i]->str,
                                                    (size_t)keys->element[i]->len, name))
            ask_name(s, name);
    enum op_result result = resp_flush(&s->wire, deadline, error);
    for (size_t i = 0; i < keys->elements && result == OP_OK; i++) {
        const redisReply *key = keys->element[i];
        if (!key->str || !resp_lock_name(&s->backend->place, key->str, (size_t)key->len, name))
            continue;
        pawl_error own = PAWL_ERROR_INIT;
        result = hear_name(s, name, each, data, deadline, ret_more, &own);
        /* somebody's key of another type */
        if (result == OP_FAILED && own.code == PAWL_EUNSAFE)
            result = OP_OK;
        else if (result == OP_FAILED)
            result = OP_INDETERMINATE, error_copy(error, &own); /* answers are left on the wire */
        else if (result != OP_OK)
            error_copy(error, &own);
    }
    return result;
}

static enum op_result all_names(struct backend_conn *s, lock_record_fn *each, void *data,
                                struct deadline deadline, pawl_error *error) {
    char cursor[24] = "0", match[2 * RESP_PREFIX_MAX + 2];
    bool more = true;
    pattern(s->backend->place.prefix, match);
    do {
        AUTO_REPLY reply = NULL;
        s->wire.name = "";
        add(s, 5, (const char *const[]){"SCAN", "MATCH", match, "COUNT", "500"}, cursor,
            strlen(cursor));
        enum op_result result = resp_flush(&s->wire, deadline, error);
        if (result == OP_OK) result = answer(s, deadline, &reply, error);
        if (result != OP_OK) return result;
        if (reply->type != REDIS_REPLY_ARRAY || reply->elements != 2 || !reply->element[0]->str) {
            resp_map_error(&s->wire, "SCAN does not answer with a list", error);
            return OP_FAILED;
        }
        snprintf(cursor, sizeof cursor, "%s", reply->element[0]->str);
        result = each_key(s, reply->element[1], each, data, deadline, &more, error);
        if (result != OP_OK) return result;
    } while (more && strcmp(cursor, "0") != 0);
    return OP_OK;
}

enum op_result redis_records(struct backend_conn *s, const char *name, lock_record_fn *each,
                             void *data, struct deadline deadline, pawl_error *error) {
    s->wire.action = name ? "looking at" : "listing the locks";
    return name ? one_name(s, name, each, data, deadline, error)
                : all_names(s, each, data, deadline, error);
}

enum op_result redis_tokens(struct backend_conn *s, bool advance, uint64_t to,
                            struct deadline deadline, struct token_info *ret, pawl_error *error) {
    AUTO_REPLY reply = NULL;
    char wall[24], number_to[24];
    struct resp_args a;
    s->wire.action = advance ? "advancing the tokens" : "reading the tokens";
    s->wire.name = "";
    snprintf(wall, sizeof wall, "%lld", (long long)(clock_wall_us() / 1000));
    snprintf(number_to, sizeof number_to, "%llu", (unsigned long long)to);
    a.n = 3;
    resp_arg(&a, s->count, s->count_length);
    resp_arg_string(&a, wall);
    if (advance) resp_arg_string(&a, number_to);
    enum op_result result = call_script(s, &script_tokens, &a, 1, deadline, &reply, error);
    if (result != OP_OK) return result;
    bool fine = reply->type == REDIS_REPLY_ARRAY && reply->elements == 5;
    for (size_t i = 0; fine && i < 5; i++)
        fine = reply->element[i]->str;
    if (!fine)
        return resp_map_error(&s->wire, "an answer of another form than the script gives", error);
    ret->last = strtoull(reply->element[0]->str, NULL, 10);
    ret->since = strtoull(reply->element[1]->str, NULL, 10);
    snprintf(ret->stored_id, sizeof ret->stored_id, "%s", reply->element[2]->str);
    snprintf(ret->server_id, sizeof ret->server_id, "%s", reply->element[3]->str);
    ret->clock_us = strtoll(reply->element[4]->str, NULL, 10);
    return OP_OK;
}
