#include "backends/mem/store.h"
#include "base/holder_info.h"
#include "base/list.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct entry {
    LIST_LINK(entry) link;
    unsigned char owner[16];
    char holder_info[HOLDER_INFO_SIZE];
    bool shared;
    uint64_t token; /* holder */
    /* holder: when it is over. Waiter with a turn: when the turn is over; 0: no turn yet */
    int64_t ends_ns;
    int64_t since_us; /* wall clock, for who */
    void *listener;   /* waiter */
};

typedef LIST_OF(entry) entry_list;

struct named {
    LIST_LINK(named) link;
    entry_list holders;
    entry_list waiters; /* in order */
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

/* --- names --- */

static named_list *bucket(struct store *store, const char *name, size_t length) {
    uint32_t hash = 2166136261u; /* FNV-1a */
    for (size_t i = 0; i < length; i++)
        hash = (hash ^ (unsigned char)name[i]) * 16777619u;
    return &store->buckets[hash % STORE_BUCKETS];
}

static struct named *find(struct store *store, const char *name, size_t length) {
    struct named *at = list_first(bucket(store, name, length));
    while (at && (at->length != length || memcmp(at->name, name, length) != 0))
        at = list_next(at, link);
    return at;
}

static struct named *find_or_add(struct store *store, const char *name, size_t length) {
    struct named *named = find(store, name, length);
    named_list *head = bucket(store, name, length);
    if (named) return named;
    named = calloc(1, sizeof *named + length + 1);
    if (!named) return NULL;
    named->length = length;
    memcpy(named->name, name, length);
    list_prepend(head, named, link);
    return named;
}

static void drop_if_unused(struct store *store, struct named *named) {
    if (!named || !list_is_empty(&named->holders) || !list_is_empty(&named->waiters)) return;
    list_remove(bucket(store, named->name, named->length), named, link);
    free(named);
}

/* --- entries --- */

static struct entry *by_owner(const entry_list *list, const unsigned char owner[16]) {
    list_for_each (entry, list, link)
        if (memcmp(entry->owner, owner, 16) == 0) return entry;
    return NULL;
}

static void cut(entry_list *list, struct entry *entry) {
    list_remove(list, entry, link);
    free(entry);
}

/* The holder that is exactly this grant, NULL if none. */
static struct entry *by_grant(struct named *named, const struct lock_grant *grant) {
    if (!named) return NULL;
    struct entry *at = by_owner(&named->holders, grant->request->owner);
    return at && at->token == grant->token ? at : NULL;
}

/* May it be granted beside the holders and the `ahead` waiters that have a turn, of which `shared`
 * tells the mode? */
static bool fits(const struct named *named, bool ahead, bool ahead_shared, bool shared) {
    const struct entry *holder = list_first(&named->holders);
    if (holder && !(shared && holder->shared)) return false;
    return !ahead || (shared && ahead_shared);
}

/* Rule at the head of store.h. The asker is here, so its turn is not over. Returns whether a
 * newcomer of that mode may be granted behind those who have a turn. */
static bool settle(struct named *named, const unsigned char *asker, bool shared, store_wake *wake,
                   int64_t now) {
    list_for_each_safe (holder, &named->holders, link)
        if (holder->ends_ns <= now) cut(&named->holders, holder);
    bool ahead = false, ahead_shared = false;
    list_for_each_safe (waiter, &named->waiters, link) {
        if (!fits(named, ahead, ahead_shared, waiter->shared)) return false;
        if (waiter->ends_ns && waiter->ends_ns <= now &&
            !(asker && memcmp(asker, waiter->owner, 16) == 0)) {
            cut(&named->waiters, waiter);
            continue;
        }
        if (!waiter->ends_ns) {
            waiter->ends_ns = now + STORE_CLAIM_MS * NS_PER_MS;
            if (waiter->listener) wake(waiter->listener, waiter->owner);
        }
        ahead = true;
        ahead_shared = waiter->shared;
    }
    return fits(named, ahead, ahead_shared, shared);
}

static int64_t ms_up(int64_t ns) {
    return ns <= 0 ? 1 : (ns + NS_PER_MS - 1) / NS_PER_MS;
}

/* When to look again. The first who is blocked: when the last holder's or the first turn's time is
 * over. Those behind him: sooner than that if it is far, because those before them may be dead or
 * gone; the later their place, the later.
 */
static int64_t look_again_ms(const struct named *named, const struct entry *me, int64_t now) {
    int64_t turn = 0, over = now;
    int behind = 0;
    list_for_each (at, &named->holders, link)
        if (at->ends_ns > over) over = at->ends_ns;
    list_for_each (at, &named->waiters, link) {
        if (at == me) break;
        if (!at->ends_ns)
            behind++;
        else if (!turn || at->ends_ns < turn)
            turn = at->ends_ns;
    }
    int64_t ms = ms_up((turn ? turn : over) - now);
    if (behind > 10) behind = 10;
    if (behind && ms > STORE_CLAIM_MS * behind) ms = STORE_CLAIM_MS * behind;
    ms += 50 * behind;
    if (me && !me->listener && ms > 100) ms = 100;
    return ms;
}

static struct entry *new_entry(const struct lock_request *request, int64_t wall_us) {
    struct entry *entry = calloc(1, sizeof *entry);
    if (!entry) return NULL;
    memcpy(entry->owner, request->owner, 16);
    snprintf(entry->holder_info, sizeof entry->holder_info, "%s",
             request->holder_info ? request->holder_info : "");
    entry->shared = request->shared;
    entry->since_us = wall_us;
    return entry;
}

/* Moves the waiter's entry, or a new one, to the holders. */
static enum op_result grant(struct store *store, struct named *named,
                            const struct lock_request *request, int64_t now, struct lock_grant *ret,
                            pawl_error *error) {
    int64_t wall_us = clock_wall_us();
    struct entry *waiter = by_owner(&named->waiters, request->owner), *entry = waiter;
    if (!entry && !(entry = new_entry(request, wall_us))) {
        error_set(error, PAWL_EINTERNAL, "mem", "out of memory");
        return OP_FAILED;
    }
    uint64_t token = token_grant(&store->tokens, wall_us);
    if (!token) {
        if (!waiter) free(entry);
        error_set(error, PAWL_EUNSAFE, "mem", "the numbers for tokens are used up");
        return OP_FAILED;
    }
    if (waiter) list_remove(&named->waiters, entry, link);
    list_append(&named->holders, entry, link);
    entry->token = token;
    entry->ends_ns = now + request->ttl_ms * NS_PER_MS;
    entry->since_us = wall_us;
    entry->listener = NULL;
    *ret = (struct lock_grant){.token = token, .remaining_ms = request->ttl_ms};
    return OP_OK;
}

static enum op_result busy(struct named *named, const struct lock_request *request, bool queue,
                           void *listener, int64_t now, struct lock_busy_info *ret,
                           pawl_error *error) {
    struct entry *waiter = by_owner(&named->waiters, request->owner);
    if (!waiter && queue) {
        waiter = new_entry(request, clock_wall_us());
        if (!waiter) {
            error_set(error, PAWL_EINTERNAL, "mem", "out of memory");
            return OP_FAILED;
        }
        list_append(&named->waiters, waiter, link);
    }
    if (waiter) waiter->listener = listener;
    *ret = (struct lock_busy_info){.wake_fd = -1,
                                   .queued = waiter != NULL,
                                   .retry_after_ms = look_again_ms(named, waiter, now)};
    const struct entry *holder = list_first(&named->holders);
    if (!holder) holder = list_first(&named->waiters);
    snprintf(ret->holder, sizeof ret->holder, "%s",
             holder && holder != waiter ? holder->holder_info : "");
    return OP_REJECTED;
}

static enum op_result take(struct store *store, struct named *named,
                           const struct lock_request *request, bool queue, void *listener,
                           store_wake *wake, int64_t now, struct lock_grant *ret,
                           struct lock_busy_info *ret_busy, pawl_error *error) {
    bool room = settle(named, request->owner, request->shared, wake, now);
    const struct entry *mine = by_owner(&named->holders, request->owner);
    if (mine) {
        *ret = (struct lock_grant){.token = mine->token,
                                   .remaining_ms = (mine->ends_ns - now) / NS_PER_MS};
        return OP_OK;
    }
    const struct entry *waiting = by_owner(&named->waiters, request->owner);
    if (waiting ? waiting->ends_ns != 0 : room)
        return grant(store, named, request, now, ret, error);
    return busy(named, request, queue, listener, now, ret_busy, error);
}

enum op_result store_acquire(struct store *store, const struct lock_request *request, bool queue,
                             void *listener, store_wake *wake, int64_t now_ns,
                             struct lock_grant *ret, struct lock_busy_info *ret_busy,
                             pawl_error *error) {
    struct named *named = find_or_add(store, request->name, request->name_len);
    if (!named) {
        error_set(error, PAWL_EINTERNAL, "mem", "out of memory");
        return OP_FAILED;
    }
    enum op_result result =
        take(store, named, request, queue, listener, wake, now_ns, ret, ret_busy, error);
    drop_if_unused(store, named);
    return result;
}

bool store_cancel(struct store *store, const struct lock_request *request, store_wake *wake,
                  int64_t now_ns) {
    struct named *named = find(store, request->name, request->name_len);
    if (!named) return false;
    settle(named, request->owner, false, wake, now_ns);
    struct entry *held = by_owner(&named->holders, request->owner);
    struct entry *waits = by_owner(&named->waiters, request->owner);
    bool was_there = held || waits;
    if (held) cut(&named->holders, held);
    if (waits) cut(&named->waiters, waits);
    settle(named, NULL, false, wake, now_ns);
    drop_if_unused(store, named);
    return was_there;
}

bool store_release(struct store *store, const struct lock_grant *ours, store_wake *wake,
                   int64_t now_ns) {
    struct named *named = find(store, ours->request->name, ours->request->name_len);
    if (!named) return false;
    settle(named, NULL, false, wake, now_ns);
    struct entry *held = by_grant(named, ours);
    if (held) {
        cut(&named->holders, held);
        settle(named, NULL, false, wake, now_ns);
    }
    drop_if_unused(store, named);
    return held != NULL;
}

int64_t store_renew(struct store *store, const struct lock_grant *ours, int64_t ttl_ms,
                    store_wake *wake, int64_t now_ns) {
    struct named *named = find(store, ours->request->name, ours->request->name_len);
    if (!named) return -1;
    settle(named, NULL, false, wake, now_ns);
    int64_t left = -1;
    struct entry *held = by_grant(named, ours);
    if (held) {
        if (ttl_ms) held->ends_ns = now_ns + ttl_ms * NS_PER_MS;
        left = (held->ends_ns - now_ns) / NS_PER_MS;
    }
    drop_if_unused(store, named);
    return left;
}

/* The holders go; the first of them becomes ours, with a token of its own, for as long as the last
 * one had. */
enum op_result store_break(struct store *store, const struct lock_request *request, bool immediate,
                           store_wake *wake, int64_t now_ns, struct break_result *ret,
                           pawl_error *error) {
    struct named *named = find(store, request->name, request->name_len);
    struct break_result evicted = {0};
    struct lock_grant unused;
    if (!named) return OP_REJECTED;
    settle(named, NULL, false, wake, now_ns);
    struct entry *holder = list_first(&named->holders);
    if (!holder) {
        drop_if_unused(store, named);
        return OP_REJECTED;
    }
    snprintf(evicted.holder, sizeof evicted.holder, "%s", holder->holder_info);
    evicted.token = holder->token;
    list_for_each (at, &named->holders, link)
        if ((at->ends_ns - now_ns) / NS_PER_MS > evicted.free_in_ms)
            evicted.free_in_ms = (at->ends_ns - now_ns) / NS_PER_MS;
    if (immediate) evicted.free_in_ms = 0;
    if (evicted.free_in_ms > 0) {
        struct lock_request ours = *request;
        ours.ttl_ms = evicted.free_in_ms;
        /* all is as it was */
        if (grant(store, named, &ours, now_ns, &unused, error) != OP_OK) return OP_FAILED;
    }
    list_for_each_safe (at, &named->holders, link) {
        if (memcmp(at->owner, request->owner, 16) == 0) break;
        cut(&named->holders, at);
    }
    settle(named, NULL, false, wake, now_ns);
    drop_if_unused(store, named);
    *ret = evicted;
    return OP_OK;
}

void store_remove_listener(struct store *store, const void *listener) {
    for (size_t i = 0; i < STORE_BUCKETS; i++)
        list_for_each (named, &store->buckets[i], link)
            list_for_each (at, &named->waiters, link)
                if (at->listener == listener) at->listener = NULL;
}

/* --- records --- */

static bool add_record(struct lock_record **list, int *n, const struct named *named,
                       const struct entry *entry, int place, int64_t now) {
    struct lock_record *more = realloc(*list, ((size_t)*n + 1) * sizeof *more);
    if (!more) return false;
    *list = more;
    char *name = strndup(named->name, named->length), *holder_info = strdup(entry->holder_info);
    if (!name || !holder_info) {
        free(name);
        free(holder_info);
        return false;
    }
    more[(*n)++] = (struct lock_record){
        .name = name,
        .holder_info = holder_info,
        .token = entry->token,
        .since_ms = entry->since_us / 1000,
        .remaining_ms = place ? -1 : (entry->ends_ns - now) / NS_PER_MS,
        .shared = entry->shared,
        .position = place,
    };
    return true;
}

static bool add_named(struct lock_record **list, int *n, const struct named *named, int64_t now) {
    int place = 0;
    list_for_each (at, &named->holders, link)
        if (!add_record(list, n, named, at, 0, now)) return false;
    list_for_each (at, &named->waiters, link)
        if (!add_record(list, n, named, at, ++place, now)) return false;
    return true;
}

struct lock_record *store_records(struct store *store, const char *name, store_wake *wake,
                                  int64_t now_ns, int *ret_n) {
    struct lock_record *list = NULL;
    bool enough = true;
    int n = 0;
    size_t length = name ? strlen(name) : 0;
    for (size_t i = 0; i < STORE_BUCKETS; i++) {
        list_for_each_safe (named, &store->buckets[i], link) {
            if (!enough) break;
            if (name && (named->length != length || memcmp(named->name, name, length) != 0))
                continue;
            settle(named, NULL, false, wake, now_ns);
            enough = add_named(&list, &n, named, now_ns);
            drop_if_unused(store, named);
        }
    }
    if (!enough) {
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
