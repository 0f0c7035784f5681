/* Initializes new instances and recovers instances that lost their data. A recovery runs on its
 * connection alongside the calls, and never blocks.
 *
 * Tokens rise because any two quorums share an instance that remembers the earlier token. An
 * instance that was restarted, emptied or promoted may not remember, so check_voter.lua stops it
 * from voting. What happens next depends on the other instances:
 *
 * - All are reachable and empty. This is a first start, and tokens start from the wall clock.
 * - A quorum still has its data. Any client recovers the rest, as described below.
 * - No quorum has its data. An operator must supply a token floor with `pawl init --floor`, and
 *   guarantees that no lock is held, so the instances vote immediately. See tokens.c.
 *
 * Copying the highest token from a quorum is not enough, because an attempt may be in flight.
 * Suppose that A votes for token T and then loses its data. It is restored from B and C, which have
 * not seen T. The delayed request then reaches B and completes a quorum for T, although A and C can
 * form a quorum that knows nothing of T. To prevent that, an acquire names an epoch, and instances
 * in another epoch refuse it. A recovery of A starts a new epoch:
 *
 *     STEP_PREPARE      A stores a marker, which a second data loss would invalidate
 *     STEP_BUMP_EPOCH   B enters the new epoch and returns its floor and a voting delay
 *     STEP_BUMP_EPOCH   C does the same, which makes a quorum
 *     STEP_RESTORE      if A still has the marker, it enters the epoch above both floors
 *
 * If the delayed request reaches B before the new epoch, B's floor covers T. Otherwise B refuses
 * it. A has also forgotten which locks it granted, so it votes only after a delay. By then, each of
 * those locks has expired or was renewed by a quorum without A.
 *
 * Each instance remembers the longest recent TTL up to SHORT_TTL_MAX_MS, and the delay is at least
 * that long. Such leases can therefore be renewed in any epoch. A longer lease must not cause long
 * delays after it has ended. Instances record its end in a sorted set until it is released, and
 * the delay lasts until the latest end. Its renewals name an epoch, so the quorum knows that end.
 *
 * Clients do not coordinate their recoveries, and may die at any step. The next recovery continues
 * from the state that it finds. models/reseed.pml checks the protocol. */
#ifndef PAWL_BACKENDS_REDLOCK_RECOVERY_H
#define PAWL_BACKENDS_REDLOCK_RECOVERY_H
#include "backends/redlock/redlock.h"

/* A summary of the last known state of the connected instances. */
struct survey {
    node_set intact;
    node_set outdated; /* these instances are intact, but in an older epoch */
    node_set need_recovery;
    node_set restarted; /* these instances need recovery but are not empty */
    bool all_empty;
    bool epoch_conflict;   /* interrupted recoveries left two epochs with the same number */
    uint64_t epoch_number; /* the highest number found */
};

struct survey recovery_survey(const struct backend_conn *conn, node_set nodes);

/* Returns the newest known epoch. The string changes when the next reply is processed. */
const char *recovery_current_epoch(const struct backend_conn *conn);

/* Returns one more than the highest epoch number that a quorum has reached. `intact` must contain
 * a quorum. No instance is then two epochs ahead, so a recovery never restores an instance with a
 * lower number than it had. Otherwise a vote that it forgot could count in a later epoch. */
uint64_t recovery_next_epoch_number(const struct backend_conn *conn, node_set intact);

/* Returns true if a recovery would let instances vote without a delay. */
bool recovery_may_help(const struct backend_conn *conn);

/* Starts a first start or a recovery if one is needed. With `urgent`, ignores the pause after the
 * previous one. Returns true if the caller should wait for the end. */
bool recovery_start(struct backend_conn *conn, bool urgent);

/* Runs the `end` handler when the recovery ends, or after half of the time until the deadline. */
void recovery_await(struct fanout *fanout, struct deadline deadline,
                    const struct fanout_handlers *handlers);

/* Starts a recovery if one is needed and a quorum is intact. */
void recovery_start_in_background(struct backend_conn *conn);
#endif
