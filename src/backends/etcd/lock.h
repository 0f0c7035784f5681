/* Lock operations. */
#ifndef PAWL_BACKENDS_ETCD_LOCK_H
#define PAWL_BACKENDS_ETCD_LOCK_H
#include "backend.h"

extern const struct lock_ops etcd_lock_ops;
#endif
