/* map.h: an intrusive hash table. The caller embeds a node and compares keys itself while it walks
 * the nodes of one hash. */
#ifndef PAWL_BASE_MAP_H
#define PAWL_BASE_MAP_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct map_node {
    struct map_node *next;
    uint64_t hash;
};
struct map {
    struct map_node **slots;
    size_t n;
    size_t n_slots; /* a power of two, or 0 */
};

uint64_t map_hash(const void *key, size_t size); /* based on 64-bit FNV-1a */
/* Reserves capacity for one more node. Returns false if memory is exhausted. */
bool map_reserve(struct map *map);
void map_add(struct map *map, struct map_node *node, uint64_t hash);

/* Does nothing if the node is not in the map. */
void map_remove(struct map *map, struct map_node *node);

/* These iterate over the nodes with one hash, and return NULL at the end. */
struct map_node *map_find(const struct map *map, uint64_t hash);
struct map_node *map_next(const struct map_node *node);

/* Iterates over all nodes. Pass NULL to get the first one. */
struct map_node *map_iterate(const struct map *map, const struct map_node *previous);

/* Frees the table, but not its nodes. */
void map_free(struct map *map);
#endif
