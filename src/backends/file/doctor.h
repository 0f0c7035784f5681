/* The checks that `pawl doctor` runs on a lock directory. */
#ifndef PAWL_BACKENDS_FILE_DOCTOR_H
#define PAWL_BACKENDS_FILE_DOCTOR_H
#include "backend.h"
#include "backends/file/directory.h"

enum op_result file_check_directory(struct file_directory *dir, doctor_report_fn *report,
                                    void *data, pawl_error *error);
#endif
