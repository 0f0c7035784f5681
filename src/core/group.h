/* A group is a lock that consists of plain locks, its parts. Semaphores, sets of names and fixed
 * leases are groups. The application sees only the group, and the service sees only the parts.
 *
 * A part never calls its group. It wakes the group's task, which then examines the parts. */
#ifndef PAWL_CORE_GROUP_H
#define PAWL_CORE_GROUP_H
#include "core/parts.h"

/* Turns a lock from lock_new into a group, with room for a slot suffix after each name. Does not
 * need the mutex. Returns false if memory is exhausted. */
bool group_init(pawl_lock *lock, const pawl_acquire_options *options);

/* Starts to acquire a part, with the deadlines of `attempt`. Without memory, fails the group and
 * returns NULL. */
pawl_lock *group_start_part(pawl_lock *lock, const char *name, const struct attempt *attempt);

/* Releases *part in the background, unless it is NULL, and sets it to NULL. */
void group_drop_part(pawl_lock **part);

/* Sets attempt.retry_at_ns if a plain lock would retry after `error`. Otherwise fails the group. */
void group_handle_failure(pawl_lock *lock, const pawl_error *error, enum attempt_failure failure);

/* Drops a part that has failed, and passes its error to group_handle_failure. */
void group_handle_failed_part(pawl_lock *lock, pawl_lock **part);

/* Emits the informational events of the part as events of the group. */
void group_forward_events(pawl_lock *lock, pawl_lock *part);
#endif
