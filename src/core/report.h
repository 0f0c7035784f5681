/* Describes the state of a lock to the application, as a result or as an event. */
#ifndef PAWL_CORE_REPORT_H
#define PAWL_CORE_REPORT_H
#include "core/lock.h"

/* These return PAWL_EPENDING if the operation has not finished. */
int report_acquire_result(const pawl_lock *lock, pawl_error *error);
int report_release_result(const pawl_lock *lock, pawl_error *error);

/* Returns PAWL_ELOST, with the reason why the lock is not held. */
int report_not_held(const pawl_lock *lock, pawl_error *error);

/* Returns `code`, with the error that lock_set_error has stored. */
int report_stored_error(const pawl_lock *lock, int code, pawl_error *error);

/* Returns the code of `cause`, with a message about the release. */
int report_unconfirmed_release(const pawl_lock *lock, const pawl_error *cause, pawl_error *error);

/* Copies the message, the holder and the reason. */
void report_copy_details(pawl_event *event, const pawl_error *error);
void report_event(pawl_lock *lock, int type, pawl_event *ret);

/* Passes the oldest pending event to the observer. Unlocks the mutex. */
void report_next_observed(pawl_client *client);

/* Runs the woken tasks and calls the observer until nothing is left to do. Unlocks the mutex around
 * each call. The observer receives the events of one lock in order, and one at a time. */
static inline void report_flush(pawl_client *client) {
    scheduler_run_ready(&client->scheduler);
    while (!event_queue_is_empty(&client->observed)) {
        report_next_observed(client);
        scheduler_run_ready(&client->scheduler);
    }
}

/* Returns whether the observer has received all events of the lock. */
static inline bool report_is_flushed(const pawl_lock *lock) {
    return lock->observed.n_types == 0 && !lock->observed.paused;
}
#endif
