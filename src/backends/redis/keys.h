/* The keys that belong to a lock. See docs/internals/protocol.md. */
#ifndef PAWL_BACKENDS_REDIS_KEYS_H
#define PAWL_BACKENDS_REDIS_KEYS_H
#include "backends/redis/redis.h"

#define SLOT_TAG_SIZE sizeof "{123456}"
#define REDIS_KEY_SIZE (RESP_KEY_SIZE + SLOT_TAG_SIZE)
#define COUNTER_KEY_SIZE (RESP_PREFIX_MAX + sizeof IDENTITY_TAG ":" + RESP_SERVER_ID_LEN)

struct redis_token_keys {
    char identity[COUNTER_KEY_SIZE];
    char counter[COUNTER_KEY_SIZE];
    size_t identity_length;
    size_t counter_length;
};

/* In a cluster, all of these are in the slot of the lock key. */
struct redis_keys {
    char lock[REDIS_KEY_SIZE];
    char leases[REDIS_KEY_SIZE];
    char readers[REDIS_KEY_SIZE];
    char queue[REDIS_KEY_SIZE];
    struct redis_token_keys token;
};

/* The keys that a script declares. Each scope includes the previous one. */
enum key_scope {
    KEYS_HOLDER,   /* the lock, and in shared mode its leases and readers */
    KEYS_HANDOVER, /* the queue and the counter */
    KEYS_GRANT     /* the identity */
};

/* `slot` matters only if the locks are spread over a cluster. */
void redis_format_token_keys(const struct backend_conn *conn, int slot,
                             struct redis_token_keys *ret);

/* Formats the keys in `scope`, and leaves the other members of `ret` undefined. */
void redis_format_keys(const struct backend_conn *conn, const char *name, enum key_scope scope,
                       bool shared, struct redis_keys *ret);

/* Also starts the arguments of a script with those keys, and returns their number. The arguments
 * point into `keys`. */
int redis_declare_keys(const struct backend_conn *conn, const char *name, enum key_scope scope,
                       bool shared, struct redis_keys *keys, struct resp_args *ret);
#endif
