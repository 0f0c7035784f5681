#include "core/report.h"
#include "core/parts.h"
#include <stdio.h>

int report_stored_error(const pawl_lock *lock, int code, pawl_error *error) {
    if (!lock->extra || !lock->extra->error)
        return error_set(error, code, NULL, "no details are available: out of memory");

    error_copy(error, lock->extra->error);
    return code;
}

int report_acquire_result(const pawl_lock *lock, pawl_error *error) {
    if (lock->state == LOCK_PENDING) return PAWL_EPENDING;
    return lock->acquire_code ? report_stored_error(lock, lock->acquire_code, error) : PAWL_OK;
}

int report_not_held(const pawl_lock *lock, pawl_error *error) {
    if (!lock->lost_cause) return error_set(error, PAWL_ELOST, NULL, "the lock is not held");
    if (*lock->lost_cause)
        return error_set(error, PAWL_ELOST, NULL, "the lock was lost: %s", lock->lost_cause);

    if (lock->client->service.ops->lock->is_intact)
        return error_set(error, PAWL_ELOST, NULL,
                         "the lock file was removed, renamed or replaced while it was locked");
    return error_set(error, PAWL_ELOST, NULL, "the lock was lost before it was released");
}

int report_unconfirmed_release(const pawl_lock *lock, const pawl_error *cause, pawl_error *error) {
    return error_set(error, cause->code, cause->node,
                     "cannot confirm the release: %.300s; the lock expires within %lld ms",
                     cause->message, (long long)lock_ttl_ms(lock));
}

int report_release_result(const pawl_lock *lock, pawl_error *error) {
    if (lock->state != LOCK_RELEASED) return PAWL_EPENDING;
    if (lock->release_code == PAWL_ELOST) return report_not_held(lock, error);
    return lock->release_code ? report_stored_error(lock, lock->release_code, error) : PAWL_OK;
}

void report_event(pawl_lock *lock, int type, pawl_event *ret) {
    pawl_error error = PAWL_ERROR_INIT;
    const char *message = error.message;
    *ret = (pawl_event){
        .size = sizeof *ret,
        .type = type,
        .lock = lock,
        .user = lock->user,
        .token = lock->was_held ? (int64_t)lock->grant.token : 0,
    };

    switch (type) {
    case PAWL_EVENT_FAILED:
        ret->code = report_acquire_result(lock, &error);
        break;
    case PAWL_EVENT_RELEASED:
        ret->code = report_release_result(lock, &error);
        break;
    case PAWL_EVENT_LOST:
        ret->code = PAWL_ELOST;
        ret->reason = lock->lost_reason;
        message = lock->lost_cause;
        break;
    case PAWL_EVENT_WAITING:
        ret->code = PAWL_EBUSY;
        message = lock_text(lock, TEXT_HOLDER);
        break;
    case PAWL_EVENT_DEGRADED:
        ret->code = PAWL_EUNREACHABLE;
        message = lock_text(lock, TEXT_DEGRADED);
        if (!*message) message = lock->client->renewal_error;
        break;
    case PAWL_EVENT_WARNING:
        message = lock_text(lock, TEXT_WARNING);
        break;
    case PAWL_EVENT_RENEWAL_LATE:
        message = "the renewal started late because this process is getting too little CPU time";
        break;
    default:
        break;
    }
    snprintf(ret->message, sizeof ret->message, "%s", message);
}

void report_next_observed(pawl_client *client) {
    int type;
    pawl_lock *lock = container_of(event_queue_pop(&client->observed, &type), pawl_lock, observed);
    pawl_event event;
    report_event(lock, type, &event);

    event_queue_set_paused(&client->observed, &lock->observed, true);
    scheduler_unlock(&client->scheduler);
    client->options.observe(&event, group_first_name(lock), client->options.observe_data);
    scheduler_lock(&client->scheduler);
    event_queue_set_paused(&client->observed, &lock->observed, false);
    lock_wake(lock);
}
