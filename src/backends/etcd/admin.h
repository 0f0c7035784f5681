/* Implements the operations of admin_ops that list and break locks. */
#ifndef PAWL_BACKENDS_ETCD_ADMIN_H
#define PAWL_BACKENDS_ETCD_ADMIN_H
#include "backend.h"

enum op_result etcd_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                         void *data, struct deadline deadline, pawl_error *error);
enum op_result etcd_break(struct backend_conn *conn, const struct lock_request *request,
                          bool immediate, struct deadline deadline, struct break_result *ret,
                          pawl_error *error);

/* period.c */
period_fn etcd_update_period;
#endif
