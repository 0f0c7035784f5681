/* Implements admin_ops.doctor. */
#ifndef PAWL_BACKENDS_ETCD_DOCTOR_H
#define PAWL_BACKENDS_ETCD_DOCTOR_H
#include "backend.h"

enum op_result etcd_doctor(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                           struct deadline deadline, pawl_error *error);
#endif
