/* The cleanup of a lock: releases its grant, or cancels its request if it has no grant. */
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
