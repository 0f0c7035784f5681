/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops mysql_backend;
extern const struct guard_store_ops guard_mysql;

MODULE_DEFINE(mysql, &mysql_backend, &guard_mysql);
