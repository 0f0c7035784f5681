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

/* A restarted server may have loaded an old counter. Its run ID is new, so with that in the key,
 * the scripts find no counter and reseed it without a check for restarts. In a cluster, a request
 * can be redirected, so its keys must not depend on the node. */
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

/* Formats a key that has the lock's name, after `tag`. */
static void format_related_key(const struct backend_conn *conn, int slot, const char *tag,
                               const char *lock_key, char ret[REDIS_KEY_SIZE]) {
    size_t prefix_length = conn->config->prefix_length;
    char *end = mempcpy(ret, lock_key, prefix_length);
    strcpy(append_slot_tag(conn, slot, stpcpy(end, tag)), lock_key + prefix_length);
}

void redis_format_keys(const struct backend_conn *conn, const char *name, enum key_scope scope,
                       bool shared, struct redis_keys *ret) {
    size_t length = resp_lock_key(conn->config, name, strlen(name), ret->lock);
    int slot = conn->spread ? redis_key_slot(ret->lock, length) : 0;

    if (shared) {
        format_related_key(conn, slot, LEASES_TAG, ret->lock, ret->leases);
        format_related_key(conn, slot, READERS_TAG, ret->lock, ret->readers);
    }
    if (scope >= KEYS_HANDOVER) {
        format_related_key(conn, slot, RESP_QUEUE_TAG, ret->lock, ret->queue);
        redis_format_token_keys(conn, slot, &ret->token);
    }
}

int redis_declare_keys(const struct backend_conn *conn, const char *name, enum key_scope scope,
                       bool shared, struct redis_keys *keys, struct resp_args *ret) {
    redis_format_keys(conn, name, scope, shared, keys);

    ret->n = 0;
    resp_arg_string(ret, keys->lock);
    if (shared) {
        resp_arg_string(ret, keys->leases);
        resp_arg_string(ret, keys->readers);
    }
    if (scope >= KEYS_HANDOVER) {
        resp_arg_string(ret, keys->queue);
        resp_arg(ret, keys->token.counter, keys->token.counter_length);
    }
    if (scope == KEYS_GRANT) resp_arg(ret, keys->token.identity, keys->token.identity_length);
    return ret->n;
}
