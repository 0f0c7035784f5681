/* Implements pawl_acquire_options.enclosing. See core/scope.h. */
#ifndef PAWL_API_NESTING_H
#define PAWL_API_NESTING_H
#include "core/lock.h"

/* Links a lock that is not yet registered to `enclosing`, and checks for a deadlock. Call it
 * without a mutex. On failure, frees the lock and returns the code. */
int nesting_enter(pawl_lock *lock, pawl_lock *enclosing, pawl_error *error);
#endif
