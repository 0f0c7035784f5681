/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops mysql_backend;

MODULE_DEFINE(mysql, &mysql_backend);
