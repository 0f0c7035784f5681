#include "backends/etcd/lock.h"
#include "backends/etcd/batch.h"
#include "backends/etcd/fixed.h"
#include "backends/etcd/notify.h"
#include "backends/etcd/scan.h"
#include "backends/etcd/token.h"
#include "backends/etcd/txn.h"
#include "base/map.h"
#include "base/token.h"
#include <assert.h>
#include <stdlib.h>

/* How often a waiter checks the queue with and without a watch. */
#define WATCHED_POLL_MS 30000
#define UNWATCHED_POLL_MS 200

/* How often a queued waiter checks while its watch stream is down. The interval is long, because
 * an overloaded server can lose the streams of all waiters at once. */
#define STREAM_DOWN_POLL_MS 5000

/* To find the oldest or newest key, etcd reads all keys of the lock. In a queue longer than this,
 * waiters do not pay that price merely to report the current holder. */
#define SHORT_QUEUE_MAX 16

struct predecessor {
    int64_t revision; /* its create revision */
    bool queue_is_short;
    size_t key_length;
    unsigned char key[];
};

/* The positions of the results in an acquire transaction. A branch may end early. */
enum { OWN_KEY, TOKEN_BASE, BLOCKERS, HOLDER };

/* In a branch that cannot grant the lock, the holder follows the own key. */
enum { BUSY_HOLDER = OWN_KEY + 1 };

static void free_entry(struct queue_entry *entry) {
    if (entry) free(entry->predecessor);
    free(entry);
}

static void stop_watching(struct backend *backend, struct queue_entry *entry) {
    etcd_notify_cancel_watch(backend, entry);
    free(entry->predecessor);
    entry->predecessor = NULL;
}

static void forget_entry(struct backend *backend, struct lock_request *request) {
    if (request->priv) stop_watching(backend, request->priv);
    free(request->priv);
    request->priv = NULL;
}

/* Records that the request has a key. Without memory, this fails the task and returns false. */
static bool create_entry(struct etcd_task *task, int64_t revision) {
    struct queue_entry *entry = calloc(1, sizeof *entry);
    if (!entry) {
        etcd_task_fail(task, OP_INDETERMINATE, PAWL_EINTERNAL, "out of memory");
        return false;
    }

    assert(!task->call->request->priv); /* a request has at most one key */
    entry->revision = revision;
    task->call->request->priv = entry;
    return true;
}

static atomic_llong *retired_revision(struct backend *backend, const struct lock_request *request) {
    uint64_t hash = map_hash(request->name, request->name_len) + (uint64_t)request->key_slot;
    return &backend->retired_revisions[hash % RETIRED_BUCKETS];
}

/* Keeps later requests in the same key slot from adopting this key. */
static void retire_key(struct backend *backend, const struct lock_request *request,
                       const struct queue_entry *entry) {
    atomic_llong *retired = retired_revision(backend, request);
    long long known = *retired;
    while (known < entry->revision)
        if (atomic_compare_exchange_weak(retired, &known, entry->revision)) break;
}

static const Pb__KeyValue *key_at(const Pb__TxnResponse *response, size_t i) {
    return range_first(txn_range_at(response, i));
}

/* Returns the first key in the range that was created before `revision`, or NULL. */
static const Pb__KeyValue *find_older(const Pb__RangeResponse *range, int64_t revision) {
    for (size_t i = 0; i < range->n_kvs; i++)
        if (range->kvs[i]->create_revision < revision) return range->kvs[i];
    return NULL;
}

/* --- results of an acquire --- */

/* `response` has shown that no older key blocks the request's key. */
static void grant_lock(struct etcd_task *task, const Pb__TxnResponse *response) {
    struct backend *backend = task->conn->backend;
    struct call *call = task->call;
    struct queue_entry *entry = call->request->priv;

    struct token_base base = {0};
    if (!backend->config.revision_tokens &&
        !etcd_token_parse_base(txn_range_at(response, TOKEN_BASE), &base)) {
        task->conn->ready_to_grant = false;
        etcd_task_fail(task, OP_INDETERMINATE, PAWL_EUNREACHABLE,
                       "the token base was deleted or overwritten");
        return;
    }

    entry->token = (uint64_t)base.base + (uint64_t)entry->revision;
    if (entry->token == 0 || entry->token > TOKEN_MAX) {
        etcd_task_fail(task, OP_INDETERMINATE, PAWL_EUNSAFE,
                       "the token counter has reached its limit (2^53)");
        return;
    }

    stop_watching(backend, entry);
    call->request->priv = NULL;
    call->grant->token = entry->token;
    call->grant->remaining_ms = -1;
    call->grant->priv = entry;
    etcd_task_finish(task, OP_OK);
}

/* `holder` is NULL if it is unknown. */
static void report_busy(struct etcd_task *task, const Pb__KeyValue *holder,
                        int64_t retry_after_ms) {
    struct lock_busy_info *busy = &task->call->busy;
    *busy = (struct lock_busy_info){
        .retry_after_ms = retry_after_ms,
        .wake_fd = -1,
        .queued = task->call->request->priv != NULL,
    };

    if (holder) etcd_read_holder(holder, busy->holder);
    etcd_task_finish(task, OP_REJECTED);
}

/* Watches the predecessor if possible, and returns the time until the next check. */
static int64_t watch_predecessor(struct etcd_task *task, int64_t seen_revision) {
    struct backend *backend = task->conn->backend;
    struct queue_entry *entry = task->call->request->priv;
    const struct predecessor *predecessor = entry->predecessor;
    if (!predecessor) return UNWATCHED_POLL_MS;

    if (!etcd_notify_is_watching(backend, entry->watch_id)) {
        entry->watch_id =
            etcd_notify_add_watch(backend, task->call->request->owner, predecessor->key,
                                  predecessor->key_length, seen_revision);
    }

    /* The core clears `queue` while the stream is down. No notification can arrive then, so the
     * waiter checks more often. */
    return entry->watch_id && task->call->queue ? WATCHED_POLL_MS : STREAM_DOWN_POLL_MS;
}

static void keep_waiting(struct etcd_task *task, const Pb__TxnResponse *response,
                         const Pb__KeyValue *holder) {
    report_busy(task, holder, watch_predecessor(task, response->header->revision));
}

static bool queue_is_short(const Pb__TxnResponse *response) {
    const Pb__RangeResponse *all_keys = txn_range_at(response, HOLDER);
    return all_keys && all_keys->count <= SHORT_QUEUE_MAX;
}

/* Returns NULL if the key cannot be watched. Keys of other programs can have any length. */
static struct predecessor *new_predecessor(const Pb__KeyValue *kv, bool is_short) {
    if (kv->key.len == 0 || kv->key.len > KEY_SIZE) return NULL;
    struct predecessor *predecessor = malloc(sizeof *predecessor + kv->key.len);
    if (!predecessor) return NULL;

    predecessor->revision = kv->create_revision;
    predecessor->queue_is_short = is_short;
    predecessor->key_length = kv->key.len;
    memcpy(predecessor->key, kv->key.data, kv->key.len);
    return predecessor;
}

/* Grants the lock, or waits for the newest key that blocks the request. */
static void grant_or_wait(struct etcd_task *task, const Pb__TxnResponse *response) {
    struct queue_entry *entry = task->call->request->priv;
    const Pb__RangeResponse *blockers = txn_range_at(response, BLOCKERS);
    if (!blockers) {
        etcd_task_protocol_error(task);
        return;
    }

    const Pb__KeyValue *blocker = find_older(blockers, entry->revision);
    if (!blocker) {
        grant_lock(task, response);
        return;
    }

    assert(blocker->create_revision < entry->revision); /* so waiters cannot form a cycle */
    stop_watching(task->conn->backend, entry);
    entry->predecessor = new_predecessor(blocker, queue_is_short(response));
    keep_waiting(task, response, key_at(response, HOLDER));
}

/* --- requests of an acquire --- */

static etcd_reply_fn send_acquire;

static void put_own_key(struct txn *txn, const struct lock_request *request,
                        const struct lock_keys *keys) {
    int64_t lease = *(int64_t *)request->lease->priv;

    assert(lease != NO_LEASE); /* the key would never expire */
    txn_put_holder(txn, keys->own, request->holder_info, lease);
}

/* Handles a key that exists under the request's name although the request has no entry. Usually an
 * earlier try of this request has created it, and the reply was lost. The request then adopts the
 * key. But a restore can also bring back a key that this client has already retired, and that key
 * is ahead of the current holder's. A key that may be that old is deleted and created again, which
 * only costs its queue position. */
static void adopt_or_replace_key(struct etcd_task *task, const Pb__KeyValue *own) {
    const struct lock_request *request = task->call->request;
    if (request->key_slot == 0 ||
        own->create_revision > *retired_revision(task->conn->backend, request)) {
        if (create_entry(task, own->create_revision)) send_acquire(task, NULL);
        return;
    }

    struct txn txn;
    txn_init(&txn);
    txn_if_created_at(&txn, own->key, own->create_revision);
    txn_delete(&txn, own->key);
    txn_send(task, &txn, send_acquire);
}

static void on_tried(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    if (response->succeeded) {
        if (create_entry(task, response->header->revision)) grant_lock(task, response);
        return;
    }

    const Pb__KeyValue *own = key_at(response, OWN_KEY);
    if (!own) {
        report_busy(task, key_at(response, BUSY_HOLDER), UNWATCHED_POLL_MS);
        return;
    }

    adopt_or_replace_key(task, own);
}

/* Acquires a free lock. If the lock is busy, this writes nothing. */
static etcd_reply_fn *try_acquire(const struct etcd_task *task, const struct lock_keys *keys,
                                  struct txn *txn) {
    txn_if_lock_is_free(txn, keys);
    if (task->call->request->shared) txn_if_created_at(txn, text_bytes(keys->own), 0);
    put_own_key(txn, task->call->request, keys);
    txn_get(txn, TXN_THEN, keys->token_base);

    txn_get(txn, TXN_ELSE, keys->own);
    txn_get_oldest(txn, TXN_ELSE, keys);
    return on_tried;
}

static void on_joined(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    if (response->succeeded) {
        if (create_entry(task, response->header->revision)) grant_or_wait(task, response);
        return;
    }

    const Pb__KeyValue *own = key_at(response, OWN_KEY);
    if (!own)
        etcd_task_protocol_error(task);
    else
        adopt_or_replace_key(task, own);
}

/* Appends the request to the queue, and grants the lock if nothing blocks it. */
static etcd_reply_fn *join_queue(const struct etcd_task *task, const struct lock_keys *keys,
                                 struct txn *txn) {
    txn_if_created_at(txn, text_bytes(keys->own), 0);
    put_own_key(txn, task->call->request, keys);
    txn_get(txn, TXN_THEN, keys->token_base);
    txn_get_blocker(txn, TXN_THEN, keys, INT64_MAX)->limit = 2; /* One may be the new key. */
    txn_get_oldest(txn, TXN_THEN, keys);

    txn_get(txn, TXN_ELSE, keys->own);
    return on_joined;
}

/* Builds the transaction of a request that has no key yet. */
static etcd_reply_fn *create_key(const struct etcd_task *task, const struct lock_keys *keys,
                                 struct txn *txn) {
    return task->call->queue ? join_queue(task, keys, txn) : try_acquire(task, keys, txn);
}

static void on_checked(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    const struct queue_entry *entry = task->call->request->priv;
    const Pb__KeyValue *own = key_at(response, OWN_KEY);
    if (!own || own->create_revision != entry->revision) {
        /* The key was deleted, so the request starts again at the end of the queue. */
        forget_entry(task->conn->backend, task->call->request);
        send_acquire(task, NULL);
    } else if (entry->predecessor && response->succeeded) {
        keep_waiting(task, response, key_at(response, BUSY_HOLDER));
    } else {
        grant_or_wait(task, response);
    }
}

static void if_predecessor_exists(struct txn *txn, const struct predecessor *predecessor) {
    txn_if_created_at(txn, binary_bytes(predecessor->key, predecessor->key_length),
                      predecessor->revision);
}

/* Checks a request that has a key. While its predecessor exists, there is no need to search the
 * queue, so the load of n waiters grows only linearly. */
static void check_queue(struct etcd_task *task, const struct lock_keys *keys) {
    const struct queue_entry *entry = task->call->request->priv;
    const struct predecessor *predecessor = entry->predecessor;

    struct txn txn;
    txn_init(&txn);
    if (predecessor) {
        if_predecessor_exists(&txn, predecessor);
        txn_get(&txn, TXN_THEN, keys->own);
        if (predecessor->queue_is_short) txn_get_oldest(&txn, TXN_THEN, keys);
    }

    enum txn_branch search = predecessor ? TXN_ELSE : TXN_THEN;
    txn_get(&txn, search, keys->own);
    txn_get(&txn, search, keys->token_base);
    txn_get_blocker(&txn, search, keys, entry->revision);
    if (!predecessor || predecessor->queue_is_short) txn_get_oldest(&txn, search, keys);
    txn_send(task, &txn, on_checked);
}

static void send_acquire(struct etcd_task *task, const void *unused) {
    (void)unused;
    struct lock_keys keys;
    lock_keys_for_request(task->conn->backend, task->call->request, &keys);

    if (task->call->request->priv) {
        check_queue(task, &keys);
        return;
    }

    struct txn txn;
    txn_init(&txn);
    txn_send(task, &txn, create_key(task, &keys, &txn));
}

static void on_position_checked(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    if (response->succeeded)
        keep_waiting(task, response, NULL);
    else
        etcd_token_prepare(task, send_acquire);
}

/* Checks whether a waiter must keep waiting, on a connection that is not yet prepared to grant
 * locks. Preparing a connection costs a read and a lease. If an overloaded member makes all waiters
 * reconnect, those that must keep waiting thus avoid that cost. */
static void check_position(struct etcd_task *task) {
    const struct queue_entry *entry = task->call->request->priv;
    struct lock_keys keys;
    lock_keys_for_request(task->conn->backend, task->call->request, &keys);

    struct txn txn;
    txn_init(&txn);
    if_predecessor_exists(&txn, entry->predecessor);
    txn_if_created_at(&txn, text_bytes(keys.own), entry->revision);
    txn_get(&txn, TXN_THEN, keys.own); /* Without a read, the transaction is not linearizable. */
    txn_send(task, &txn, on_position_checked);
}

static bool has_lease(const struct lock_request *request) {
    return request->lease && request->lease->priv;
}

static void acquire(struct backend_conn *conn, struct call *call) {
    static const struct batch_kind kind = {create_key, send_acquire};
    const struct lock_request *request = call->request;
    struct etcd_task *task = etcd_task_for_call(conn, call, "acquire", request->name);
    const struct queue_entry *entry = request->priv;

    if (!has_lease(request))
        etcd_task_fail(task, OP_FAILED, PAWL_EINTERNAL, "the request has no lease");
    else if (!conn->ready_to_grant && entry && entry->predecessor)
        check_position(task);
    else if (conn->ready_to_grant && !entry)
        etcd_batch_add(task, &kind);
    else
        etcd_token_prepare(task, send_acquire);
}

/* --- transfer ---
 *
 * A higher token needs a new key, which the waiters' keys would precede. A transfer therefore
 * deletes all other keys in the same transaction, and the waiters queue again. Other programs do
 * not expect that: `etcdctl elect` would conclude from the deletion that it has been elected. So
 * the transaction requires that every key is pawl's. That condition does not depend on the number
 * of keys, so arriving waiters cannot starve the transfer.
 *
 * The key of a reservation has a lease of its own, but the lease ID 0 in its name, so that the
 * ticket is enough to find it. */

static etcd_reply_fn read_queue;

static bool has_name(const Pb__KeyValue *kv, const char *key) {
    return kv && kv->key.len == strlen(key) && memcmp(kv->key.data, key, kv->key.len) == 0;
}

/* The next read finds the new key, as a retry after a lost reply does. */
static void on_replaced(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    const struct etcd_fixed_task *state = task->call->state;
    task->had_effect |= response->succeeded;
    etcd_revoke(task, response->succeeded ? state->old_lease : NO_LEASE, read_queue);
}

static void replace_keys(struct etcd_task *task, const struct lock_keys *keys,
                         const Pb__KeyValue *holder) {
    struct etcd_fixed_task *state = task->call->state;
    const struct lock_request *request = task->call->request;
    const struct lock_request *replaced = task->call->replaced->request;
    bool is_shared = !replaced->reserves && holder->lease == *(int64_t *)replaced->lease->priv;
    state->old_lease = is_shared ? NO_LEASE : holder->lease;

    struct txn txn;
    txn_init(&txn);
    txn_if_created_at(&txn, holder->key, holder->create_revision);
    txn_if_no_key_is_foreign(&txn, keys);

    /* etcd refuses a put inside a deleted range, so delete the keys before and after the new one
     * separately. */
    txn_delete(&txn, text_bytes(keys->start))->range_end = text_bytes(keys->own);
    txn_delete(&txn, binary_bytes(keys->own, strlen(keys->own) + 1))->range_end =
        text_bytes(keys->end);
    if (request->reserves)
        txn_put_holder(&txn, keys->own, request->holder_info, state->new_lease);
    else
        put_own_key(&txn, request, keys);
    txn_send(task, &txn, on_replaced);
}

static bool has_foreign_key(const Pb__RangeResponse *queue) {
    for (size_t i = 0; i < queue->n_kvs; i++)
        if (etcd_is_foreign(queue->kvs[i])) return true;
    return false;
}

static void on_queue_read(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    const struct lock_request *request = task->call->request;
    struct lock_keys keys, replaced;
    lock_keys_for_request(task->conn->backend, request, &keys);
    lock_keys_for_request(task->conn->backend, task->call->replaced->request, &replaced);

    const Pb__KeyValue *holder = key_at(response, 0);
    task->had_effect |= has_name(holder, keys.own);
    if (has_name(holder, keys.own) && request->reserves) {
        etcd_task_finish(task, OP_OK);
    } else if (has_name(holder, keys.own)) {
        if (request->priv || create_entry(task, holder->create_revision))
            grant_lock(task, response);
    } else if (!has_name(holder, replaced.own)) {
        etcd_task_finish(task, OP_REJECTED);
    } else if (has_foreign_key(txn_range_at(response, 0))) {
        etcd_task_fail(task, OP_FAILED, PAWL_EUNSAFE,
                       "another program is waiting for it, and would not queue again; hand over "
                       "only locks that pawl alone uses");
    } else {
        replace_keys(task, &keys, holder);
    }
}

static void read_queue(struct etcd_task *task, const void *unused) {
    (void)unused;
    struct lock_keys keys;
    lock_keys_for_request(task->conn->backend, task->call->request, &keys);

    struct txn txn;
    txn_init(&txn);
    txn_get_oldest(&txn, TXN_THEN, &keys)->limit = 0;
    txn_get(&txn, TXN_THEN, keys.token_base);
    txn_send(task, &txn, on_queue_read);
}

static void on_lease_created(struct etcd_task *task, const void *reply) {
    const Pb__LeaseGrantResponse *response = reply;
    if (!response || response->id == NO_LEASE) {
        etcd_task_protocol_error(task);
        return;
    }

    ((struct etcd_fixed_task *)task->call->state)->new_lease = response->id;
    read_queue(task, NULL);
}

static void transfer(struct backend_conn *conn, struct call *call) {
    const struct lock_request *request = call->request;
    struct etcd_task *task =
        etcd_task_for_call(conn, call, request->reserves ? "detach" : "adopt", request->name);
    if (!request->reserves) {
        etcd_token_prepare(task, read_queue);
        return;
    }

    retire_key(conn->backend, call->replaced->request, call->replaced->priv);
    stop_watching(conn->backend, call->replaced->priv);

    Pb__LeaseGrantRequest lease = PB__LEASE_GRANT_REQUEST__INIT;
    lease.ttl = (request->ttl_ms + 999) / 1000;
    etcd_task_send(task, &etcd_lease_grant, &lease.base, on_lease_created);
}

/* --- cancel, release and verify --- */

static void on_deleted(struct etcd_task *task, const void *reply) {
    const Pb__DeleteRangeResponse *response = reply;
    const struct lock_grant *grant = task->call->grant;
    const struct queue_entry *entry = grant ? grant->priv : NULL;

    task->had_effect = response->deleted > 0;
    if (task->had_effect)
        etcd_revoke_and_finish(task, entry ? entry->own_lease : NO_LEASE);
    else
        etcd_task_finish(task, OP_REJECTED);
}

/* The deletion is unconditional, because a transaction costs the server about 14% more. A delayed
 * one cannot affect a later grant: after an indeterminate call, the core reuses the key slot only
 * with another lease. */
static void delete_own_key(struct etcd_task *task, const struct lock_request *request) {
    static const struct etcd_method method = {"/etcdserverpb.KV/DeleteRange",
                                              &pb__delete_range_response__descriptor, GRPC_OK};
    struct lock_keys keys;
    lock_keys_for_request(task->conn->backend, request, &keys);

    Pb__DeleteRangeRequest deletion = PB__DELETE_RANGE_REQUEST__INIT;
    deletion.key = text_bytes(keys.own);
    etcd_task_send(task, &method, &deletion.base, on_deleted);
}

static void cancel(struct backend_conn *conn, struct call *call) {
    struct lock_request *request = call->request;
    struct etcd_task *task =
        etcd_task_for_call(conn, call, "cancel the request for", request->name);
    if (request->priv) retire_key(conn->backend, request, request->priv);
    forget_entry(conn->backend, request);

    /* A request without a lease cannot have created a key. */
    if (has_lease(request) || request->reserves)
        delete_own_key(task, request);
    else
        etcd_task_finish(task, OP_REJECTED);
}

static bool has_granted_token(const struct lock_grant *grant) {
    const struct queue_entry *entry = grant->priv;
    return entry && entry->token == grant->token;
}

static void on_deleted_in_batch(struct etcd_task *task, const void *reply) {
    const Pb__ResponseOp *op = ((const Pb__TxnResponse *)reply)->responses[0];
    if (op->response_case == PB__RESPONSE_OP__RESPONSE_RESPONSE_DELETE_RANGE)
        on_deleted(task, op->response_delete_range);
    else
        etcd_task_protocol_error(task);
}

static etcd_reply_fn *build_release(const struct etcd_task *task, const struct lock_keys *keys,
                                    struct txn *txn) {
    (void)task;
    txn_delete(txn, text_bytes(keys->own));
    return on_deleted_in_batch;
}

static void send_release(struct etcd_task *task, const void *unused) {
    (void)unused;
    delete_own_key(task, task->call->grant->request);
}

static void release(struct backend_conn *conn, struct call *call) {
    static const struct batch_kind kind = {build_release, send_release};
    const struct lock_request *request = call->grant->request;
    struct etcd_task *task = etcd_task_for_call(conn, call, "release", request->name);
    if (!has_granted_token(call->grant)) {
        etcd_task_finish(task, OP_REJECTED);
        return;
    }

    retire_key(conn->backend, request, call->grant->priv);
    stop_watching(conn->backend, call->grant->priv);
    etcd_batch_add(task, &kind);
}

static void on_verified(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    const Pb__RangeResponse *blockers = txn_range_at(response, 0);
    bool held = response->succeeded && blockers && blockers->n_kvs == 0;
    etcd_task_finish(task, held ? OP_OK : OP_REJECTED);
}

static void verify(struct backend_conn *conn, struct call *call) {
    const struct lock_request *request = call->grant->request;
    const struct queue_entry *entry = call->grant->priv;
    struct etcd_task *task = etcd_task_for_call(conn, call, "verify", request->name);
    if (!has_granted_token(call->grant)) {
        etcd_task_finish(task, OP_REJECTED);
        return;
    }

    struct lock_keys keys;
    lock_keys_for_request(conn->backend, request, &keys);

    /* The key alone is no proof, because a restore can bring back an older key, or undo an
     * extension. So also require that no older key blocks this one, and that the last extension
     * still applies. */
    struct txn txn;
    txn_init(&txn);
    txn_if_created_at(&txn, text_bytes(keys.own), entry->revision);
    int64_t moved_revision = entry->moved_revision;
    if (moved_revision > 0) txn_if_modified_since(&txn, text_bytes(keys.own), moved_revision);
    txn_get_blocker(&txn, TXN_THEN, &keys, entry->revision);
    txn_send(task, &txn, on_verified);
}

static void free_grant(struct lock_grant *grant, bool forked) {
    (void)forked;
    free_entry(grant->priv);
    grant->priv = NULL;
}

static void free_request(struct lock_request *request, bool forked) {
    (void)forked;
    free_entry(request->priv);
    request->priv = NULL;
}

static void watch(struct backend *backend, const struct lock_grant *grant) {
    struct queue_entry *entry = grant->priv;
    if (etcd_notify_is_watching(backend, entry->watch_id)) return;

    struct lock_keys keys;
    lock_keys_for_request(backend, grant->request, &keys);
    entry->watch_id = etcd_notify_add_watch(backend, grant->request->owner, keys.own,
                                            strlen(keys.own), WATCH_OF_HOLDER);
}

static int check_name(struct backend *backend, const char *name, pawl_error *error) {
    return etcd_check_name(&backend->config, name, error);
}

const struct lock_ops etcd_lock_ops = {
    .acquire = acquire,
    .cancel = cancel,
    .release = release,
    .verify = verify,
    .scan = etcd_scan,
    .transfer = transfer,
    .watch = watch,
    .free_grant = free_grant,
    .free_request = free_request,
    .check_name = check_name,
};
