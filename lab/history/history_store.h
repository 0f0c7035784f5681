/* The internal representation of a history. Names are interned, so an event needs 56 bytes. */
#ifndef PAWL_LAB_HISTORY_HISTORY_STORE_H
#define PAWL_LAB_HISTORY_HISTORY_STORE_H
#include "lab/history/history.h"

struct record {
    int64_t start;
    int64_t end;
    int64_t requested;
    uint64_t token;
    uint32_t worker;    /* index into history.names */
    uint32_t lock;      /* index into history.names */
    uint32_t semaphore; /* index into history.names, unless `slots` is 0 */
    uint32_t line;
    uint16_t slots;
    uint8_t type;
    uint8_t outcome;
    uint8_t shared;
};

struct records {
    struct record *items;
    size_t n;
    size_t capacity;
};

struct name {
    char *text;
    uint64_t hash;
};

struct history {
    struct records by_type[HISTORY_TYPES];
    struct name *names; /* in order of appearance */
    size_t n_names;
    size_t names_capacity;
    uint32_t *slots; /* open-addressing hash table of name index + 1; 0 marks a free slot */
    size_t n_slots;
    uint32_t lines;
};

/* Like reallocarray, but aborts on failure. */
void *history_alloc(void *old, size_t count, size_t item_size);
#endif
