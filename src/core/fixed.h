/* Fixed leases. A part starts as a plain lock, so it is renewed while its group waits.
 *
 * An extension never shortens a lease. Otherwise a delayed request could undo a later extension on
 * which the holder relies. Only a delayed release may shorten it, because the hold has ended.
 *
 * With shared leases, a part starts on the lease with the client's ttl, and an extension moves the
 * part to a lease of its own just before the group is granted. A waiter that dies thus does not
 * block the queue for a long fixed ttl.
 *
 * On a backend without leases, the parts remain plain locks, and the fixed lease is a timer in the
 * group. A delayed release gives each part such a timer, and leaves it held without a group. */
#ifndef PAWL_CORE_FIXED_H
#define PAWL_CORE_FIXED_H
#include "core/lock.h"

/* Starts the fixed lease of a group that is about to be granted. Stops the renewal of its parts. */
void fixed_start(pawl_lock *group);

/* Makes the cleanup of a group leave its parts to expire, unless it has already started. */
void fixed_abandon(pawl_lock *group);

/* For backends without leases. The second function takes the part from its group. */
void fixed_extend_timer(pawl_lock *group, int64_t ttl_ms);
void fixed_release_part_at(pawl_lock **part, int64_t at_ns);

/* These fill a call that extends the lease, or that makes it end at extra->release_at_ns. */
call_submit_fn *fixed_prepare_extension(pawl_lock *part, struct call *call, int64_t ttl_ms);
call_submit_fn *fixed_prepare_release(pawl_lock *part, struct call *call);

/* Updates the deadline of the lock after the service has confirmed an extension. If the lock shared
 * a lease with others, as on etcd, it moves to a lease of its own. */
void fixed_confirm_extension(pawl_lock *part, const struct call *call);
#endif
