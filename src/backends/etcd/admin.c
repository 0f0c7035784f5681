#include "backends/etcd/admin.h"
#include "backends/etcd/lease.h"
#include "backends/etcd/token.h"
#include "backends/etcd/txn.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Each lookup costs one request, so a listing limits their number. */
#define MAX_HISTORY_LOOKUPS 64

/* A message shows only the start of a long key, so that its advice still fits. */
#define SHOWN_KEY_BYTES 80

/* The positions of the reads in this file's transactions. */
enum { LOCK_KEYS, TOKEN_BASE, KEYS_AFTER_RECORDS };

struct listed_key {
    const Pb__KeyValue *kv;
    size_t lock_length; /* see lock_prefix_length */
    bool shared;
    int position; /* 0 for a holder */
};

/* The keys of one lock or of all locks, sorted by lock and age. */
struct key_listing {
    struct backend_conn *conn;
    struct deadline deadline;
    pawl_error *error;

    Pb__TxnResponse *response;
    struct listed_key *keys;
    size_t n_keys;
    struct token_base base;
    int history_lookups;

    struct etcd_lease_ttl *leases; /* the holders' leases, sorted by ID */
    size_t n_leases;
};

static void free_listing(struct key_listing *listing) {
    txn_free_response(&listing->response);
    free(listing->keys);
    free(listing->leases);
}
#define AUTO_LISTING __attribute__((cleanup(free_listing))) struct key_listing

/* Returns the length of the "PREFIX NAME /" part of a key, or 0 if it has no such part. */
static size_t lock_prefix_length(const Pb__KeyValue *kv, size_t prefix_length) {
    const uint8_t *slash = kv->key.len > prefix_length ? memchr(kv->key.data + prefix_length, '/',
                                                                kv->key.len - prefix_length)
                                                       : NULL;
    return slash ? (size_t)(slash - kv->key.data) + 1 : 0;
}

static int compare_lock(const struct listed_key *left, const struct listed_key *right) {
    size_t left_length = left->lock_length;
    size_t right_length = right->lock_length;
    size_t common = left_length < right_length ? left_length : right_length;

    int order = common ? memcmp(left->kv->key.data, right->kv->key.data, common) : 0;
    return order ? order : (left_length > right_length) - (left_length < right_length);
}

static int compare_lock_and_age(const void *a, const void *b) {
    const struct listed_key *left = a;
    const struct listed_key *right = b;
    int order = compare_lock(left, right);
    return order ? order
                 : (left->kv->create_revision > right->kv->create_revision) -
                       (left->kv->create_revision < right->kv->create_revision);
}

/* The oldest key of a lock holds it, and so does every reader that has no writer before it. */
static void assign_positions(struct key_listing *listing, const Pb__RangeResponse *range) {
    if (!range_first(range)) return;

    size_t prefix_length = strlen(listing->conn->backend->config.prefix);
    struct listed_key *keys = listing->keys + listing->n_keys;
    listing->n_keys += range->n_kvs;
    for (size_t i = 0; i < range->n_kvs; i++) {
        const Pb__KeyValue *kv = range->kvs[i];
        size_t mark = lock_prefix_length(kv, prefix_length);
        bool shared = mark < kv->key.len && kv->key.data[mark] >= READER_MARK[0];
        keys[i] = (struct listed_key){.kv = kv, .lock_length = mark, .shared = shared};
    }
    qsort(keys, range->n_kvs, sizeof *keys, compare_lock_and_age);

    for (size_t i = 1; i < range->n_kvs; i++) {
        const struct listed_key *previous = &keys[i - 1];
        if (compare_lock(&keys[i], previous) != 0) continue;

        bool joins_readers = keys[i].shared && previous->shared && previous->position == 0;
        keys[i].position = joins_readers ? 0 : previous->position + 1;
    }
}

/* Reads the token base and the keys of the lock, or of all locks if `name` is NULL. */
static enum op_result read_keys(struct key_listing *listing, const char *name) {
    struct backend_conn *conn = listing->conn;
    if (etcd_check_name(&conn->backend->config, name, listing->error)) return OP_FAILED;

    struct lock_keys keys;
    lock_keys_for_name(conn->backend, name, name ? strlen(name) : 0, &keys);

    /* The records of once per period lie between the locks, and can be many. A listing of all locks
     * therefore reads two ranges, one before the records and one after them. */
    char records_start[INTERNAL_KEY_SIZE];
    char records_end[INTERNAL_KEY_SIZE];
    snprintf(records_start, sizeof records_start, "%s%%once/", conn->backend->config.prefix);
    snprintf(records_end, sizeof records_end, "%s%%once0", conn->backend->config.prefix);

    struct txn txn;
    txn_init(&txn);
    txn_get(&txn, TXN_THEN, keys.start)->range_end = text_bytes(name ? keys.end : records_start);
    txn_get(&txn, TXN_THEN, keys.token_base);
    if (!name) txn_get(&txn, TXN_THEN, records_end)->range_end = text_bytes(keys.end);
    enum op_result result =
        txn_execute(conn, &txn, listing->deadline, &listing->response, listing->error);
    if (result != OP_OK) return result;

    const Pb__RangeResponse *range = txn_range_at(listing->response, LOCK_KEYS);
    if (!range) return etcd_protocol_error(conn->http, listing->error);

    const Pb__RangeResponse *rest = txn_range_at(listing->response, KEYS_AFTER_RECORDS);
    size_t n_keys = range->n_kvs + (rest ? rest->n_kvs : 0);
    if (n_keys == 0) return OP_OK;

    if (!conn->backend->config.revision_tokens)
        etcd_token_parse_base(txn_range_at(listing->response, TOKEN_BASE), &listing->base);
    listing->keys = calloc(n_keys, sizeof *listing->keys);
    if (!listing->keys) return etcd_out_of_memory(listing->error);
    assign_positions(listing, range);
    assign_positions(listing, rest);
    return OP_OK;
}

/* --- tokens --- */

/* Reads the base at the revision that created the holder's key. Returns OP_REJECTED if the lock was
 * granted later than that, or if etcd has compacted the revision. */
static enum op_result read_past_base(const struct key_listing *listing,
                                     const struct listed_key *holder, const char *name,
                                     struct token_base *ret) {
    int64_t revision = holder->kv->create_revision;
    struct lock_keys keys;
    lock_keys_for_name(listing->conn->backend, name, strlen(name), &keys);
    if (holder->shared) lock_keys_ignore_readers(&keys);

    struct txn txn;
    txn_init(&txn);
    txn_get_blocker(&txn, TXN_THEN, &keys, revision)->revision = revision;
    txn_get(&txn, TXN_THEN, keys.token_base)->revision = revision;

    AUTO_TXN response = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result = txn_execute(listing->conn, &txn, listing->deadline, &response, &error);
    if (result == OP_INDETERMINATE) {
        error_copy(listing->error, &error);
        return result;
    }

    if (result != OP_OK || range_first(txn_range_at(response, LOCK_KEYS))) return OP_REJECTED;
    return etcd_token_parse_base(txn_range_at(response, TOKEN_BASE), ret) ? OP_OK : OP_REJECTED;
}

/* Stores the holder's token, or 0 if it is unknown or the holder is another program. */
static enum op_result find_token(struct key_listing *listing, const struct listed_key *holder,
                                 const char *name, uint64_t *ret) {
    bool uses_base = !listing->conn->backend->config.revision_tokens;
    struct token_base base = listing->base;
    *ret = 0;
    if (uses_base && (base.mod_revision == 0 || etcd_is_foreign(holder->kv))) return OP_OK;

    /* If the base is newer than the key, the token may come from an earlier base. */
    if (uses_base && base.mod_revision > holder->kv->create_revision) {
        if (listing->history_lookups++ >= MAX_HISTORY_LOOKUPS) return OP_OK;
        enum op_result result = read_past_base(listing, holder, name, &base);
        if (result != OP_OK) return result == OP_REJECTED ? OP_OK : result;
    }

    *ret = (uint64_t)base.base + (uint64_t)holder->kv->create_revision;
    return OP_OK;
}

/* --- listing --- */

static int compare_leases(const void *a, const void *b) {
    const struct etcd_lease_ttl *left = a;
    const struct etcd_lease_ttl *right = b;
    return (left->id > right->id) - (left->id < right->id);
}

static enum op_result read_leases(struct key_listing *listing) {
    struct etcd_lease_ttl *leases = calloc(listing->n_keys + 1, sizeof *leases);
    if (!leases) return etcd_out_of_memory(listing->error);
    listing->leases = leases;

    size_t n = 0;
    for (size_t i = 0; i < listing->n_keys; i++) {
        const struct listed_key *key = &listing->keys[i];
        if (key->position == 0 && key->kv->lease)
            leases[n++] = (struct etcd_lease_ttl){.id = key->kv->lease, .remaining_ms = -1};
    }
    if (n == 0) return OP_OK;

    /* Remove duplicates, because the locks of a client share a lease. */
    qsort(leases, n, sizeof *leases, compare_leases);
    for (size_t i = 0; i < n; i++)
        if (i == 0 || leases[i].id != leases[i - 1].id) leases[listing->n_leases++] = leases[i];

    return etcd_for_each(listing->conn, leases, listing->n_leases, sizeof *leases,
                         etcd_lease_read_ttl, listing->deadline, listing->error);
}

static enum op_result describe_holder(struct key_listing *listing, const struct listed_key *holder,
                                      struct lock_record *record) {
    const struct etcd_lease_ttl wanted = {.id = holder->kv->lease};
    const struct etcd_lease_ttl *lease =
        bsearch(&wanted, listing->leases, listing->n_leases, sizeof wanted, compare_leases);
    if (lease) {
        record->remaining_ms = lease->remaining_ms;
        record->overdue_ms = lease->overdue_ms;
    }
    return find_token(listing, holder, record->name, &record->token);
}

/* Returns whether the key is one of etcd's own locks and elections, which end their keys with the
 * ID of the lease in hexadecimal. */
static bool is_named_after_lease(const struct listed_key *key) {
    char id[sizeof "ffffffffffffffff"];
    size_t length = (size_t)snprintf(id, sizeof id, "%" PRIx64, (uint64_t)key->kv->lease);
    return key->kv->lease != NO_LEASE && key->kv->key.len == key->lock_length + length &&
           memcmp(key->kv->key.data + key->lock_length, id, length) == 0;
}

/* The value of a candidate, as in `etcdctl elect`, becomes its label. The value of any other
 * foreign key is omitted, because it may be an application's secret. The caller frees the result.
 */
static char *copy_holder_info(const struct listed_key *key) {
    const Pb__KeyValue *kv = key->kv;
    const char *value = (const char *)kv->value.data;

    char holder[HOLDER_INFO_SIZE];
    etcd_read_holder(kv, holder);
    if (*holder || kv->value.len == 0 || !is_named_after_lease(key)) return strdup(holder);

    size_t size = sizeof "label=" + 3 * kv->value.len;
    char *info = malloc(size);
    if (info) url_escape(strcpy(info, "label="), size, value, kv->value.len, "");
    return info;
}

/* Returns OP_REJECTED if the callback stops the listing. */
static enum op_result emit_record(struct key_listing *listing, const struct listed_key *key,
                                  lock_record_fn *callback, void *data) {
    const struct etcd_config *config = &listing->conn->backend->config;
    char name[NAME_BYTES + 1];
    if (!etcd_name_from_key(config, key->kv->key.data, key->kv->key.len, name)) return OP_OK;

    char *holder_info = copy_holder_info(key);
    if (!holder_info) return etcd_out_of_memory(listing->error);

    struct lock_record record = {
        .name = name,
        .holder_info = holder_info,
        .remaining_ms = -1,
        .shared = key->shared,
        .position = key->position,
    };
    enum op_result result = key->position == 0 ? describe_holder(listing, key, &record) : OP_OK;
    if (result == OP_OK && !callback(&record, data)) result = OP_REJECTED;
    free(holder_info);
    return result;
}

enum op_result etcd_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                         void *data, struct deadline deadline, pawl_error *error) {
    etcd_set_context(conn, name ? "inspect" : "list locks", name);
    AUTO_LISTING listing = {.conn = conn, .deadline = deadline, .error = error};
    enum op_result result = read_keys(&listing, name);
    if (result == OP_OK) result = read_leases(&listing);

    for (size_t i = 0; i < listing.n_keys && result == OP_OK; i++)
        result = emit_record(&listing, &listing.keys[i], callback, data);
    return result == OP_REJECTED ? OP_OK : result;
}

/* --- breaking --- */

static void on_holder_deleted(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (response) etcd_task_finish(task, response->succeeded ? OP_OK : OP_REJECTED);
}

static void delete_holder(struct etcd_task *task) {
    const struct listed_key *holder = task->item;
    /* A break that is repeated on another member reads the keys again, and could hit the next
     * holder. So wait for this reply instead of failing over. */
    task->no_failover = true;

    struct txn txn;
    txn_init(&txn);
    txn_if_created_at(&txn, holder->kv->key, holder->kv->create_revision);
    txn_delete(&txn, holder->kv->key);
    txn_send(task, &txn, on_holder_deleted);
}

/* Every key below a lock's prefix counts as a holder or a waiter. The key of `etcdctl lock` looks
 * like an application's data, so a break must not delete any key that pawl did not write. */
static enum op_result refuse_foreign_key(const struct key_listing *listing,
                                         const Pb__KeyValue *kv) {
    char key[3 * SHOWN_KEY_BYTES + 1] = "";
    bool is_cut = kv->key.len > SHOWN_KEY_BYTES;
    url_escape(key, sizeof key, (const char *)kv->key.data, is_cut ? SHOWN_KEY_BYTES : kv->key.len,
               " !#%&()*+,-./:;<=>?@[]^_{|}~");

    struct http2 *http = listing->conn->http;
    error_set(listing->error, PAWL_EUNSUPPORTED, http2_node(http),
              "%s: the key '%s%s' is not a lock of pawl; check the name, or if this is another "
              "program's lock, stop that program and delete the key",
              http2_error_prefix(http), key, is_cut ? "..." : "");
    return OP_FAILED;
}

/* Returns OP_REJECTED if all holders have left since they were listed. */
static enum op_result delete_holders(struct key_listing *listing) {
    size_t n = 0;
    for (; n < listing->n_keys && listing->keys[n].position == 0; n++) {
        const Pb__KeyValue *kv = listing->keys[n].kv;
        if (etcd_is_foreign(kv)) return refuse_foreign_key(listing, kv);
    }

    enum op_result result = etcd_for_each(listing->conn, listing->keys, n, sizeof *listing->keys,
                                          delete_holder, listing->deadline, listing->error);
    return result == OP_FAILED && n > 1 ? OP_INDETERMINATE : result;
}

/* Deletes the holders' keys. Watches then notify the holders and the next waiter. */
enum op_result etcd_break(struct backend_conn *conn, const struct lock_request *request,
                          bool immediate, struct deadline deadline, struct break_result *ret,
                          pawl_error *error) {
    (void)immediate;
    etcd_set_context(conn, "break", request->name);

    for (;;) {
        /* A failed read changes nothing, so its result is never indeterminate. */
        AUTO_LISTING listing = {.conn = conn, .deadline = deadline, .error = error};
        if (read_keys(&listing, request->name) != OP_OK) return OP_FAILED;
        if (listing.n_keys == 0) return OP_REJECTED;
        if (find_token(&listing, &listing.keys[0], request->name, &ret->token) != OP_OK)
            return OP_FAILED;

        enum op_result result = delete_holders(&listing);
        if (result == OP_REJECTED) continue;

        const Pb__KeyValue *first = listing.keys[0].kv;
        if (result == OP_OK) etcd_read_holder(first, ret->holder);
        return result;
    }
}
