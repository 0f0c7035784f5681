#include "core/local_queue.h"
#include <string.h>

static struct local_node *find_first(const struct map *map, const char *name, uint64_t hash) {
    for (struct map_node *entry = map_find(map, hash); entry; entry = map_next(entry)) {
        struct local_node *node = container_of(entry, struct local_node, entry);
        if (strcmp(node->name, name) == 0) return node;
    }
    return NULL;
}

static void make_first(struct local_queues *queues, struct local_node *node) {
    node->is_first = true;
    map_add(&queues->by_name, &node->entry, node->entry.hash);
}

static bool can_admit(const struct local_node *node) {
    const struct local_node *ahead = node->previous;
    return node->is_first || (node->shared && ahead->shared && ahead->state != LOCAL_WAITING);
}

bool local_queue_enter(struct local_queues *queues, struct local_node *node,
                       const struct lock_request *request) {
    uint64_t hash = map_hash(request->name, request->name_len);
    struct local_node *first = find_first(&queues->by_name, request->name, hash);
    if (!first && !map_reserve(&queues->by_name)) return false;

    *node = (struct local_node){
        .entry.hash = hash,
        .name = request->name,
        .next = first ? first : node,
        .previous = first ? first->previous : node,
        .shared = request->shared,
    };
    node->previous->next = node;
    node->next->previous = node;
    if (!first) make_first(queues, node);

    node->state = can_admit(node) ? LOCAL_ADMITTED : LOCAL_WAITING;
    return true;
}

void local_queue_mark_leaving(struct local_node *node) {
    if (node->state == LOCAL_ADMITTED) node->state = LOCAL_LEAVING;
}

bool local_queue_is_blocked(const struct local_queues *queues, const struct local_node *node) {
    if (node->state != LOCAL_WAITING) return false;

    const struct local_node *ahead = find_first(&queues->by_name, node->name, node->entry.hash);
    while (ahead->state == LOCAL_LEAVING)
        ahead = ahead->next;
    if (ahead->state == LOCAL_ADMITTED) return true;

    while (ahead != node && ahead->shared && node->shared)
        ahead = ahead->next;
    return ahead != node;
}

void local_queue_leave(struct local_queues *queues, struct local_node *node,
                       void (*admitted)(struct local_node *)) {
    struct local_node *next = node->next;
    if (node->state == LOCAL_OUTSIDE) return;

    node->previous->next = next;
    next->previous = node->previous;
    if (node->is_first) {
        map_remove(&queues->by_name, &node->entry);
        if (next != node) make_first(queues, next);
    }
    *node = (struct local_node){.state = LOCAL_OUTSIDE};

    for (; next->state == LOCAL_WAITING && can_admit(next); next = next->next) {
        next->state = LOCAL_ADMITTED;
        admitted(next);
    }
}

/* Names can share a bitmap. That is harmless and only makes slot numbers larger. */
static uint64_t *slot_bitmap(struct local_queues *queues, const struct lock_request *request) {
    return &queues->key_slots[map_hash(request->name, request->name_len) % KEY_SLOT_BUCKETS];
}

void local_queue_assign_slot(struct local_queues *queues, struct lock_request *request) {
    uint64_t *used = slot_bitmap(queues, request);
    if (~*used == 0) return;

    request->key_slot = 1 + __builtin_ctzll(~*used);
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
