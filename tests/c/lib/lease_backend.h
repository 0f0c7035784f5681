/* A variant of mem: with shared leases, as in etcd. All grants on a lease are renewed and expire
 * together. Expiry follows mem_clock. */
#ifndef PAWL_TESTS_LIB_LEASE_BACKEND_H
#define PAWL_TESTS_LIB_LEASE_BACKEND_H
#include "backend.h"

const struct backend_ops *lease_backend(void);
#endif
