/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops etcd_backend;
extern const struct guard_store_ops guard_etcd;

MODULE_DEFINE(etcd, &etcd_backend, &guard_etcd);
