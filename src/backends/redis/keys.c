#include "backends/redis/keys.h"
#include "backends/redis/node.h"
#include "backends/redis/slot.h"
#include <string.h>

/* Appends a hash tag that selects the slot, if the locks are spread. Returns the new end. */
static char *append_slot_tag(const struct backend_conn *conn, int slot, char *end) {
    if (!conn->spread) return end;

    *end++ = '{';
    end += resp_format_decimal(redis_slot_tag(slot), 1, end);
    return stpcpy(end, "}");
}

/* A restarted server has no counter under its new run ID, which spares the scripts a check. In a
 * cluster, a request can be redirected, so its keys must not depend on the node. */
static const char *counter_suffix(const struct backend_conn *conn) {
    if (conn->spread) return "";
    return conn->cluster ? CLUSTER_COUNTER : conn->node->link.handshake.run_id;
}

void redis_format_token_keys(const struct backend_conn *conn, int slot,
                             struct redis_token_keys *ret) {
    char *end = stpcpy(ret->identity, conn->config->prefix);
    end = stpcpy(end, conn->spread ? IDENTITY_TAG ":" : IDENTITY_TAG);
    end = append_slot_tag(conn, slot, end);

    end = mempcpy(ret->counter, ret->identity, (size_t)(end - ret->identity));
    *end++ = ':';
    strcpy(end, counter_suffix(conn));
}

static void format_related_key(const struct backend_conn *conn, const char *lock_key, int slot,
                               const char *tag, char ret[REDIS_KEY_SIZE]) {
    size_t prefix_length = conn->config->prefix_length;
    char *end = mempcpy(ret, lock_key, prefix_length);
    end = stpcpy(end, tag);
    end = append_slot_tag(conn, slot, end);
    strcpy(end, lock_key + prefix_length);
}

void redis_format_keys(const struct backend_conn *conn, const char *name, size_t length,
                       struct redis_keys *ret) {
    size_t lock_length = resp_lock_key(conn->config, name, length, ret->lock);
    int slot = conn->spread ? redis_key_slot(ret->lock, lock_length) : 0;

    format_related_key(conn, ret->lock, slot, LEASES_TAG, ret->leases);
    format_related_key(conn, ret->lock, slot, READERS_TAG, ret->readers);
    format_related_key(conn, ret->lock, slot, RESP_QUEUE_TAG, ret->queue);
    redis_format_token_keys(conn, slot, &ret->token);
}

int redis_declare_keys(const struct redis_keys *keys, enum key_scope scope, bool shared,
                       struct resp_args *ret) {
    ret->n = SCRIPT_HEADER_ARGS;
    resp_arg_string(ret, keys->lock);
    if (shared) {
        resp_arg_string(ret, keys->leases);
        resp_arg_string(ret, keys->readers);
    }
    if (scope >= KEYS_HANDOVER) {
        resp_arg_string(ret, keys->queue);
        resp_arg_string(ret, keys->token.counter);
    }
    if (scope == KEYS_GRANT) resp_arg_string(ret, keys->token.identity);
    return ret->n - SCRIPT_HEADER_ARGS;
}
