/* The record of once per period. Its key is PREFIX%once/SECONDS/NAME/, and its value is the token,
 * a space and the text. It is updated by compare-and-swap, and expires with its lease. */
#include "backends/etcd/admin.h"
#include "backends/etcd/errors.h"
#include "backends/etcd/fixed.h"
#include "backends/etcd/lease.h"
#include "backends/etcd/txn.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define VALUE_SIZE (24 + PERIOD_TEXT_SIZE)

struct record {
    int64_t token;
    int64_t revision; /* 0 if the key does not exist */
    int64_t lease;
};

/* Also sets update->stored. */
static enum op_result read_record(struct backend_conn *conn, const char *key,
                                  struct period_update *update, struct deadline deadline,
                                  struct record *ret, pawl_error *error) {
    struct txn txn;
    txn_init(&txn);
    txn_get(&txn, TXN_THEN, key);

    AUTO_TXN response = NULL;
    enum op_result result = txn_execute(conn, &txn, deadline, &response, error);
    if (result != OP_OK) return result;
    if (!txn_range_at(response, 0)) return etcd_protocol_error(conn->http, error);

    const Pb__KeyValue *kv = range_first(txn_range_at(response, 0));
    char value[VALUE_SIZE] = "0 ", *text;
    if (kv)
        snprintf(value, sizeof value, "%.*s", (int)kv->value.len,
                 kv->value.len ? (const char *)kv->value.data : "");

    *ret = (struct record){strtoll(value, &text, 10), kv ? kv->mod_revision : 0,
                           kv ? kv->lease : NO_LEASE};
    bool is_intact = text > value && *text == ' ';
    snprintf(update->stored, sizeof update->stored, "%s", is_intact ? text + 1 : "damaged");
    return OP_OK;
}

/* A write renews the record's lease instead of replacing it, because the old lease would stay on
 * the server for days. Sets *lease to a new lease if there is none to renew. */
static enum op_result renew_or_create_lease(struct backend_conn *conn, struct deadline deadline,
                                            int64_t *lease, pawl_error *error) {
    ProtobufCMessage *reply = NULL;
    enum op_result result;

    if (*lease != NO_LEASE) {
        Pb__LeaseKeepAliveRequest renewal = PB__LEASE_KEEP_ALIVE_REQUEST__INIT;
        renewal.id = *lease;
        result = etcd_call(conn, &etcd_lease_keep_alive, &renewal.base, deadline, &reply, error);
        if (result != OP_OK) return error->code ? result : etcd_protocol_error(conn->http, error);

        int64_t ttl_s = ((Pb__LeaseKeepAliveResponse *)reply)->ttl;
        protobuf_c_message_free_unpacked(reply, NULL);
        if (ttl_s >= PERIOD_KEEP_S) return OP_OK;
    }

    Pb__LeaseGrantRequest grant = PB__LEASE_GRANT_REQUEST__INIT;
    grant.ttl = PERIOD_KEEP_S;
    result = etcd_call(conn, &etcd_lease_grant, &grant.base, deadline, &reply, error);
    if (result != OP_OK) return error->code ? result : etcd_protocol_error(conn->http, error);

    *lease = ((Pb__LeaseGrantResponse *)reply)->id;
    protobuf_c_message_free_unpacked(reply, NULL);
    return OP_OK;
}

enum op_result etcd_update_period(struct backend_conn *conn, struct period_update *update,
                                  struct deadline deadline, pawl_error *error) {
    const struct etcd_config *config = &conn->backend->config;
    const char *name = update->location.name;
    char lock[LOCK_PREFIX_SIZE], key[PREFIX_MAX + KEY_SIZE], value[VALUE_SIZE];
    etcd_lock_prefix(config, name, strlen(name), lock);
    snprintf(key, sizeof key, "%s%%once/%" PRId64 "/%s", config->prefix, update->length_s,
             lock + strlen(config->prefix));
    etcd_set_context(conn, "update the record of", name);

    for (;;) {
        struct record record = {0};
        enum op_result result = read_record(conn, key, update, deadline, &record, error);
        if (result == OP_OK && !update->force && record.token > update->token) return OP_REJECTED;
        if (result == OP_OK) result = renew_or_create_lease(conn, deadline, &record.lease, error);
        if (result != OP_OK) return result;

        struct txn txn;
        txn_init(&txn);
        snprintf(value, sizeof value, "%" PRId64 " %s", update->token,
                 update->text ? update->text : update->stored);
        txn_if_modified_at(&txn, text_bytes(key), record.revision);
        txn_put(&txn, key, text_bytes(value), record.lease);

        AUTO_TXN response = NULL;
        result = txn_execute(conn, &txn, deadline, &response, error);
        if (result != OP_OK || response->succeeded) return result;
    }
}
