/* Renews and verifies grants. */
#ifndef PAWL_BACKENDS_REDLOCK_RENEW_H
#define PAWL_BACKENDS_REDLOCK_RENEW_H
#include "backend.h"

call_submit_fn redlock_renew;
call_submit_fn redlock_verify;
#endif
