/* Acquires a lock and agrees on its token with a quorum. */
#ifndef PAWL_BACKENDS_REDLOCK_ACQUIRE_H
#define PAWL_BACKENDS_REDLOCK_ACQUIRE_H
#include "backends/redlock/redlock.h"

call_submit_fn redlock_acquire;
#endif
