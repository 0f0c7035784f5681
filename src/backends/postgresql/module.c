/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops postgresql_backend;

MODULE_DEFINE(postgresql, &postgresql_backend);
