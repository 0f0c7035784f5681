/* Lists locks, for `pawl who` and `pawl ls`. */
#include "backends/redis/conn.h"
#include "backends/redis/keys.h"
#include "net/resp/errors.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define SCAN_PATTERN_SIZE (2 * RESP_PREFIX_MAX + sizeof "*")
#define SCAN_PAGE_SIZE "500"

struct listing {
    struct backend_conn *conn;
    const char *action;
    struct deadline deadline;
    lock_record_fn *callback;
    void *data;
    bool stopped; /* The callback returned false. */
};

/* The requests that read one lock. */
struct lock_state {
    char name[NAME_MAX_BYTES + 1];
    struct redis_result value;
    struct redis_result ttl;
    struct redis_result queue;
    pawl_error error;
};

static void emit(struct listing *listing, const struct lock_record *record) {
    if (!listing->stopped) listing->stopped = !listing->callback(record, listing->data);
}

/* Removes READER_MARK from the end of the text. Returns whether it was there. */
static bool strip_reader_mark(char *text) {
    char *last_field = strrchr(text, '&');
    if (!last_field || strcmp(last_field, READER_MARK) != 0) return false;

    *last_field = '\0';
    return true;
}

static bool is_group(const redisReply *value) {
    return resp_value_is_lock(value->str, (size_t)value->len) &&
           memcmp(value->str + RESP_VALUE_OWNER_OFFSET, GROUP_MARK, strlen(GROUP_MARK)) == 0;
}

static void emit_holder(struct listing *listing, const char *name, const redisReply *value,
                        int64_t remaining_ms, bool shared) {
    struct lock_record record = {
        .name = name, .holder_info = "", .remaining_ms = remaining_ms < 0 ? -1 : remaining_ms};
    if (resp_value_is_lock(value->str, (size_t)value->len)) {
        record.token = resp_parse_digits(value->str, RESP_TOKEN_LEN);
        record.since_ms =
            (int64_t)resp_parse_digits(value->str + RESP_VALUE_TIME_OFFSET, RESP_TIME_LEN);
        record.holder_info = value->str + RESP_VALUE_INFO_OFFSET;
        record.shared = strip_reader_mark(value->str) || shared;
    }
    emit(listing, &record);
}

static void emit_waiters(struct listing *listing, const char *name, const redisReply *queue) {
    for (size_t i = 0; i < queue->elements; i++) {
        const redisReply *member = queue->element[i];
        struct lock_record record = {
            .name = name, .holder_info = "", .remaining_ms = -1, .position = (int)i + 1};
        if (member->str && member->len >= RESP_OWNER_LEN) {
            record.holder_info = member->str + RESP_OWNER_LEN;
            record.shared = strip_reader_mark(member->str);
        }
        emit(listing, &record);
    }
}

static void submit_read(struct listing *listing, struct lock_state *state, const char *const argv[],
                        struct redis_result *ret) {
    struct resp_args args;
    resp_args_from_argv(&args, argv);
    const struct redis_command command = {
        .args = &args,
        .n_keys = 1,
        .deadline = listing->deadline,
        .action = listing->action,
        .name = state->name,
        .error = &state->error,
    };
    redis_submit(listing->conn, &command, redis_store_result, ret);
}

static void request_lock_state(struct listing *listing, struct lock_state *state) {
    struct redis_keys keys;
    redis_format_keys(listing->conn, state->name, KEYS_HANDOVER, false, &keys);

    state->error = (pawl_error)PAWL_ERROR_INIT;
    submit_read(listing, state, (const char *const[]){"GET", keys.lock, NULL}, &state->value);
    submit_read(listing, state, (const char *const[]){"PTTL", keys.lock, NULL}, &state->ttl);
    submit_read(listing, state, (const char *const[]){"ZRANGE", keys.queue, "0", "-1", NULL},
                &state->queue);
}

/* Sets state->error on failure. */
static void emit_readers(struct listing *listing, struct lock_state *state) {
    struct redis_keys keys;
    struct resp_args args;
    const struct redis_command command = {
        .script = &script_list_readers,
        .args = &args,
        .n_keys = redis_declare_keys(listing->conn, state->name, KEYS_HOLDER, true, &keys, &args),
        .deadline = listing->deadline,
        .action = "list the readers of",
        .name = state->name,
        .error = &state->error,
    };

    AUTO_REPLY reply = NULL;
    if (redis_run(listing->conn, &command, &reply) != OP_OK) return;
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements % 2 != 0) {
        redis_protocol_error(listing->conn, &state->error);
        return;
    }

    for (size_t i = 0; i + 1 < reply->elements; i += 2)
        emit_holder(listing, state->name, reply->element[i], reply->element[i + 1]->integer, true);
}

/* Emits the holders and the waiters, and frees the replies. Returns false if state->error is set.
 */
static bool emit_lock_state(struct listing *listing, struct lock_state *state) {
    AUTO_REPLY value = state->value.reply;
    AUTO_REPLY ttl = state->ttl.reply;
    AUTO_REPLY queue = state->queue.reply;
    if (state->error.code) return false;

    bool is_value = value->type == REDIS_REPLY_STRING || value->type == REDIS_REPLY_NIL;
    if (!is_value || ttl->type != REDIS_REPLY_INTEGER || queue->type != REDIS_REPLY_ARRAY) {
        redis_protocol_error(listing->conn, &state->error);
        return false;
    }

    if (is_group(value))
        emit_readers(listing, state);
    else if (value->type == REDIS_REPLY_STRING)
        emit_holder(listing, state->name, value, ttl->integer, false);

    /* A user without the permissions for shared mode sees only the reader that the key names. */
    if (state->error.code == PAWL_EDENIED)
        emit_holder(listing, state->name, value, ttl->integer, true);
    else if (state->error.code)
        return false;

    emit_waiters(listing, state->name, queue);
    return true;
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
    return key->str && resp_lock_name(conn->config, key->str, (size_t)key->len, ret);
}

/* Lists the locks on one page of SCAN results in a single round trip. */
static enum op_result list_page(struct listing *listing, const redisReply *keys,
                                pawl_error *error) {
    struct lock_state *states = calloc(keys->elements + 1, sizeof *states);
    if (!states) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    size_t n = 0;
    for (size_t i = 0; i < keys->elements; i++)
        if (decode_lock_name(listing->conn, keys->element[i], states[n].name))
            request_lock_state(listing, &states[n++]);
    redis_wait(listing->conn, listing->deadline);

    enum op_result result = OP_OK;
    for (size_t i = 0; i < n; i++) {
        if (emit_lock_state(listing, &states[i])) continue;
        if (states[i].error.code == PAWL_EUNSAFE) continue; /* The key is not a lock. */

        error_copy(error, &states[i].error);
        listing->stopped = true;
        result = OP_FAILED;
    }
    free(states);
    return result;
}

static enum op_result list_node(struct listing *listing, struct redis_node *node,
                                pawl_error *error) {
    const struct redis_command command = {
        .node = node,
        .deadline = listing->deadline,
        .action = listing->action,
        .name = "",
        .error = error,
    };
    char cursor[UINT64_DIGITS + 1] = "0";
    char pattern[SCAN_PATTERN_SIZE];
    format_scan_pattern(listing->conn->config->prefix, pattern);

    do {
        AUTO_REPLY reply = NULL;
        const char *const argv[] = {"SCAN",  cursor,         "MATCH", pattern,
                                    "COUNT", SCAN_PAGE_SIZE, NULL};
        enum op_result result = redis_run_argv(listing->conn, command, argv, &reply);
        if (result != OP_OK) return result;
        if (!resp_is_array_of(reply, "sa")) return redis_protocol_error(listing->conn, error);

        snprintf(cursor, sizeof cursor, "%s", reply->element[0]->str);
        result = list_page(listing, reply->element[1], error);
        if (result != OP_OK) return result;
    } while (!listing->stopped && strcmp(cursor, "0") != 0);
    return OP_OK;
}

/* If the slot of all locks is migrating, some locks are already on the target node, which must be
 * scanned too. A read of a missing key is redirected to that node, and so reveals it. */
static enum op_result include_migration_target(struct listing *listing, pawl_error *error) {
    const struct redis_command command = {
        .n_keys = 1,
        .deadline = listing->deadline,
        .action = listing->action,
        .name = "",
        .error = error,
    };
    const char *const argv[] = {"PTTL", listing->conn->config->prefix, NULL};
    AUTO_REPLY reply = NULL;
    enum op_result result = redis_run_argv(listing->conn, command, argv, &reply);
    if (result == OP_OK) listing->conn->last_node->serves_locks = true;
    return result;
}

/* Uses a new connection, because SCAN is not redirected and therefore needs a current view. */
static enum op_result list_cluster(struct listing *listing, pawl_error *error) {
    enum op_result result =
        redis_connect(listing->conn->backend, listing->deadline, &listing->conn, error);
    if (result != OP_OK) return result;
    if (!listing->conn->spread) result = include_migration_target(listing, error);

    struct redis_node **nodes;
    int n_nodes = redis_conn_nodes(listing->conn, &nodes);
    for (int i = 0; i < n_nodes && result == OP_OK && !listing->stopped; i++)
        if (nodes[i]->serves_locks) result = list_node(listing, nodes[i], error);

    redis_disconnect(listing->conn, CLOSE_NORMAL);
    return result;
}

enum op_result redis_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                          void *data, struct deadline deadline, pawl_error *error) {
    struct listing listing = {
        .conn = conn, .deadline = deadline, .callback = callback, .data = data};
    listing.action = name ? "inspect" : "list locks";
    if (!name && conn->proxied) {
        const char *node = conn->node->link.name;
        error_set(error, PAWL_EUNSUPPORTED, node,
                  "%s is a proxy, which cannot list the keys of its servers; use pawl who NAME, or "
                  "the URL of each server",
                  node);
        return OP_FAILED;
    }

    redis_require_primary(conn);
    if (!name && conn->cluster) return list_cluster(&listing, error);
    if (!name) return list_node(&listing, conn->node, error);

    struct lock_state state;
    snprintf(state.name, sizeof state.name, "%s", name);
    request_lock_state(&listing, &state);
    redis_wait(conn, deadline);
    if (emit_lock_state(&listing, &state)) return OP_OK;

    error_copy(error, &state.error);
    return OP_FAILED;
}
