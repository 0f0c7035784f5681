/* guard.c: guard in etcd: one key a resource, changed by a transaction that wants it as it was
 * read.
 *
 *   prefix "%guard/" enc(resource)   the record, in the form of record_codec.h
 *   the same key + "pending"         the mark of a new holder that lost a race; see announce()
 *   prefix "%guard"                  the set's rule
 *   ?while=KEY@REVISION              and only while KEY has that create revision: a lock key of the
 * same etcd, of whatever client, so that a holder whose lock was lost is refused though nobody has
 * it yet */
#include "backends/etcd/etcd.h"
#include "guard/record_codec.h"
#include "guard/store.h"
#include "os/clock.h"
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define PAUSE_MS 50
#define RECORD_MAX (1400 << 10) /* etcd takes requests of 1.5 MiB unless told otherwise */

extern const struct backend_ops *const pawl_backend;

struct guard_store {
    struct backend *backend;
    struct backend_conn *conn;      /* NULL: not connected */
    const char *verb, *holder_info; /* what is being attempted, for errors: "writing", "report" */
    char *held;                     /* key of ?while; NULL: none */
    int64_t held_revision;
};

static int take_held(struct guard_store *store, const struct url *url, pawl_error *error) {
    const char *value = url_param(url, "while"), *at = value ? strrchr(value, '@') : NULL;
    char *end;
    if (!value) return PAWL_OK;
    store->held_revision = at ? strtoll(at + 1, &end, 10) : 0;
    if (!at || at == value || store->held_revision < 1 || *end)
        return error_set(error, PAWL_EINVALID, NULL,
                         "url %s: while is KEY@REVISION, a key and its create revision",
                         url->redacted);
    store->held = strndup(value, (size_t)(at - value));
    return store->held ? PAWL_OK : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

static void etcd_guard_close(struct guard_store *store) {
    if (store->conn) pawl_backend->disconnect(store->conn, false);
    if (store->backend) pawl_backend->close(store->backend, false);
    free(store->held);
    free(store);
}

static int etcd_guard_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    struct guard_store *store = calloc(1, sizeof *store);
    pawl_error own = PAWL_ERROR_INIT;
    if (!store) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    int code = take_held(store, url, error);
    if (code == PAWL_OK && pawl_backend->open(url, &store->backend, &own) != OP_OK) {
        store->backend = NULL;
        error_copy(error, &own);
        code = own.code;
    }
    if (code)
        etcd_guard_close(store);
    else
        *ret = store;
    return code;
}

/* --- one transaction --- */

static int failed(struct guard_store *store, enum op_result result, const pawl_error *own,
                  pawl_error *error) {
    if (result == OP_INDETERMINATE || own->code == PAWL_EUNREACHABLE) {
        pawl_backend->disconnect(store->conn, false);
        store->conn = NULL;
    }
    error_copy(error, own);
    return own->code;
}

static int ask_txn(struct guard_store *store, const Pb__TxnRequest *request,
                   struct deadline deadline, bool reads, Pb__TxnResponse **ret, pawl_error *error) {
    for (;;) {
        pawl_error own = PAWL_ERROR_INIT;
        bool fresh = !store->conn;
        if (fresh && pawl_backend->connect(store->backend, deadline, &store->conn, &own) != OP_OK) {
            store->conn = NULL;
            error_copy(error, &own);
            return own.code;
        }
        http2_set_context(store->conn->h, store->verb, store->holder_info);
        enum op_result result = fresh ? base_one_cluster(store->conn, deadline, &own) : OP_OK;
        if (result == OP_OK) result = txn(store->conn, request, deadline, ret, &own);
        if (result == OP_OK) return PAWL_OK;
        int code = failed(store, result, &own, error);
        /* A connection that died, or a member that is silent: what surely did nothing is asked
         * again on a new one. */
        bool again = !store->conn && (result == OP_FAILED || reads);
        if (!again || clock_now_ns() >= deadline.at_ns) return code;
        if (fresh) poll(NULL, 0, PAUSE_MS);
    }
}

static ProtobufCBinaryData text_bytes(const char *text) {
    return (ProtobufCBinaryData){.data = (uint8_t *)(uintptr_t)text, .len = strlen(text)};
}

struct guard_keys {
    char record[LOCK_SIZE + 16], set[PREFIX_MAX + 16];
    char pending[LOCK_SIZE + 32];
};

static void keys_for(const struct guard_store *store, const char *resource,
                     struct guard_keys *ret) {
    const struct etcd_config *place = &store->backend->place;
    char lock[LOCK_SIZE];
    place_lock(place, resource, strlen(resource), lock);
    snprintf(ret->set, sizeof ret->set, "%s%%guard", place->prefix);
    snprintf(ret->record, sizeof ret->record, "%s/%s", ret->set, lock + strlen(place->prefix));
    snprintf(ret->pending, sizeof ret->pending, "%spending", ret->record);
}

/* What was read: the record's text, cut up by its head. */
struct seen {
    char *text; /* to be freed */
    struct record_header head;
    const char *data;
    size_t length;
    int64_t mod_revision; /* 0: there is none */
    struct guard_mark pending;
    int64_t pending_revision; /* 0: there is none */
    int set_rule;
    bool held; /* or nobody asked */
};

static void seen_free(struct seen *seen) {
    record_header_free(&seen->head);
    free(seen->text);
}
#define AUTO_SEEN __attribute__((cleanup(seen_free))) struct seen

static int parse(struct guard_store *store, const char *key, const char *resource,
                 const Pb__KeyValue *kv, struct seen *ret, pawl_error *error) {
    size_t at = 0;
    ret->mod_revision = kv->mod_revision;
    ret->text = malloc(kv->value.len + 1);
    if (!ret->text) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (kv->value.len) memcpy(ret->text, kv->value.data, kv->value.len);
    ret->text[kv->value.len] = 0;
    const char *why = record_header_parse(ret->text, kv->value.len, &ret->head, &at);
    if (!why &&
        (strcmp(ret->head.resource, resource) != 0 || ret->head.length != kv->value.len - at))
        why = "it is not whole";
    if (why)
        return error_set(
            error, PAWL_EUNSAFE, http2_node(store->conn->h),
            "%s: the key %s is not a record of this guard (%s); it is left alone: look at it",
            http2_error_prefix(store->conn->h), key, why);
    ret->data = ret->text + at;
    ret->length = ret->head.length;
    return PAWL_OK;
}

static int look(struct guard_store *store, const struct guard_keys *keys, const char *resource,
                struct deadline deadline, struct seen *ret, pawl_error *error) {
    AUTO_TXN answer = NULL;
    const char *const names[] = {keys->record, keys->set, keys->pending, store->held};
    Pb__RangeRequest ranges[4];
    Pb__RequestOp ops[4], *list[4];
    Pb__TxnRequest request = PB__TXN_REQUEST__INIT;
    size_t n = store->held ? 4 : 3;
    for (size_t i = 0; i < n; i++) {
        ranges[i] = (Pb__RangeRequest)PB__RANGE_REQUEST__INIT;
        ranges[i].key = text_bytes(names[i]);
        ops[i] = (Pb__RequestOp)PB__REQUEST_OP__INIT;
        ops[i].request_case = PB__REQUEST_OP__REQUEST_REQUEST_RANGE;
        ops[i].request_range = &ranges[i];
        list[i] = &ops[i];
    }
    request.success = list;
    request.n_success = n;
    int code = ask_txn(store, &request, deadline, true, &answer, error);
    if (code) return code;

    const Pb__RangeResponse *found[4] = {NULL};
    for (size_t i = 0; i < n; i++) {
        found[i] = range_at(answer, i);
        if (!found[i])
            return error_set(error, PAWL_EUNREACHABLE, http2_node(store->conn->h),
                             "%s: the answer is not etcd's", http2_error_prefix(store->conn->h));
    }

    ret->held = !found[3] ||
                (found[3]->n_kvs == 1 && found[3]->kvs[0]->create_revision == store->held_revision);
    if (found[2]->n_kvs == 1) {
        AUTO_SEEN pending = {0};
        code = parse(store, keys->pending, resource, found[2]->kvs[0], &pending, error);
        if (code) return code;
        ret->pending = pending.head.mark;
        ret->pending_revision = pending.mod_revision;
    }
    if (found[1]->n_kvs == 1) {
        char rule[8] = "";
        size_t length = found[1]->kvs[0]->value.len;
        memcpy(rule, found[1]->kvs[0]->value.data, length < 7 ? length : 7);
        ret->set_rule = guard_rule_by_name(rule);
    }
    return found[0]->n_kvs == 1 ? parse(store, keys->record, resource, found[0]->kvs[0], ret, error)
                                : PAWL_OK;
}

struct swap {
    const char *key;
    int64_t revision; /* expected mod revision; 0: the key must not exist */
    const char *value;
    size_t length;
    bool check_lock;         /* apply ?while */
    const char *pending_key; /* deleted in the same transaction; NULL: none */
    int64_t pending_revision;
};

static Pb__Compare is_unchanged(const char *key, int64_t mod_revision) {
    Pb__Compare compare = PB__COMPARE__INIT;
    compare.target = PB__COMPARE__TARGET__MOD;
    compare.key = text_bytes(key);
    compare.target_union_case = PB__COMPARE__TARGET_UNION_MOD_REVISION;
    compare.mod_revision = mod_revision;
    return compare;
}

static Pb__Compare is_lock_held(const struct guard_store *store) {
    Pb__Compare compare = PB__COMPARE__INIT;
    compare.target = PB__COMPARE__TARGET__CREATE;
    compare.key = text_bytes(store->held);
    compare.target_union_case = PB__COMPARE__TARGET_UNION_CREATE_REVISION;
    compare.create_revision = store->held_revision;
    return compare;
}

/* Sets *ret_done to false if a key has changed since it was read. */
static int compare_and_swap(struct guard_store *store, const struct swap *swap,
                            struct deadline deadline, bool *ret_done, pawl_error *error) {
    Pb__Compare compares[3];
    Pb__RequestOp ops[2] = {PB__REQUEST_OP__INIT, PB__REQUEST_OP__INIT};
    Pb__TxnRequest request = PB__TXN_REQUEST__INIT;
    request.compare = (Pb__Compare *[]){&compares[0], &compares[1], &compares[2]};
    request.success = (Pb__RequestOp *[]){&ops[0], &ops[1]};

    compares[request.n_compare++] = is_unchanged(swap->key, swap->revision);
    if (swap->pending_key)
        compares[request.n_compare++] = is_unchanged(swap->pending_key, swap->pending_revision);
    if (swap->check_lock && store->held) compares[request.n_compare++] = is_lock_held(store);

    Pb__PutRequest put = PB__PUT_REQUEST__INIT;
    put.key = text_bytes(swap->key);
    put.value.data = (uint8_t *)(uintptr_t)swap->value;
    put.value.len = swap->length;
    ops[0].request_case = PB__REQUEST_OP__REQUEST_REQUEST_PUT;
    ops[0].request_put = &put;
    request.n_success = 1;

    Pb__DeleteRangeRequest deletion = PB__DELETE_RANGE_REQUEST__INIT;
    if (swap->pending_key && swap->pending_revision) {
        deletion.key = text_bytes(swap->pending_key);
        ops[1].request_case = PB__REQUEST_OP__REQUEST_REQUEST_DELETE_RANGE;
        ops[1].request_delete_range = &deletion;
        request.n_success = 2;
    }

    AUTO_TXN answer = NULL;
    int code = ask_txn(store, &request, deadline, false, &answer, error);
    if (code == PAWL_OK) *ret_done = answer->succeeded;
    return code;
}

/* --- the contract --- */

/* A pending mark counts as a seal that has already been applied. */
static struct guard_mark current_mark(const struct seen *seen) {
    const struct guard_mark *stored = &seen->head.mark;
    if (seen->pending.token <= stored->token || strcmp(seen->pending.lock, stored->lock) != 0)
        return *stored;

    struct guard_mark mark = seen->pending;
    mark.written = stored->written;
    return mark;
}

/* A busy old holder could win every compare-and-swap on the record. So a new holder that has lost
 * once stores its mark in the pending key, which the old holder only reads. That stops the old
 * holder. The next successful write merges the mark into the record and deletes the key. */
static int announce(struct guard_store *store, const struct guard_target *step,
                    const struct guard_keys *keys, const struct seen *seen, struct guard_mark mark,
                    pawl_error *error) {
    if (!seen->mod_revision || mark.token <= current_mark(seen).token) return PAWL_OK;
    mark.used = false;
    mark.seq = 0;

    const struct record_header no_resets = {0};
    struct swap swap = {
        .key = keys->pending, .revision = seen->pending_revision, .check_lock = true};
    char *text = record_header_format(step->resource, &mark, &no_resets, NULL, 0, &swap.length);
    if (!text) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    bool stored; /* if not, the next attempt announces again */
    swap.value = text;
    int code =
        compare_and_swap(store, &swap, (struct deadline){step->deadline_ns, -1}, &stored, error);
    free(text);
    return code;
}

/* What becomes of what was seen; as guard_check, with the entry of a reset. */
static int decide(const struct seen *seen, const struct guard_request *q, struct guard_state *ret,
                  struct guard_mark *mark, pawl_guard_reset_entry *entry) {
    *ret = (struct guard_state){
        .mark = current_mark(seen), .default_rule = seen->set_rule, .now_us = clock_wall_us()};
    if (q->intent == GUARD_RESET) {
        if (!seen->mod_revision) return PAWL_GNORECORD;
        guard_reset_mark(ret, q, mark, entry);
        return PAWL_OK;
    }
    int code = guard_check(ret, &q->fence, q->intent, mark);
    ret->checked = code != PAWL_OK;
    if (code == PAWL_OK && !seen->held) {
        ret->checked = ret->lock_released = true;
        return PAWL_GSTALE;
    }
    if (q->intent == GUARD_WRITE) mark->written = true;
    snprintf(mark->writer, sizeof mark->writer, "%s", q->writer);
    return code;
}

/* PAWL_OK with *ret_done false: somebody changed it in between. */
static int try_once(struct guard_store *store, const struct guard_target *step,
                    const struct guard_keys *keys, const struct guard_request *q,
                    struct guard_state *ret, bool *ret_done, pawl_error *error) {
    AUTO_SEEN seen = {0};
    struct deadline deadline = {step->deadline_ns, -1};
    struct guard_mark mark;
    pawl_guard_reset_entry entry;
    int code = look(store, keys, step->resource, deadline, &seen, error);
    if (code == PAWL_OK) code = decide(&seen, q, ret, &mark, &entry);
    if (code) return code;
    const char *data = q->intent == GUARD_WRITE ? q->data : seen.data;
    size_t length = q->intent == GUARD_WRITE ? q->length : seen.length, size = 0;
    if (length > RECORD_MAX)
        return error_set(error, PAWL_EINVALID, NULL,
                         "'%s': more than 1400 KiB are too much for an etcd record",
                         step->resource);
    char *text = record_header_format(step->resource, &mark, &seen.head,
                                      q->intent == GUARD_RESET ? &entry : NULL, length, &size);
    char *whole = text ? realloc(text, size + length + 1) : NULL;
    if (!whole) {
        free(text);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }
    if (length) memcpy(whole + size, data, length);

    struct swap swap = {
        .key = keys->record,
        .revision = seen.mod_revision,
        .value = whole,
        .length = size + length,
        .check_lock = q->intent != GUARD_RESET,
        .pending_key = keys->pending,
        .pending_revision = seen.pending_revision,
    };
    code = compare_and_swap(store, &swap, deadline, ret_done, error);
    free(whole);

    if (code || *ret_done || q->intent == GUARD_RESET) return code;
    return announce(store, step, keys, &seen, mark, error);
}

static int etcd_guard_ask(struct guard_store *store, const struct guard_target *step,
                          const struct guard_request *q, struct guard_state *ret,
                          pawl_error *error) {
    static const char *const doing[] = {"sealing", "writing", "resetting"};
    struct guard_keys keys;
    bool done = false;
    keys_for(store, step->resource, &keys);
    store->verb = doing[q->intent];
    store->holder_info = step->resource;
    for (int code = PAWL_OK; !done;) {
        if ((code = try_once(store, step, &keys, q, ret, &done, error))) return code;
        if (!done && clock_now_ns() >= step->deadline_ns)
            return error_set(error, PAWL_ETIMEOUT, http2_node(store->conn->h),
                             "%s: others changed it all the time",
                             http2_error_prefix(store->conn->h));
    }
    return PAWL_OK;
}

static int etcd_guard_read(struct guard_store *store, const struct guard_target *step,
                           pawl_guard_record **ret, pawl_error *error) {
    AUTO_SEEN seen = {0};
    struct deadline deadline = {step->deadline_ns, -1};
    struct guard_keys keys;
    keys_for(store, step->resource, &keys);
    store->verb = "reading";
    store->holder_info = step->resource;
    int code = look(store, &keys, step->resource, deadline, &seen, error);
    if (code) return code;
    if (!seen.mod_revision) return PAWL_GNORECORD;
    struct guard_mark mark = current_mark(&seen);
    *ret = guard_record_new(step->resource, &mark, seen.data, seen.length, seen.head.resets,
                            seen.head.n_resets);
    return *ret ? PAWL_OK : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

static int etcd_guard_install(struct guard_store *store, int rule, int64_t deadline_ns,
                              pawl_error *error) {
    struct deadline deadline = {deadline_ns, -1};
    struct guard_keys keys;
    const char *name = guard_rule_name(rule);
    keys_for(store, "-", &keys);
    store->verb = "preparing";
    store->holder_info = "guards";
    bool done = false;
    struct swap swap = {.key = keys.set, .value = name, .length = strlen(name)};
    int code = compare_and_swap(store, &swap, deadline, &done, error);
    if (code || done) return code;
    AUTO_SEEN seen = {0};
    if ((code = look(store, &keys, "-", deadline, &seen, error)) || seen.set_rule == rule)
        return code;
    return error_set(error, PAWL_EINVALID, http2_node(store->conn->h),
                     "%s was installed with rule %s, not %s", http2_node(store->conn->h),
                     seen.set_rule ? guard_rule_name(seen.set_rule) : "?", name);
}

static const struct guard_store_ops guard_etcd = {.scheme = "etcd",
                                                  .open = etcd_guard_open,
                                                  .close = etcd_guard_close,
                                                  .execute = etcd_guard_ask,
                                                  .read = etcd_guard_read,
                                                  .install = etcd_guard_install};

__attribute__((visibility("default"))) extern const struct guard_store_ops *const pawl_guard_store;
const struct guard_store_ops *const pawl_guard_store = &guard_etcd;
