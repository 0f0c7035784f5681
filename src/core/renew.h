/* Renews leases in batches, and applies the results to their locks.
 *
 * Any number of batches can be in flight. An overdue batch is repeated on another connection, but
 * stays in flight, and whichever reply arrives before the deadline counts. */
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
