/* The fence of the application's own Redis keys. The application's scripts (api/fence.c) and the
 * seal of a Redis guard both raise it. */
#ifndef PAWL_GUARD_REDIS_FENCE_H
#define PAWL_GUARD_REDIS_FENCE_H
#include "guard/store.h"
#include <stdio.h>

#define REDIS_FENCE_KEY_SIZE (GUARD_NAME_MAX + sizeof "pawl_fence:{}")

/* The key is in the hash slot of the lock's name. See "Hash tags" in the Redis Cluster
 * specification. */
static inline void redis_fence_key(const char *lock, char ret[REDIS_FENCE_KEY_SIZE]) {
    const char *open = strchr(lock, '{');
    const char *close = open ? strchr(open, '}') : NULL;
    if (close && close > open + 1)
        snprintf(ret, REDIS_FENCE_KEY_SIZE, "pawl_fence::%s", lock);
    else
        snprintf(ret, REDIS_FENCE_KEY_SIZE, "pawl_fence:{%s}", lock);
}
#endif
