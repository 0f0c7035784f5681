/* Lock operations.
 *
 * Every holder and waiter has one key under the lock's prefix, attached to its client's lease. The
 * key with the lowest create revision holds the lock. Each waiter watches only its predecessor, so
 * a release wakes one waiter.
 *
 * The token is the key's create revision plus a base (token.c). Every transaction that can grant
 * the lock also reads the base. */
#include "backends/etcd/txn.h"
#include "base/token.h"
#include "os/clock.h"
#include <stdlib.h>

/* How often a waiter checks the queue with and without a watch. */
#define WATCHED_POLL_MS 30000
#define UNWATCHED_POLL_MS 200

/* How often a queued waiter checks while its watch stream is down. The interval is long, because
 * an overloaded server can lose the streams of all waiters at once. */
#define STREAM_DOWN_POLL_MS 5000

/* The arguments and keys of one call to etcd_acquire. */
struct acquisition {
    struct backend_conn *conn;
    struct lock_request *request;
    const struct lock_keys *keys;
    struct deadline deadline;
    struct lock_grant *grant;
    struct lock_busy_info *busy;
    pawl_error *error;
};

static enum op_result execute(const struct acquisition *call, const struct txn *txn,
                              Pb__TxnResponse **ret) {
    return txn_execute(call->conn, txn, call->deadline, ret, call->error);
}

static void put_own_key(const struct acquisition *call, struct txn *txn) {
    const struct lock_request *request = call->request;
    const char *value = request->holder_info ? request->holder_info : "";
    txn_put(txn, call->keys->own, text_bytes(value), *(int64_t *)request->lease->priv);
}

/* Fills the grant. `response` has shown that the key created at `revision` is the oldest. */
static enum op_result grant_lock(const struct acquisition *call, int64_t revision,
                                 const Pb__TxnResponse *response, size_t base_index) {
    struct backend_conn *conn = call->conn;
    struct token_base base = {0};
    if (!conn->backend->config.revision_tokens &&
        !token_base_parse(txn_range_at(response, base_index), &base)) {
        error_set(call->error, PAWL_EUNREACHABLE, http2_node(conn->http),
                  "%s: the token base was deleted or overwritten", http2_error_prefix(conn->http));
        return OP_INDETERMINATE; /* The next connection checks the base again. */
    }

    uint64_t token = (uint64_t)(base.base + revision);
    if (token == 0 || token > TOKEN_MAX) {
        error_set(call->error, PAWL_EUNSAFE, http2_node(conn->http),
                  "%s: the token counter has reached its limit (2^53)",
                  http2_error_prefix(conn->http));
        return OP_INDETERMINATE;
    }

    struct queue_entry *entry = call->request->priv;
    if (!entry) entry = calloc(1, sizeof *entry);
    if (!entry) {
        etcd_out_of_memory(call->error);
        return OP_INDETERMINATE; /* The key exists, so the caller must cancel the request. */
    }
    if (entry->watch_id) notify_cancel_watch(conn->backend, entry->watch_id);

    entry->revision = revision;
    entry->seen_revision = response->header->revision;
    entry->token = token;
    entry->watch_id = 0;

    call->request->priv = NULL;
    *call->grant = (struct lock_grant){
        .request = call->grant->request, .token = token, .remaining_ms = -1, .priv = entry};
    return OP_OK;
}

static enum op_result report_busy(const struct acquisition *call, const Pb__KeyValue *holder,
                                  int64_t retry_after_ms, bool queued) {
    struct lock_busy_info *busy = call->busy;
    size_t length = holder ? holder->value.len : 0;

    *busy =
        (struct lock_busy_info){.retry_after_ms = retry_after_ms, .wake_fd = -1, .queued = queued};
    busy->foreign = length == 0;
    if (length > 0 && length < sizeof busy->holder)
        memcpy(busy->holder, holder->value.data, length);
    return OP_REJECTED;
}

/* Acquires a free lock. If the lock is busy, this writes nothing. */
static enum op_result try_acquire(const struct acquisition *call) {
    enum { PUT_OR_HOLDER, BASE };
    const struct lock_keys *keys = call->keys;

    struct txn txn;
    txn_init(&txn);
    txn_if_lock_is_free(&txn, keys);
    put_own_key(call, &txn);
    txn_get(&txn, TXN_THEN, keys->token_base);
    txn_get_oldest(&txn, TXN_ELSE, keys);
    txn_get(&txn, TXN_ELSE, keys->token_base);

    AUTO_TXN response = NULL;
    enum op_result result = execute(call, &txn, &response);
    if (result != OP_OK) return result;
    if (response->succeeded) return grant_lock(call, response->header->revision, response, BASE);

    const Pb__KeyValue *holder = range_first(txn_range_at(response, PUT_OR_HOLDER));
    if (!holder) return etcd_protocol_error(call->conn, call->error);

    /* An earlier attempt may have succeeded although its reply was lost. */
    if (holder->key.len == strlen(keys->own) &&
        memcmp(holder->key.data, keys->own, holder->key.len) == 0)
        return grant_lock(call, holder->create_revision, response, BASE);
    return report_busy(call, holder, UNWATCHED_POLL_MS, false);
}

/* Returns false if the predecessor cannot be watched. */
static bool ensure_watch(const struct acquisition *call, const Pb__KeyValue *predecessor) {
    struct backend *backend = call->conn->backend;
    struct queue_entry *entry = call->request->priv;
    unsigned generation = atomic_load(&backend->notifier_generation);

    if (entry->watch_id && entry->notifier_generation == generation) {
        if (entry->predecessor_revision == predecessor->create_revision) return true;
        notify_cancel_watch(backend, entry->watch_id);
    }

    entry->notifier_generation = generation;
    entry->predecessor_revision = predecessor->create_revision;
    entry->watch_id = notify_add_watch(backend, call->request->owner, predecessor->key.data,
                                       predecessor->key.len, entry->seen_revision);
    return entry->watch_id != 0;
}

/* Watches the predecessor and reports the lock as busy. Reads the holder if `holder` is NULL. */
static enum op_result keep_waiting(const struct acquisition *call, const Pb__KeyValue *predecessor,
                                   const Pb__KeyValue *holder, int64_t seen_revision) {
    struct queue_entry *entry = call->request->priv;
    entry->seen_revision = seen_revision;
    int64_t poll_ms = ensure_watch(call, predecessor) ? WATCHED_POLL_MS : UNWATCHED_POLL_MS;
    if (holder) return report_busy(call, holder, poll_ms, true);

    struct txn txn;
    txn_init(&txn);
    txn_get_oldest(&txn, TXN_THEN, call->keys);

    AUTO_TXN response = NULL;
    if (txn_execute(call->conn, &txn, call->deadline, &response, NULL) == OP_OK)
        return report_busy(call, range_first(txn_range_at(response, 0)), poll_ms, true);

    /* The request stays queued even if the holder cannot be read. */
    *call->busy = (struct lock_busy_info){.retry_after_ms = poll_ms, .wake_fd = -1, .queued = true};
    return OP_REJECTED;
}

/* Grants the lock if a queued request has no predecessor. If the request's key has been deleted,
 * this sets *ret_deleted and reports a busy lock that should be retried immediately. */
static enum op_result check_queue(const struct acquisition *call, bool *ret_deleted) {
    enum { PREDECESSOR, BASE };
    const struct queue_entry *entry = call->request->priv;

    struct txn txn;
    txn_init(&txn);
    txn_if_created_at(&txn, text_bytes(call->keys->own), entry->revision);
    txn_get_newest_before(&txn, call->keys, entry->revision);
    txn_get(&txn, TXN_THEN, call->keys->token_base);

    AUTO_TXN response = NULL;
    enum op_result result = execute(call, &txn, &response);
    if (result != OP_OK) return result;

    *ret_deleted = !response->succeeded;
    if (*ret_deleted) return report_busy(call, NULL, 1, false);

    const Pb__RangeResponse *older = txn_range_at(response, PREDECESSOR);
    if (!older) return etcd_protocol_error(call->conn, call->error);
    if (older->n_kvs == 0) return grant_lock(call, entry->revision, response, BASE);
    return keep_waiting(call, older->kvs[0], NULL, response->header->revision);
}

/* Appends the request to the queue, and grants the lock if the queue was empty. */
static enum op_result join_queue(const struct acquisition *call) {
    enum { PUT_OR_OWN_KEY, NEWEST_TWO, HOLDER, BASE };
    const struct lock_keys *keys = call->keys;

    struct txn txn;
    txn_init(&txn);
    txn_if_created_at(&txn, text_bytes(keys->own), 0);
    put_own_key(call, &txn);
    txn_get_newest_before(&txn, keys, INT64_MAX)->limit = 2; /* the new key and its predecessor */
    txn_get_oldest(&txn, TXN_THEN, keys);
    txn_get(&txn, TXN_THEN, keys->token_base);
    txn_get(&txn, TXN_ELSE, keys->own);

    struct queue_entry *entry = calloc(1, sizeof *entry);
    if (!entry) return etcd_out_of_memory(call->error);

    AUTO_TXN response = NULL;
    enum op_result result = execute(call, &txn, &response);
    if (result != OP_OK) {
        free(entry);
        return result;
    }

    bool created = response->succeeded;
    const Pb__RangeResponse *range = txn_range_at(response, created ? NEWEST_TWO : PUT_OR_OWN_KEY);
    const Pb__KeyValue *own = range_first(range);
    if (!own || (created && own->create_revision != response->header->revision)) {
        free(entry);
        return etcd_protocol_error(call->conn, call->error);
    }
    entry->revision = own->create_revision;
    call->request->priv = entry;

    if (!created) {
        /* An earlier attempt created the key, but its reply was lost. */
        bool deleted;
        return check_queue(call, &deleted);
    }
    if (range->n_kvs == 1) return grant_lock(call, entry->revision, response, BASE);
    return keep_waiting(call, range->kvs[1], range_first(txn_range_at(response, HOLDER)),
                        response->header->revision);
}

static bool has_lease(const struct lock_request *request) {
    return request->lease && request->lease->priv;
}

enum op_result etcd_acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                            struct deadline deadline, struct lock_grant *ret,
                            struct lock_busy_info *ret_busy, pawl_error *error) {
    if (request->shared) {
        error_set(error, PAWL_EUNSUPPORTED, NULL, "the etcd backend does not support shared locks");
        return OP_FAILED;
    }
    if (!has_lease(request)) {
        error_set(error, PAWL_EINTERNAL, NULL, "cannot acquire an etcd lock without a lease");
        return OP_FAILED;
    }
    if (etcd_check_name(&conn->backend->config, request->name, error)) return OP_FAILED;

    http2_set_context(conn->http, "acquire", request->name);
    if (!conn->ready_to_grant) {
        enum op_result result = token_prepare_conn(conn, deadline, error);
        if (result != OP_OK) return result;
        conn->ready_to_grant = true;
    }

    struct lock_keys keys;
    lock_keys_for_request(conn->backend, request, &keys);
    const struct acquisition call = {conn, request, &keys, deadline, ret, ret_busy, error};

    if (request->priv) {
        bool deleted = false;
        enum op_result result = check_queue(&call, &deleted);

        /* The core clears `queue` while the stream is down, so no watch can wake the waiter. */
        if (result == OP_REJECTED && !queue)
            ret_busy->retry_after_ms = min_i64(ret_busy->retry_after_ms, STREAM_DOWN_POLL_MS);
        if (!deleted) return result;

        /* The key was deleted, so the request starts again at the end of the queue. */
        free(request->priv);
        request->priv = NULL;
    }
    return queue ? join_queue(&call) : try_acquire(&call);
}

/* Returns OP_REJECTED if the key does not exist.
 *
 * The deletion is unconditional, because a transaction costs the server about 14% more. It cannot
 * affect a later grant, because the core reuses a key only after its deletion has been confirmed.
 */
static enum op_result delete_own_key(struct backend_conn *conn, const struct lock_request *request,
                                     struct deadline deadline, pawl_error *error) {
    struct lock_keys keys;
    lock_keys_for_request(conn->backend, request, &keys);
    Pb__DeleteRangeRequest deletion = PB__DELETE_RANGE_REQUEST__INIT;
    deletion.key = text_bytes(keys.own);

    struct grpc_reply reply;
    enum op_result result = etcd_call(conn, "/etcdserverpb.KV/DeleteRange", &deletion.base,
                                      deadline, &reply, NULL, error);
    if (result != OP_OK) return result;

    Pb__DeleteRangeResponse *response =
        pb__delete_range_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!response) return etcd_protocol_error(conn, error);

    bool existed = response->deleted > 0;
    pb__delete_range_response__free_unpacked(response, NULL);
    return existed ? OP_OK : OP_REJECTED;
}

enum op_result etcd_cancel(struct backend_conn *conn, struct lock_request *request,
                           struct deadline deadline, pawl_error *error) {
    struct queue_entry *entry = request->priv;
    if (entry && entry->watch_id) notify_cancel_watch(conn->backend, entry->watch_id);
    free(entry);
    request->priv = NULL;

    /* A request without a lease cannot have created a key. */
    if (!has_lease(request)) return OP_REJECTED;

    http2_set_context(conn->http, "cancel the request for", request->name);
    return delete_own_key(conn, request, deadline, error);
}

static bool has_granted_token(const struct lock_grant *grant) {
    const struct queue_entry *entry = grant->priv;
    return entry && entry->token == grant->token;
}

enum op_result etcd_release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                            struct deadline deadline, enum op_result ret[], pawl_error *error) {
    /* After a failure, the remaining grants keep this result. */
    for (int i = 0; i < n; i++)
        ret[i] = OP_INDETERMINATE;

    for (int i = 0; i < n; i++) {
        const struct lock_request *request = grants[i]->request;
        http2_set_context(conn->http, "release", request->name);
        ret[i] = has_granted_token(grants[i]) ? delete_own_key(conn, request, deadline, error)
                                              : OP_REJECTED;
        if (ret[i] == OP_FAILED || ret[i] == OP_INDETERMINATE) return ret[i];
    }
    return OP_OK;
}

enum op_result etcd_verify(struct backend_conn *conn, const struct lock_grant *grant,
                           struct deadline deadline, pawl_error *error) {
    const struct queue_entry *entry = grant->priv;
    if (!has_granted_token(grant)) return OP_REJECTED;

    struct lock_keys keys;
    lock_keys_for_request(conn->backend, grant->request, &keys);
    http2_set_context(conn->http, "verify", grant->request->name);

    struct txn txn;
    txn_init(&txn);
    txn_if_created_at(&txn, text_bytes(keys.own), entry->revision);
    txn_get_oldest(&txn, TXN_THEN, &keys);

    AUTO_TXN response = NULL;
    enum op_result result = txn_execute(conn, &txn, deadline, &response, error);
    if (result != OP_OK) return result;

    const Pb__KeyValue *holder = range_first(txn_range_at(response, 0));
    bool held = response->succeeded && holder && holder->create_revision == entry->revision;
    return held ? OP_OK : OP_REJECTED;
}

void etcd_free_grant(struct lock_grant *grant, bool forked) {
    (void)forked;
    free(grant->priv);
    grant->priv = NULL;
}
