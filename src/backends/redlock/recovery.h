/* Initializes new instances and recovers instances that lost their data. A recovery runs on its
 * connection alongside the calls, and never blocks. */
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
