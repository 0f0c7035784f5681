/* The steps of acquiring and releasing a lock. api/lock.c and the worker drive them. */
#ifndef PAWL_CORE_LOCK_H
#define PAWL_CORE_LOCK_H
#include "core/client.h"

/* Validates the arguments and allocates a pending lock. */
int lock_new(pawl_client *client, const char *name, const pawl_acquire_options *options, void *user,
             pawl_lock **ret, pawl_error *error);

/* Adds the lock to its client. Returns PAWL_EBUSY if a try conflicts with another local lock. */
int lock_register_locked(pawl_lock *lock, pawl_error *error);

/* lock_step sends at most one acquire request. It returns PAWL_OK if the lock was granted, an error
 * code, or STEP_WAIT. After STEP_WAIT, call it again at lock_next_step_ns, when the lock is woken,
 * or when backend_fd is readable. */
enum { STEP_WAIT = -1 };
int lock_step(pawl_lock *lock, int64_t request_timeout_ms, int cancel_fd, pawl_error *error);
int64_t lock_next_step_ns(const pawl_lock *lock);

/* Publishes the grant and schedules its renewal. Call this after lock_step returns PAWL_OK. */
void lock_mark_held_locked(pawl_lock *lock);

/* Sends one request that releases the grant, or cancels the attempt if there is no grant. */
enum op_result lock_cleanup(pawl_lock *lock, struct deadline deadline, pawl_error *error);

/* Like lock_cleanup, with backoff. Returns true when done, or false to be called at retry_at_ns. */
bool lock_cleanup_step(pawl_lock *lock, int64_t request_timeout_ms, pawl_error *error);

/* Returns PAWL_EBUSY or PAWL_ETIMEOUT, with a message that names the holder. */
int lock_busy_error(pawl_lock *lock, bool held_locally, pawl_error *error);
void lock_set_error(pawl_lock *lock, int code, const char *text);
#endif
