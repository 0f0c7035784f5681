/* admin.c: who holds and who waits: all keys, the oldest of each lock first. */
#include "backends/etcd/etcd.h"
#include "backends/etcd/txn.h"
#include <stdlib.h>
#include <string.h>

#define LEASES_MAX 64 /* each is a question of its own */
#define PASTS_MAX 64  /* so is each of these */

/* What is left of the leases of holders, of the first ones that are met. */
struct lefts {
    int64_t lease[LEASES_MAX], ms[LEASES_MAX];
    int n;
};

static int64_t left_of(const struct lefts *lefts, int64_t lease) {
    for (int i = 0; i < lefts->n; i++)
        if (lefts->lease[i] == lease) return lefts->ms[i];
    return -1;
}

static bool is_known(const struct lefts *lefts, int64_t lease) {
    for (int i = 0; i < lefts->n; i++)
        if (lefts->lease[i] == lease) return true;
    return false;
}

/* The base as it was when the holder's key was put, if that put was the grant. NO: it had to wait,
 * or etcd has compacted what it knew of then. */
static enum op_result past_base(struct backend_conn *s, const char *name, int64_t revision,
                                struct deadline deadline, struct base *ret, pawl_error *error) {
    char lock[LOCK_SIZE], end[LOCK_SIZE], base_text[PREFIX_MAX + 16];
    struct asking a;
    struct grpc_reply reply;
    pawl_error own = PAWL_ERROR_INIT;
    int status = GRPC_OK;
    place_lock(&s->backend->place, name, strlen(name), lock);
    strcpy(end, lock);
    end[strlen(end) - 1]++;
    base_key(&s->backend->place, base_text);
    ask_begin(&a);
    a.txn.n_compare = 0;
    ask_range(&a, true, lock, end, 0);
    ask_range(&a, true, base_text, NULL, 0);
    a.ranges[0].revision = a.ranges[1].revision = revision;
    enum op_result result =
        call(s, "/etcdserverpb.KV/Txn", &a.txn.base, deadline, &reply, &status, &own);
    if (result != OP_OK && status != GRPC_OK) return OP_REJECTED;
    if (result != OP_OK) error_copy(error, &own);
    if (result != OP_OK) return result;
    AUTO_TXN answer = pb__txn_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    const Pb__KeyValue *first = answer ? only(range_at(answer, 0)) : NULL;
    return first && first->create_revision == revision && base_parse(range_at(answer, 1), ret)
               ? OP_OK
               : OP_REJECTED;
}

/* The token that the holder has, 0: not known. It was made with the base of that moment, which
 * others have lifted since if it is younger than the holder's key. Who came without pawl has none.
 */
static enum op_result token_of(struct backend_conn *s, const Pb__KeyValue *holder, const char *name,
                               struct base base, int *pasts, struct deadline deadline,
                               uint64_t *ret, pawl_error *error) {
    enum op_result result = OP_OK;
    *ret = 0;
    if (!s->backend->place.bare) {
        if (base.mod_revision == 0 || holder->value.len == 0) return OP_OK;
        if (base.mod_revision > holder->create_revision)
            result = (*pasts)++ < PASTS_MAX
                         ? past_base(s, name, holder->create_revision, deadline, &base, error)
                         : OP_REJECTED;
    }
    if (result == OP_OK) *ret = (uint64_t)(base.base + holder->create_revision);
    return result == OP_REJECTED ? OP_OK : result;
}

static bool show(const Pb__KeyValue *kv, uint64_t token, const char *name, int place,
                 int64_t remaining_ms, lock_record_fn *each, void *data) {
    char holder_info[257] = "";
    if (kv->value.len > 0 && kv->value.len < sizeof holder_info)
        memcpy(holder_info, kv->value.data, kv->value.len);
    struct lock_record record = {.name = name,
                                 .holder_info = holder_info,
                                 .token = token,
                                 .remaining_ms = remaining_ms,
                                 .position = place};
    return each(&record, data);
}

/* The key's bytes up to the first '/' behind the prefix, with it: those of its lock, whoever wrote
 * what follows. */
static size_t of_lock(const Pb__KeyValue *kv, size_t prefix) {
    const uint8_t *slash =
        kv->key.len > prefix ? memchr(kv->key.data + prefix, '/', kv->key.len - prefix) : NULL;
    return slash ? (size_t)(slash - kv->key.data) + 1 : 0;
}

static int by_lock(const Pb__KeyValue *x, const Pb__KeyValue *y, size_t prefix) {
    size_t n = of_lock(x, prefix), m = of_lock(y, prefix), both = n < m ? n : m;
    int order = both ? memcmp(x->key.data, y->key.data, both) : 0;
    return order ? order : (n > m) - (n < m);
}

static int by_lock_and_age(const void *a, const void *b, void *prefix) {
    const Pb__KeyValue *x = *(Pb__KeyValue *const *)a, *y = *(Pb__KeyValue *const *)b;
    int order = by_lock(x, y, *(size_t *)prefix);
    return order ? order
                 : (x->create_revision > y->create_revision) -
                       (x->create_revision < y->create_revision);
}

static enum op_result ask_lefts(struct backend_conn *s, const Pb__RangeResponse *all, size_t prefix,
                                struct deadline deadline, struct lefts *lefts, pawl_error *error) {
    pawl_error denied = PAWL_ERROR_INIT;
    for (size_t i = 0; i < all->n_kvs && lefts->n < LEASES_MAX; i++) {
        const Pb__KeyValue *kv = all->kvs[i];
        if (!kv->lease || (i && by_lock(kv, all->kvs[i - 1], prefix) == 0) ||
            is_known(lefts, kv->lease))
            continue;
        lefts->lease[lefts->n] = kv->lease;
        lefts->ms[lefts->n] = -1;
        enum op_result result = lease_left(s, kv->lease, deadline, &lefts->ms[lefts->n], &denied);
        if (result == OP_INDETERMINATE) error_copy(error, &denied);
        if (result == OP_INDETERMINATE) return result;
        if (result == OP_FAILED) break;
        lefts->n++;
    }
    return OP_OK;
}

enum op_result look_records(struct backend_conn *s, const char *name, lock_record_fn *each,
                            void *data, struct deadline deadline, pawl_error *error) {
    char from[LOCK_SIZE], to[LOCK_SIZE], base_text[PREFIX_MAX + 16], shown[NAME_BYTES + 1],
        last[NAME_BYTES + 1] = "";
    struct asking a;
    struct base base = {0};
    struct lefts lefts = {.n = 0};
    size_t prefix = strlen(s->backend->place.prefix);
    AUTO_TXN answer = NULL;
    if (place_check_name(&s->backend->place, name, error)) return OP_FAILED;
    if (name)
        place_lock(&s->backend->place, name, strlen(name), from);
    else
        strcpy(from, s->backend->place.prefix);
    strcpy(to, from);
    to[strlen(to) - 1]++;
    base_key(&s->backend->place, base_text);
    http2_set_context(s->h, name ? "looking at" : "listing the locks", name);
    ask_begin(&a);
    a.txn.n_compare = 0;
    ask_range(&a, true, from, to, 0);
    a.ranges[0].limit = 0;
    ask_range(&a, true, base_text, NULL, 0);
    enum op_result result = txn(s, &a.txn, deadline, &answer, error);
    if (result != OP_OK) return result;
    const Pb__RangeResponse *all = range_at(answer, 0);
    if (!all || !answer->succeeded) return protocol_error(s, error);
    if (!s->backend->place.bare) base_parse(range_at(answer, 1), &base);
    if (all->n_kvs) qsort_r(all->kvs, all->n_kvs, sizeof(Pb__KeyValue *), by_lock_and_age, &prefix);
    result = ask_lefts(s, all, prefix, deadline, &lefts, error);
    if (result != OP_OK) return result;
    int pasts = 0;
    for (size_t i = 0, place = 0; i < all->n_kvs; i++) {
        uint64_t token = 0;
        if (!place_name(&s->backend->place, all->kvs[i]->key.data, all->kvs[i]->key.len, shown))
            continue;
        place = strcmp(shown, last) == 0 ? place + 1 : 0;
        strcpy(last, shown);
        int64_t remaining_ms = place ? -1 : left_of(&lefts, all->kvs[i]->lease);
        if (!place) result = token_of(s, all->kvs[i], shown, base, &pasts, deadline, &token, error);
        if (result != OP_OK) return result;
        if (!show(all->kvs[i], token, shown, (int)place, remaining_ms, each, data)) break;
    }
    return OP_OK;
}

/* The holder's key goes; its watch tells him, and the next in line holds. */
enum op_result admin_break(struct backend_conn *s, const struct lock_request *request,
                           bool immediate, struct deadline deadline, struct break_result *ret,
                           pawl_error *error) {
    char lock[LOCK_SIZE], end[LOCK_SIZE], base_text[PREFIX_MAX + 16];
    struct asking a;
    struct base base = {0};
    int pasts = 0;
    (void)immediate;
    if (place_check_name(&s->backend->place, request->name, error)) return OP_FAILED;
    http2_set_context(s->h, "breaking", request->name);
    place_lock(&s->backend->place, request->name, request->name_len, lock);
    strcpy(end, lock);
    end[strlen(end) - 1]++;
    base_key(&s->backend->place, base_text);
    for (;;) {
        AUTO_TXN found = NULL;
        AUTO_TXN gone = NULL;
        ask_begin(&a);
        a.txn.n_compare = 0;
        ask_range(&a, true, lock, end, 0);
        ask_range(&a, true, base_text, NULL, 0);
        enum op_result result = txn(s, &a.txn, deadline, &found, error);
        /* nothing was changed */
        if (result != OP_OK) return result == OP_INDETERMINATE ? OP_FAILED : result;
        const Pb__KeyValue *holder = only(range_at(found, 0));
        if (!holder) return OP_REJECTED;
        if (!s->backend->place.bare) base_parse(range_at(found, 1), &base);
        result = token_of(s, holder, request->name, base, &pasts, deadline, &ret->token, error);
        if (result != OP_OK) return OP_FAILED;
        ask_begin(&a);
        ask_if(&a, "", NULL, holder->create_revision);
        ask_delete(&a, "");
        /* another program's may be of any length, and hold any byte */
        a.compare.key = a.delete.key = holder->key;
        result = txn(s, &a.txn, deadline, &gone, error);
        if (result != OP_OK) return result;
        if (!gone->succeeded) continue; /* it let go by itself, and another holds */
        if (holder->value.len < sizeof ret->holder)
            memcpy(ret->holder, holder->value.data, holder->value.len);
        return OP_OK;
    }
}
