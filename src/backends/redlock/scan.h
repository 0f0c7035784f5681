#ifndef PAWL_BACKENDS_REDLOCK_SCAN_H
#define PAWL_BACKENDS_REDLOCK_SCAN_H
#include "backends/redlock/redlock.h"

call_submit_fn redlock_scan;
#endif
