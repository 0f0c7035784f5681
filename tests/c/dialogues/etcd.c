/* A scripted etcd, in place of gRPC, the watch stream and the preparation of a connection.
 *
 * A key is shown without the prefix. The shared lease has the ID 0x77. An input answers the oldest
 * request:
 *
 *     then 9 RESULT...     the conditions of a transaction were true, at revision 9
 *     else 9 RESULT...     they were false
 *     deleted N
 *     lease ID TTL KEY...  the reply to any request about a lease
 *     expected             the status that the request expects, such as "lease not found"
 *     refused, too-large   errors without an effect
 *     lost                 no reply arrives
 *     reconnect            as a new connection, this one must be prepared before a grant
 *     stream-down, stream-up
 *
 * A RESULT is `put`, `del=N`, `base` (a token base of 1000), `-` (no key), or keys that are
 * separated by commas. A key is NAME@CREATED, optionally with :MODIFIED and :LEASE, and with `!` if
 * another program has written it. A final `*N` gives the number of keys in the range. */
#include "backends/etcd/notify.h"
#include "backends/etcd/token.h"
#include "backends/etcd/txn.h"
#include "tests/c/dialogues/dialogue.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#define RESULTS_MAX 100
#define KEYS_MAX 4

extern const struct backend_ops etcd_backend;

static struct backend_conn *connection;
static int server_fd;
static struct etcd_task_list pending;
static bool is_stream_down;
static int64_t last_watch, last_closed_watch;

/* --- requests --- */

static void append_key(char *text, ProtobufCBinaryData key) {
    size_t skipped = strlen(connection->backend->config.prefix);
    append(text, "%.*s", (int)(key.len - skipped), (const char *)key.data + skipped);
    if (key.data[key.len - 1] == 0) append(text, "\\0");
}

static void append_range(char *text, ProtobufCBinaryData key, ProtobufCBinaryData end) {
    append_key(text, key);
    if (!end.len) return;
    append(text, "..");
    append_key(text, end);
}

static void append_operations(char *text, const char *branch, Pb__RequestOp **ops, size_t n) {
    for (size_t i = 0; i < n; i++) {
        append(text, "%s", i ? ", " : branch);
        if (ops[i]->request_case == PB__REQUEST_OP__REQUEST_REQUEST_PUT) {
            append(text, "put ");
            append_key(text, ops[i]->request_put->key);
            append(text, " lease %" PRIx64, ops[i]->request_put->lease);
        } else if (ops[i]->request_case == PB__REQUEST_OP__REQUEST_REQUEST_DELETE_RANGE) {
            const Pb__DeleteRangeRequest *deletion = ops[i]->request_delete_range;
            append(text, "delete ");
            append_range(text, deletion->key, deletion->range_end);
        } else {
            const Pb__RangeRequest *range = ops[i]->request_range;
            append(text, "%s ", (const char *[]){"get", "oldest", "newest"}[range->sort_order]);
            if (range->limit) append(text, "%d of ", (int)range->limit);
            append_range(text, range->key, range->range_end);
            if (range->max_create_revision > 0 && range->max_create_revision < INT32_MAX)
                append(text, " up to %d", (int)range->max_create_revision);
        }
    }
}

static void say_transaction(const Pb__TxnRequest *txn) {
    static const char *const targets[] = {"version", "created", "modified", "value", "lease"};
    char text[LINE_SIZE] = "";
    if (txn->n_success > 16) {
        say("Txn with %zu operations", txn->n_success);
        return;
    }

    for (size_t i = 0; i < txn->n_compare; i++) {
        const Pb__Compare *condition = txn->compare[i];
        append(text, i ? ", " : " if ");
        append_range(text, condition->key, condition->range_end);
        append(text, " %s %c ", targets[condition->target], "=><!"[condition->result]);
        if (condition->target == PB__COMPARE__TARGET__VALUE)
            append(text, "mark");
        else
            append(text, condition->target == PB__COMPARE__TARGET__LEASE ? "%" PRIx64 : "%" PRId64,
                   condition->lease);
    }
    append_operations(text, "\n  then ", txn->success, txn->n_success);
    append_operations(text, "\n  else ", txn->failure, txn->n_failure);
    say("Txn%s", text);
}

/* The linker redirects these functions here. */
__typeof__(etcd_task_send) __wrap_etcd_task_send;
__typeof__(etcd_token_prepare) __wrap_etcd_token_prepare;
__typeof__(etcd_notify_add_watch) __wrap_etcd_notify_add_watch;
__typeof__(etcd_notify_is_watching) __wrap_etcd_notify_is_watching;
__typeof__(etcd_notify_cancel_watch) __wrap_etcd_notify_cancel_watch;

void __wrap_etcd_task_send(struct etcd_task *task, const struct etcd_method *method,
                           const ProtobufCMessage *request, etcd_reply_fn *on_reply) {
    const char *name = strrchr(method->path, '/') + 1;
    const void *message = request;
    char text[LINE_SIZE] = "";
    task->method = method;
    task->on_reply = on_reply;
    list_append(&pending.tasks, task, link);

    if (is_word(name, "Txn")) {
        say_transaction(message);
        return;
    }

    if (is_word(name, "DeleteRange")) {
        append_key(text, ((const Pb__DeleteRangeRequest *)message)->key);
    } else if (is_word(name, "LeaseGrant")) {
        const Pb__LeaseGrantRequest *grant = message;
        append(text, "%" PRIx64 " for %" PRId64 " s", grant->id, grant->ttl);
    } else if (is_word(name, "LeaseTimeToLive")) {
        const Pb__LeaseTimeToLiveRequest *query = message;
        append(text, "%" PRIx64 "%s", query->id, query->keys ? " with keys" : "");
    } else if (is_word(name, "LeaseKeepAlive")) {
        append(text, "%" PRIx64, ((const Pb__LeaseKeepAliveRequest *)message)->id);
    } else {
        append(text, "%" PRIx64, ((const Pb__LeaseRevokeRequest *)message)->id);
    }
    say("%s %s%s", name, text, task->no_failover ? ", without failover" : "");
}

void __wrap_etcd_token_prepare(struct etcd_task *task, etcd_reply_fn *on_ready) {
    if (!task->conn->ready_to_grant) say("prepare the connection");
    task->conn->ready_to_grant = true;
    on_ready(task, NULL);
}

int64_t __wrap_etcd_notify_add_watch(struct backend *backend, const unsigned char owner[16],
                                     const void *key, size_t length, int64_t seen_revision) {
    char text[LINE_SIZE] = "";
    (void)backend, (void)owner;
    if (is_stream_down) return 0;

    append_key(text, binary_bytes(key, length));
    say("watch %d: %s, seen at %d", (int)++last_watch, text, (int)seen_revision);
    return last_watch;
}

bool __wrap_etcd_notify_is_watching(struct backend *backend, int64_t watch_id) {
    (void)backend;
    return watch_id > last_closed_watch;
}

void __wrap_etcd_notify_cancel_watch(struct backend *backend, struct queue_entry *entry) {
    (void)backend;
    if (entry->watch_id) say("cancel watch %d", (int)entry->watch_id);
    entry->watch_id = 0;
}

/* --- replies --- */

struct result {
    Pb__RangeResponse range;
    Pb__DeleteRangeResponse deletion;
    Pb__ResponseOp op;
    Pb__KeyValue keys[KEYS_MAX], *key_list[KEYS_MAX];
    char names[KEYS_MAX][100];
};

static ProtobufCBinaryData full_key(const char *name, char buffer[100]) {
    snprintf(buffer, 100, "%.20s%.*s", connection->backend->config.prefix, (int)strcspn(name, "@"),
             name);
    return text_bytes(buffer);
}

static void parse_result(char *word, struct result *ret) {
    *ret = (struct result){PB__RANGE_RESPONSE__INIT, PB__DELETE_RANGE_RESPONSE__INIT,
                           .op = PB__RESPONSE_OP__INIT};
    if (is_word(word, "put")) return;
    if (sscanf(word, "del=%" SCNd64, &ret->deletion.deleted) == 1) {
        ret->op.response_case = PB__RESPONSE_OP__RESPONSE_RESPONSE_DELETE_RANGE;
        ret->op.response_delete_range = &ret->deletion;
        return;
    }

    ret->op.response_case = PB__RESPONSE_OP__RESPONSE_RESPONSE_RANGE;
    ret->op.response_range = &ret->range;
    ret->range.kvs = ret->key_list;
    for (const char *name; (name = strsep(&word, ",")) && !is_word(name, "-");) {
        size_t i = ret->range.n_kvs++;
        Pb__KeyValue *kv = ret->key_list[i] = &ret->keys[i];
        pb__key_value__init(kv);
        kv->key = full_key(name, ret->names[i]);
        kv->value = text_bytes(strchr(name, '!') ? "foreign" : VALUE_MARK "pid=2");
        if (is_word(name, "base")) kv->value = text_bytes("0 1000 1 1");

        sscanf(name, "%*[^@]@%" SCNd64 ":%" SCNd64 ":%" SCNx64, &kv->create_revision,
               &kv->mod_revision, (uint64_t *)&kv->lease);
        ret->range.count = strchr(name, '*') ? atoi(strchr(name, '*') + 1) : (int)i + 1;
    }
}

static void reply_to_transaction(struct etcd_task *task, bool succeeded, char *words) {
    static struct result results[RESULTS_MAX];
    Pb__ResponseOp *ops[RESULTS_MAX];
    Pb__Header header = PB__HEADER__INIT;
    Pb__TxnResponse response = PB__TXN_RESPONSE__INIT;
    header.revision = atoi(next_word(&words));
    response.header = &header;
    response.succeeded = succeeded;
    response.responses = ops;

    for (size_t i = 0; *words; response.n_responses = ++i) {
        parse_result(next_word(&words), &results[i]);
        ops[i] = &results[i].op;
    }
    task->on_reply(task, &response);
}

static void reply_about_lease(struct etcd_task *task, char *words) {
    Pb__LeaseGrantResponse created = PB__LEASE_GRANT_RESPONSE__INIT;
    Pb__LeaseKeepAliveResponse renewed = PB__LEASE_KEEP_ALIVE_RESPONSE__INIT;
    Pb__LeaseTimeToLiveResponse listed = PB__LEASE_TIME_TO_LIVE_RESPONSE__INIT;
    ProtobufCBinaryData keys[KEYS_MAX * 2];
    char names[KEYS_MAX * 2][100];

    created.id = strtoll(next_word(&words), NULL, 16);
    created.ttl = renewed.ttl = atoll(next_word(&words));
    for (listed.keys = keys; *words; listed.n_keys++)
        keys[listed.n_keys] = full_key(next_word(&words), names[listed.n_keys]);

    const ProtobufCMessageDescriptor *type = task->method->reply_type;
    if (type == created.base.descriptor)
        task->on_reply(task, &created);
    else
        task->on_reply(task, type == listed.base.descriptor ? &listed.base : &renewed.base);
}

static void reply(char *line) {
    const char *word = next_word(&line);
    if (is_word(word, "reconnect")) {
        connection->ready_to_grant = false;
        return;
    }
    if (strncmp(word, "stream-", strlen("stream-")) == 0) {
        is_stream_down = is_word(word, "stream-down");
        last_closed_watch = last_watch;
        return;
    }

    struct etcd_task *task = list_first(&pending.tasks);
    if (!task) {
        say("no request is pending");
        return;
    }

    Pb__DeleteRangeResponse deletion = PB__DELETE_RANGE_RESPONSE__INIT;
    list_remove(&pending.tasks, task, link);
    if (is_word(word, "then") || is_word(word, "else")) {
        reply_to_transaction(task, is_word(word, "then"), line);
    } else if (is_word(word, "lease")) {
        reply_about_lease(task, line);
    } else if (is_word(word, "deleted")) {
        deletion.deleted = atoi(line);
        task->on_reply(task, &deletion);
    } else if (is_word(word, "expected")) {
        task->on_reply(task, NULL);
    } else {
        task->grpc_status = is_word(word, "too-large") ? GRPC_INVALID : GRPC_EXHAUSTED;
        etcd_task_fail(task, is_word(word, "lost") ? OP_INDETERMINATE : OP_FAILED,
                       PAWL_EUNREACHABLE, "%s", word);
    }
}

/* --- the connection --- */

static struct backend_conn *connect_member(struct backend *backend) {
    int fds[2];
    if (socketpair(AF_UNIX, SOCK_STREAM, 0, fds)) abort();
    server_fd = fds[1];
    is_stream_down = false;
    last_watch = last_closed_watch = 0;

    shared_lease.priv = malloc(sizeof(int64_t));
    connection = malloc(sizeof *connection);
    if (!shared_lease.priv || !connection) abort();
    *(int64_t *)shared_lease.priv = 0x77;
    *connection = (struct backend_conn){.backend = backend,
                                        .http = http2_open(fds[0], NULL, "A", false, "A"),
                                        .ready_to_grant = true};
    return connection;
}

static void hang_up(void) {
    for (struct etcd_task *task; (task = list_first(&pending.tasks));) {
        list_remove(&pending.tasks, task, link);
        etcd_task_finish(task, OP_INDETERMINATE);
    }
    close(server_fd);
}

const struct scripted_server server = {
    .ops = &etcd_backend,
    .url = "etcd://A",
    .owner_prefix = "",
    .connect = connect_member,
    .reply = reply,
    .hang_up = hang_up,
};
