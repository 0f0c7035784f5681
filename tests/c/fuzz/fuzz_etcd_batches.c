/* Fuzzes batches of acquires and releases on etcd. See script.h. A reply is:
 *
 *     then REVISION RESULT...   the conditions of a transaction were true
 *     else REVISION RESULT...   they were false
 *     deleted N
 *     !STATUS TEXT              a gRPC error
 *
 * A RESULT is `put`, `del=N`, `base` (a token base of 1000), `-` (no key), or keys that are
 * separated by commas. A key is NAME@CREATED. With an odd digit, the token is the revision. */
#include "backends/etcd/conn.h"
#include "backends/etcd/txn.h"
#include "tests/c/fuzz/etcd_transport.h"
#include "tests/c/fuzz/script.h"
#include <stdlib.h>
#include <string.h>

#define RESULTS_MAX 20
#define KEYS_MAX 3

extern const struct backend_ops etcd_backend;

struct result {
    Pb__ResponseOp op;
    Pb__RangeResponse range;
    Pb__PutResponse put;
    Pb__DeleteRangeResponse deletion;
    Pb__KeyValue keys[KEYS_MAX], *key_list[KEYS_MAX];
};

static int64_t number_in(const char *text) {
    return text ? strtoll(text, NULL, 10) : 0;
}

static void parse_range(char *word, struct result *ret) {
    ret->op.response_case = PB__RESPONSE_OP__RESPONSE_RESPONSE_RANGE;
    ret->op.response_range = &ret->range;
    ret->range.kvs = ret->key_list;

    for (char *key; ret->range.n_kvs < KEYS_MAX && (key = strsep(&word, ",")) && *key != '-';) {
        Pb__KeyValue *kv = ret->key_list[ret->range.n_kvs] = &ret->keys[ret->range.n_kvs];
        bool is_base = strcmp(key, "base") == 0;
        pb__key_value__init(kv);
        kv->key = text_bytes(strsep(&key, "@"));
        kv->value = text_bytes(is_base ? "0 1000 1 1" : VALUE_MARK "pid=2");
        kv->create_revision = kv->mod_revision = is_base ? 1 : number_in(key);
        ret->range.count = (int64_t)++ret->range.n_kvs;
    }
}

static void parse_result(char *word, struct result *ret) {
    *ret = (struct result){PB__RESPONSE_OP__INIT, PB__RANGE_RESPONSE__INIT, PB__PUT_RESPONSE__INIT,
                           PB__DELETE_RANGE_RESPONSE__INIT};
    if (strcmp(word, "put") == 0) {
        ret->op.response_case = PB__RESPONSE_OP__RESPONSE_RESPONSE_PUT;
        ret->op.response_put = &ret->put;
    } else if (strncmp(word, "del=", 4) == 0) {
        ret->op.response_case = PB__RESPONSE_OP__RESPONSE_RESPONSE_DELETE_RANGE;
        ret->op.response_delete_range = &ret->deletion;
        ret->deletion.deleted = number_in(word + 4);
    } else if (*word) {
        parse_range(word, ret);
    }
}

static void pack(const ProtobufCMessage *message, unsigned char **ret, size_t *ret_size) {
    MUST(*ret = malloc(protobuf_c_message_get_packed_size(message) + 1));
    *ret_size = protobuf_c_message_pack(message, *ret);
}

static void pack_transaction(bool succeeded, char *words, unsigned char **ret, size_t *ret_size) {
    struct result results[RESULTS_MAX];
    Pb__ResponseOp *ops[RESULTS_MAX];
    Pb__Header header = PB__HEADER__INIT;
    Pb__TxnResponse response = PB__TXN_RESPONSE__INIT;
    response.header = words ? &header : NULL;
    response.succeeded = succeeded;
    response.responses = ops;
    header.revision = number_in(strsep(&words, " "));

    for (size_t i = 0; words && i < RESULTS_MAX; response.n_responses = ++i) {
        parse_result(strsep(&words, " "), &results[i]);
        ops[i] = &results[i].op;
    }
    pack(&response.base, ret, ret_size);
}

bool etcd_next_reply(int *ret_status, unsigned char **ret, size_t *ret_size) {
    char reply[REPLY_SIZE], *words = reply;
    if (!script_next_reply(reply)) return false;

    const char *kind = strsep(&words, " ");
    *ret_status = *kind == '!' ? (int)((uint64_t)number_in(kind + 1) % 20) : 0;
    if (*kind == '!') {
        MUST(*ret = (unsigned char *)strdup(words ? words : ""));
        *ret_size = strlen((char *)*ret);
    } else if (strcmp(kind, "deleted") == 0) {
        Pb__DeleteRangeResponse deletion = PB__DELETE_RANGE_RESPONSE__INIT;
        deletion.deleted = number_in(words);
        pack(&deletion.base, ret, ret_size);
    } else {
        pack_transaction(*kind == 't', words, ret, ret_size);
    }
    return true;
}

static const char *url(int digit) {
    return digit % 2 ? "etcd://localhost?token=revision" : "etcd://localhost";
}

static struct backend_conn *connect_member(struct backend *backend, struct backend_lease *lease) {
    static int64_t lease_id = 77;
    struct backend_conn *conn = calloc(1, sizeof *conn);
    MUST(conn);
    conn->backend = backend;
    conn->ready_to_grant = true;
    lease->priv = &lease_id;
    return conn;
}

const struct fuzz_target target = {&etcd_backend, url, .connect = connect_member};
