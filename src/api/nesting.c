#include "api/nesting.h"
#include "api/client.h"
#include "core/parts.h"
#include "core/scope.h"

/* Identifying a path does I/O. If that fails, the name stands for the lock. */
static struct claim describe(const pawl_lock *lock, struct scope_name names[PAWL_MAX_NAMES]) {
    const struct service *service = &lock->client->service;
    const struct lock_ops *ops = service->ops->lock;
    int n = (int)pawl_name_count(lock);

    for (int i = 0; i < n; i++) {
        names[i] = (struct scope_name){.text = pawl_name_at(lock, (size_t)i)};
        if (ops->identify) ops->identify(service->backend, names[i].text, &names[i].identity, NULL);
    }
    return (struct claim){
        .url = service->url->redacted,
        .shared = lock->request.shared,
        .n_slots = group_of(lock) ? group_of(lock)->n_slots : 0,
        .n_names = n,
        .names = names,
    };
}

/* Gets a reference to the chain that starts at `lock`. Returns false if memory is exhausted. */
static bool get_chain(pawl_lock *lock, struct scope **ret) {
    struct scope_name names[PAWL_MAX_NAMES];
    struct claim claim = {0};
    if (lock->was_held && lock_remaining_ns(lock) > 0) claim = describe(lock, names);

    scheduler_lock(&lock->client->scheduler);
    struct lock_extra *extra = lock_extra(lock);
    bool ok = extra != NULL;
    if (ok && !extra->scope && claim.names && lock->state == LOCK_HELD)
        ok = (extra->scope = scope_new(&claim, extra->enclosing)) != NULL;

    /* The scope takes over the chain, so that closed scopes can be freed. */
    if (ok && extra->scope) {
        scope_unref(extra->enclosing);
        extra->enclosing = NULL;
    }
    if (ok) *ret = scope_ref(extra->scope ? extra->scope : extra->enclosing);
    client_leave(lock->client);
    return ok;
}

static int check_deadlock(pawl_lock *lock, pawl_error *error) {
    struct scope_name names[PAWL_MAX_NAMES];
    struct claim claim = describe(lock, names);
    struct group *group = group_of(lock);
    bool reread[PAWL_MAX_NAMES] = {0};
    int code = scope_check(lock->extra->enclosing, &claim, reread, error);

    lock->is_nested_reader = !group && reread[0];
    for (int i = 0; group && i < group->n_names; i++)
        group->parts[group->names[i].part].is_nested_reader |= reread[i];
    return code;
}

int nesting_enter(pawl_lock *lock, pawl_lock *enclosing, pawl_error *error) {
    /* A lock that was inherited through fork cannot cause a deadlock, because the parent process
     * can still release it while this process waits. */
    if (context_is_inherited(enclosing->client)) return PAWL_OK;

    int code = PAWL_OK;
    if (!lock_extra(lock) || !get_chain(enclosing, &lock->extra->enclosing))
        code = error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    else if (!lock->attempt.is_try && !lock->request.adopts)
        code = check_deadlock(lock, error);
    if (!code) return PAWL_OK;

    stats_count_failure(&lock->stats, code);
    lock_free_memory(lock);
    return code;
}
