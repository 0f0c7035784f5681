/* The steps of a pending lock.
 *
 * A lock first passes the client's local queue. It then sends acquire requests until one is
 * granted or its deadline passes. After a "busy" reply, it sleeps until a notification arrives or
 * the retry time from the reply has passed.
 *
 * A lost reply leaves open whether the service has granted the lock. Each attempt therefore has a
 * random owner ID, which all its requests carry. The service recognizes its own grant in a retry:
 *
 *     acquire(owner 7f)  ->  granted, token 41; the reply is lost
 *     acquire(owner 7f)  ->  granted, token 41, with the time that remains
 *
 * A lock that gives up cancels its owner ID instead (release.h). A grant that has expired by the
 * time it arrives is never reported. The lock releases it, and starts over with a new owner ID, so
 * that delayed requests of the old attempt cannot affect the new one. */
#ifndef PAWL_CORE_ACQUIRE_H
#define PAWL_CORE_ACQUIRE_H
#include "core/lock.h"

void acquire_step(pawl_lock *lock);

/* Withdraws or abandons the request of an acquisition that has failed. */
void acquire_stop(pawl_lock *lock);
#endif
