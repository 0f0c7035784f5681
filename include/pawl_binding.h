/* Functions for the binding of a programming language. A C or C++ program needs only pawl.h, whose
 * conventions apply here too. */
#ifndef PAWL_BINDING_H
#define PAWL_BINDING_H
#include "pawl.h"
#ifdef __cplusplus
extern "C" {
#endif

/* --- references ---
 *
 * Clients and locks are reference-counted, and start with one reference. Where pawl.h says that a
 * function frees a handle, it drops one reference. A program that shares handles with finalizers or
 * other threads uses pawl_shutdown, pawl_release_begin and these functions instead. Those are safe
 * in any order while the caller owns a reference. */

/* Add and drop a reference. Each lock also keeps its client alive. Dropping the last reference
 * shuts the client down and frees it. pawl_client_unref ignores NULL. Thread-safe. */
pawl_client *pawl_client_ref(pawl_client *client);
void pawl_client_unref(pawl_client *client);

/* Add and drop a reference. Dropping the last one equals pawl_release(lock, 0, NULL).
 * pawl_lock_unref ignores NULL. Thread-safe. */
pawl_lock *pawl_lock_ref(pawl_lock *lock);
void pawl_lock_unref(pawl_lock *lock);

/* --- interruptible API ---
 *
 * These functions block for at most `budget_ms`, and return earlier if a signal handler runs in the
 * calling thread. They return PAWL_EPENDING if the operation has not finished. It then continues in
 * the background, and its result is available both from pawl_wait and as an event. */

/* Like pawl_acquire. Sets *ret_lock after PAWL_OK and PAWL_EPENDING. Events of the lock carry
 * `user`. Thread-safe. */
int pawl_acquire_begin(pawl_client *client, const char *name, const pawl_acquire_options *options,
                       void *user, int64_t budget_ms, pawl_lock **ret_lock, pawl_error *error);

/* Like pawl_release with a timeout of 5 s, but keeps the reference. A repeated call returns the
 * result of the first release. Thread-safe. */
int pawl_release_begin(pawl_lock *lock, int64_t budget_ms, pawl_error *error);

/* Returns the result of the acquisition of `lock`. If a release started before this call, returns
 * the result of the release instead. Thread-safe. */
int pawl_wait(pawl_lock *lock, int64_t budget_ms, pawl_error *error);

/* --- event loops without descriptors --- */

/* What an event loop must do soon after a call of its pawl_wake_fn. */
enum pawl_wake_reason {
    PAWL_WAKE_EVENTS = 0,  /* call pawl_next_event until it returns 0 */
    PAWL_WAKE_DEADLINE = 1 /* call pawl_check_deadlines */
};
typedef void pawl_wake_fn(int reason, void *data);

/* Replaces pawl_event_fd, for an event loop that cannot watch a descriptor. Set `wake` before the
 * client's first request. Any thread can then call it, with the client's mutex held, so it must
 * not block or call pawl. NULL removes the function, and waits for a running call. Thread-safe. */
void pawl_set_wake(pawl_client *client, pawl_wake_fn *wake, void *data);

/* Queues the losses of locks whose deadline has passed, in case the client's own thread is late.
 * Returns the milliseconds after which to call it again, or -1 if no lock has a deadline. If an
 * earlier deadline appears, the wake function gets PAWL_WAKE_DEADLINE. Thread-safe. */
int pawl_check_deadlines(pawl_client *client);

#ifdef __cplusplus
}
#endif
#endif
