/* The in-memory lock table, with holders and a FIFO queue for each name.
 *
 * There is no timer. Each operation first removes the expired holders of its lock. It then gives a
 * turn to the waiters at the head of the queue that could be granted the lock. They are woken, and
 * must retry within STORE_TURN_MS or leave the queue. No request overtakes a waiter that has a
 * turn.
 *
 * The caller must serialize all calls. Times come from mem_clock. */
#ifndef PAWL_BACKENDS_MEM_STORE_H
#define PAWL_BACKENDS_MEM_STORE_H
#include "backend.h"
#include "base/list.h"
#include "base/map.h"
#include "base/token.h"

#define STORE_TURN_MS 500

struct store_entry; /* a holder or a waiter */
struct store_lock;  /* a lock with at least one holder or waiter */

typedef LIST_OF(store_lock) store_lock_list;

/* The record of once per period. */
struct store_period {
    struct map_node node;
    int64_t token;
    char text[PERIOD_TEXT_SIZE];
    char name[];
};

#define STORE_BUCKETS 1024
struct store {
    LIST_LINK(store) link;
    char *name;
    bool is_down; /* a simulated outage */
    struct token_state tokens;
    struct map periods;
    store_lock_list buckets[STORE_BUCKETS];
};

/* Notifies a listener that the waiter `owner` should retry. */
typedef void store_wake(void *listener, const unsigned char owner[16]);

/* Returns NULL if memory is exhausted. */
struct store *store_new(const char *name, int64_t wall_us);
void store_free(struct store *);

/* Implements lock_ops.acquire. A waiter without a listener has to poll. */
enum op_result store_acquire(struct store *, const struct lock_request *, bool queue,
                             void *listener, store_wake *, int64_t now_ns, struct lock_grant *ret,
                             struct lock_busy_info *ret_busy, pawl_error *);

/* Implements lock_ops.transfer. */
enum op_result store_transfer(struct store *, const struct lock_request *,
                              const struct lock_grant *replaced, store_wake *, int64_t now_ns,
                              struct lock_grant *ret, pawl_error *);

/* These return whether an entry was removed. */
bool store_cancel(struct store *, const struct lock_request *, store_wake *, int64_t now_ns);
bool store_release(struct store *, const struct lock_grant *, store_wake *, int64_t now_ns);

/* Returns the grant's remaining time in milliseconds, or -1 if it is gone. A ttl of 0 only reads
 * it. */
int64_t store_renew(struct store *, const struct lock_grant *, int64_t ttl_ms, bool may_shorten,
                    store_wake *, int64_t now_ns);

/* Implements lock_ops.scan. */
void store_scan(struct store *, struct slot_scan *, store_wake *, int64_t now_ns);

/* Implements admin_ops.break_lock. */
enum op_result store_break(struct store *, const struct lock_request *, bool immediate,
                           store_wake *, int64_t now_ns, struct break_result *ret, pawl_error *);

/* Removes the holders of a lock and of its slots. Returns whether there were any. */
bool store_revoke(struct store *, const char *name, store_wake *, int64_t now_ns);

/* Starts or ends an outage. All waiters retry, as when a server closes or accepts a connection. */
void store_set_down(struct store *, bool is_down, store_wake *);

/* Finds a record, or creates an empty one. Returns NULL if memory is exhausted. */
struct store_period *store_find_period(struct store *, const char *name);

/* Stops notifications to `listener`. */
void store_remove_listener(struct store *, const void *listener);

/* Returns the records of one lock, or of all locks if `name` is NULL. Free them with
 * store_free_records. Sets *ret_n to their number, or to -1 if memory is exhausted. */
struct lock_record *store_records(struct store *, const char *name, store_wake *, int64_t now_ns,
                                  int *ret_n);
void store_free_records(struct lock_record *, int n);
#endif
