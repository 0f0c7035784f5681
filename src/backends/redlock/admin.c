/* A lock is reported as held if a quorum of voters stores the same owner. It is reported as free
 * only if no owner could reach a quorum, even with all instances that did not vote. Any other state
 * is an error. Listing never changes a lock or initializes an instance. */
#include "backends/redlock/admin.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/keys.h"
#include "backends/redlock/tokens.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LIST_BATCH (RESP_MAX_ARGS / 2) /* locks per call of list.lua */
#define REREAD_TIMEOUT_MS 1000
#define PATTERN_SIZE (2 * RESP_PREFIX_MAX + 2)
#define INITIAL_CAPACITY 64

/* list.lua returns one array for each lock. These are the indexes into that array. */
enum { ENTRY_VALUE, ENTRY_REMAINING_MS, ENTRY_QUEUE };

struct listing {
    struct backend_conn *conn;
    lock_record_fn *callback;
    void *data;
    struct deadline deadline;
    bool stopped; /* the callback returned false */
};

/* An owner that may hold the lock. */
struct candidate {
    int votes;
    int node_index; /* one of the instances that store this owner */
    uint64_t token; /* the token that a quorum stores with this owner, or 0 */
};

/* The state of one lock on all instances. */
struct lock_view {
    redisReply *values[NODES_MAX];
    redisReply *remaining_ms[NODES_MAX];
    redisReply *queues[NODES_MAX];
    struct candidate leader;
    int voters;
    int wrong_type; /* the number of instances on which the key is not a string */
};

struct name_list {
    char **names;
    size_t count;
    size_t capacity;
};

static void free_view(struct lock_view *view) {
    fanout_free_replies(view->values);
    fanout_free_replies(view->remaining_ms);
    fanout_free_replies(view->queues);
}

static bool is_pawl_lock(const redisReply *value) {
    return resp_value_is_lock(value->str, value->len);
}

/* Values that pawl cannot read count as one owner, because they may differ in anything else. */
static bool is_same_owner(const redisReply *left, const redisReply *right) {
    if (!left || !right || left->type != REDIS_REPLY_STRING || right->type != REDIS_REPLY_STRING)
        return false;
    if (!is_pawl_lock(left)) return !is_pawl_lock(right);
    if (!is_pawl_lock(right)) return false;
    return memcmp(left->str + RESP_VALUE_OWNER_OFFSET, right->str + RESP_VALUE_OWNER_OFFSET,
                  RESP_OWNER_LEN) == 0;
}

/* A lock value starts with the instance's proposal. If the final token differs from that,
 * record_token.lua has appended a NUL byte and the token. */
static uint64_t stored_token(const redisReply *value) {
    size_t suffix_offset = strlen(value->str) + 1;
    bool has_suffix = value->len == suffix_offset + RESP_TOKEN_LEN;
    return resp_parse_digits(value->str + (has_suffix ? suffix_offset : 0), RESP_TOKEN_LEN);
}

/* A holder's token is one that a quorum has proposed or committed. An instance that replied late
 * can store any other number. */
static struct candidate find_leader(const struct backend *backend, redisReply *values[]) {
    struct candidate leader = {0};

    for (int i = 0; i < backend->node_count && !leader.token; i++) {
        struct candidate candidate = {.node_index = i};
        int token_votes = 0;
        for (int j = 0; j < backend->node_count; j++) {
            if (!is_same_owner(values[i], values[j])) continue;
            candidate.votes++;
            if (is_pawl_lock(values[i]) && is_pawl_lock(values[j]))
                token_votes += stored_token(values[i]) == stored_token(values[j]);
        }
        if (token_votes >= backend->quorum) candidate.token = stored_token(values[i]);
        if (candidate.token || candidate.votes > leader.votes) leader = candidate;
    }
    return leader;
}

/* Transfers ownership of an array element to the caller. Returns NULL if it does not exist. */
static redisReply *detach_element(redisReply *array, size_t i) {
    if (array->type != REDIS_REPLY_ARRAY || i >= array->elements) return NULL;

    redisReply *element = array->element[i];
    array->element[i] = NULL;
    return element;
}

static void collect_entries(struct backend_conn *conn, redisReply *replies[NODES_MAX],
                            struct lock_view views[], int n) {
    for (int node = 0; node < conn->backend->node_count; node++) {
        redisReply *reply = replies[node];
        if (!reply) continue;
        if (reply->type == REDIS_REPLY_ERROR) fanout_record_bad_reply(&conn->fanout, node, reply);

        for (int i = 0; i < n; i++) {
            AUTO_REPLY entry = detach_element(reply, (size_t)i);
            if (!entry) continue;
            views[i].values[node] = detach_element(entry, ENTRY_VALUE);
            views[i].remaining_ms[node] = detach_element(entry, ENTRY_REMAINING_MS);
            views[i].queues[node] = detach_element(entry, ENTRY_QUEUE);
        }
        freeReplyObject(reply);
    }
}

/* Discards errors and the values of instances that do not vote, and counts the other values. */
static void count_votes(struct backend_conn *conn, node_set voters, struct lock_view *view) {
    for (int i = 0; i < conn->backend->node_count; i++) {
        if (!view->values[i]) continue;

        if (node_set_has(voters, i)) {
            if (view->values[i]->type != REDIS_REPLY_ERROR) {
                view->voters++;
                continue;
            }
            fanout_record_bad_reply(&conn->fanout, i, view->values[i]);
            view->wrong_type++;
        }
        freeReplyObject(view->values[i]);
        view->values[i] = NULL;
    }
    view->leader = find_leader(conn->backend, view->values);
}

/* Reads up to LIST_BATCH locks. */
static void read_locks(struct backend_conn *conn, const char *const names[], int n,
                       bool wait_for_all, struct lock_view ret[], struct deadline deadline) {
    struct redlock_keys *keys = calloc((size_t)n, sizeof *keys);
    memset(ret, 0, (size_t)n * sizeof *ret);

    if (keys) {
        redisReply *replies[NODES_MAX] = {0};
        struct fanout_request call;

        fanout_request_init(&call, &redlock_script_list, 2 * n);
        for (int i = 0; i < n; i++) {
            keys_for_lock(conn->backend, names[i], strlen(names[i]), &keys[i]);
            keys_add_lock(&call.args, &keys[i]);
            resp_arg(&call.args, keys[i].base.queue, keys[i].base.queue_length);
        }
        redlock_run(conn, &call, redlock_all_nodes(conn),
                    wait_for_all ? ALL_REPLIES : conn->backend->quorum, deadline_share(deadline, 2),
                    replies);
        collect_entries(conn, replies, ret, n);
        free(keys);
    }

    /* Check the voters last. An instance that still votes had not lost data when it was read. */
    node_set voters = redlock_find_voters(conn, wait_for_all, deadline_share(deadline, 2));
    for (int i = 0; i < n; i++)
        count_votes(conn, voters, &ret[i]);
}

static bool is_conclusive(const struct backend *backend, const struct lock_view *view) {
    if (view->voters < backend->quorum) return false;
    return view->leader.votes >= backend->quorum ||
           redlock_blocks_quorum(backend, view->voters - view->leader.votes);
}

static bool lacks_token(const struct backend *backend, const struct lock_view *view) {
    return view->leader.votes >= backend->quorum && !view->leader.token &&
           is_pawl_lock(view->values[view->leader.node_index]);
}

static void emit_holder(struct listing *listing, const char *name, const struct lock_view *view) {
    const redisReply *value = view->values[view->leader.node_index];
    const redisReply *remaining = view->remaining_ms[view->leader.node_index];
    struct lock_record record = {.name = name, .holder_info = "", .remaining_ms = -1};

    if (remaining && remaining->type == REDIS_REPLY_INTEGER && remaining->integer >= 0)
        record.remaining_ms = remaining->integer;
    if (is_pawl_lock(value)) {
        record.token = view->leader.token;
        record.since_ms =
            (int64_t)resp_parse_digits(value->str + RESP_VALUE_TIME_OFFSET, RESP_TIME_LEN);
        record.holder_info = value->str + RESP_VALUE_INFO_OFFSET;
    }
    listing->stopped = !listing->callback(&record, listing->data);
}

/* The holder stays in the queues of the instances that did not grant its request. This recognizes
 * such an entry, so that the holder is not also listed as a waiter. */
static bool is_holder(const struct backend *backend, const struct lock_view *view,
                      const redisReply *member) {
    const redisReply *value = view->values[view->leader.node_index];

    return view->leader.votes >= backend->quorum && is_pawl_lock(value) && member->str &&
           strncmp(member->str, value->str + RESP_VALUE_OWNER_OFFSET, OWNER_PREFIX_LEN) == 0;
}

/* The queues of the instances can differ, so the longest one is reported. */
static void emit_waiters(struct listing *listing, const char *name, const struct lock_view *view) {
    const redisReply *longest = NULL;
    for (int i = 0; i < NODES_MAX; i++) {
        const redisReply *queue = view->queues[i];
        if (!queue || queue->type != REDIS_REPLY_ARRAY) continue;
        if (!longest || queue->elements > longest->elements) longest = queue;
    }

    int position = 0;
    for (size_t i = 0; longest && i < longest->elements && !listing->stopped; i++) {
        const redisReply *member = longest->element[i];
        if (is_holder(listing->conn->backend, view, member)) continue;

        struct lock_record record = {
            .name = name, .holder_info = "", .remaining_ms = -1, .position = ++position};
        if (member->str && member->len >= RESP_OWNER_LEN)
            record.holder_info = member->str + RESP_OWNER_LEN;
        listing->stopped = !listing->callback(&record, listing->data);
    }
}

static enum op_result emit_lock(struct listing *listing, const char *name, struct lock_view *view,
                                pawl_error *error) {
    struct backend_conn *conn = listing->conn;
    const struct backend *backend = conn->backend;

    /* An acquisition may be in progress, or an instance may be slow. Read the lock once more. */
    if (!is_conclusive(backend, view) || lacks_token(backend, view)) {
        free_view(view);
        read_locks(conn, &name, 1, true, view,
                   redlock_limit_deadline(conn, listing->deadline, REREAD_TIMEOUT_MS));
    }

    /* A listing of all locks skips keys of other types. */
    bool wrong_type = redlock_blocks_quorum(backend, view->wrong_type);
    if (wrong_type && !*conn->fanout.lock_name) return OP_OK;

    if (is_conclusive(backend, view)) {
        if (view->leader.votes >= backend->quorum) emit_holder(listing, name, view);
        emit_waiters(listing, name, view);
        return OP_OK;
    }

    if (view->voters < backend->quorum) {
        enum op_result result = redlock_report_failure(conn, view->voters, error);
        return wrong_type ? OP_FAILED : result;
    }

    error_set(error, PAWL_EUNREACHABLE, NULL,
              "cannot determine whether '%s' is held: %d of %d instances report the same "
              "holder, %d are needed, and %d did not vote",
              name, view->leader.votes, backend->node_count, backend->quorum,
              backend->node_count - view->voters);
    return wrong_type ? OP_FAILED : OP_INDETERMINATE;
}

static enum op_result list_batch(struct listing *listing, const char *const names[], int n,
                                 pawl_error *error) {
    struct lock_view *views = calloc((size_t)n, sizeof *views);
    if (!views) return redlock_out_of_memory(error);

    enum op_result result = OP_OK;
    read_locks(listing->conn, names, n, false, views, listing->deadline);
    for (int i = 0; i < n; i++) {
        if (result == OP_OK && !listing->stopped)
            result = emit_lock(listing, names[i], &views[i], error);
        free_view(&views[i]);
    }
    free(views);
    return result;
}

static bool add_name(struct name_list *list, const char *name) {
    if (list->count == list->capacity) {
        size_t capacity = list->capacity ? 2 * list->capacity : INITIAL_CAPACITY;
        char **names = realloc(list->names, capacity * sizeof *names);
        if (!names) return false;
        list->names = names;
        list->capacity = capacity;
    }

    char *copy = strdup(name);
    if (!copy) return false;
    list->names[list->count++] = copy;
    return true;
}

/* Builds a glob pattern that matches every key with this prefix. */
static void format_pattern(const char *prefix, char ret[PATTERN_SIZE]) {
    size_t n = 0;
    for (; *prefix; prefix++) {
        if (strchr("*?[]\\^", *prefix)) ret[n++] = '\\';
        ret[n++] = *prefix;
    }
    strcpy(ret + n, "*");
}

/* Adds the names of all locks on one instance. Returns false if the scan is incomplete. */
static bool scan_node(struct backend_conn *conn, int node, struct name_list *list,
                      struct deadline deadline) {
    const struct resp_config *config = &conn->backend->config;
    char cursor[DECIMAL_SIZE] = "0";
    char pattern[PATTERN_SIZE];
    const char *const command[] = {"SCAN", cursor, "MATCH", pattern, "COUNT", "500", NULL};

    format_pattern(config->prefix, pattern);
    do {
        struct fanout_request call = {0};
        redisReply *replies[NODES_MAX] = {0};
        resp_args_from_argv(&call.args, command);
        redlock_run(conn, &call, node_set_of(node), 1, deadline, replies);

        AUTO_REPLY reply = replies[node];
        if (!reply) return false;
        if (!resp_is_array_of(reply, "sa")) {
            fanout_record_bad_reply(&conn->fanout, node, reply);
            return false;
        }

        snprintf(cursor, sizeof cursor, "%s", reply->element[0]->str);
        for (size_t i = 0; i < reply->element[1]->elements; i++) {
            const redisReply *key = reply->element[1]->element[i];
            char name[NAME_MAX_BYTES + 1];
            if (resp_lock_name(config, key->str, key->len, name) && !add_name(list, name))
                return false;
        }
    } while (strcmp(cursor, "0") != 0);
    return true;
}

/* Every held lock exists on at least one member of any quorum, so scanning a quorum finds all. */
static enum op_result scan_quorum(struct backend_conn *conn, struct name_list *list,
                                  struct deadline deadline, pawl_error *error) {
    int quorum = conn->backend->quorum;
    node_set voters = redlock_find_voters(conn, false, deadline);
    if (node_set_count(voters) < quorum)
        return redlock_report_failure(conn, node_set_count(voters), error);

    node_set scanned = 0;
    for (int i = 0; i < conn->backend->node_count && node_set_count(scanned) < quorum; i++)
        if (node_set_has(voters, i) && scan_node(conn, i, list, deadline))
            scanned |= node_set_of(i);

    /* An instance that lost its data during the scan does not count. */
    if (node_set_count(scanned) >= quorum) scanned &= redlock_find_voters(conn, false, deadline);
    if (node_set_count(scanned) < quorum)
        return redlock_report_failure(conn, node_set_count(scanned), error);
    return OP_OK;
}

static int compare_names(const void *left, const void *right) {
    return strcmp(*(char *const *)left, *(char *const *)right);
}

static void sort_unique(struct name_list *list) {
    size_t unique = 0;

    if (list->count) qsort(list->names, list->count, sizeof *list->names, compare_names);
    for (size_t i = 0; i < list->count; i++) {
        if (unique > 0 && strcmp(list->names[i], list->names[unique - 1]) == 0)
            free(list->names[i]);
        else
            list->names[unique++] = list->names[i];
    }
    list->count = unique;
}

static enum op_result list_all(struct listing *listing, pawl_error *error) {
    struct name_list list = {0};
    enum op_result result = scan_quorum(listing->conn, &list, listing->deadline, error);

    sort_unique(&list);
    for (size_t i = 0; i < list.count && !listing->stopped && result == OP_OK; i += LIST_BATCH) {
        size_t n = list.count - i < LIST_BATCH ? list.count - i : LIST_BATCH;
        result = list_batch(listing, (const char *const *)list.names + i, (int)n, error);
    }

    for (size_t i = 0; i < list.count; i++)
        free(list.names[i]);
    free(list.names);
    return result;
}

enum op_result redlock_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                            void *data, struct deadline deadline, pawl_error *error) {
    struct listing listing = {
        .conn = conn, .callback = callback, .data = data, .deadline = deadline};
    int64_t unused_clock_us;

    redlock_set_action(conn, name ? "inspect" : "list locks", name ? name : "");
    redlock_trust_restarted(conn, deadline);
    if (redlock_all_empty(conn, deadline, &unused_clock_us)) return OP_OK;
    return name ? list_batch(&listing, &name, 1, error) : list_all(&listing, error);
}
