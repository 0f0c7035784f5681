#include "base/heap.h"
#include <stdlib.h>

static void store_node(struct heap *heap, struct heap_node *node, size_t index) {
    heap->nodes[index - 1] = node;
    node->index = index;
}

/* Moves a node up or down until the heap is ordered again. */
static void sift(struct heap *heap, struct heap_node *node) {
    size_t index = node->index;
    while (index > 1 && heap->nodes[index / 2 - 1]->at_ns > node->at_ns) {
        store_node(heap, heap->nodes[index / 2 - 1], index);
        index /= 2;
    }

    for (;;) {
        size_t child = 2 * index;
        if (child > heap->n) break;
        if (child < heap->n && heap->nodes[child]->at_ns < heap->nodes[child - 1]->at_ns) child++;
        if (heap->nodes[child - 1]->at_ns >= node->at_ns) break;
        store_node(heap, heap->nodes[child - 1], index);
        index = child;
    }
    store_node(heap, node, index);
}

bool heap_reserve(struct heap *heap, size_t n) {
    if (n < heap->capacity) return true;
    size_t capacity = n < 8 ? 16 : 2 * n;
    struct heap_node **nodes = realloc(heap->nodes, capacity * sizeof(struct heap_node *));
    if (!nodes) return false;
    heap->nodes = nodes;
    heap->capacity = capacity;
    return true;
}

void heap_set(struct heap *heap, struct heap_node *node, int64_t at_ns) {
    node->at_ns = at_ns;
    if (node->index == 0) store_node(heap, node, ++heap->n);
    sift(heap, node);
}

void heap_remove(struct heap *heap, struct heap_node *node) {
    if (node->index == 0) return;
    struct heap_node *last = heap->nodes[--heap->n];
    if (last != node) {
        store_node(heap, last, node->index);
        sift(heap, last);
    }
    node->index = 0;
}

struct heap_node *heap_first(const struct heap *heap) {
    return heap->n ? heap->nodes[0] : NULL;
}

void heap_free(struct heap *heap) {
    free(heap->nodes);
    *heap = (struct heap){0};
}
