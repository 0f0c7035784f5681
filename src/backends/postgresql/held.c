#include "backends/postgresql/held.h"
#include <assert.h>
#include <stdlib.h>

struct pg_held_key {
    struct map_node node; /* must be first */
    LIST_LINK(pg_held_key) link;
    int64_t key;
    int counts[2]; /* indexed by `shared` */
    bool uncertain[2];
};

static struct pg_held_key *find(const struct pg_held *held, int64_t key) {
    struct map_node *node = map_find(&held->by_key, map_hash(&key, sizeof key));
    while (node && ((struct pg_held_key *)node)->key != key)
        node = map_next(node);
    return (struct pg_held_key *)node;
}

bool pg_held_add(struct pg_held *held, int64_t key, bool shared) {
    struct pg_held_key *entry = find(held, key);
    if (!entry) {
        if (!map_reserve(&held->by_key) || !(entry = calloc(1, sizeof *entry))) return false;
        entry->key = key;
        map_add(&held->by_key, &entry->node, map_hash(&key, sizeof key));
        list_append(&held->keys, entry, link);
    }

    entry->counts[shared]++;
    return true;
}

void pg_held_remove(struct pg_held *held, int64_t key, bool shared) {
    struct pg_held_key *entry = find(held, key);
    assert(entry && entry->counts[shared] > 0);
    if (--entry->counts[shared] == 0) entry->uncertain[shared] = false;
    if (entry->counts[false] > 0 || entry->counts[true] > 0) return;

    map_remove(&held->by_key, &entry->node);
    list_remove(&held->keys, entry, link);
    free(entry);
}

int pg_held_count(const struct pg_held *held, int64_t key, bool shared) {
    const struct pg_held_key *entry = find(held, key);
    return entry ? entry->counts[shared] : 0;
}

void pg_held_mark_uncertain(struct pg_held *held, int64_t key, bool shared) {
    struct pg_held_key *entry = find(held, key);
    assert(entry && entry->counts[shared] > 0);
    entry->uncertain[shared] = true;
}

bool pg_held_is_uncertain(const struct pg_held *held, int64_t key, bool shared) {
    const struct pg_held_key *entry = find(held, key);
    assert(entry && entry->counts[shared] > 0);
    return entry->uncertain[shared];
}

bool pg_held_conflicts(const struct pg_held *held, int64_t key, bool shared) {
    const struct pg_held_key *entry = find(held, key);
    return entry && (!shared || entry->counts[false] > 0);
}

bool pg_held_is_empty(const struct pg_held *held) {
    return list_is_empty(&held->keys);
}

void pg_held_free(struct pg_held *held) {
    list_for_each_safe (entry, &held->keys, link)
        free(entry);
    map_free(&held->by_key);
}
