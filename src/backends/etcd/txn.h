/* A builder for etcd transactions. If all conditions are true, or there are none, etcd runs the
 * TXN_THEN operations. Otherwise it runs the TXN_ELSE operations.
 *
 * A transaction is atomic, so its reads show the state in which its conditions were tested, and any
 * write that precedes them in the branch. The reply lists the results of the branch that ran, in
 * the order in which the operations were added. A write takes a position too, which is why callers
 * address results by index (txn_range_at). A `struct txn` contains all of its messages and points
 * into itself, so it needs no allocation and must not be copied. */
#ifndef PAWL_BACKENDS_ETCD_TXN_H
#define PAWL_BACKENDS_ETCD_TXN_H
#include "backends/etcd/conn.h"
#include "backends/etcd/etcd.pb-c.h"
#include "base/holder_info.h"
#include <string.h>

#define TXN_MAX_CONDITIONS 3
#define TXN_MAX_OPS 6
#define NO_LEASE 0

/* The value of a lock's key is this mark and the holder info. A condition can compare values only
 * by their order, so a common start is what lets the server tell pawl's keys from other programs'.
 */
#define VALUE_MARK "pawl=1&"
#define VALUE_MARK_END "pawl=1'" /* sorts directly after all values with the mark */

struct lock_keys {
    char start[LOCK_PREFIX_SIZE]; /* The lock's keys are in the range [start, end). */
    char end[LOCK_PREFIX_SIZE];
    char token_base[INTERNAL_KEY_SIZE];

    /* The keys in [start, blockers_end) conflict with the request. */
    char blockers_end[LOCK_PREFIX_SIZE + 1];
    char own[KEY_SIZE]; /* Only lock_keys_for_request sets this key. */
};

/* If `name` is NULL, the range covers all locks. */
void lock_keys_for_name(const struct backend *backend, const char *name, size_t length,
                        struct lock_keys *ret);
void lock_keys_ignore_readers(struct lock_keys *keys);
void lock_keys_for_request(const struct backend *backend, const struct lock_request *request,
                           struct lock_keys *ret);

enum txn_branch { TXN_THEN, TXN_ELSE };

/* Keys and values are not copied, so they must outlive the transaction. */
struct txn {
    Pb__TxnRequest request;
    Pb__Compare conditions[TXN_MAX_CONDITIONS];
    Pb__Compare *condition_list[TXN_MAX_CONDITIONS];
    Pb__RequestOp ops[TXN_MAX_OPS];
    Pb__RequestOp *then_list[TXN_MAX_OPS];
    Pb__RequestOp *else_list[TXN_MAX_OPS];
    Pb__RangeRequest ranges[TXN_MAX_OPS];
    Pb__PutRequest put;
    char marked_value[sizeof VALUE_MARK + HOLDER_INFO_SIZE];
    Pb__DeleteRangeRequest deletions[TXN_MAX_OPS];
};

void txn_init(struct txn *txn);

/* These add a condition. The revision 0 requires that the key does not exist. */
void txn_if_created_at(struct txn *txn, ProtobufCBinaryData key, int64_t revision);
void txn_if_modified_at(struct txn *txn, ProtobufCBinaryData key, int64_t revision);
void txn_if_modified_since(struct txn *txn, ProtobufCBinaryData key, int64_t revision);
void txn_if_attached_to(struct txn *txn, ProtobufCBinaryData key, int64_t lease);
void txn_if_lock_is_free(struct txn *txn, const struct lock_keys *keys);

/* Adds two conditions, which are also false if the lock has no key. */
void txn_if_no_key_is_foreign(struct txn *txn, const struct lock_keys *keys);

/* These add a read of one key. The caller may adjust the returned request. */
Pb__RangeRequest *txn_get(struct txn *txn, enum txn_branch branch, const char *key);
Pb__RangeRequest *txn_get_oldest(struct txn *txn, enum txn_branch branch,
                                 const struct lock_keys *keys);

/* Reads the newest key that blocks a request whose own key was created at `revision`. */
Pb__RangeRequest *txn_get_blocker(struct txn *txn, enum txn_branch branch,
                                  const struct lock_keys *keys, int64_t revision);

/* These add a write to the TXN_THEN branch. A transaction can have only one put. */
void txn_put(struct txn *txn, const char *key, ProtobufCBinaryData value, int64_t lease);
void txn_put_holder(struct txn *txn, const char *key, const char *holder_info, int64_t lease);
Pb__DeleteRangeRequest *txn_delete(struct txn *txn, ProtobufCBinaryData key);

extern const struct etcd_method etcd_txn;

/* Sends the transaction as the next request of the task. */
void txn_send(struct etcd_task *task, const struct txn *txn, etcd_reply_fn *on_reply);

/* Fails the task and returns false if the header is invalid or reveals a restore. A connection to
 * an HTTP/2 proxy can outlive a restore, and must then be replaced (token.h). */
bool etcd_check_header(struct etcd_task *task, const Pb__Header *header);

/* Validates the reply to txn_send. If it is unusable, this fails the task and returns NULL. */
const Pb__TxnResponse *txn_check_reply(struct etcd_task *task, const void *reply);

/* Runs the transaction and waits for the reply. The caller frees it, usually with AUTO_TXN. */
enum op_result txn_execute(struct backend_conn *conn, const struct txn *txn,
                           struct deadline deadline, Pb__TxnResponse **ret, pawl_error *error);

static inline void txn_free_response(Pb__TxnResponse **response) {
    pb__txn_response__free_unpacked(*response, NULL);
}
#define AUTO_TXN __attribute__((cleanup(txn_free_response))) Pb__TxnResponse *

/* Returns the result of operation `i` in the branch that ran, or NULL if that was not a read. */
const Pb__RangeResponse *txn_range_at(const Pb__TxnResponse *response, size_t i);

static inline const Pb__KeyValue *range_first(const Pb__RangeResponse *range) {
    return range && range->n_kvs > 0 ? range->kvs[0] : NULL;
}

/* Returns whether another program, such as etcdctl, has written a key of a lock. */
bool etcd_is_foreign(const Pb__KeyValue *kv);

/* Copies the holder info of a lock's key, which is "" for a foreign key. */
void etcd_read_holder(const Pb__KeyValue *kv, char ret[HOLDER_INFO_SIZE]);

static inline ProtobufCBinaryData binary_bytes(const void *data, size_t length) {
    return (ProtobufCBinaryData){.data = (uint8_t *)(uintptr_t)data, .len = length};
}

static inline ProtobufCBinaryData text_bytes(const char *text) {
    return binary_bytes(text, strlen(text));
}
#endif
