/* Acquires the parts of a group one by one. All clients use the same order, which prevents deadlock
 * (J. W. Havender, "Avoiding deadlock in multitasking systems", 1968). */
#ifndef PAWL_CORE_SET_H
#define PAWL_CORE_SET_H
#include "core/group.h"

/* Assigns the names of a new group to its parts. Does not need the mutex. Fails if the backend
 * rejects a name. */
int set_order_parts(pawl_lock *lock, pawl_error *error);

/* Takes the next step of a pending group. Returns whether all parts have been granted. */
bool set_step(pawl_lock *lock);
#endif
