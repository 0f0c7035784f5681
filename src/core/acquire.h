/* The steps of a pending lock.
 *
 * Each attempt has a random owner ID. An indeterminate request is retried with the same ID, so the
 * service can recognize a grant that it has already made. An abandoned attempt is cancelled. */
#ifndef PAWL_CORE_ACQUIRE_H
#define PAWL_CORE_ACQUIRE_H
#include "core/lock.h"

void acquire_step(pawl_lock *lock);

/* Withdraws or abandons the request of an acquisition that has failed. */
void acquire_stop(pawl_lock *lock);
#endif
