/* lease_backend.h: "mem:" with the leases of etcd: what hangs on one life is renewed, and ends,
 * together. For the simulation and the contract suite; the service's clock is mem_clock. */
#ifndef PAWL_TESTS_LIB_LEASE_BACKEND_H
#define PAWL_TESTS_LIB_LEASE_BACKEND_H
#include "backend.h"

const struct backend_ops *lease_backend(void);
#endif
