/* The fence of the application's own Redis keys. The application seals and checks it with the
 * scripts of api/fence.c, and the command changes it with backends/redis/lua/fence.lua. */
#ifndef PAWL_FENCE_REDIS_H
#define PAWL_FENCE_REDIS_H
#include "fence/fence.h"
#include <stdio.h>
#include <string.h>

#define REDIS_FENCE_PREFIX "pawl_fence:"
#define REDIS_FENCE_KEY_SIZE (FENCE_NAME_MAX + sizeof REDIS_FENCE_PREFIX "{}")

/* The key is in the hash slot of the lock's name. See "Hash tags" in the Redis Cluster
 * specification. */
static inline void redis_fence_key(const char *lock, char ret[REDIS_FENCE_KEY_SIZE]) {
    const char *open = strchr(lock, '{');
    const char *close = open ? strchr(open, '}') : NULL;
    if (close && close > open + 1)
        snprintf(ret, REDIS_FENCE_KEY_SIZE, REDIS_FENCE_PREFIX ":%s", lock);
    else
        snprintf(ret, REDIS_FENCE_KEY_SIZE, REDIS_FENCE_PREFIX "{%s}", lock);
}
#endif
