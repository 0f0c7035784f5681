#include "api/group.h"
#include "api/client.h"
#include "base/export.h"
#include "core/set.h"
#include <string.h>

int group_check_slot_name(const pawl_client *client, const char *name, pawl_error *error) {
    const struct lock_ops *ops = client->service.ops->lock;
    size_t max_length = NAME_MAX_BYTES - (SLOT_SUFFIX_SIZE - 1);
    static_assert(SLOT_NAME_SIZE > NAME_MAX_BYTES, "the name of a slot must fit");

    if (strlen(name) > max_length)
        return error_set(error, PAWL_EINVALID, NULL,
                         "the name of a semaphore has at most %zu bytes; use a shorter name",
                         max_length);
    return ops->check_slots ? ops->check_slots(client->service.backend, name, error) : PAWL_OK;
}

static int check_slots(const pawl_lock *lock, const pawl_acquire_options *options,
                       pawl_error *error) {
    if (options->slots < 0 || options->slots > PAWL_MAX_SLOTS)
        return error_set(error, PAWL_EINVALID, NULL,
                         "a semaphore has 1 to %d slots, not %d; for more, divide the work among "
                         "several names",
                         PAWL_MAX_SLOTS, options->slots);
    if (options->slots <= 1) return PAWL_OK;

    if (options->shared)
        return error_set(error, PAWL_EINVALID, NULL,
                         "slots cannot be shared; to limit readers, acquire a slot of another name "
                         "before the shared lock");
    if (options->n_also > 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "slots cannot be combined with several names; acquire the slot first, and "
                         "then the names");
    return group_check_slot_name(lock->client, lock->name, error);
}

static int check_names(const pawl_lock *lock, const pawl_acquire_options *options,
                       pawl_error *error) {
    if (options->n_also >= PAWL_MAX_NAMES)
        return error_set(error, PAWL_EINVALID, NULL,
                         "a set has at most %d names; use one lock that covers several resources",
                         PAWL_MAX_NAMES);

    for (size_t i = 0; i < options->n_also; i++) {
        const char *name = options->also ? options->also[i] : NULL;
        if (!name) return error_set(error, PAWL_EINVALID, NULL, "a name of the set is NULL");

        int code = client_check_name(lock->client, name, error);
        if (code) return code;
    }
    return PAWL_OK;
}

int group_create(pawl_lock *lock, const pawl_acquire_options *options, pawl_error *error) {
    int code = check_slots(lock, options, error);
    if (!code) code = check_names(lock, options, error);
    if (!code && !group_init(lock, options))
        code = error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (!code) code = set_order_parts(lock, error);

    if (code) lock_free_memory(lock);
    return code;
}

PAWL_EXPORT int pawl_slot(const pawl_lock *lock) {
    return group_of(lock) && lock->was_held ? group_of(lock)->search.slot : 0;
}

PAWL_EXPORT size_t pawl_name_count(const pawl_lock *lock) {
    return group_of(lock) ? (size_t)group_of(lock)->n_names : 1;
}

PAWL_EXPORT const char *pawl_name_at(const pawl_lock *lock, size_t index) {
    if (index >= pawl_name_count(lock)) return NULL;

    const struct group *group = group_of(lock);
    if (lock->was_held) {
        const char *resolved = lock->resolved_name;
        if (group) resolved = group->parts[group->names[index].part].resolved_name;
        if (resolved) return resolved;
    }
    return index == 0 ? group_first_name(lock) : group->names[index].text;
}

PAWL_EXPORT int64_t pawl_token_at(const pawl_lock *lock, size_t index) {
    if (index >= pawl_name_count(lock) || !lock->was_held) return 0;
    return index == 0 ? (int64_t)lock->grant.token : lock->extra->group->names[index].token;
}
