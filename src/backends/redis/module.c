/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops redis_backend;

MODULE_DEFINE(redis, &redis_backend);
