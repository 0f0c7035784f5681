#include "core/group.h"
#include "base/utf8.h"
#include "core/lifecycle.h"
#include "core/report.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

bool group_init(pawl_lock *lock, const pawl_acquire_options *options) {
    size_t n = 1 + options->n_also;
    size_t size = sizeof(struct group) + strlen(lock->name);
    size += n * (sizeof(struct group_part) + sizeof(struct group_name) + SLOT_SUFFIX_SIZE);
    for (size_t i = 0; i < options->n_also; i++)
        size += strlen(options->also[i]);

    struct group *group = lock_extra(lock) ? calloc(1, size) : NULL;
    if (!group) return false;

    group->names = (struct group_name *)(group->parts + n);
    group->n_names = (int)n;
    group->n_slots = options->slots > 1 ? options->slots : 0;

    char *text = (char *)(group->names + n);
    for (size_t i = 0; i < n; i++) {
        group->names[i].text = text;
        text = stpcpy(text, i == 0 ? lock->name : options->also[i - 1]) + SLOT_SUFFIX_SIZE;
    }

    lock->role = ROLE_GROUP;
    lock->extra->group = group;
    lock->request.fixed = options->fixed != 0;
    return true;
}

pawl_lock *group_start_part(pawl_lock *lock, const char *name, const struct attempt *attempt) {
    pawl_lock *part = lock_new_part(lock, name);
    if (!part || lock_register(part, lifecycle_run_lock, NULL)) {
        lock_mark_out_of_memory(lock);
        return NULL;
    }

    part->attempt = *attempt;
    lock->attempt.last_sent_ns = attempt->last_sent_ns;
    lock_hold(part);
    return part;
}

void group_drop_part(pawl_lock **part) {
    if (!*part) return;

    (*part)->extra->parent = NULL;
    if (!lock_release_started(*part)) lock_mark_releasing(*part, REQUEST_TIMEOUT_MS);
    lock_unhold(*part);
    *part = NULL;
}

void group_handle_failure(pawl_lock *lock, const pawl_error *error, enum attempt_failure failure) {
    struct attempt *attempt = &lock->attempt;
    if (!attempt_note_error(attempt, error->code, clock_now_ns()) ||
        !attempt_retry_failure(attempt, failure, clock_now_ns())) {
        lock_mark_failed(lock, error);
        return;
    }

    attempt->retry_at_ns = min_i64(attempt->retry_at_ns, attempt->deadline_ns);
    lock_set_text(lock, TEXT_DEGRADED, error->message);
    lock_emit(lock, PAWL_EVENT_DEGRADED);
    lock_wake(lock);
}

void group_handle_failed_part(pawl_lock *lock, pawl_lock **part) {
    pawl_error error = PAWL_ERROR_INIT;
    int code = report_acquire_result(*part, &error);

    if (group_of(lock)->n_names > 1) {
        pawl_error cause = error;
        snprintf(error.message, sizeof error.message, "'%.100s': %.400s", (*part)->name,
                 cause.message);
        utf8_replace_unprintable(error.message);
    }
    error.code = code;

    /* The ttl is too short for this service, which a retry would not change. */
    if ((*part)->attempt.late_grants >= MAX_LATE_GRANTS)
        lock_mark_failed(lock, &error);
    else
        group_handle_failure(lock, &error, FAILURE_REFUSED);

    /* Only a group that will retry drops the part. A failed group keeps it, because the group's
     * cleanup must wait for the cleanup of its parts. */
    if (lock->state == LOCK_PENDING) group_drop_part(part);
}

static bool has_degraded_part(const struct group *group) {
    for (int i = 0; i < group->n_parts; i++) {
        const pawl_lock *part = group->parts[i].lock;
        if (!part || part->state != LOCK_HELD) continue;

        const struct lease *lease = part->member.lease;
        if (lease ? lease->validity.backoff_ns > 0 : part->outage != OUTAGE_NONE) return true;
    }
    return false;
}

static void forward_event(pawl_lock *lock, pawl_lock *part, enum pawl_event_type type) {
    const struct group *group = group_of(lock);

    switch (type) {
    case PAWL_EVENT_WAITING:
        if (lock->state != LOCK_PENDING) break;
        if (!group->n_slots) lock_set_text(lock, TEXT_HOLDER, lock_text(part, TEXT_HOLDER));
        lock->attempt.saw_busy = true;
        lock_report_waiting(lock);
        break;
    case PAWL_EVENT_WARNING:
        if (strcmp(lock_text(lock, TEXT_WARNING), lock_text(part, TEXT_WARNING)) != 0)
            lock_warn(lock, lock_text(part, TEXT_WARNING));
        break;
    case PAWL_EVENT_DEGRADED:
        lock_set_text(lock, TEXT_DEGRADED, lock_text(part, TEXT_DEGRADED));
        lock_emit(lock, type);
        break;
    case PAWL_EVENT_RECOVERED:
        if (!has_degraded_part(group)) lock_emit(lock, type);
        break;
    case PAWL_EVENT_RENEWED:
    case PAWL_EVENT_RENEWAL_LATE:
        if (lock->state == LOCK_HELD) lock_emit(lock, type);
        break;
    default:
        break;
    }
}

void group_forward_events(pawl_lock *lock, pawl_lock *part) {
    if (!part) return;

    for (enum pawl_event_type type = PAWL_EVENT_GRANTED; type < PAWL_EVENT_CLOSED; type++)
        if (part->extra->unforwarded_events & (1u << type)) forward_event(lock, part, type);
    part->extra->unforwarded_events = 0;
}
