/* store.h: the service behind "mem:": names, their holders, and a queue of waiters in order.
 *
 * The one thing to know: nothing runs here by itself. Each question first settles its name: holders
 * whose time is over go, and the waiters who could be granted now (one exclusive, or all shared
 * ones at the head) get a turn: they are woken and have STORE_CLAIM_MS to ask again. Who does not
 * come loses the turn and his place. Nobody passes a waiter who has a turn.
 *
 * Not locked: the caller holds one mutex round every call. Times are nanoseconds of the service's
 * clock. */
#ifndef PAWL_BACKENDS_MEM_STORE_H
#define PAWL_BACKENDS_MEM_STORE_H
#include "backend.h"
#include "base/list.h"
#include "base/token.h"

#define STORE_CLAIM_MS 500

struct entry; /* a holder or a waiter */
struct named; /* a name that somebody holds or waits for */

typedef LIST_OF(named) named_list;

#define STORE_BUCKETS 1024
struct store {
    LIST_LINK(store) link;
    char *name;
    struct token_state tokens;
    named_list buckets[STORE_BUCKETS];
};

/* Tells the listener of a waiter that `owner` should ask again. */
typedef void store_wake(void *listener, const unsigned char owner[16]);

/* NULL: out of memory. */
struct store *store_new(const char *name, int64_t wall_us);

/* As backend.h says of take. listener NULL: the waiter cannot be woken and is asked to look often.
 */
enum op_result store_acquire(struct store *, const struct lock_request *, bool queue,
                             void *listener, store_wake *, int64_t now_ns, struct lock_grant *ret,
                             struct lock_busy_info *ret_busy, pawl_error *);
/* Whether there was anything. */
bool store_cancel(struct store *, const struct lock_request *, store_wake *, int64_t now_ns);
bool store_release(struct store *, const struct lock_grant *, store_wake *, int64_t now_ns);
/* The holder's time left after it, in ms; negative: not held by this grant. ttl_ms 0 changes
 * nothing. */
int64_t store_renew(struct store *, const struct lock_grant *, int64_t ttl_ms, store_wake *,
                    int64_t now_ns);
/* As backend.h says of evict. */
enum op_result store_break(struct store *, const struct lock_request *, bool immediate,
                           store_wake *, int64_t now_ns, struct break_result *ret, pawl_error *);
/* Waiters of this listener are no longer woken. */
void store_remove_listener(struct store *, const void *listener);
/* Copies of the records of a name, or of all; free each with store_free_records. NULL with *ret_n
 * 0: none, -1: no memory. */
struct lock_record *store_records(struct store *, const char *name, store_wake *, int64_t now_ns,
                                  int *ret_n);
void store_free_records(struct lock_record *, int n);
#endif
