/* Acquires a lock and agrees on its token with a quorum.
 *
 * Each instance has its own counter, and the counters drift apart when instances miss requests.
 * Taking the highest counter of a quorum is not enough. Only one instance may know that value, and
 * the next quorum may not include it. A token is therefore valid only when a whole quorum has
 * stored it. An attempt has up to three steps:
 *
 * 1. Run acquire.lua on all instances. Each one that grants the lock proposes the token max(counter
 *    + 1, hint). If a quorum proposes the same token, the attempt succeeds. The hint is above every
 *    token that the client knows of, so this is the usual case.
 * 2. Otherwise, if a quorum granted the lock, send the highest proposal to commit.lua. The attempt
 *    succeeds if a quorum has proposed or committed that token.
 * 3. If the attempt fails, release the lock wherever it may have been granted.
 *
 * For example, with three instances and a hint below their counters:
 *
 *                    A    B    C
 *     counter        7    4    4
 *     acquire.lua    8    5    -     C does not reply, and no quorum agrees
 *     commit.lua     8    8    -     the client holds the lock with token 8
 *
 * Without the commit, B and C could give the next holder token 6. With it, B proposes 9.
 *
 * Safety does not depend on which proposals arrive in time. However, all votes must come from one
 * epoch (recovery.h), so a failed attempt that discovers a newer epoch is repeated in that epoch.
 * After a success, the remaining replies show which instances need a repair (repair.h). */
#ifndef PAWL_BACKENDS_REDLOCK_ACQUIRE_H
#define PAWL_BACKENDS_REDLOCK_ACQUIRE_H
#include "backends/redlock/redlock.h"

call_submit_fn redlock_acquire;
#endif
