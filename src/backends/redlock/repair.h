/* Extends held locks to the instances that lack them.
 *
 * An instance lacks a lock if it was busy, unreachable or restarted. A renewal never creates a
 * lock, so without repairs a long-held lock would lose its instances one by one. The holder cannot
 * simply copy the lock there with its token. The copy could arrive after the lock has expired and
 * another client has held it, and would then confirm a stale holder. A repair has two steps
 * instead:
 *
 * 1. repair.lua stores the lock there with a new proposal, like a late copy of acquire.lua. The
 *    proposal is usually above the grant's ceiling, so the instance does not confirm the lock yet.
 * 2. commit.lua raises the counters to that proposal on a quorum that confirms the lock under the
 *    old ceiling, all in one epoch. No other attempt can then receive a token up to the proposal,
 *    so it becomes the new ceiling.
 *
 * For example, A and B granted token 8, while C gave proposal 9 to a competitor that then rolled
 * back. The repair stores the lock on C with proposal 10. A and B raise their counters to 10, which
 * proves that nobody was granted 9 or 10. Renewals now send the ceiling 10, and C confirms them.
 *
 * The holder's token does not change, and no lease is extended. See REPAIR in models/reseed.pml. */
#ifndef PAWL_BACKENDS_REDLOCK_REPAIR_H
#define PAWL_BACKENDS_REDLOCK_REPAIR_H
#include "backends/redlock/grant.h"

/* Repairs up to RENEW_BATCH grants in the background. If that fails, the next renewal notices. */
void redlock_repair(struct backend_conn *conn, struct redlock_grant *const grants[], int n,
                    node_set targets);
#endif
