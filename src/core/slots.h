/* Finds a free slot of a semaphore. The slots are the locks NAME, NAME#2, ... NAME#N, so there is
 * no counter that a crash could leak.
 *
 * Waiters queue for the turnstile lock NAME#0, and only its holder polls the slots. The turnstile
 * provides order, and safety does not depend on it. Queueing at every slot would avoid the polling,
 * but a paused waiter would then receive all of the slots. */
#ifndef PAWL_CORE_SLOTS_H
#define PAWL_CORE_SLOTS_H
#include "core/group.h"

/* Takes the next step of a pending semaphore. Returns whether its part has been granted. */
bool slots_step(pawl_lock *lock);
#endif
