/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops redis_backend;
extern const struct guard_store_ops guard_redis;

MODULE_DEFINE(redis, &redis_backend, &guard_redis);
