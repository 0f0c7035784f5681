/* Fixed leases. A part starts as a plain lock, so it is renewed while its group waits.
 *
 * An extension never shortens a lease. Otherwise a delayed request could undo a later extension on
 * which the holder relies. Only a delayed release may shorten it, because the hold has ended. */
#ifndef PAWL_CORE_FIXED_H
#define PAWL_CORE_FIXED_H
#include "core/lock.h"

/* Stops the automatic renewal of a held part, which must have its own lease. */
void fixed_stop_renewal(pawl_lock *part);

/* These fill a call that extends the lease, or that makes it end at extra->release_at_ns. */
call_submit_fn *fixed_prepare_extension(pawl_lock *part, struct call *call, int64_t ttl_ms);
call_submit_fn *fixed_prepare_release(pawl_lock *part, struct call *call);

/* Publishes the deadline of a confirmed extension. A member of a shared lease gets its own. */
void fixed_confirm_extension(pawl_lock *part, const struct call *call);
#endif
