#include "backends/etcd/txn.h"
#include "os/random.h"
#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

void lock_keys_for_name(const struct backend *backend, const char *name, size_t length,
                        struct lock_keys *ret) {
    if (name)
        etcd_lock_prefix(&backend->config, name, length, ret->start);
    else
        strcpy(ret->start, backend->config.prefix);

    /* Incrementing the last byte gives the first key that no longer has the prefix. */
    strcpy(ret->end, ret->start);
    ret->end[strlen(ret->end) - 1]++;

    token_base_key(&backend->config, ret->token_base);
}

/* Key slots let later requests reuse a key. This keeps range reads fast, because deleted keys stay
 * in etcd's index until the next compaction. */
void lock_keys_for_request(const struct backend *backend, const struct lock_request *request,
                           struct lock_keys *ret) {
    char suffix[2 * sizeof request->owner + 1];
    if (request->key_slot > 0)
        snprintf(suffix, sizeof suffix, "%d", request->key_slot);
    else
        hex_encode(request->owner, sizeof request->owner, suffix);

    lock_keys_for_name(backend, request->name, request->name_len, ret);
    snprintf(ret->own, sizeof ret->own, "%s%" PRIx64 "-%s", ret->start,
             *(uint64_t *)request->lease->priv, suffix);
}

void txn_init(struct txn *txn) {
    txn->request = (Pb__TxnRequest)PB__TXN_REQUEST__INIT;
    txn->request.compare = txn->condition_list;
    txn->request.success = txn->then_list;
    txn->request.failure = txn->else_list;
}

static Pb__Compare *add_condition(struct txn *txn, ProtobufCBinaryData key) {
    size_t i = txn->request.n_compare++;
    assert(i < TXN_MAX_CONDITIONS);

    Pb__Compare *condition = &txn->conditions[i];
    *condition = (Pb__Compare)PB__COMPARE__INIT;
    condition->key = key;
    txn->condition_list[i] = condition;
    return condition;
}

void txn_if_created_at(struct txn *txn, ProtobufCBinaryData key, int64_t revision) {
    Pb__Compare *condition = add_condition(txn, key);
    condition->target = PB__COMPARE__TARGET__CREATE;
    condition->target_union_case = PB__COMPARE__TARGET_UNION_CREATE_REVISION;
    condition->create_revision = revision;
}

void txn_if_modified_at(struct txn *txn, ProtobufCBinaryData key, int64_t revision) {
    Pb__Compare *condition = add_condition(txn, key);
    condition->target = PB__COMPARE__TARGET__MOD;
    condition->target_union_case = PB__COMPARE__TARGET_UNION_MOD_REVISION;
    condition->mod_revision = revision;
}

void txn_if_lock_is_free(struct txn *txn, const struct lock_keys *keys) {
    txn_if_created_at(txn, text_bytes(keys->start), 0);
    txn->conditions[txn->request.n_compare - 1].range_end = text_bytes(keys->end);
}

static Pb__RequestOp *add_op(struct txn *txn, enum txn_branch branch) {
    size_t i = txn->request.n_success + txn->request.n_failure;
    assert(i < TXN_MAX_OPS);

    Pb__RequestOp *op = &txn->ops[i];
    *op = (Pb__RequestOp)PB__REQUEST_OP__INIT;
    if (branch == TXN_THEN)
        txn->then_list[txn->request.n_success++] = op;
    else
        txn->else_list[txn->request.n_failure++] = op;
    return op;
}

Pb__RangeRequest *txn_get(struct txn *txn, enum txn_branch branch, const char *key) {
    Pb__RequestOp *op = add_op(txn, branch);
    Pb__RangeRequest *range = &txn->ranges[op - txn->ops];
    *range = (Pb__RangeRequest)PB__RANGE_REQUEST__INIT;
    range->key = text_bytes(key);

    op->request_case = PB__REQUEST_OP__REQUEST_REQUEST_RANGE;
    op->request_range = range;
    return range;
}

Pb__RangeRequest *txn_get_oldest(struct txn *txn, enum txn_branch branch,
                                 const struct lock_keys *keys) {
    Pb__RangeRequest *range = txn_get(txn, branch, keys->start);
    range->range_end = text_bytes(keys->end);
    range->limit = 1;
    range->sort_target = PB__RANGE_REQUEST__TARGET__CREATE;
    range->sort_order = PB__RANGE_REQUEST__ORDER__ASCEND;
    return range;
}

Pb__RangeRequest *txn_get_newest_before(struct txn *txn, const struct lock_keys *keys,
                                        int64_t revision) {
    Pb__RangeRequest *range = txn_get_oldest(txn, TXN_THEN, keys);
    range->sort_order = PB__RANGE_REQUEST__ORDER__DESCEND;
    range->max_create_revision = revision > 0 ? revision - 1 : 0;
    return range;
}

void txn_put(struct txn *txn, const char *key, ProtobufCBinaryData value, int64_t lease) {
    txn->put = (Pb__PutRequest)PB__PUT_REQUEST__INIT;
    txn->put.key = text_bytes(key);
    txn->put.value = value;
    txn->put.lease = lease;

    Pb__RequestOp *op = add_op(txn, TXN_THEN);
    op->request_case = PB__REQUEST_OP__REQUEST_REQUEST_PUT;
    op->request_put = &txn->put;
}

void txn_delete(struct txn *txn, ProtobufCBinaryData key) {
    txn->deletion = (Pb__DeleteRangeRequest)PB__DELETE_RANGE_REQUEST__INIT;
    txn->deletion.key = key;

    Pb__RequestOp *op = add_op(txn, TXN_THEN);
    op->request_case = PB__REQUEST_OP__REQUEST_REQUEST_DELETE_RANGE;
    op->request_delete_range = &txn->deletion;
}

enum op_result txn_execute(struct backend_conn *conn, const struct txn *txn,
                           struct deadline deadline, Pb__TxnResponse **ret, pawl_error *error) {
    struct grpc_reply reply;
    enum op_result result =
        etcd_call(conn, "/etcdserverpb.KV/Txn", &txn->request.base, deadline, &reply, NULL, error);
    if (result != OP_OK) return result;

    *ret = pb__txn_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!*ret || !(*ret)->header) return etcd_protocol_error(conn, error);

    etcd_record_revision(conn->backend, (*ret)->header->revision);
    return OP_OK;
}

const Pb__RangeResponse *txn_range_at(const Pb__TxnResponse *response, size_t i) {
    if (i >= response->n_responses) return NULL;

    const Pb__ResponseOp *op = response->responses[i];
    if (op->response_case != PB__RESPONSE_OP__RESPONSE_RESPONSE_RANGE) return NULL;
    return op->response_range;
}
