/* Counts lock events for pawl_metrics and passes them to the application's observer. */
#include "base/metrics.h"
#include "core/client.h"
#include "os/clock.h"
#include <stdio.h>

struct metrics process_metrics = METRICS_INIT;

/* Hold the mutex across fork, so that the child inherits consistent metrics and can lock them. */
static void before_fork(void) {
    pthread_mutex_lock(&process_metrics.mutex);
}

static void after_fork(void) {
    pthread_mutex_unlock(&process_metrics.mutex);
}

__attribute__((constructor)) static void register_fork_handlers(void) {
    pthread_atfork(before_fork, after_fork, after_fork);
}

/* --- counting --- */

static struct metrics_class *class_of(pawl_lock *lock) {
    if (!lock->stats.class) lock->stats.class = metrics_class(&process_metrics, lock->name);
    return lock->stats.class;
}

static void stop_waiting(pawl_lock *lock) {
    if (lock->stats.waiting) class_of(lock)->waiters--;
    lock->stats.waiting = false;
}

/* Returns whether the lock was counted as held. */
static bool stop_holding(pawl_lock *lock, int64_t now_ns) {
    if (!lock->stats.held) return false;
    lock->stats.held = false;
    class_of(lock)->locks_held--;
    metrics_observe(&class_of(lock)->held, (now_ns - lock->stats.granted_ns) / 1000);
    return true;
}

static void count_grant(pawl_lock *lock, int64_t now_ns) {
    struct metrics_class *class = class_of(lock);
    stop_waiting(lock);
    lock->stats.result_counted = lock->stats.held = true;
    lock->stats.granted_ns = lock->stats.renewed_ns = now_ns;
    class->locks_held++;
    metrics_acquired(class, PAWL_OK);
    metrics_observe(&class->acquisition, (now_ns - lock->started_ns) / 1000);
}

static void count_failure(pawl_lock *lock, int code) {
    stop_waiting(lock);
    if (!lock->stats.result_counted) metrics_acquired(class_of(lock), code);
    lock->stats.result_counted = true;
}

/* A renewal is due a third of the ttl after the last one. */
static void count_renewal(pawl_lock *lock, int64_t now_ns, bool confirmed) {
    int64_t lag_us = (now_ns - lock->stats.renewed_ns) / 1000 - lock->request.ttl_ms * 1000 / 3;
    if (!lock->stats.held) return;
    class_of(lock)->renewal_lag_us = lag_us > 0 ? lag_us : 0;
    if (confirmed) lock->stats.renewed_ns = now_ns;
}

static void count_event(pawl_lock *lock, int type, int code) {
    int64_t now_ns = client_now(lock->client);
    switch (type) {
    case PAWL_EVENT_WAITING:
        if (!lock->stats.waiting) class_of(lock)->waiters++;
        lock->stats.waiting = true;
        break;
    case PAWL_EVENT_GRANTED:
        count_grant(lock, now_ns);
        break;
    case PAWL_EVENT_FAILED:
        count_failure(lock, code);
        break;
    case PAWL_EVENT_LOST:
        if (stop_holding(lock, now_ns)) metrics_lost(class_of(lock), lock->lost_reason);
        break;
    case PAWL_EVENT_RELEASED:
        count_failure(lock, PAWL_ECANCELLED); /* counts only if the lock was still pending */
        if (stop_holding(lock, now_ns) && code == PAWL_ELOST)
            metrics_lost(class_of(lock), PAWL_LOST_REVOKED);
        break;
    case PAWL_EVENT_RENEWED:
        count_renewal(lock, now_ns, true);
        break;
    case PAWL_EVENT_DEGRADED:
        count_renewal(lock, now_ns, false);
        break;
    default:
        break;
    }
}

void observer_finish(pawl_lock *lock) {
    if (lock->state == LOCK_ENDING) count_failure(lock, PAWL_ECANCELLED); /* a deferred release */
    stop_waiting(lock);
    if (lock->stats.held) stop_holding(lock, client_now(lock->client));
}

static void call_observer(pawl_lock *lock, int type, int code, uint64_t token, const char *text) {
    const pawl_options *options = &lock->client->options;
    if (!options->observe) return;
    pawl_event event = PAWL_EVENT_INIT;
    event.type = type;
    event.code = code;
    if (type == PAWL_EVENT_LOST) event.reason = lock->lost_reason;
    event.lock = lock;
    event.user = lock->user;
    event.token = (int64_t)token;
    snprintf(event.message, sizeof event.message, "%s", text ? text : "");
    options->observe(&event, lock->name, options->observe_data);
}

void observer_emit(pawl_lock *lock, int type, int code, const char *text) {
    count_event(lock, type, code);
    call_observer(lock, type, code, lock->granted ? lock->grant.token : 0, text);
}

void observer_emit_deferred_release(pawl_lock *lock) {
    call_observer(lock, PAWL_EVENT_RELEASED, PAWL_OK, 0, NULL);
}
