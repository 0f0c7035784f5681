/* doctor.h: what pawl doctor sees of a lock directory. */
#ifndef PAWL_BACKENDS_FILE_DOCTOR_H
#define PAWL_BACKENDS_FILE_DOCTOR_H
#include "backend.h"
#include "backends/file/directory.h"

enum op_result doctor_of(struct file_directory *place, doctor_report_fn *find, void *data,
                         pawl_error *error);
#endif
