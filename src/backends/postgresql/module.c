/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops postgresql_backend;
extern const struct guard_store_ops guard_postgresql;

MODULE_DEFINE(postgresql, &postgresql_backend, &guard_postgresql);
