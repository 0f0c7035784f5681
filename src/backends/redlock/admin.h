/* Lists holders and waiters for `pawl who` and `pawl ls`. */
#ifndef PAWL_BACKENDS_REDLOCK_ADMIN_H
#define PAWL_BACKENDS_REDLOCK_ADMIN_H
#include "backends/redlock/redlock.h"

enum op_result redlock_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                            void *data, struct deadline deadline, pawl_error *error);
#endif
