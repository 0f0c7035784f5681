/* Listing and breaking locks. */
#include "backends/etcd/admin.h"
#include "backends/etcd/lease.h"
#include "backends/etcd/token.h"
#include "backends/etcd/txn.h"
#include <stdlib.h>
#include <string.h>

/* Each lookup costs one request, so a listing limits their number. */
#define MAX_LEASE_LOOKUPS 64
#define MAX_HISTORY_LOOKUPS 64

/* The positions of the two reads in this file's transactions. */
enum { LOCK_KEYS, TOKEN_BASE };

struct lease_ttls {
    int64_t lease[MAX_LEASE_LOOKUPS];
    int64_t remaining_ms[MAX_LEASE_LOOKUPS];
    int n;
};

static int64_t find_remaining_ms(const struct lease_ttls *ttls, int64_t lease) {
    for (int i = 0; i < ttls->n; i++)
        if (ttls->lease[i] == lease) return ttls->remaining_ms[i];
    return -1;
}

static bool contains_lease(const struct lease_ttls *ttls, int64_t lease) {
    for (int i = 0; i < ttls->n; i++)
        if (ttls->lease[i] == lease) return true;
    return false;
}

/* Reads the base at the revision that created the holder's key. Returns OP_REJECTED if the lock was
 * granted later than that, or if etcd has compacted the revision. */
static enum op_result read_past_base(struct backend_conn *conn, const char *name, int64_t revision,
                                     struct deadline deadline, struct token_base *ret,
                                     pawl_error *error) {
    struct lock_keys keys;
    lock_keys_for_name(conn->backend, name, strlen(name), &keys);

    struct txn txn;
    txn_init(&txn);
    txn_get_oldest(&txn, TXN_THEN, &keys)->revision = revision;
    txn_get(&txn, TXN_THEN, keys.token_base)->revision = revision;

    AUTO_TXN response = NULL;
    pawl_error read_error = PAWL_ERROR_INIT;
    enum op_result result = txn_execute(conn, &txn, deadline, &response, &read_error);
    if (result == OP_INDETERMINATE) error_copy(error, &read_error);
    if (result != OP_OK) return result == OP_FAILED ? OP_REJECTED : result;

    const Pb__KeyValue *holder = range_first(txn_range_at(response, LOCK_KEYS));
    if (!holder || holder->create_revision != revision) return OP_REJECTED;
    return etcd_token_parse_base(txn_range_at(response, TOKEN_BASE), ret) ? OP_OK : OP_REJECTED;
}

/* Stores the holder's token, or 0 if it is unknown or the holder is another program. */
static enum op_result find_holder_token(struct backend_conn *conn, const Pb__KeyValue *holder,
                                        const char *name, struct token_base base,
                                        int *history_lookups, struct deadline deadline,
                                        uint64_t *ret, pawl_error *error) {
    bool uses_base = !conn->backend->config.revision_tokens;
    *ret = 0;
    if (uses_base && (base.mod_revision == 0 || holder->value.len == 0)) return OP_OK;

    /* If the base is newer than the key, the token may come from an earlier base. */
    if (uses_base && base.mod_revision > holder->create_revision) {
        if ((*history_lookups)++ >= MAX_HISTORY_LOOKUPS) return OP_OK;
        enum op_result result =
            read_past_base(conn, name, holder->create_revision, deadline, &base, error);
        if (result != OP_OK) return result == OP_REJECTED ? OP_OK : result;
    }

    *ret = (uint64_t)(base.base + holder->create_revision);
    return OP_OK;
}

static bool emit_record(const Pb__KeyValue *kv, uint64_t token, const char *name, int position,
                        int64_t remaining_ms, lock_record_fn *callback, void *data) {
    char holder_info[257] = "";
    if (kv->value.len > 0 && kv->value.len < sizeof holder_info)
        memcpy(holder_info, kv->value.data, kv->value.len);
    struct lock_record record = {.name = name,
                                 .holder_info = holder_info,
                                 .token = token,
                                 .remaining_ms = remaining_ms,
                                 .position = position};
    return callback(&record, data);
}

/* Returns the length of the "PREFIX NAME /" part of a key, or 0 if it has no such part. */
static size_t lock_prefix_length(const Pb__KeyValue *kv, size_t prefix_length) {
    const uint8_t *slash = kv->key.len > prefix_length ? memchr(kv->key.data + prefix_length, '/',
                                                                kv->key.len - prefix_length)
                                                       : NULL;
    return slash ? (size_t)(slash - kv->key.data) + 1 : 0;
}

static int compare_lock(const Pb__KeyValue *left, const Pb__KeyValue *right, size_t prefix_length) {
    size_t left_length = lock_prefix_length(left, prefix_length);
    size_t right_length = lock_prefix_length(right, prefix_length);
    size_t common = left_length < right_length ? left_length : right_length;

    int order = common ? memcmp(left->key.data, right->key.data, common) : 0;
    return order ? order : (left_length > right_length) - (left_length < right_length);
}

static int compare_lock_and_age(const void *a, const void *b, void *prefix_length) {
    const Pb__KeyValue *left = *(Pb__KeyValue *const *)a;
    const Pb__KeyValue *right = *(Pb__KeyValue *const *)b;
    int order = compare_lock(left, right, *(size_t *)prefix_length);
    return order ? order
                 : (left->create_revision > right->create_revision) -
                       (left->create_revision < right->create_revision);
}

static enum op_result read_holder_ttls(struct backend_conn *conn, const Pb__RangeResponse *all,
                                       size_t prefix_length, struct deadline deadline,
                                       struct lease_ttls *ttls, pawl_error *error) {
    pawl_error lookup_error = PAWL_ERROR_INIT;
    for (size_t i = 0; i < all->n_kvs && ttls->n < MAX_LEASE_LOOKUPS; i++) {
        const Pb__KeyValue *kv = all->kvs[i];
        if (!kv->lease || (i && compare_lock(kv, all->kvs[i - 1], prefix_length) == 0) ||
            contains_lease(ttls, kv->lease))
            continue;
        ttls->lease[ttls->n] = kv->lease;
        ttls->remaining_ms[ttls->n] = -1;
        enum op_result result = etcd_lease_read_ttl(conn, kv->lease, deadline,
                                                    &ttls->remaining_ms[ttls->n], &lookup_error);
        if (result == OP_INDETERMINATE) error_copy(error, &lookup_error);
        if (result == OP_INDETERMINATE) return result;
        if (result == OP_FAILED) break;
        ttls->n++;
    }

    return OP_OK;
}

/* Reports the keys in `all`, which must be sorted by lock and age. */
static enum op_result emit_records(struct backend_conn *conn, const Pb__RangeResponse *all,
                                   struct token_base base, const struct lease_ttls *ttls,
                                   lock_record_fn *callback, void *data, struct deadline deadline,
                                   pawl_error *error) {
    char previous_name[NAME_BYTES + 1] = "";
    int history_lookups = 0;
    int position = 0;

    for (size_t i = 0; i < all->n_kvs; i++) {
        const Pb__KeyValue *kv = all->kvs[i];
        char name[NAME_BYTES + 1];
        if (!etcd_name_from_key(&conn->backend->config, kv->key.data, kv->key.len, name)) continue;
        position = strcmp(name, previous_name) == 0 ? position + 1 : 0;
        strcpy(previous_name, name);

        uint64_t token = 0;
        int64_t remaining_ms = -1;
        if (position == 0) {
            enum op_result result =
                find_holder_token(conn, kv, name, base, &history_lookups, deadline, &token, error);
            if (result != OP_OK) return result;
            remaining_ms = find_remaining_ms(ttls, kv->lease);
        }

        if (!emit_record(kv, token, name, position, remaining_ms, callback, data)) break;
    }

    return OP_OK;
}

/* Reads the token base and the `limit` oldest keys of the range. The limit 0 reads all keys. */
static enum op_result read_keys(struct backend_conn *conn, const struct lock_keys *keys, int limit,
                                struct deadline deadline, Pb__TxnResponse **ret,
                                struct token_base *ret_base, pawl_error *error) {
    struct txn txn;
    txn_init(&txn);
    txn_get_oldest(&txn, TXN_THEN, keys)->limit = limit;
    txn_get(&txn, TXN_THEN, keys->token_base);

    enum op_result result = txn_execute(conn, &txn, deadline, ret, error);
    if (result == OP_OK && !conn->backend->config.revision_tokens)
        etcd_token_parse_base(txn_range_at(*ret, TOKEN_BASE), ret_base);
    return result;
}

enum op_result etcd_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                         void *data, struct deadline deadline, pawl_error *error) {
    if (etcd_check_name(&conn->backend->config, name, error)) return OP_FAILED;

    struct lock_keys keys;
    lock_keys_for_name(conn->backend, name, name ? strlen(name) : 0, &keys);
    etcd_set_context(conn, name ? "inspect" : "list locks", name);

    AUTO_TXN response = NULL;
    struct token_base base = {0};
    enum op_result result = read_keys(conn, &keys, 0, deadline, &response, &base, error);
    if (result != OP_OK) return result;
    const Pb__RangeResponse *all = txn_range_at(response, LOCK_KEYS);
    if (!all || !response->succeeded) return etcd_protocol_error(conn->http, error);

    size_t prefix_length = strlen(conn->backend->config.prefix);
    if (all->n_kvs)
        qsort_r(all->kvs, all->n_kvs, sizeof(Pb__KeyValue *), compare_lock_and_age, &prefix_length);

    struct lease_ttls ttls = {.n = 0};
    result = read_holder_ttls(conn, all, prefix_length, deadline, &ttls, error);
    if (result != OP_OK) return result;
    return emit_records(conn, all, base, &ttls, callback, data, deadline, error);
}

/* Deletes the holder's key. Watches then notify the holder and the next waiter. */
enum op_result etcd_break(struct backend_conn *conn, const struct lock_request *request,
                          bool immediate, struct deadline deadline, struct break_result *ret,
                          pawl_error *error) {
    (void)immediate;
    if (etcd_check_name(&conn->backend->config, request->name, error)) return OP_FAILED;

    struct lock_keys keys;
    lock_keys_for_name(conn->backend, request->name, request->name_len, &keys);
    etcd_set_context(conn, "break", request->name);

    struct token_base base = {0};
    int history_lookups = 0;
    for (;;) {
        /* A failed read changes nothing, so its result is never indeterminate. */
        AUTO_TXN found = NULL;
        if (read_keys(conn, &keys, 1, deadline, &found, &base, error) != OP_OK) return OP_FAILED;
        const Pb__KeyValue *holder = range_first(txn_range_at(found, LOCK_KEYS));
        if (!holder) return OP_REJECTED;

        enum op_result result = find_holder_token(conn, holder, request->name, base,
                                                  &history_lookups, deadline, &ret->token, error);
        if (result != OP_OK) return OP_FAILED;

        struct txn txn;
        txn_init(&txn);
        txn_if_created_at(&txn, holder->key, holder->create_revision);
        txn_delete(&txn, holder->key);

        AUTO_TXN deletion = NULL;
        result = txn_execute(conn, &txn, deadline, &deletion, error);
        if (result != OP_OK) return result;
        if (!deletion->succeeded) continue; /* The holder changed after the read. */

        if (holder->value.len < sizeof ret->holder)
            memcpy(ret->holder, holder->value.data, holder->value.len);
        return OP_OK;
    }
}
