/* Stores events compactly, with interned names and one array per event type. */
#include "lab/history/history_store.h"
#include <stdlib.h>
#include <string.h>

static const char *const type_names[HISTORY_TYPES] = {"hold", "wait", "act", "write"};
static const char *const outcome_names[HISTORY_OUTCOMES] = {
    "released",  "lost",   "killed", "busy",     "timeout",
    "cancelled", "failed", "done",   "accepted", "refused"};
static const char *const fault_names[HISTORY_FAULTS] = {
    "overlap",  "shared_overlap", "token_fell", "token_repeated",
    "late_act", "stale_write",    "starved",    "over_limit"};

const char *history_type_name(enum history_type type) {
    return type_names[type];
}

const char *history_outcome_name(enum history_outcome outcome) {
    return outcome_names[outcome];
}

const char *history_fault_name(enum history_fault fault) {
    return fault_names[fault];
}

void *history_alloc(void *old, size_t count, size_t item_size) {
    void *block = reallocarray(old, count ? count : 1, item_size);
    if (!block) abort();
    return block;
}

struct history *history_new(void) {
    struct history *history = history_alloc(NULL, 1, sizeof *history);
    *history = (struct history){0};
    return history;
}

void history_free(struct history *history) {
    if (!history) return;

    for (size_t i = 0; i < history->n_names; i++)
        free(history->names[i].text);
    for (int i = 0; i < HISTORY_TYPES; i++)
        free(history->by_type[i].items);
    free(history->names);
    free(history->slots);
    free(history);
}

static uint64_t hash_name(const char *text) { /* FNV-1a */
    uint64_t hash = UINT64_C(0xcbf29ce484222325);
    for (; *text; text++)
        hash = (hash ^ (unsigned char)*text) * UINT64_C(0x100000001b3);
    return hash;
}

static void grow_slots(struct history *history) {
    free(history->slots);
    history->n_slots = history->n_slots ? history->n_slots * 2 : 64;
    history->slots = history_alloc(NULL, history->n_slots, sizeof *history->slots);
    memset(history->slots, 0, history->n_slots * sizeof *history->slots);

    for (uint32_t i = 0; i < history->n_names; i++) {
        size_t slot = history->names[i].hash & (history->n_slots - 1);
        while (history->slots[slot])
            slot = (slot + 1) & (history->n_slots - 1);
        history->slots[slot] = i + 1;
    }
}

/* Returns the index of a name, and adds the name if it is new. */
static uint32_t intern_name(struct history *history, const char *text) {
    if ((history->n_names + 1) * 2 > history->n_slots) grow_slots(history);
    uint64_t hash = hash_name(text);
    size_t slot = hash & (history->n_slots - 1);
    for (; history->slots[slot]; slot = (slot + 1) & (history->n_slots - 1)) {
        const struct name *name = &history->names[history->slots[slot] - 1];
        if (name->hash == hash && strcmp(name->text, text) == 0) return history->slots[slot] - 1;
    }

    if (history->n_names == history->names_capacity) {
        history->names_capacity = history->names_capacity ? history->names_capacity * 2 : 32;
        history->names =
            history_alloc(history->names, history->names_capacity, sizeof *history->names);
    }

    char *copy = strdup(text);
    if (!copy) abort();

    history->names[history->n_names] = (struct name){copy, hash};
    history->slots[slot] = (uint32_t)++history->n_names;
    return (uint32_t)history->n_names - 1;
}

void history_add(struct history *history, const struct history_event *event) {
    struct records *records = &history->by_type[event->type];
    if (records->n == records->capacity) {
        records->capacity = records->capacity ? records->capacity * 2 : 64;
        records->items = history_alloc(records->items, records->capacity, sizeof *records->items);
    }

    records->items[records->n++] = (struct record){.start = event->start,
                                                   .end = event->end,
                                                   .requested = event->requested,
                                                   .token = event->token,
                                                   .worker = intern_name(history, event->worker),
                                                   .lock = intern_name(history, event->lock),
                                                   .line = ++history->lines,
                                                   .type = (uint8_t)event->type,
                                                   .outcome = (uint8_t)event->outcome,
                                                   .shared = event->shared};
    if (!event->semaphore) return;

    records->items[records->n - 1].semaphore = intern_name(history, event->semaphore);
    records->items[records->n - 1].slots = (uint16_t)event->slots;
}
