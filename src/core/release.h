/* The cleanup of a lock: releases its grant, or cancels its request if it has no grant.
 *
 * The cleanup is independent of the application's release. pawl_release returns when the service
 * has confirmed it or its time is up. The cleanup continues in the background until it is confirmed
 * or the grant must have expired.
 *
 * Even a confirmed cancellation is not final if an earlier acquire was indeterminate. That request
 * may still be in the network, and would create a grant without a holder:
 *
 *     acquire(owner 7f)  ->  delayed; the connection is closed
 *     cancel(owner 7f)   ->  nothing to remove
 *     acquire(owner 7f)  ->  arrives, and is granted
 *     cancel(owner 7f)   ->  removes the grant
 *
 * The cleanup therefore repeats the cancellation, with backoff, for one ttl after the lost reply.
 */
#ifndef PAWL_CORE_RELEASE_H
#define PAWL_CORE_RELEASE_H
#include "core/lock.h"

/* Takes the next step of a cleanup that has started. */
void release_step(pawl_lock *lock);

/* Gives up the cleanup at the end of a shutdown. */
void release_abort(pawl_lock *lock);

/* These are the parts of one cleanup request. A restarted acquisition uses them too. */
bool release_is_needed(const pawl_lock *lock);
call_submit_fn *release_prepare(struct request *request, struct call *call);
void release_record(pawl_lock *lock, const struct call *call);
#endif
