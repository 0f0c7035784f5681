#include "core/scope.h"
#include "os/process.h"
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

/* Protects `outer` in all scopes. The thread that drops the last reference to a scope reads the
 * field without this mutex, because no other thread can reach that scope. */
static pthread_mutex_t chains_mutex = PTHREAD_MUTEX_INITIALIZER;

static void lock_chains(void) {
    pthread_mutex_lock(&chains_mutex);
}

static void unlock_chains(void) {
    pthread_mutex_unlock(&chains_mutex);
}

__attribute__((constructor)) static void register_fork_handlers(void) {
    process_on_fork(lock_chains, unlock_chains, unlock_chains);
}

struct scope *scope_new(const struct claim *claim, struct scope *outer) {
    size_t size = sizeof(struct scope) + strlen(claim->url) + 1;
    for (int i = 0; i < claim->n_names; i++)
        size += sizeof(struct scope_name) + strlen(claim->names[i].text) + 1;

    struct scope *scope = malloc(size);
    if (!scope) return NULL;

    *scope = (struct scope){.refs = 1, .is_open = true, .outer = scope_ref(outer), .claim = *claim};
    struct scope_name *names = (struct scope_name *)(scope + 1);
    char *text = (char *)(names + claim->n_names);
    for (int i = 0; i < claim->n_names; i++) {
        names[i] = (struct scope_name){text, claim->names[i].identity};
        text = stpcpy(text, claim->names[i].text) + 1;
    }
    scope->claim.names = names;
    scope->claim.url = strcpy(text, claim->url);
    return scope;
}

struct scope *scope_ref(struct scope *scope) {
    if (scope) scope->refs++;
    return scope;
}

void scope_unref(struct scope *scope) {
    while (scope && --scope->refs == 0) {
        struct scope *outer = scope->outer;
        free(scope);
        scope = outer;
    }
}

static struct scope *next_open(struct scope *scope) {
    while (scope->outer && !scope->outer->is_open) {
        struct scope *closed = scope->outer;
        scope->outer = scope_ref(closed->outer);
        scope_unref(closed);
    }
    return scope->outer;
}

static bool is_same_lock(const struct scope_name *a, const struct scope_name *b) {
    if (!a->identity.has_key || !b->identity.has_key || a->identity.is_estimate)
        return strcmp(a->text, b->text) == 0;
    return memcmp(a->identity.key, b->identity.key, sizeof a->identity.key) == 0;
}

/* Returns the slot of the semaphore `wanted` that the lock `name` occupies, or 0. */
static int find_slot(const struct claim *wanted, const char *name) {
    const char *suffix = strrchr(name, '#');
    long slot = suffix ? strtol(suffix + 1, NULL, 10) : 0;
    if (strcmp(name, wanted->names[0].text) == 0) return 1;
    if (slot < 2 || slot > wanted->n_slots) return 0;

    char expected[SLOT_NAME_SIZE];
    slot_name(wanted->names[0].text, (int)slot, expected, sizeof expected);
    return strcmp(name, expected) == 0 ? (int)slot : 0;
}

struct overlap {
    const char *conflict; /* a wanted name */
    bool rereads[PAWL_MAX_NAMES];
    struct slot_set slots;
    int n_slots;
};

static void add_overlap(struct overlap *overlap, const struct claim *held,
                        const struct claim *wanted) {
    for (int i = 0; i < held->n_names; i++) {
        for (int j = 0; !wanted->n_slots && j < wanted->n_names; j++) {
            if (!is_same_lock(&held->names[i], &wanted->names[j])) continue;
            if (held->shared && wanted->shared)
                overlap->rereads[j] = true;
            else
                overlap->conflict = wanted->names[j].text;
        }

        int slot = wanted->n_slots ? find_slot(wanted, held->names[i].text) : 0;
        if (!slot || slot_set_has(&overlap->slots, slot)) continue;
        slot_set_add(&overlap->slots, slot);
        overlap->n_slots++;
    }
}

int scope_check(struct scope *chain, const struct claim *wanted, bool ret_reread[PAWL_MAX_NAMES],
                pawl_error *error) {
    struct overlap overlap = {0};
    lock_chains();
    for (struct scope *scope = chain; scope; scope = next_open(scope))
        if (scope->is_open && strcmp(scope->claim.url, wanted->url) == 0)
            add_overlap(&overlap, &scope->claim, wanted);
    unlock_chains();

    if (overlap.conflict)
        return error_set(error, PAWL_EDEADLOCK, NULL,
                         "deadlock: the caller already holds '%.200s', and locks are not "
                         "reentrant; pass the held lock to the inner code, or release it first",
                         overlap.conflict);
    if (wanted->n_slots && overlap.n_slots == wanted->n_slots)
        return error_set(error, PAWL_EDEADLOCK, NULL,
                         "deadlock: the caller already holds all %d slots of '%.200s'; pass a held "
                         "slot to the inner code, or release one first",
                         wanted->n_slots, wanted->names[0].text);

    memcpy(ret_reread, overlap.rereads, sizeof overlap.rereads);
    return PAWL_OK;
}
