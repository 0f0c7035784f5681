/* Detects an acquisition that would wait for one of its enclosing locks.
 *
 * A lock gets a scope when it is first named as `enclosing`. The scope is a copy of what the lock
 * covers, and points to the scope of the next enclosing lock. Scopes are reference-counted and do
 * not refer to locks or clients. A chain can therefore span clients without taking their mutexes,
 * and never delays a release. Each walk unlinks the closed scopes, so a chain is no longer than the
 * number of locks that are held. */
#ifndef PAWL_CORE_SCOPE_H
#define PAWL_CORE_SCOPE_H
#include "backend.h"
#include <stdatomic.h>

struct scope_name {
    const char *text;
    struct lock_identity identity;
};

/* What a lock covers, or an acquisition requests. */
struct claim {
    const char *url;
    bool shared;
    int n_slots; /* 0 unless any slot of the one name will do */
    int n_names;
    struct scope_name *names;
};

struct scope {
    atomic_int refs;
    atomic_bool is_open; /* the lock excludes others until its owner releases it */
    struct scope *outer;
    struct claim claim;
};

/* Returns an open scope with a copy of `claim` and a reference to `outer`, which may be NULL.
 * Returns NULL if memory is exhausted. */
struct scope *scope_new(const struct claim *claim, struct scope *outer);

/* These ignore NULL. */
struct scope *scope_ref(struct scope *scope);
void scope_unref(struct scope *scope);

/* Returns PAWL_EDEADLOCK if `wanted` conflicts with an open scope of the chain. Otherwise sets
 * ret_reread[N] if name N is both wanted and held in shared mode. Call it without a mutex. */
int scope_check(struct scope *chain, const struct claim *wanted, bool ret_reread[PAWL_MAX_NAMES],
                pawl_error *error);
#endif
