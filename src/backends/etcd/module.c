/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops etcd_backend;

MODULE_DEFINE(etcd, &etcd_backend);
