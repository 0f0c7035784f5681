#include "core/report.h"
#include "base/utf8.h"
#include "core/parts.h"
#include <stdio.h>
#include <string.h>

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
    pawl_error loss = PAWL_ERROR_INIT;
    if (!lock->lost_cause)
        error_set(&loss, PAWL_ELOST, NULL, "the lock is not held");
    else if (*lock->lost_cause)
        error_set(&loss, PAWL_ELOST, NULL, PAWL_LOST_PREFIX "%s", lock->lost_cause);
    else if (lock->client->service.ops->lock->is_intact)
        error_set(&loss, PAWL_ELOST, NULL,
                  "the lock file was removed, renamed or replaced while it was locked");
    else
        error_set(&loss, PAWL_ELOST, NULL, "the lock was lost before it was released");

    loss.reason = lock->lost_cause ? lock->lost_reason : -1;
    return request_error(&loss, error);
}

int report_unconfirmed_release(const pawl_lock *lock, const pawl_error *cause, pawl_error *error) {
    if (lock->extra && lock->extra->detached)
        return error_set(
            error, cause->code, cause->node,
            "cannot detach the lock: %.300s; it is released instead, or expires within %lld ms",
            cause->message,
            (long long)max_i64(lock_ttl_ms(lock), lock->extra->detached->request.ttl_ms));
    return error_set(error, cause->code, cause->node,
                     "cannot confirm the release: %.300s; the lock expires within %lld ms",
                     cause->message, (long long)lock_ttl_ms(lock));
}

int report_release_result(const pawl_lock *lock, pawl_error *error) {
    if (lock->state != LOCK_RELEASED) return PAWL_EPENDING;
    if (lock->release_code == PAWL_ELOST) return report_not_held(lock, error);
    return lock->release_code ? report_stored_error(lock, lock->release_code, error) : PAWL_OK;
}

void report_copy_details(pawl_event *event, const pawl_error *error) {
    strcpy(event->message, error->message);
    strcpy(event->holder, error->holder);
    event->reason = error->reason;
}

void report_event(pawl_lock *lock, int type, pawl_event *ret) {
    pawl_error error = PAWL_ERROR_INIT;
    const char *message = NULL;
    char holder[sizeof error.holder];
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
        error.reason = lock->lost_reason;
        message = lock->lost_cause;
        break;
    case PAWL_EVENT_WAITING:
        ret->code = PAWL_EBUSY;
        holder_info_describe(lock_text(lock, TEXT_HOLDER), holder, sizeof holder);
        error_set(&error, PAWL_EBUSY, NULL, "held by %s", holder);
        holder_info_set_error(lock_text(lock, TEXT_HOLDER), &error);
        break;
    case PAWL_EVENT_DEGRADED:
        ret->code = PAWL_EUNREACHABLE;
        message = lock_text(lock, TEXT_DEGRADED);
        if (!*message) message = lock->client->renewal_error;
        break;
    case PAWL_EVENT_RECOVERED:
        message = "the service replies again";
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
    report_copy_details(ret, &error);
    if (message) snprintf(ret->message, sizeof ret->message, "%s", message);
    utf8_replace_unprintable(ret->message);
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
