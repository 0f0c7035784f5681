/* The record of once per period. It is the file .pawl-once.SECONDS.NAME in the lock's directory,
 * in the format of a fence (fence_file.h). The record's text takes the place of the writer. */
#ifndef PAWL_BACKENDS_FILE_PERIOD_H
#define PAWL_BACKENDS_FILE_PERIOD_H
#include "backend.h"

#define PERIOD_FILE_PREFIX ".pawl-once."

period_fn file_update_period;
#endif
