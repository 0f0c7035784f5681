/* The locks that make up a semaphore, and sets of them. Slot 1 is the lock NAME, and slot N is
 * NAME#N. The turnstile NAME#0, for which the waiters queue, counts as slot 0. */
#ifndef PAWL_BASE_SLOT_SET_H
#define PAWL_BASE_SLOT_SET_H
#include "pawl.h"
#include <assert.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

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
#endif
