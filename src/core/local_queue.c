#include "core/local_queue.h"
#include <stdlib.h>
#include <string.h>

struct local_queue {
    struct map_node node;
    LIST_OF(local_node) waiters;
    int n_admitted; /* includes n_leaving */
    int n_leaving;
    bool exclusive; /* the admitted node is exclusive */
    char name[];
};

static struct local_queue *find_or_create(struct map *map, const struct lock_request *request) {
    uint64_t hash = map_hash(request->name, request->name_len);
    for (struct map_node *node = map_find(map, hash); node; node = map_next(node)) {
        struct local_queue *queue = container_of(node, struct local_queue, node);
        if (strcmp(queue->name, request->name) == 0) return queue;
    }

    if (!map_reserve(map)) return NULL;
    struct local_queue *queue = malloc(sizeof *queue + request->name_len + 1);
    if (!queue) return NULL;

    *queue = (struct local_queue){0};
    memcpy(queue->name, request->name, request->name_len + 1);
    map_add(map, &queue->node, hash);
    return queue;
}

static bool can_admit(const struct local_queue *queue, const struct local_node *node) {
    return queue->n_admitted == 0 || (node->shared && !queue->exclusive);
}

static void admit(struct local_queue *queue, struct local_node *node) {
    queue->n_admitted++;
    queue->exclusive = !node->shared;
    node->state = LOCAL_ADMITTED;
}

bool local_queue_enter(struct local_queues *queues, struct local_node *node,
                       const struct lock_request *request) {
    struct local_queue *queue = find_or_create(&queues->by_name, request);
    if (!queue) return false;

    *node = (struct local_node){.queue = queue, .state = LOCAL_WAITING, .shared = request->shared};
    if (list_is_empty(&queue->waiters) && can_admit(queue, node))
        admit(queue, node);
    else
        list_append(&queue->waiters, node, link);
    return true;
}

void local_queue_mark_leaving(struct local_node *node) {
    if (node->state != LOCAL_ADMITTED) return;
    node->state = LOCAL_LEAVING;
    node->queue->n_leaving++;
}

bool local_queue_is_blocked(const struct local_node *node) {
    if (node->state != LOCAL_WAITING) return false;
    if (node->queue->n_leaving < node->queue->n_admitted) return true;

    const struct local_node *ahead = list_first(&node->queue->waiters);
    while (ahead != node && ahead->shared && node->shared)
        ahead = list_next(ahead, link);
    return ahead != node;
}

void local_queue_leave(struct local_queues *queues, struct local_node *node,
                       void (*admitted)(struct local_node *)) {
    struct local_queue *queue = node->queue;
    if (node->state == LOCAL_OUTSIDE) return;

    if (node->state == LOCAL_LEAVING) queue->n_leaving--;
    if (node->state == LOCAL_WAITING)
        list_remove(&queue->waiters, node, link);
    else
        queue->n_admitted--;
    *node = (struct local_node){.state = LOCAL_OUTSIDE};

    list_for_each_safe (next, &queue->waiters, link) {
        if (!can_admit(queue, next)) break;
        list_remove(&queue->waiters, next, link);
        admit(queue, next);
        admitted(next);
    }

    if (queue->n_admitted == 0) {
        map_remove(&queues->by_name, &queue->node);
        free(queue);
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
    for (size_t i = 0; i < queues->by_name.n_slots; i++)
        for (struct map_node *node = queues->by_name.slots[i], *next; node; node = next) {
            next = node->next;
            free(container_of(node, struct local_queue, node));
        }
    map_free(&queues->by_name);
}
