/* Gives other clients a turn behind a transaction pooler.
 *
 * There, waiters poll and leave no trace on the server. A client that releases a lock and asks
 * again at once would always win, and could not know that anybody is waiting. It therefore leaves a
 * name free for one polling interval after a hold in which its clock has passed a whole second.
 * That happens once per second if the holds are short, and otherwise after each one. */
#ifndef PAWL_CORE_YIELD_H
#define PAWL_CORE_YIELD_H
#include "core/lock.h"

#define YIELD_MS 150 /* longer than the polling interval with its jitter */

static inline struct yield *yield_of(const pawl_lock *lock) {
    return &lock->client->yields[lock->local.entry.hash % N_YIELDS];
}

/* Call this when a release has been confirmed, before the lock leaves its local queue. */
static inline void yield_after_release(const pawl_lock *lock) {
    if (!lock->client->service.caps.session_expires || !lock->was_held) return;

    int64_t now = clock_now_ns();
    int64_t until_ns = clock_after_ms(now, YIELD_MS) + 2 * lock->client->pool.rtt.smoothed_ns;
    if (now / NS_PER_S != lock->stats.granted_ns / NS_PER_S)
        *yield_of(lock) = (struct yield){lock->local.entry.hash, until_ns};
}

/* Returns when a lock in the local queue may send its first request. */
static inline int64_t yield_ends_ns(const pawl_lock *lock) {
    return yield_of(lock)->name_hash == lock->local.entry.hash ? yield_of(lock)->until_ns : 0;
}
#endif
