#include "backends/etcd/txn.h"
#include "base/token.h"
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
    strcpy(ret->blockers_end, ret->end);

    etcd_token_key(&backend->config, ret->token_base);
}

void lock_keys_ignore_readers(struct lock_keys *keys) {
    strcpy(stpcpy(keys->blockers_end, keys->start), READER_MARK);
}

void lock_keys_for_request(const struct backend *backend, const struct lock_request *request,
                           struct lock_keys *ret) {
    char suffix[2 * sizeof request->owner + 1];
    if (request->key_slot > 0)
        snprintf(suffix, sizeof suffix, "%d", request->key_slot);
    else
        hex_encode(request->owner, sizeof request->owner, suffix);

    lock_keys_for_name(backend, request->name, request->name_len, ret);
    if (request->shared) lock_keys_ignore_readers(ret);
    snprintf(ret->own, sizeof ret->own, "%s%s%" PRIx64 "-%s", ret->start,
             request->shared ? READER_MARK : "",
             request->reserves ? NO_LEASE : *(uint64_t *)request->lease->priv, suffix);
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

void txn_if_modified_since(struct txn *txn, ProtobufCBinaryData key, int64_t revision) {
    txn_if_modified_at(txn, key, revision - 1);
    txn->conditions[txn->request.n_compare - 1].result = PB__COMPARE__RESULT__GREATER;
}

void txn_if_attached_to(struct txn *txn, ProtobufCBinaryData key, int64_t lease) {
    Pb__Compare *condition = add_condition(txn, key);
    condition->target = PB__COMPARE__TARGET__LEASE;
    condition->target_union_case = PB__COMPARE__TARGET_UNION_LEASE;
    condition->lease = lease;
}

void txn_if_lock_is_free(struct txn *txn, const struct lock_keys *keys) {
    txn_if_created_at(txn, text_bytes(keys->start), 0);
    txn->conditions[txn->request.n_compare - 1].range_end = text_bytes(keys->blockers_end);
}

static void compare_all_values(struct txn *txn, const struct lock_keys *keys,
                               Pb__Compare__Result result, const char *value) {
    Pb__Compare *condition = add_condition(txn, text_bytes(keys->start));
    condition->range_end = text_bytes(keys->end);
    condition->target = PB__COMPARE__TARGET__VALUE;
    condition->target_union_case = PB__COMPARE__TARGET_UNION_VALUE;
    condition->result = result;
    condition->value = text_bytes(value);
}

void txn_if_no_key_is_foreign(struct txn *txn, const struct lock_keys *keys) {
    compare_all_values(txn, keys, PB__COMPARE__RESULT__GREATER, VALUE_MARK);
    compare_all_values(txn, keys, PB__COMPARE__RESULT__LESS, VALUE_MARK_END);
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

Pb__RangeRequest *txn_get_blocker(struct txn *txn, enum txn_branch branch,
                                  const struct lock_keys *keys, int64_t revision) {
    Pb__RangeRequest *range = txn_get_oldest(txn, branch, keys);
    range->range_end = text_bytes(keys->blockers_end);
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

void txn_put_holder(struct txn *txn, const char *key, const char *holder_info, int64_t lease) {
    snprintf(txn->marked_value, sizeof txn->marked_value, VALUE_MARK "%s",
             holder_info ? holder_info : "");
    txn_put(txn, key, text_bytes(txn->marked_value), lease);
}

Pb__DeleteRangeRequest *txn_delete(struct txn *txn, ProtobufCBinaryData key) {
    Pb__RequestOp *op = add_op(txn, TXN_THEN);
    Pb__DeleteRangeRequest *deletion = &txn->deletions[op - txn->ops];
    *deletion = (Pb__DeleteRangeRequest)PB__DELETE_RANGE_REQUEST__INIT;
    deletion->key = key;

    op->request_case = PB__REQUEST_OP__REQUEST_REQUEST_DELETE_RANGE;
    op->request_delete_range = deletion;
    return deletion;
}

void txn_send(struct etcd_task *task, const struct txn *txn, etcd_reply_fn *on_reply) {
    etcd_task_send(task, &etcd_txn, &txn->request.base, on_reply);
}

/* Revisions are added to the token base, so larger ones could overflow. */
static bool is_revision(int64_t number) {
    return number >= 0 && number <= (int64_t)TOKEN_MAX;
}

static bool result_matches(const Pb__ResponseOp *result, const Pb__RequestOp *op) {
    /* The two messages give the same number to each kind of operation. */
    if ((int)result->response_case != (int)op->request_case) return false;
    if (op->request_case != PB__REQUEST_OP__REQUEST_REQUEST_RANGE) return true;

    const Pb__RangeResponse *range = result->response_range;
    for (size_t i = 0; i < range->n_kvs; i++) {
        const Pb__KeyValue *kv = range->kvs[i];
        if (kv->create_revision == 0 || !is_revision(kv->create_revision) ||
            !is_revision(kv->mod_revision))
            return false;
    }

    int64_t limit = op->request_range->range_end.len ? op->request_range->limit : 1;
    return limit == 0 || range->n_kvs <= (size_t)limit;
}

/* A reply must have a plausible result for each operation in the branch that it reports. A missing
 * result would read as a missing key. */
static bool is_valid_reply(const void *reply, const void *packed, size_t size) {
    const Pb__TxnResponse *response = reply;
    Pb__TxnRequest *request = pb__txn_request__unpack(NULL, size, packed);
    if (!request) return false;

    Pb__RequestOp **ops = response->succeeded ? request->success : request->failure;
    size_t n_ops = response->succeeded ? request->n_success : request->n_failure;
    bool matches = response->n_responses == n_ops;
    for (size_t i = 0; matches && i < n_ops; i++)
        matches = result_matches(response->responses[i], ops[i]);

    pb__txn_request__free_unpacked(request, NULL);
    return matches;
}

const struct etcd_method etcd_txn = {"/etcdserverpb.KV/Txn", &pb__txn_response__descriptor, GRPC_OK,
                                     is_valid_reply};

bool etcd_check_header(struct etcd_task *task, const Pb__Header *header) {
    struct backend_conn *conn = task->conn;
    if (!header || !is_revision(header->revision)) {
        etcd_task_protocol_error(task);
        return false;
    }

    /* A lower term or revision reveals a restore. Concurrent requests can complete in any order, so
     * compare only with the replies that had arrived before this request was sent. */
    const struct etcd_progress *before = &task->progress_at_send;
    bool went_back = header->raft_term < before->term || header->revision < before->revision;
    bool other_cluster = conn->progress.cluster && header->cluster_id != conn->progress.cluster;
    if (went_back || other_cluster || conn->store_replaced) {
        conn->store_replaced = true;
        conn->draining = true;
        etcd_task_fail(task, OP_INDETERMINATE, PAWL_EUNREACHABLE,
                       "the cluster behind this address was restored or replaced; try again");
        return false;
    }

    conn->progress.cluster = header->cluster_id;
    if (header->raft_term > conn->progress.term) conn->progress.term = header->raft_term;
    if (header->revision > conn->progress.revision) conn->progress.revision = header->revision;
    return true;
}

const Pb__TxnResponse *txn_check_reply(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = reply;
    return etcd_check_header(task, response->header) ? response : NULL;
}

static bool has_writes(const struct txn *txn) {
    for (size_t i = 0; i < txn->request.n_success; i++)
        if (txn->then_list[i]->request_case != PB__REQUEST_OP__REQUEST_REQUEST_RANGE) return true;
    return false;
}

static void on_executed(struct etcd_task *task, const void *reply) {
    if (txn_check_reply(task, reply)) etcd_task_finish(task, OP_OK);
}

enum op_result txn_execute(struct backend_conn *conn, const struct txn *txn,
                           struct deadline deadline, Pb__TxnResponse **ret, pawl_error *error) {
    ProtobufCMessage *reply = NULL;
    struct etcd_task task = etcd_blocking_task(conn, error);
    task.ret_reply = &reply;
    task.no_failover = has_writes(txn); /* The caller could not repeat an abandoned write. */

    txn_send(&task, txn, on_executed);
    enum op_result result = etcd_wait(&task, deadline);
    if (result == OP_OK)
        *ret = (Pb__TxnResponse *)reply;
    else
        protobuf_c_message_free_unpacked(reply, NULL);
    return result;
}

const Pb__RangeResponse *txn_range_at(const Pb__TxnResponse *response, size_t i) {
    if (i >= response->n_responses) return NULL;

    const Pb__ResponseOp *op = response->responses[i];
    if (op->response_case != PB__RESPONSE_OP__RESPONSE_RESPONSE_RANGE) return NULL;
    return op->response_range;
}

/* pawl's holder info always has a pid field, so a value with nothing after the mark is foreign
 * too. */
bool etcd_is_foreign(const Pb__KeyValue *kv) {
    size_t length = strlen(VALUE_MARK);
    return kv->value.len <= length || memcmp(kv->value.data, VALUE_MARK, length) != 0;
}

void etcd_read_holder(const Pb__KeyValue *kv, char ret[HOLDER_INFO_SIZE]) {
    size_t skipped = strlen(VALUE_MARK);
    *ret = 0;
    if (!etcd_is_foreign(kv))
        snprintf(ret, HOLDER_INFO_SIZE, "%.*s", (int)(kv->value.len - skipped),
                 (const char *)kv->value.data + skipped);
}
