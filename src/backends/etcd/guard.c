/* The etcd guard store. Each resource has one record, which is updated by compare-and-swap.
 *
 *   PREFIX%guard/RESOURCE/          the record (see record_codec.h)
 *   PREFIX%guard/RESOURCE/pending   the mark of a new holder (see store_pending_mark)
 *
 * With ?while=KEY@REVISION, a write also requires KEY to have that create revision. If KEY is a
 * lock key, this rejects a holder that has lost its lock, even before another client acquires it.
 */
#include "backends/etcd/cluster.h"
#include "backends/etcd/fixed.h"
#include "backends/etcd/identity.h"
#include "backends/etcd/lease.h"
#include "backends/etcd/txn.h"
#include "guard/record_codec.h"
#include "guard/store.h"
#include "os/clock.h"
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define RETRY_DELAY_MS 50
#define RECORD_MAX (1400 << 10) /* By default, etcd limits requests to 1.5 MiB. */

struct guard_store {
    struct backend *backend;
    struct backend_conn *conn; /* NULL while disconnected */

    /* The current operation, for error messages. */
    const char *action;
    const char *resource;

    /* The two parts of ?while=KEY@REVISION. The key is NULL without that parameter. */
    char *lock_key;
    int64_t lock_revision;
};

static int parse_while_parameter(struct guard_store *store, const struct url *url,
                                 pawl_error *error) {
    const char *value = url_param(url, "while");
    const char *at = value ? strrchr(value, '@') : NULL;
    char *end;

    if (!value) return PAWL_OK;
    store->lock_revision = at ? strtoll(at + 1, &end, 10) : 0;
    if (!at || at == value || store->lock_revision < 1 || *end)
        return error_set(
            error, PAWL_EINVALID, NULL,
            "url %s: the while parameter must be KEY@REVISION (a key and its create revision)",
            url->redacted);

    store->lock_key = strndup(value, (size_t)(at - value));
    return store->lock_key ? PAWL_OK : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

static void etcd_guard_close(struct guard_store *store) {
    etcd_disconnect(store->conn, CLOSE_NORMAL);
    if (store->backend) etcd_close(store->backend, false);
    free(store->lock_key);
    free(store);
}

static int etcd_guard_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    struct guard_store *store = calloc(1, sizeof *store);
    pawl_error local_error = PAWL_ERROR_INIT;

    if (!store) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    int code = parse_while_parameter(store, url, error);
    if (code == PAWL_OK && etcd_open(url, NULL, &store->backend, &local_error) != OP_OK) {
        error_copy(error, &local_error);
        code = local_error.code;
    }

    if (code)
        etcd_guard_close(store);
    else
        *ret = store;
    return code;
}

static int execute_with_retry(struct guard_store *store, const struct txn *txn,
                              struct deadline deadline, bool read_only, Pb__TxnResponse **ret,
                              pawl_error *error) {
    for (;;) {
        pawl_error local_error = PAWL_ERROR_INIT;
        bool is_new_conn = !store->conn;
        if (is_new_conn &&
            etcd_connect(store->backend, deadline, &store->conn, &local_error) != OP_OK) {
            error_copy(error, &local_error);
            return local_error.code;
        }
        etcd_set_context(store->conn, store->action, store->resource);
        enum op_result result =
            is_new_conn ? etcd_check_cluster(store->conn, deadline, &local_error) : OP_OK;
        if (result == OP_OK) result = txn_execute(store->conn, txn, deadline, ret, &local_error);
        if (result == OP_OK) return PAWL_OK;

        /* The connection may be broken, or may not have passed the cluster check. */
        etcd_disconnect(store->conn, CLOSE_NORMAL);
        store->conn = NULL;
        error_copy(error, &local_error);

        /* Retry on a new connection only if the request certainly changed nothing. */
        int code = local_error.code;
        bool can_retry = code == PAWL_EUNREACHABLE && (result == OP_FAILED || read_only);
        if (!can_retry || clock_now_ns() >= deadline.at_ns) return code;
        if (is_new_conn) poll(NULL, 0, RETRY_DELAY_MS);
    }
}

struct guard_keys {
    char record[LOCK_PREFIX_SIZE + 16];
    char pending[LOCK_PREFIX_SIZE + 32];
};

static void make_keys(const struct guard_store *store, const char *resource,
                      struct guard_keys *ret) {
    const struct etcd_config *config = &store->backend->config;
    char lock[LOCK_PREFIX_SIZE];
    etcd_lock_prefix(config, resource, strlen(resource), lock);
    snprintf(ret->record, sizeof ret->record, "%s%%guard/%s", config->prefix,
             lock + strlen(config->prefix));
    snprintf(ret->pending, sizeof ret->pending, "%spending", ret->record);
}

/* The state of a resource, read in one transaction. */
struct snapshot {
    char *text; /* Owned. The data points into it. */
    struct record_header header;
    const char *data;
    size_t length;
    int64_t mod_revision; /* 0 if the key does not exist */
    int64_t lease;        /* NO_LEASE unless the record expires */
    struct guard_mark pending;
    int64_t pending_revision; /* 0 if the key does not exist */
    bool lock_held;           /* always true without ?while */
};

static void snapshot_free(struct snapshot *snapshot) {
    free(snapshot->text);
}
#define AUTO_SNAPSHOT __attribute__((cleanup(snapshot_free))) struct snapshot

static int parse_record(struct guard_store *store, const char *key, const char *resource,
                        const Pb__KeyValue *kv, struct snapshot *ret, pawl_error *error) {
    size_t at = 0;
    ret->mod_revision = kv->mod_revision;
    ret->lease = kv->lease;
    ret->text = malloc(kv->value.len + 1);
    if (!ret->text) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (kv->value.len) memcpy(ret->text, kv->value.data, kv->value.len);
    ret->text[kv->value.len] = 0;
    const char *problem = record_header_parse(ret->text, kv->value.len, &ret->header, &at);
    if (!problem &&
        (strcmp(ret->header.resource, resource) != 0 || ret->header.length != kv->value.len - at))
        problem = "the resource name or the length does not match";
    if (problem)
        return error_set(error, PAWL_EUNSAFE, http2_node(store->conn->http),
                         "%s: the key %s is not a valid guard record (%s); inspect it with etcdctl "
                         "(nothing was changed)",
                         http2_error_prefix(store->conn->http), key, problem);

    ret->data = ret->text + at;
    ret->length = ret->header.length;
    return PAWL_OK;
}

static int read_snapshot(struct guard_store *store, const struct guard_keys *keys,
                         const char *resource, struct deadline deadline, struct snapshot *ret,
                         pawl_error *error) {
    enum { RECORD, PENDING, LOCK, N_KEYS };
    const char *const names[N_KEYS] = {keys->record, keys->pending, store->lock_key};
    size_t n_keys = store->lock_key ? N_KEYS : N_KEYS - 1;

    struct txn txn;
    txn_init(&txn);
    for (size_t i = 0; i < n_keys; i++)
        txn_get(&txn, TXN_THEN, names[i]);

    AUTO_TXN response = NULL;
    int code = execute_with_retry(store, &txn, deadline, true, &response, error);
    if (code) return code;

    const Pb__KeyValue *found[N_KEYS] = {NULL};
    for (size_t i = 0; i < n_keys; i++) {
        const Pb__RangeResponse *range = txn_range_at(response, i);
        if (!range) {
            etcd_protocol_error(store->conn->http, error);
            return PAWL_EUNREACHABLE;
        }
        if (range->n_kvs == 1) found[i] = range->kvs[0];
    }

    ret->lock_held =
        !store->lock_key || (found[LOCK] && found[LOCK]->create_revision == store->lock_revision);

    if (found[PENDING]) {
        AUTO_SNAPSHOT pending = {0};
        code = parse_record(store, keys->pending, resource, found[PENDING], &pending, error);
        if (code) return code;
        ret->pending = pending.header.mark;
        ret->pending_revision = pending.mod_revision;
    }

    if (!found[RECORD]) return PAWL_OK;
    return parse_record(store, keys->record, resource, found[RECORD], ret, error);
}

struct swap {
    const char *key;
    int64_t revision; /* the expected mod revision, or 0 if the key must not exist */
    const char *value;
    size_t length;
    int64_t lease;
    bool check_lock;         /* whether the ?while condition applies */
    const char *pending_key; /* an optional key to delete in the same transaction */
    int64_t pending_revision;
};

static int call_once(struct guard_store *store, const struct etcd_method *method,
                     const ProtobufCMessage *request, struct deadline deadline,
                     ProtobufCMessage **ret, pawl_error *error) {
    pawl_error cause = PAWL_ERROR_INIT;
    if (etcd_call(store->conn, method, request, deadline, ret, &cause) == OP_OK) return PAWL_OK;

    if (!cause.code) etcd_protocol_error(store->conn->http, &cause);
    etcd_disconnect(store->conn, CLOSE_NORMAL);
    store->conn = NULL;
    error_copy(error, &cause);
    return cause.code;
}

/* The record of a period expires with its lease. A write renews that lease, because a replaced one
 * would stay on the server for days. Sets *lease to a new lease if there is none to renew. */
static int renew_or_create_lease(struct guard_store *store, struct deadline deadline,
                                 int64_t *lease, pawl_error *error) {
    ProtobufCMessage *reply = NULL;

    if (*lease != NO_LEASE) {
        Pb__LeaseKeepAliveRequest renewal = PB__LEASE_KEEP_ALIVE_REQUEST__INIT;
        renewal.id = *lease;
        int code = call_once(store, &etcd_lease_keep_alive, &renewal.base, deadline, &reply, error);
        if (code) return code;

        int64_t ttl_s = ((Pb__LeaseKeepAliveResponse *)reply)->ttl;
        protobuf_c_message_free_unpacked(reply, NULL);
        if (ttl_s >= GUARD_PERIOD_KEEP_S) return PAWL_OK;
    }

    Pb__LeaseGrantRequest grant = PB__LEASE_GRANT_REQUEST__INIT;
    grant.ttl = GUARD_PERIOD_KEEP_S;
    int code = call_once(store, &etcd_lease_grant, &grant.base, deadline, &reply, error);
    if (code) return code;

    *lease = ((Pb__LeaseGrantResponse *)reply)->id;
    protobuf_c_message_free_unpacked(reply, NULL);
    return PAWL_OK;
}

/* Sets *ret_done to false if a key has changed since it was read. */
static int compare_and_swap(struct guard_store *store, const struct swap *swap,
                            struct deadline deadline, bool *ret_done, pawl_error *error) {
    struct txn txn;
    txn_init(&txn);
    txn_if_modified_at(&txn, text_bytes(swap->key), swap->revision);
    if (swap->pending_key)
        txn_if_modified_at(&txn, text_bytes(swap->pending_key), swap->pending_revision);
    if (swap->check_lock && store->lock_key)
        txn_if_created_at(&txn, text_bytes(store->lock_key), store->lock_revision);

    txn_put(&txn, swap->key, binary_bytes(swap->value, swap->length), swap->lease);
    if (swap->pending_key && swap->pending_revision)
        txn_delete(&txn, text_bytes(swap->pending_key));

    AUTO_TXN response = NULL;
    int code = execute_with_retry(store, &txn, deadline, false, &response, error);
    if (code == PAWL_OK) *ret_done = response->succeeded;
    return code;
}

/* A pending mark counts as a seal that has already been applied. */
static struct guard_mark current_mark(const struct snapshot *snapshot) {
    const struct guard_mark *stored = &snapshot->header.mark;
    if (snapshot->pending.token <= stored->token ||
        strcmp(snapshot->pending.lock, stored->lock) != 0)
        return *stored;

    struct guard_mark mark = snapshot->pending;
    mark.written = stored->written;
    return mark;
}

/* A busy old holder could win every compare-and-swap on the record. So a new holder that has lost
 * once stores its mark in the pending key, which the old holder only reads. That stops the old
 * holder. The next successful write merges the mark into the record and deletes the key. */
static int store_pending_mark(struct guard_store *store, const struct guard_target *target,
                              const struct guard_keys *keys, const struct snapshot *snapshot,
                              struct guard_mark mark, pawl_error *error) {
    if (!snapshot->mod_revision || mark.token <= current_mark(snapshot).token) return PAWL_OK;
    mark.used = false;

    char header[RECORD_HEADER_SIZE];
    struct swap swap = {
        .key = keys->pending,
        .revision = snapshot->pending_revision,
        .value = header,
        .length = record_header_format(target->resource, &mark, 0, header),
        .lease = snapshot->lease,
        .check_lock = true,
    };
    bool stored; /* After a conflict, the next attempt stores the mark again. */
    return compare_and_swap(store, &swap, (struct deadline){target->deadline_ns, -1}, &stored,
                            error);
}

/* Checks the request and computes the new mark. */
static int compute_next_mark(const struct snapshot *snapshot, const struct guard_request *request,
                             struct guard_state *ret, struct guard_mark *mark) {
    *ret = (struct guard_state){.mark = current_mark(snapshot), .now_us = clock_wall_us()};
    if (request->intent == GUARD_RESET) {
        if (!snapshot->mod_revision) return PAWL_GNORECORD;
        guard_reset_mark(ret, request, mark);
        return PAWL_OK;
    }

    int code = guard_check(ret, &request->fence, request->intent, mark);
    ret->checked = code != PAWL_OK;
    if (code == PAWL_OK && !snapshot->lock_held) {
        ret->checked = ret->lock_released = true;
        return PAWL_GSTALE;
    }

    if (request->intent == GUARD_WRITE) mark->written = true;
    snprintf(mark->writer, sizeof mark->writer, "%s", request->writer);
    return code;
}

/* After a concurrent update, this returns PAWL_OK and sets *ret_done to false. */
static int try_update(struct guard_store *store, const struct guard_target *target,
                      const struct guard_keys *keys, const struct guard_request *request,
                      struct guard_state *ret, bool *ret_done, pawl_error *error) {
    AUTO_SNAPSHOT snapshot = {0};
    struct deadline deadline = {target->deadline_ns, -1};
    struct guard_mark mark;
    int code = read_snapshot(store, keys, target->resource, deadline, &snapshot, error);
    if (code == PAWL_OK) code = compute_next_mark(&snapshot, request, ret, &mark);
    if (code) return code;
    const char *data = request->intent == GUARD_WRITE ? request->data : snapshot.data;
    size_t length = request->intent == GUARD_WRITE ? request->length : snapshot.length;
    if (length > RECORD_MAX)
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot write '%s': an etcd record is limited to 1400 KiB",
                         target->resource);

    if (guard_is_period_record(target->resource))
        code = renew_or_create_lease(store, deadline, &snapshot.lease, error);
    if (code) return code;

    char *record = malloc(RECORD_HEADER_SIZE + length);
    if (!record) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    size_t size = record_header_format(target->resource, &mark, length, record);
    if (length) memcpy(record + size, data, length);

    struct swap swap = {
        .key = keys->record,
        .revision = snapshot.mod_revision,
        .value = record,
        .length = size + length,
        .lease = snapshot.lease,
        .check_lock = request->intent != GUARD_RESET,
        .pending_key = keys->pending,
        .pending_revision = snapshot.pending_revision,
    };
    code = compare_and_swap(store, &swap, deadline, ret_done, error);
    free(record);

    if (code || *ret_done || request->intent == GUARD_RESET) return code;
    return store_pending_mark(store, target, keys, &snapshot, mark, error);
}

static int etcd_guard_execute(struct guard_store *store, const struct guard_target *target,
                              const struct guard_request *request, struct guard_state *ret,
                              pawl_error *error) {
    static const char *const actions[] = {"seal", "write", "reset"};
    struct guard_keys keys;
    bool done = false;
    make_keys(store, target->resource, &keys);
    store->action = actions[request->intent];
    store->resource = target->resource;

    for (int code = PAWL_OK; !done;) {
        if ((code = try_update(store, target, &keys, request, ret, &done, error))) return code;
        if (!done && clock_now_ns() >= target->deadline_ns)
            return error_set(error, PAWL_ETIMEOUT, http2_node(store->conn->http),
                             "%s: timed out because other clients kept changing the record",
                             http2_error_prefix(store->conn->http));
    }

    return PAWL_OK;
}

static int etcd_guard_read(struct guard_store *store, const struct guard_target *target,
                           pawl_guard_record **ret, pawl_error *error) {
    AUTO_SNAPSHOT snapshot = {0};
    struct deadline deadline = {target->deadline_ns, -1};
    struct guard_keys keys;

    make_keys(store, target->resource, &keys);
    store->action = "read";
    store->resource = target->resource;
    int code = read_snapshot(store, &keys, target->resource, deadline, &snapshot, error);
    if (code) return code;
    if (!snapshot.mod_revision) return PAWL_GNORECORD;

    struct guard_mark mark = current_mark(&snapshot);
    *ret = guard_record_new(target->resource, &mark, snapshot.data, snapshot.length);
    return *ret ? PAWL_OK : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

const struct guard_store_ops guard_etcd = {.scheme = "etcd",
                                           .open = etcd_guard_open,
                                           .close = etcd_guard_close,
                                           .execute = etcd_guard_execute,
                                           .read = etcd_guard_read};
