/* Applies random operations to the heap and the map, and compares the results with a linear
 * search. */
#include "base/heap.h"
#include "base/map.h"
#include "os/random.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>
#include <cmocka.h>

#define N_ITEMS 300

static void test_heap_returns_the_earliest_node(void **data) {
    (void)data;
    struct heap heap = {0};
    static struct heap_node nodes[N_ITEMS];
    memset(nodes, 0, sizeof nodes);

    for (int step = 0; step < 20000; step++) {
        struct heap_node *node = &nodes[random_between(0, N_ITEMS - 1)];
        if (random_between(0, 2) == 0)
            heap_remove(&heap, node);
        else {
            assert_true(heap_reserve(&heap, heap.n));
            heap_set(&heap, node, random_between(-1000, 1000));
        }
        int64_t earliest = INT64_MAX;
        size_t n = 0;
        for (int i = 0; i < N_ITEMS; i++) {
            if (nodes[i].index == 0) continue;
            n++;
            assert_ptr_equal(heap.nodes[nodes[i].index - 1], &nodes[i]);
            if (nodes[i].at_ns < earliest) earliest = nodes[i].at_ns;
        }
        assert_int_equal(heap.n, n);
        if (n == 0)
            assert_null(heap_first(&heap));
        else
            assert_int_equal(heap_first(&heap)->at_ns, earliest);
    }
    heap_free(&heap);
}

struct entry {
    struct map_node node;
    int key;
    int in_map;
};

static void test_map_finds_all_nodes_with_a_hash(void **data) {
    (void)data;
    struct map map = {0};
    static struct entry entries[N_ITEMS];
    memset(entries, 0, sizeof entries);
    assert_null(map_find(&map, 1));

    map_remove(&map, &entries[0].node); /* removing from an empty map is allowed */
    for (int step = 0; step < 20000; step++) {
        int i = (int)random_between(0, N_ITEMS - 1);
        struct entry *entry = &entries[i];
        entry->key = i % 50; /* six entries share each hash */
        uint64_t hash = map_hash(&entry->key, sizeof entry->key);
        if (entry->in_map) {
            map_remove(&map, &entry->node);
            map_remove(&map, &entry->node); /* removing twice is allowed */
        } else {
            assert_true(map_reserve(&map));
            map_add(&map, &entry->node, hash);
        }
        entry->in_map = !entry->in_map;
        size_t expected = 0;
        size_t found = 0;
        for (int k = 0; k < N_ITEMS; k++)
            expected += entries[k].in_map && k % 50 == entry->key;
        for (struct map_node *node = map_find(&map, hash); node; node = map_next(node)) {
            assert_int_equal(((struct entry *)(void *)node)->key, entry->key);
            found++;
        }
        assert_int_equal(found, expected);
    }
    map_free(&map);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_heap_returns_the_earliest_node),
        cmocka_unit_test(test_map_finds_all_nodes_with_a_hash),
    };
    return cmocka_run_group_tests_name("heap_map", tests, NULL, NULL);
}
