/* Lock operations.
 *
 * Every holder and waiter has one key under the lock's prefix, attached to its client's lease. The
 * key with the lowest create revision holds the lock. With a single key per lock, every release
 * would wake all waiters, and the fastest would win. Here each waiter watches only its predecessor,
 * the newest older key that blocks it. A predecessor can also disappear because it gave up, so a
 * wakeup is not a grant. The waiter reads the queue again in a transaction.
 *
 * Only writers' keys block a reader. It holds the lock if none of them is older than its own key,
 * so it cannot overtake a waiting writer. Readers' keys start with READER_MARK and sort after all
 * writers' keys, so one range read finds the blockers of either kind of request. For example:
 *
 *     key         created at   state
 *     job/~a1-1   10           a reader; holds the lock
 *     job/b2-1    12           a writer; watches the key from revision 10
 *     job/~c3-1   15           a reader; watches the key from revision 12
 *
 * A key's name is the lease ID and a key slot, a small number that the core assigns. A new name for
 * each request would be simpler, but deleted keys stay in etcd's index until the next compaction
 * and slow down every range read. Because names are reused, a key is identified by its name and its
 * create revision. A request without a slot uses its owner ID instead.
 *
 * The token is the key's create revision plus a base (token.h). Every transaction that can grant
 * the lock also reads the base. */
#ifndef PAWL_BACKENDS_ETCD_LOCK_H
#define PAWL_BACKENDS_ETCD_LOCK_H
#include "backend.h"

extern const struct lock_ops etcd_lock_ops;
#endif
