/* Queues a client's locks on the same name in FIFO order. Only the first one contacts the service,
 * or the first several if they are shared. Threads of one client therefore never compete there. */
#ifndef PAWL_CORE_LOCAL_QUEUE_H
#define PAWL_CORE_LOCAL_QUEUE_H
#include "backend.h"
#include "base/map.h"

#define KEY_SLOT_BUCKETS 256

enum local_state {
    LOCAL_OUTSIDE,
    LOCAL_WAITING,
    LOCAL_ADMITTED,
    LOCAL_LEAVING /* admitted, and its release is in progress */
};

/* The nodes of one name form a ring in arrival order, so a queue needs no memory of its own. */
struct local_node {
    struct map_node entry; /* only the first node is in the map */
    const char *name;
    struct local_node *next;
    struct local_node *previous;
    enum local_state state;
    bool shared;
    bool is_first;
};

/* A zeroed struct is empty. */
struct local_queues {
    struct map by_name;
    uint64_t key_slots[KEY_SLOT_BUCKETS]; /* bitmaps of used slots, by hash of the name */
};

/* Admits or queues the node, and keeps request->name. Returns false if memory is exhausted. */
bool local_queue_enter(struct local_queues *queues, struct local_node *node,
                       const struct lock_request *request);
void local_queue_mark_leaving(struct local_node *node);

/* Returns whether the node must wait for more than releases that are already in progress. */
bool local_queue_is_blocked(const struct local_queues *queues, const struct local_node *node);

/* Removes the node if it has entered, and calls `admitted` for each node that can now proceed. */
void local_queue_leave(struct local_queues *queues, struct local_node *node,
                       void (*admitted)(struct local_node *));

/* Sets request->key_slot to the lowest free slot, if there is one. */
void local_queue_assign_slot(struct local_queues *queues, struct lock_request *request);
void local_queue_free_slot(struct local_queues *queues, struct lock_request *request);
void local_queue_free(struct local_queues *queues);
#endif
