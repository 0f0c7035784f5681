/* Checks each instance, and the instances as a group, for `pawl doctor`. */
#ifndef PAWL_BACKENDS_REDLOCK_DOCTOR_H
#define PAWL_BACKENDS_REDLOCK_DOCTOR_H
#include "backends/redlock/redlock.h"

enum op_result redlock_doctor(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                              struct deadline deadline, pawl_error *error);
#endif
