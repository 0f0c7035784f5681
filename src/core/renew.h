/* Renews leases in batches, and applies the results to their locks.
 *
 * The worker renews a lease after a third of its ttl, together with others that are due soon. Any
 * number of batches can be in flight. An overdue batch is hedged (J. Dean and L. A. Barroso, "The
 * tail at scale", 2013): its leases are renewed again on another connection, while the first batch
 * stays in flight. Whichever reply arrives before the deadline counts, so a lock survives both a
 * dead connection and a slow service. With a ttl of 15 s:
 *
 *     0 s     The acquire is sent. The deadline will be 15 s, minus the margin.
 *     5 s     Batch 1 is sent on connection A. No reply arrives.
 *     6.9 s   Batch 1 is overdue. The lock is reported as degraded, and batch 2 is sent on B.
 *     7 s     Batch 2 is confirmed. The deadline moves to 6.9 s + 15 s, minus the margin.
 *     9 s     Batch 1 is confirmed. It is ignored, because it was sent earlier.
 *
 * While a renewal is in flight, the timer of its lease is set to the deadline. A lease thus expires
 * on time even if no batch ever completes. */
#ifndef PAWL_CORE_RENEW_H
#define PAWL_CORE_RENEW_H
#include "core/context.h"

/* Renews, revokes or expires a limited number of the leases that are due. */
void renew_run(pawl_client *client);
int64_t renew_next_ns(const pawl_client *client);

/* Ends a lease. Its held locks are lost, and its pending locks restart with a new lease. */
void renew_end_lease(pawl_client *client, struct lease *lease, enum pawl_lost_reason reason,
                     const char *cause);

/* Ends a shared lease without holders, and deletes it from the service if possible. */
void renew_revoke(pawl_client *client, struct lease *lease);
void renew_wake_members(struct lease *lease);

/* Watches a held lock if the backend can. This follows a renewal or an extension, so that most
 * short-lived locks avoid the cost. */
void renew_watch_for_deletion(pawl_lock *lock);
#endif
