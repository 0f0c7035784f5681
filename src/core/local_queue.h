/* Queues a client's locks on the same name in FIFO order, so that they do not compete at the
 * service. Besides the holders, only the first pending lock is admitted, or the first several if
 * they are shared. An admitted lock can wait in the service's queue, also behind a holder of its
 * own client. However many threads wait, the service thus sees one waiter per client.
 *
 *     reader   reader   writer    reader   writer
 *     HOLDING  HOLDING  ADMITTED  WAITING  WAITING
 *
 * A lock with a ticket is always admitted and has no blocker, because the others wait for it.
 *
 * A lock that is not admitted knows nothing about the service. If it has no time left to wait, it
 * is overdue, and takes its result from the lock that blocks it (see acquire.c). */
#ifndef PAWL_CORE_LOCAL_QUEUE_H
#define PAWL_CORE_LOCAL_QUEUE_H
#include "backend.h"
#include "base/map.h"

#define KEY_SLOT_BUCKETS 256

enum local_state {
    LOCAL_OUTSIDE,
    LOCAL_WAITING,
    LOCAL_ADMITTED,
    LOCAL_HOLDING,
    LOCAL_LEAVING /* its release or cancellation is in progress */
};

/* The nodes of one name form a ring, so a queue needs no memory of its own. A granted node moves
 * to the front, and the others stay in arrival order. */
struct local_node {
    struct map_node entry; /* only the first node is in the map */
    const char *name;
    struct local_node *next;
    struct local_node *previous;
    enum local_state state;
    bool shared;
    bool adopts;
    bool is_first;
    bool has_overdue; /* in the first node: an overdue lock may be waiting in this queue */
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

/* These call `wake` for each node that may now proceed. A node can leave without having entered. */
void local_queue_mark_holding(struct local_queues *queues, struct local_node *node,
                              void (*wake)(struct local_node *));
void local_queue_leave(struct local_queues *queues, struct local_node *node,
                       void (*wake)(struct local_node *));

struct local_node *local_queue_first(const struct local_queues *queues, struct local_node *node);

/* Returns the first node of `name`, which is a holder if there is one, or NULL. */
struct local_node *local_queue_find(const struct local_queues *queues, const char *name);

/* Returns whether an admitted node conflicts with a grant of this client, or with its release. */
bool local_queue_is_behind(const struct local_queues *queues, struct local_node *node);

/* Returns the holder or pending node that `node` must wait for. Returns NULL if there is none, or
 * only releases that are already in progress. */
struct local_node *local_queue_blocker(const struct local_queues *queues, struct local_node *node);

/* Sets request->key_slot to the lowest free slot, if there is one. */
void local_queue_assign_slot(struct local_queues *queues, struct lock_request *request);
void local_queue_free_slot(struct local_queues *queues, struct lock_request *request);
void local_queue_free(struct local_queues *queues);
#endif
