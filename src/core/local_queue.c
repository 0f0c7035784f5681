/* Queues a client's locks on the same name in FIFO order. Only the first one contacts the service,
 * or the first several if they are shared. Threads of one client therefore never compete there. */
#include "base/list.h"
#include "core/client.h"
#include <stdlib.h>
#include <string.h>

struct local_queue {
    struct map_node node;
    LIST_OF(pawl_lock) waiters;
    int n_admitted;
    bool exclusive; /* the admitted lock is exclusive */
    size_t length;
    char name[];
};

static struct local_queue *find_locked(const pawl_client *client,
                                       const struct lock_request *request, uint64_t hash) {
    for (struct map_node *node = map_find(&client->local_queues, hash); node;
         node = map_next(node)) {
        struct local_queue *queue = container_of(node, struct local_queue, node);
        if (queue->length == request->name_len &&
            memcmp(queue->name, request->name, queue->length) == 0)
            return queue;
    }
    return NULL;
}

static struct local_queue *find_or_create_locked(pawl_client *client,
                                                 const struct lock_request *request) {
    uint64_t hash = map_hash(request->name, request->name_len);
    struct local_queue *queue = find_locked(client, request, hash);
    if (queue || !map_reserve(&client->local_queues)) return queue;
    queue = calloc(1, sizeof *queue + request->name_len);
    if (!queue) return NULL;
    queue->length = request->name_len;
    memcpy(queue->name, request->name, queue->length);
    map_add(&client->local_queues, &queue->node, hash);
    return queue;
}

static bool can_admit(const struct local_queue *queue, const pawl_lock *lock) {
    return queue->n_admitted == 0 || (lock->request.shared && !queue->exclusive);
}

static void admit(struct local_queue *queue, pawl_lock *lock) {
    queue->n_admitted++;
    queue->exclusive = !lock->request.shared;
    atomic_store(&lock->admitted, true);
}

int local_queue_enter_locked(pawl_lock *lock) {
    struct local_queue *queue = find_or_create_locked(lock->client, &lock->request);
    if (!queue) return PAWL_EINTERNAL;
    if (list_is_empty(&queue->waiters) && can_admit(queue, lock)) {
        lock->local_queue = queue;
        admit(queue, lock);
        return PAWL_OK;
    }

    /* An asynchronous try is queued, and its first step reports the failure as an event. */
    if (lock->is_try && !lock->is_async) return PAWL_EBUSY;
    lock->local_queue = queue;
    list_append(&queue->waiters, lock, local_link);
    return PAWL_OK;
}

void local_queue_leave_locked(pawl_lock *lock) {
    struct local_queue *queue = lock->local_queue;
    if (!queue) return;
    lock->local_queue = NULL;
    if (atomic_load(&lock->admitted))
        queue->n_admitted--;
    else
        list_remove(&queue->waiters, lock, local_link);

    list_for_each_safe (next, &queue->waiters, local_link) {
        if (!can_admit(queue, next)) break;
        list_remove(&queue->waiters, next, local_link);
        admit(queue, next);
        lock_wake_locked(next);
    }

    if (queue->n_admitted == 0) {
        map_remove(&lock->client->local_queues, &queue->node);
        free(queue);
    }
}

/* Names can share a bitmap. That is harmless and only makes slot numbers larger. */
static uint64_t *slot_bitmap(const pawl_lock *lock) {
    return &lock->client->key_slots[map_hash(lock->request.name, lock->request.name_len) %
                                    KEY_SLOT_BUCKETS];
}

void local_queue_assign_slot_locked(pawl_lock *lock) {
    uint64_t *used = slot_bitmap(lock);
    if (~*used == 0) return;
    lock->request.key_slot = 1 + __builtin_ctzll(~*used);
    *used |= UINT64_C(1) << (lock->request.key_slot - 1);
}

void local_queue_free_slot_locked(pawl_lock *lock) {
    if (lock->request.key_slot > 0)
        *slot_bitmap(lock) &= ~(UINT64_C(1) << (lock->request.key_slot - 1));
    lock->request.key_slot = 0;
}

void local_queue_free(pawl_client *client) {
    for (size_t i = 0; i < client->local_queues.n_slots; i++)
        for (struct map_node *node = client->local_queues.slots[i], *next; node; node = next) {
            next = node->next;
            free(container_of(node, struct local_queue, node));
        }
    map_free(&client->local_queues);
}
