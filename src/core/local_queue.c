#include "core/local_queue.h"
#include <assert.h>
#include <string.h>

static struct local_node *find_first(const struct map *map, const char *name, uint64_t hash) {
    for (struct map_node *entry = map_find(map, hash); entry; entry = map_next(entry)) {
        struct local_node *node = container_of(entry, struct local_node, entry);
        if (strcmp(node->name, name) == 0) return node;
    }
    return NULL;
}

static void replace_first(struct local_queues *queues, struct local_node *old,
                          struct local_node *node) {
    map_remove(&queues->by_name, &old->entry);
    map_add(&queues->by_name, &node->entry, node->entry.hash);
    old->is_first = false;
    node->is_first = true;
    node->has_overdue = old->has_overdue;
}

static void link_before(struct local_node *node, struct local_node *next) {
    node->next = next;
    node->previous = next->previous;
    node->previous->next = node;
    next->previous = node;
}

static void unlink_node(struct local_node *node) {
    node->previous->next = node->next;
    node->next->previous = node->previous;
}

static bool are_readers(const struct local_node *a, const struct local_node *b) {
    return a->shared && b->shared;
}

static bool can_admit(const struct local_node *node) {
    const struct local_node *ahead = node->previous;
    return node->is_first || node->adopts || ahead->state == LOCAL_HOLDING ||
           (are_readers(node, ahead) && ahead->state != LOCAL_WAITING);
}

bool local_queue_enter(struct local_queues *queues, struct local_node *node,
                       const struct lock_request *request) {
    uint64_t hash = map_hash(request->name, request->name_len);
    struct local_node *first = find_first(&queues->by_name, request->name, hash);
    if (!first && !map_reserve(&queues->by_name)) return false;

    *node = (struct local_node){
        .entry.hash = hash,
        .name = request->name,
        .next = node,
        .previous = node,
        .shared = request->shared,
        .adopts = request->adopts,
        .is_first = !first,
    };
    if (first)
        link_before(node, first);
    else
        map_add(&queues->by_name, &node->entry, hash);

    node->state = can_admit(node) ? LOCAL_ADMITTED : LOCAL_WAITING;
    return true;
}

struct local_node *local_queue_first(const struct local_queues *queues, struct local_node *node) {
    return node->is_first ? node : find_first(&queues->by_name, node->name, node->entry.hash);
}

struct local_node *local_queue_find(const struct local_queues *queues, const char *name) {
    return find_first(&queues->by_name, name, map_hash(name, strlen(name)));
}

bool local_queue_is_behind(const struct local_queues *queues, struct local_node *node) {
    assert(node->state == LOCAL_ADMITTED);
    return !node->is_first && !are_readers(node, local_queue_first(queues, node));
}

struct local_node *local_queue_blocker(const struct local_queues *queues, struct local_node *node) {
    if (node->adopts) return NULL;
    if (node->state == LOCAL_ADMITTED && !local_queue_is_behind(queues, node)) return NULL;

    struct local_node *ahead = local_queue_first(queues, node);
    while (ahead->state == LOCAL_LEAVING)
        ahead = ahead->next;
    if (ahead == node) return NULL;
    if (!are_readers(node, ahead)) return ahead;

    /* Another reader blocks this one only by way of a writer between them. */
    return node->state == LOCAL_WAITING && node->previous->state != LOCAL_LEAVING ? ahead : NULL;
}

/* Admits and wakes the nodes from `next` on that `node` has kept waiting. */
static void advance(const struct local_node *node, struct local_node *next,
                    void (*wake)(struct local_node *)) {
    do {
        if (next->state == LOCAL_WAITING ? !can_admit(next) : are_readers(node, next)) return;
        if (next->state == LOCAL_WAITING) next->state = LOCAL_ADMITTED;
        if (next->state == LOCAL_ADMITTED) wake(next);
        next = next->next;
    } while (!next->is_first);
}

void local_queue_mark_holding(struct local_queues *queues, struct local_node *node,
                              void (*wake)(struct local_node *)) {
    struct local_node *first = local_queue_first(queues, node);
    struct local_node *next = node->next;
    assert(node->state == LOCAL_ADMITTED);

    node->state = LOCAL_HOLDING;
    if (node != first) {
        unlink_node(node);
        link_before(node, first);
        replace_first(queues, first, node);
    }
    if (next != first) advance(node, next, wake);
}

void local_queue_mark_leaving(struct local_node *node) {
    if (node->state == LOCAL_ADMITTED || node->state == LOCAL_HOLDING) node->state = LOCAL_LEAVING;
}

void local_queue_leave(struct local_queues *queues, struct local_node *node,
                       void (*wake)(struct local_node *)) {
    struct local_node *next = node->next;
    if (node->state == LOCAL_OUTSIDE) return;

    bool is_last = next->is_first;
    unlink_node(node);
    if (next == node)
        map_remove(&queues->by_name, &node->entry);
    else if (node->is_first)
        replace_first(queues, node, next);

    if (!is_last) advance(node, next, wake);
    *node = (struct local_node){.state = LOCAL_OUTSIDE};
}

/* Names can share a bitmap. That is harmless and only makes slot numbers larger. */
static uint64_t *slot_bitmap(struct local_queues *queues, const struct lock_request *request) {
    return &queues->key_slots[map_hash(request->name, request->name_len) % KEY_SLOT_BUCKETS];
}

void local_queue_assign_slot(struct local_queues *queues, struct lock_request *request) {
    uint64_t *used = slot_bitmap(queues, request);
    if (~*used == 0) return;

    request->key_slot = (int16_t)(1 + __builtin_ctzll(~*used));
    *used |= UINT64_C(1) << (request->key_slot - 1);
}

void local_queue_free_slot(struct local_queues *queues, struct lock_request *request) {
    if (request->key_slot == 0) return;
    *slot_bitmap(queues, request) &= ~(UINT64_C(1) << (request->key_slot - 1));
    request->key_slot = 0;
}

void local_queue_free(struct local_queues *queues) {
    map_free(&queues->by_name);
}
