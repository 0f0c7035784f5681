/* The locks that make up a semaphore, and sets of them. Slot 1 is the lock NAME, and slot N is
 * NAME#N. The turnstile NAME#0, for which the waiters queue, counts as slot 0. */
#ifndef PAWL_BASE_SLOT_SET_H
#define PAWL_BASE_SLOT_SET_H
#include "pawl.h"
#include <assert.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define TURNSTILE_SLOT 0
#define SLOT_SUFFIX_SIZE (sizeof "#1024")
#define SLOT_NAME_SIZE (512 + 1) /* a semaphore's name leaves room for the suffix */

/* A zeroed struct is empty. */
struct slot_set {
    uint64_t words[PAWL_MAX_SLOTS / 64 + 1];
};

static inline void slot_set_add(struct slot_set *set, int slot) {
    assert(slot >= 0 && slot <= PAWL_MAX_SLOTS);
    set->words[slot / 64] |= UINT64_C(1) << slot % 64;
}

static inline bool slot_set_has(const struct slot_set *set, int slot) {
    return set->words[slot / 64] >> slot % 64 & 1;
}

/* Stores the name of the lock that serves as `slot`, and returns its length. */
static inline size_t slot_name(const char *name, int slot, char *ret, size_t size) {
    int length =
        slot == 1 ? snprintf(ret, size, "%s", name) : snprintf(ret, size, "%s#%d", name, slot);
    return (size_t)length < size ? (size_t)length : size - 1;
}

/* Returns whether `lock` is one of the slots 1 to PAWL_MAX_SLOTS of `name`. */
static inline bool slot_belongs_to(const char *lock, const char *name) {
    size_t length = strlen(name);
    if (strncmp(lock, name, length) != 0) return false;
    if (lock[length] != '#') return lock[length] == 0;

    char expected[SLOT_NAME_SIZE];
    long slot = strtol(lock + length + 1, NULL, 10);
    if (slot < 2 || slot > PAWL_MAX_SLOTS) return false;
    slot_name(name, (int)slot, expected, sizeof expected);
    return strcmp(lock, expected) == 0;
}
#endif
