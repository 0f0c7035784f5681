/* local_queue.c: threads of this process that want the same name queue here, first come first
 * served, and one goes to the service; shared ones pass together. So a process does not compete
 * with itself, and its order is kept whatever the service does. */
#include "base/list.h"
#include "core/client.h"
#include <stdlib.h>
#include <string.h>

struct name {
    struct map_node node;
    LIST_OF(pawl_lock) waiters;
    int active;
    bool exclusive; /* the one active lock is exclusive */
    size_t length;
    char text[];
};

static struct name *find_locked(const pawl_client *c, const struct lock_request *request,
                                uint64_t hash) {
    for (struct map_node *node = map_find(&c->names, hash); node; node = map_next(node)) {
        struct name *n = container_of(node, struct name, node);
        if (n->length == request->name_len && memcmp(n->text, request->name, n->length) == 0)
            return n;
    }
    return NULL;
}

static struct name *find_or_make_locked(pawl_client *c, const struct lock_request *request) {
    uint64_t hash = map_hash(request->name, request->name_len);
    struct name *n = find_locked(c, request, hash);
    if (n || !map_reserve(&c->names)) return n;
    n = calloc(1, sizeof *n + request->name_len);
    if (!n) return NULL;
    n->length = request->name_len;
    memcpy(n->text, request->name, n->length);
    map_add(&c->names, &n->node, hash);
    return n;
}

static bool fits(const struct name *n, const pawl_lock *l) {
    return n->active == 0 || (l->request.shared && !n->exclusive);
}

static void admit(struct name *n, pawl_lock *l) {
    n->active++;
    n->exclusive = !l->request.shared;
    atomic_store(&l->admitted, true);
}

int local_queue_enter_locked(pawl_lock *l) {
    struct name *n = find_or_make_locked(l->client, &l->request);
    if (!n) return PAWL_EINTERNAL;
    if (list_is_empty(&n->waiters) && fits(n, l)) {
        l->name_entry = n;
        admit(n, l);
        return PAWL_OK;
    }
    if (l->is_try && !l->is_async) return PAWL_EBUSY; /* else its first step says so, as an event */
    l->name_entry = n;
    list_append(&n->waiters, l, name_link);
    return PAWL_OK;
}

void local_queue_leave_locked(pawl_lock *l) {
    struct name *n = l->name_entry;
    if (!n) return;
    l->name_entry = NULL;
    if (atomic_load(&l->admitted))
        n->active--;
    else
        list_remove(&n->waiters, l, name_link);
    list_for_each_safe (next, &n->waiters, name_link) {
        if (!fits(n, next)) break;
        list_remove(&n->waiters, next, name_link);
        admit(n, next);
        lock_wake_locked(next);
    }
    if (n->active == 0) {
        map_remove(&l->client->names, &n->node);
        free(n);
    }
}

/* Names may share a word: their places are then larger than they need be. */
static uint64_t *places(const pawl_lock *l) {
    return &l->client->key_slots[map_hash(l->request.name, l->request.name_len) % KEY_SLOT_BUCKETS];
}

void local_queue_assign_slot_locked(pawl_lock *l) {
    uint64_t *taken = places(l);
    if (~*taken == 0) return;
    l->request.key_slot = 1 + __builtin_ctzll(~*taken);
    *taken |= UINT64_C(1) << (l->request.key_slot - 1);
}

void local_queue_free_slot_locked(pawl_lock *l) {
    if (l->request.key_slot > 0) *places(l) &= ~(UINT64_C(1) << (l->request.key_slot - 1));
    l->request.key_slot = 0;
}

void local_queue_free(pawl_client *c) {
    for (size_t i = 0; i < c->names.n_slots; i++)
        for (struct map_node *node = c->names.slots[i], *next; node; node = next) {
            next = node->next;
            free(container_of(node, struct name, node));
        }
    map_free(&c->names);
}
