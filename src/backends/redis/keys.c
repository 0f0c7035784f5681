#include "backends/redis/keys.h"
#include "backends/redis/node.h"
#include "backends/redis/slot.h"
#include <string.h>

/* Appends a hash tag that selects the slot, if the locks are spread. Returns the new end. */
static char *append_slot_tag(const struct backend_conn *conn, int slot, char *end) {
    if (!conn->spread) return end;

    *end++ = '{';
    end += resp_format_decimal(redis_slot_tag(slot), end);
    return stpcpy(end, "}");
}

/* A restarted server has no counter under its new run ID, which spares the scripts a check. In a
 * cluster, a request can be redirected, so its keys must not depend on the node. */
static const char *counter_suffix(const struct backend_conn *conn) {
    if (conn->spread) return "";
    return conn->clustered ? CLUSTER_COUNTER : conn->node->link.handshake.run_id;
}

void redis_format_token_keys(const struct backend_conn *conn, int slot,
                             struct redis_token_keys *ret) {
    char *end = mempcpy(ret->identity, conn->config->prefix, conn->config->prefix_length);
    end = stpcpy(end, IDENTITY_TAG);
    if (conn->spread) end = append_slot_tag(conn, slot, stpcpy(end, ":"));
    ret->identity_length = (size_t)(end - ret->identity);

    end = mempcpy(ret->counter, ret->identity, ret->identity_length);
    *end++ = ':';
    ret->counter_length = (size_t)(stpcpy(end, counter_suffix(conn)) - ret->counter);
}

/* Declares a key that has the lock's name, after `tag`. */
static void declare_related_key(const struct backend_conn *conn, int slot, const char *tag,
                                char key[REDIS_KEY_SIZE], struct resp_args *args) {
    size_t prefix_length = conn->config->prefix_length;
    const char *lock_key = args->value[0];
    size_t name_length = args->length[0] - prefix_length;

    char *end = mempcpy(key, lock_key, prefix_length);
    end = append_slot_tag(conn, slot, stpcpy(end, tag));
    memcpy(end, lock_key + prefix_length, name_length + 1);
    resp_arg(args, key, (size_t)(end - key) + name_length);
}

int redis_declare_keys(const struct backend_conn *conn, const char *name, enum key_scope scope,
                       bool shared, struct redis_keys *keys, struct resp_args *ret) {
    size_t length = resp_lock_key(conn->config, name, strlen(name), keys->lock);
    int slot = conn->spread ? redis_key_slot(keys->lock, length) : 0;

    ret->n = 0;
    resp_arg(ret, keys->lock, length);
    if (shared) {
        declare_related_key(conn, slot, LEASES_TAG, keys->leases, ret);
        declare_related_key(conn, slot, READERS_TAG, keys->readers, ret);
    }
    if (scope >= KEYS_HANDOVER) {
        declare_related_key(conn, slot, RESP_QUEUE_TAG, keys->queue, ret);
        redis_format_token_keys(conn, slot, &keys->token);
        resp_arg(ret, keys->token.counter, keys->token.counter_length);
    }
    if (scope == KEYS_GRANT) resp_arg(ret, keys->token.identity, keys->token.identity_length);
    return ret->n;
}
