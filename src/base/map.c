#include "base/map.h"
#include <stdlib.h>

uint64_t map_hash(const void *key, size_t size) {
    uint64_t hash = UINT64_C(14695981039346656037);
    for (size_t i = 0; i < size; i++)
        hash = (hash ^ ((const unsigned char *)key)[i]) * UINT64_C(1099511628211);
    return hash ^ hash >> 32;
}

static struct map_node **slot(const struct map *map, uint64_t hash) {
    return &map->slots[hash & (map->n_slots - 1)];
}

bool map_reserve(struct map *map) {
    if (map->n < map->n_slots) return true;
    struct map grown = {.n_slots = map->n_slots ? 2 * map->n_slots : 16};
    grown.slots = calloc(grown.n_slots, sizeof(struct map_node *));
    if (!grown.slots) return false;

    for (size_t i = 0; i < map->n_slots; i++)
        for (struct map_node *node = map->slots[i], *next; node; node = next) {
            next = node->next;
            map_add(&grown, node, node->hash);
        }
    free(map->slots);
    *map = grown;
    return true;
}

void map_add(struct map *map, struct map_node *node, uint64_t hash) {
    struct map_node **link = slot(map, hash);
    node->hash = hash;
    node->next = *link;
    *link = node;
    map->n++;
}

void map_remove(struct map *map, struct map_node *node) {
    if (!map->n_slots) return;
    for (struct map_node **link = slot(map, node->hash); *link; link = &(*link)->next)
        if (*link == node) {
            *link = node->next;
            map->n--;
            return;
        }
}

static struct map_node *skip_to_hash(struct map_node *node, uint64_t hash) {
    while (node && node->hash != hash)
        node = node->next;
    return node;
}

struct map_node *map_find(const struct map *map, uint64_t hash) {
    return map->n_slots ? skip_to_hash(*slot(map, hash), hash) : NULL;
}

struct map_node *map_next(const struct map_node *node) {
    return skip_to_hash(node->next, node->hash);
}

struct map_node *map_iterate(const struct map *map, const struct map_node *previous) {
    if (previous && previous->next) return previous->next;

    size_t i = previous ? (size_t)(slot(map, previous->hash) - map->slots) + 1 : 0;
    for (; i < map->n_slots; i++)
        if (map->slots[i]) return map->slots[i];
    return NULL;
}

void map_free(struct map *map) {
    free(map->slots);
    *map = (struct map){0};
}
