#include "backends/mem/store.h"
#include "base/holder_info.h"
#include "base/list.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define POLL_INTERVAL_MS 100
#define RETRY_STAGGER_MS 50
#define MAX_RETRY_POSITION 10

struct store_entry {
    LIST_LINK(store_entry) link;
    unsigned char owner[16];
    char holder_info[HOLDER_INFO_SIZE];
    bool shared;
    uint64_t token; /* holders only */
    /* When a holder's lease or a waiter's turn ends. 0 for a waiter without a turn. */
    int64_t expires_ns;
    int64_t since_us; /* Unix time, for listings */
    void *listener;   /* waiters only */
};

typedef LIST_OF(store_entry) entry_list;

struct store_lock {
    LIST_LINK(store_lock) link;
    entry_list holders;
    entry_list waiters; /* oldest first */
    size_t length;
    char name[];
};

struct store *store_new(const char *name, int64_t wall_us) {
    struct store *store = calloc(1, sizeof *store);
    if (!store) return NULL;
    store->name = strdup(name);
    if (!store->name) {
        free(store);
        return NULL;
    }
    token_reseed(&store->tokens, wall_us);
    return store;
}

void store_free(struct store *store) {
    for (size_t i = 0; i < STORE_BUCKETS; i++) {
        list_for_each_safe (lock, &store->buckets[i], link) {
            list_for_each_safe (holder, &lock->holders, link)
                free(holder);
            list_for_each_safe (waiter, &lock->waiters, link)
                free(waiter);
            free(lock);
        }
    }

    for (struct map_node *node = map_iterate(&store->periods, NULL), *next; node; node = next) {
        struct store_period *period = container_of(node, struct store_period, node);
        next = map_iterate(&store->periods, node);
        free(period);
    }
    map_free(&store->periods);
    free(store->name);
    free(store);
}

struct store_period *store_find_period(struct store *store, const char *name) {
    uint64_t hash = map_hash(name, strlen(name));
    struct store_period *period;
    for (struct map_node *node = map_find(&store->periods, hash); node; node = map_next(node)) {
        period = container_of(node, struct store_period, node);
        if (strcmp(period->name, name) == 0) return period;
    }

    if (!map_reserve(&store->periods)) return NULL;
    if (!(period = calloc(1, sizeof *period + strlen(name) + 1))) return NULL;
    strcpy(period->name, name);
    map_add(&store->periods, &period->node, hash);
    return period;
}

/* --- names --- */

static store_lock_list *bucket(struct store *store, const char *name, size_t length) {
    return &store->buckets[map_hash(name, length) % STORE_BUCKETS];
}

static struct store_lock *find_lock(struct store *store, const char *name, size_t length) {
    list_for_each (lock, bucket(store, name, length), link)
        if (lock->length == length && memcmp(lock->name, name, length) == 0) return lock;
    return NULL;
}

static struct store_lock *find_or_add(struct store *store, const char *name, size_t length) {
    struct store_lock *lock = find_lock(store, name, length);
    store_lock_list *head = bucket(store, name, length);
    if (lock) return lock;
    lock = calloc(1, sizeof *lock + length + 1);
    if (!lock) return NULL;
    lock->length = length;
    memcpy(lock->name, name, length);
    list_prepend(head, lock, link);
    return lock;
}

static void drop_if_unused(struct store *store, struct store_lock *lock) {
    if (!lock || !list_is_empty(&lock->holders) || !list_is_empty(&lock->waiters)) return;
    list_remove(bucket(store, lock->name, lock->length), lock, link);
    free(lock);
}

/* --- entries --- */

static struct store_entry *find_by_owner(const entry_list *list, const unsigned char owner[16]) {
    list_for_each (entry, list, link)
        if (memcmp(entry->owner, owner, 16) == 0) return entry;
    return NULL;
}

static void remove_entry(entry_list *list, struct store_entry *entry) {
    list_remove(list, entry, link);
    free(entry);
}

static void expire_holders(struct store_lock *lock, int64_t now) {
    list_for_each_safe (holder, &lock->holders, link)
        if (holder->expires_ns <= now) remove_entry(&lock->holders, holder);
}

/* Nobody releases an unused ticket or a delayed release, and its name may never be requested again.
 * Such entries would accumulate, so each acquire removes the expired ones of its whole bucket. */
static void drop_expired(struct store *store, store_lock_list *locks, int64_t now) {
    list_for_each_safe (lock, locks, link) {
        expire_holders(lock, now);
        drop_if_unused(store, lock);
    }
}

/* Returns the holder with the grant's owner ID and token, or NULL. */
static struct store_entry *find_by_grant(struct store_lock *lock, const struct lock_grant *grant) {
    if (!lock) return NULL;
    struct store_entry *entry = find_by_owner(&lock->holders, grant->request->owner);
    return entry && entry->token == grant->token ? entry : NULL;
}

/* Returns whether a request is compatible with the holders and with any waiters ahead of it. */
static bool is_compatible(const struct store_lock *lock, bool ahead, bool ahead_shared,
                          bool shared) {
    const struct store_entry *holder = list_first(&lock->holders);
    if (holder && !(shared && holder->shared)) return false;
    return !ahead || (shared && ahead_shared);
}

/* Expires holders and assigns turns, as store.h describes. The turn of `requester` does not expire.
 * Returns whether a new request in the given mode could be granted. */
static bool advance_queue(struct store_lock *lock, const unsigned char *requester, bool shared,
                          store_wake *wake, int64_t now) {
    expire_holders(lock, now);
    bool ahead = false;
    bool ahead_shared = false;

    list_for_each_safe (waiter, &lock->waiters, link) {
        if (!is_compatible(lock, ahead, ahead_shared, waiter->shared)) return false;
        if (waiter->expires_ns && waiter->expires_ns <= now &&
            !(requester && memcmp(requester, waiter->owner, 16) == 0)) {
            remove_entry(&lock->waiters, waiter);
            continue;
        }
        if (!waiter->expires_ns) {
            waiter->expires_ns = now + STORE_TURN_MS * NS_PER_MS;
            if (waiter->listener) wake(waiter->listener, waiter->owner);
        }
        ahead = true;
        ahead_shared = waiter->shared;
    }
    return is_compatible(lock, ahead, ahead_shared, shared);
}

static int64_t ceil_ms(int64_t ns) {
    return ns <= 0 ? 1 : (ns + NS_PER_MS - 1) / NS_PER_MS;
}

/* Returns when a waiter should retry without a notification. The first blocked waiter retries when
 * the lease or turn ahead of it ends. Later waiters poll, in case those ahead have died. Their
 * interval grows with their position. */
static int64_t retry_delay_ms(const struct store_lock *lock, const struct store_entry *waiter,
                              int64_t now) {
    int64_t turn_end_ns = 0;
    int64_t lease_end_ns = now;
    int blocked_ahead = 0;

    list_for_each (entry, &lock->holders, link)
        if (entry->expires_ns > lease_end_ns) lease_end_ns = entry->expires_ns;
    list_for_each (entry, &lock->waiters, link) {
        if (entry == waiter) break;
        if (!entry->expires_ns)
            blocked_ahead++;
        else if (!turn_end_ns || entry->expires_ns < turn_end_ns)
            turn_end_ns = entry->expires_ns;
    }

    int64_t delay_ms = ceil_ms((turn_end_ns ? turn_end_ns : lease_end_ns) - now);
    if (blocked_ahead > MAX_RETRY_POSITION) blocked_ahead = MAX_RETRY_POSITION;
    if (blocked_ahead && delay_ms > STORE_TURN_MS * blocked_ahead)
        delay_ms = STORE_TURN_MS * blocked_ahead;
    delay_ms += RETRY_STAGGER_MS * blocked_ahead;
    if (waiter && !waiter->listener && delay_ms > POLL_INTERVAL_MS) delay_ms = POLL_INTERVAL_MS;
    return delay_ms;
}

static struct store_entry *new_entry(const struct lock_request *request, int64_t wall_us) {
    struct store_entry *entry = calloc(1, sizeof *entry);
    if (!entry) return NULL;
    memcpy(entry->owner, request->owner, 16);
    snprintf(entry->holder_info, sizeof entry->holder_info, "%s",
             request->holder_info ? request->holder_info : "");
    entry->shared = request->shared;
    entry->since_us = wall_us;
    return entry;
}

/* Moves the waiter's entry, or a new one, to the holders. */
static enum op_result grant_lock(struct store *store, struct store_lock *lock,
                                 const struct lock_request *request, int64_t now,
                                 struct lock_grant *ret, pawl_error *error) {
    int64_t wall_us = clock_wall_us();
    struct store_entry *waiter = find_by_owner(&lock->waiters, request->owner);
    struct store_entry *entry = waiter;
    if (!entry && !(entry = new_entry(request, wall_us))) {
        error_set(error, PAWL_EINTERNAL, "mem", "out of memory");
        return OP_FAILED;
    }

    uint64_t token = token_grant(&store->tokens, wall_us);
    if (!token) {
        if (!waiter) free(entry);
        error_set(error, PAWL_EUNSAFE, "mem",
                  "cannot issue a token: the counter has reached its maximum");
        return OP_FAILED;
    }

    if (waiter) list_remove(&lock->waiters, entry, link);
    list_append(&lock->holders, entry, link);
    entry->token = token;
    entry->expires_ns = now + request->ttl_ms * NS_PER_MS;
    entry->since_us = wall_us;
    entry->listener = NULL;
    ret->token = token;
    ret->remaining_ms = request->ttl_ms;
    return OP_OK;
}

static enum op_result reject_busy(struct store_lock *lock, const struct lock_request *request,
                                  bool queue, void *listener, int64_t now,
                                  struct lock_busy_info *ret, pawl_error *error) {
    struct store_entry *waiter = find_by_owner(&lock->waiters, request->owner);
    if (!waiter && queue) {
        waiter = new_entry(request, clock_wall_us());
        if (!waiter) {
            error_set(error, PAWL_EINTERNAL, "mem", "out of memory");
            return OP_FAILED;
        }
        list_append(&lock->waiters, waiter, link);
    }

    if (waiter) waiter->listener = listener;
    *ret = (struct lock_busy_info){.wake_fd = -1,
                                   .queued = waiter != NULL,
                                   .retry_after_ms = retry_delay_ms(lock, waiter, now)};
    const struct store_entry *holder = list_first(&lock->holders);
    if (!holder) holder = list_first(&lock->waiters);
    snprintf(ret->holder, sizeof ret->holder, "%s",
             holder && holder != waiter ? holder->holder_info : "");
    return OP_REJECTED;
}

/* Returns whether an earlier request has been granted. */
static bool repeat_grant(const struct store_lock *lock, const struct lock_request *request,
                         int64_t now, struct lock_grant *ret) {
    const struct store_entry *holder = find_by_owner(&lock->holders, request->owner);
    if (!holder) return false;

    ret->token = holder->token;
    ret->remaining_ms = (holder->expires_ns - now) / NS_PER_MS;
    return true;
}

static enum op_result try_acquire(struct store *store, struct store_lock *lock,
                                  const struct lock_request *request, bool queue, void *listener,
                                  store_wake *wake, int64_t now, struct lock_grant *ret,
                                  struct lock_busy_info *ret_busy, pawl_error *error) {
    bool available = advance_queue(lock, request->owner, request->shared, wake, now);
    if (repeat_grant(lock, request, now, ret)) return OP_OK;

    const struct store_entry *waiting = find_by_owner(&lock->waiters, request->owner);
    if (waiting ? waiting->expires_ns != 0 : available)
        return grant_lock(store, lock, request, now, ret, error);
    return reject_busy(lock, request, queue, listener, now, ret_busy, error);
}

enum op_result store_acquire(struct store *store, const struct lock_request *request, bool queue,
                             void *listener, store_wake *wake, int64_t now_ns,
                             struct lock_grant *ret, struct lock_busy_info *ret_busy,
                             pawl_error *error) {
    drop_expired(store, bucket(store, request->name, request->name_len), now_ns);
    struct store_lock *lock = find_or_add(store, request->name, request->name_len);
    if (!lock) {
        error_set(error, PAWL_EINTERNAL, "mem", "out of memory");
        return OP_FAILED;
    }
    enum op_result result =
        try_acquire(store, lock, request, queue, listener, wake, now_ns, ret, ret_busy, error);
    drop_if_unused(store, lock);
    return result;
}

/* Call this when the lock's expiry has changed. The first waiter retries, and learns the new time
 * from the reply. */
static void wake_first_waiter(const struct store_lock *lock, store_wake *wake) {
    const struct store_entry *waiter = list_first(&lock->waiters);
    if (waiter && waiter->listener) wake(waiter->listener, waiter->owner);
}

enum op_result store_transfer(struct store *store, const struct lock_request *request,
                              const struct lock_grant *replaced, store_wake *wake, int64_t now_ns,
                              struct lock_grant *ret, pawl_error *error) {
    struct store_lock *lock = find_lock(store, request->name, request->name_len);
    if (!lock) return OP_REJECTED;
    advance_queue(lock, NULL, false, wake, now_ns);
    if (repeat_grant(lock, request, now_ns, ret)) return OP_OK;

    struct store_entry *holder = find_by_owner(&lock->holders, replaced->request->owner);
    enum op_result result =
        holder ? grant_lock(store, lock, request, now_ns, ret, error) : OP_REJECTED;
    if (result == OP_OK) {
        remove_entry(&lock->holders, holder);
        wake_first_waiter(lock, wake);
    }
    drop_if_unused(store, lock);
    return result;
}

bool store_cancel(struct store *store, const struct lock_request *request, store_wake *wake,
                  int64_t now_ns) {
    struct store_lock *lock = find_lock(store, request->name, request->name_len);
    if (!lock) return false;
    advance_queue(lock, request->owner, false, wake, now_ns);
    struct store_entry *held = find_by_owner(&lock->holders, request->owner);
    struct store_entry *waiting = find_by_owner(&lock->waiters, request->owner);
    bool found = held || waiting;
    if (held) remove_entry(&lock->holders, held);
    if (waiting) remove_entry(&lock->waiters, waiting);
    advance_queue(lock, NULL, false, wake, now_ns);
    drop_if_unused(store, lock);
    return found;
}

bool store_release(struct store *store, const struct lock_grant *grant, store_wake *wake,
                   int64_t now_ns) {
    struct store_lock *lock = find_lock(store, grant->request->name, grant->request->name_len);
    if (!lock) return false;
    advance_queue(lock, NULL, false, wake, now_ns);
    struct store_entry *held = find_by_grant(lock, grant);
    if (held) {
        remove_entry(&lock->holders, held);
        advance_queue(lock, NULL, false, wake, now_ns);
    }

    drop_if_unused(store, lock);
    return held != NULL;
}

void store_scan(struct store *store, struct slot_scan *scan, store_wake *wake, int64_t now_ns) {
    for (int slot = 0; slot <= scan->n_slots; slot++) {
        char name[SLOT_NAME_SIZE];
        struct store_lock *lock =
            find_lock(store, name, slot_name(scan->name, slot, name, sizeof name));
        if (!lock) continue;

        advance_queue(lock, NULL, false, wake, now_ns);
        if (!list_is_empty(&lock->holders) || !list_is_empty(&lock->waiters))
            slot_set_add(&scan->held, slot);
        drop_if_unused(store, lock);
    }
}

int64_t store_renew(struct store *store, const struct lock_grant *grant, int64_t ttl_ms,
                    bool may_shorten, store_wake *wake, int64_t now_ns) {
    struct store_lock *lock = find_lock(store, grant->request->name, grant->request->name_len);
    if (!lock) return -1;
    advance_queue(lock, NULL, false, wake, now_ns);
    int64_t remaining_ms = -1;
    struct store_entry *held = find_by_grant(lock, grant);
    if (held) {
        int64_t expires_ns = now_ns + ttl_ms * NS_PER_MS;
        if (may_shorten || expires_ns > held->expires_ns) held->expires_ns = expires_ns;
        remaining_ms = (held->expires_ns - now_ns) / NS_PER_MS;
    }

    if (held && may_shorten) wake_first_waiter(lock, wake);
    drop_if_unused(store, lock);
    return remaining_ms;
}

/* Removes all holders. Unless `immediate` is set, a placeholder grant keeps the lock busy until the
 * longest of their leases would have expired. */
enum op_result store_break(struct store *store, const struct lock_request *request, bool immediate,
                           store_wake *wake, int64_t now_ns, struct break_result *ret,
                           pawl_error *error) {
    struct store_lock *lock = find_lock(store, request->name, request->name_len);
    struct break_result revoked = {0};
    struct lock_grant unused;
    if (!lock) return OP_REJECTED;

    advance_queue(lock, NULL, false, wake, now_ns);
    struct store_entry *holder = list_first(&lock->holders);
    if (!holder) {
        drop_if_unused(store, lock);
        return OP_REJECTED;
    }

    snprintf(revoked.holder, sizeof revoked.holder, "%s", holder->holder_info);
    revoked.token = holder->token;
    list_for_each (entry, &lock->holders, link)
        if ((entry->expires_ns - now_ns) / NS_PER_MS > revoked.free_in_ms)
            revoked.free_in_ms = (entry->expires_ns - now_ns) / NS_PER_MS;
    if (immediate || holder_info_has_mark(holder->holder_info, HOLDER_INFO_DETACHED))
        revoked.free_in_ms = 0;
    if (revoked.free_in_ms > 0) {
        struct lock_request placeholder = *request;
        placeholder.ttl_ms = revoked.free_in_ms;
        /* Grant the placeholder first, so that a failure changes nothing. */
        if (grant_lock(store, lock, &placeholder, now_ns, &unused, error) != OP_OK)
            return OP_FAILED;
    }

    list_for_each_safe (entry, &lock->holders, link) {
        if (memcmp(entry->owner, request->owner, 16) == 0) break;
        remove_entry(&lock->holders, entry);
    }

    advance_queue(lock, NULL, false, wake, now_ns);
    drop_if_unused(store, lock);
    *ret = revoked;
    return OP_OK;
}

bool store_revoke(struct store *store, const char *name, store_wake *wake, int64_t now_ns) {
    bool found = false;
    for (size_t i = 0; i < STORE_BUCKETS; i++) {
        list_for_each_safe (lock, &store->buckets[i], link) {
            if (!slot_belongs_to(lock->name, name)) continue;

            list_for_each_safe (holder, &lock->holders, link) {
                found |= holder->expires_ns > now_ns;
                remove_entry(&lock->holders, holder);
            }
            advance_queue(lock, NULL, false, wake, now_ns);
            drop_if_unused(store, lock);
        }
    }
    return found;
}

void store_set_down(struct store *store, bool is_down, store_wake *wake) {
    store->is_down = is_down;
    for (size_t i = 0; i < STORE_BUCKETS; i++)
        list_for_each (lock, &store->buckets[i], link)
            list_for_each (waiter, &lock->waiters, link)
                if (waiter->listener) wake(waiter->listener, waiter->owner);
}

void store_remove_listener(struct store *store, const void *listener) {
    for (size_t i = 0; i < STORE_BUCKETS; i++)
        list_for_each (lock, &store->buckets[i], link)
            list_for_each (entry, &lock->waiters, link)
                if (entry->listener == listener) entry->listener = NULL;
}

/* --- records --- */

static bool add_record(struct lock_record **list, int *n, const struct store_lock *lock,
                       const struct store_entry *entry, int position, int64_t now) {
    struct lock_record *grown = realloc(*list, ((size_t)*n + 1) * sizeof *grown);
    if (!grown) return false;
    *list = grown;
    char *name = strndup(lock->name, lock->length);
    char *holder_info = strdup(entry->holder_info);
    if (!name || !holder_info) {
        free(name);
        free(holder_info);
        return false;
    }

    grown[(*n)++] = (struct lock_record){
        .name = name,
        .holder_info = holder_info,
        .token = entry->token,
        .since_ms = entry->since_us / 1000,
        .remaining_ms = position ? -1 : (entry->expires_ns - now) / NS_PER_MS,
        .shared = entry->shared,
        .position = position,
    };
    return true;
}

static bool add_lock_records(struct lock_record **list, int *n, const struct store_lock *lock,
                             int64_t now) {
    int position = 0;
    list_for_each (entry, &lock->holders, link)
        if (!add_record(list, n, lock, entry, 0, now)) return false;
    list_for_each (entry, &lock->waiters, link)
        if (!add_record(list, n, lock, entry, ++position, now)) return false;
    return true;
}

struct lock_record *store_records(struct store *store, const char *name, store_wake *wake,
                                  int64_t now_ns, int *ret_n) {
    struct lock_record *list = NULL;
    bool ok = true;
    int n = 0;
    size_t length = name ? strlen(name) : 0;

    for (size_t i = 0; i < STORE_BUCKETS; i++) {
        list_for_each_safe (lock, &store->buckets[i], link) {
            if (!ok) break;
            if (name && (lock->length != length || memcmp(lock->name, name, length) != 0)) continue;
            advance_queue(lock, NULL, false, wake, now_ns);
            ok = add_lock_records(&list, &n, lock, now_ns);
            drop_if_unused(store, lock);
        }
    }

    if (!ok) {
        store_free_records(list, n);
        list = NULL;
        n = -1;
    }

    *ret_n = n;
    return list;
}

void store_free_records(struct lock_record *list, int n) {
    for (int i = 0; i < n; i++) {
        free((char *)list[i].name);
        free((char *)list[i].holder_info);
    }
    free(list);
}
