/* Creates semaphores, sets of names and fixed leases. See core/group.h. */
#ifndef PAWL_API_GROUP_H
#define PAWL_API_GROUP_H
#include "core/group.h"

static inline bool group_is_requested(const pawl_acquire_options *options) {
    return options->slots < 0 || options->slots > 1 || options->n_also > 0 || options->fixed;
}

/* Checks the options, and turns a lock from lock_new into a group. Frees the lock on failure. */
int group_create(pawl_lock *lock, const pawl_acquire_options *options, pawl_error *error);

/* Checks that a valid lock name can also name a semaphore. Returns a PAWL_E* code. */
int group_check_slot_name(const pawl_client *client, const char *name, pawl_error *error);
#endif
