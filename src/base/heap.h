/* An intrusive min-heap ordered by time. Nodes store their index, so updates and removals take
 * O(log n). */
#ifndef PAWL_BASE_HEAP_H
#define PAWL_BASE_HEAP_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct heap_node {
    int64_t at_ns;
    size_t index; /* starts at 1; 0 if the node is not in a heap */
};
struct heap {
    struct heap_node **nodes;
    size_t n;
    size_t capacity;
};

/* Reserves capacity for n + 1 nodes. Returns false if memory is exhausted. */
bool heap_reserve(struct heap *heap, size_t n);

/* Inserts or reschedules a node. Reserve capacity before inserting. */
void heap_set(struct heap *heap, struct heap_node *node, int64_t at_ns);

/* Does nothing if the node is not in a heap. */
void heap_remove(struct heap *heap, struct heap_node *node);

/* Returns the earliest node, or NULL if the heap is empty. */
struct heap_node *heap_first(const struct heap *heap);
void heap_free(struct heap *heap);
#endif
