/* Finds a free slot of a semaphore. The slots are the locks NAME, NAME#2, ... NAME#N, so there is
 * no counter that a crash could leak. Safety depends on nothing else in this module.
 *
 * A scan is one read-only request that shows which slots are held. A client's callers for one
 * semaphore form a line and share their scans. Each caller in the line is assigned a different free
 * slot, and all of them then try their slots at once.
 *
 * Clients collide if they try the same slot, and the loser needs a new scan. Under load, a scan
 * shows only the few slots that are changing hands, so two rules keep the clients apart. A client
 * prefers the slot that it had last, which differs from those of the others, and otherwise chooses
 * at random. And a waiter that has lost tries only slots that it has never seen held. In a burst,
 * those are all the free slots. If callers outnumber the slots, they soon run out, and the waiter
 * queues instead of chasing each slot that is released.
 *
 * If the slots run out, the first caller of the line queues for the turnstile lock NAME#0. Its
 * holder scans often, and the other lines scan about once per second. While the turnstile is held,
 * the lowest free slot is reserved for its holder, and anyone may take the other free slots. So a
 * slot that becomes free on its own goes to the first waiter, the queue advances, and free slots do
 * not have to wait for the turnstile. For example, with four slots:
 *
 *     all are held      A takes the turnstile and scans often; B queues for the turnstile
 *     3 is released     a newcomer C finds only the reserved slot, and queues behind B
 *                       A takes slot 3 and releases the turnstile to B
 *     1, 4 are released a newcomer D leaves slot 1 to B, and takes slot 4
 *
 * The holder of the turnstile may be paused or dead, or may use a lower N. The turnstile therefore
 * has a short ttl, and a reservation lapses. Each line counts 1.5 s from its last scan that found
 * the slot held. A newcomer has no such scan and counts from its arrival, so a line that was
 * already waiting is always earlier. The random pauses between scans decide among those lines. */
#ifndef PAWL_CORE_SLOTS_H
#define PAWL_CORE_SLOTS_H
#include "core/group.h"

/* Takes the next step of a pending semaphore. Returns whether its part has been granted. */
bool slots_step(pawl_lock *lock);

/* Removes a group from its line, if it is in one. */
void slots_leave_line(pawl_lock *lock);

/* Frees the lines that a forked child has inherited. */
void slots_free_lines(pawl_client *client);
#endif
