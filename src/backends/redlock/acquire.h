/* Acquires a lock and agrees on its token with a quorum. */
#ifndef PAWL_BACKENDS_REDLOCK_ACQUIRE_H
#define PAWL_BACKENDS_REDLOCK_ACQUIRE_H
#include "backends/redlock/redlock.h"

enum op_result redlock_acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                               struct deadline deadline, struct lock_grant *ret,
                               struct lock_busy_info *ret_busy, pawl_error *error);
#endif
