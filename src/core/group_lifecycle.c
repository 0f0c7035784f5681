#include "core/group_lifecycle.h"
#include "core/fixed.h"
#include "core/lifecycle.h"
#include "core/query.h"
#include "core/report.h"
#include "core/set.h"
#include "core/slots.h"
#include "os/clock.h"
#include <stdio.h>

/* --- the parts --- */

static pawl_lock *find_lost_part(const struct group *group) {
    for (int i = 0; i < group->n_parts; i++) {
        pawl_lock *part = group->parts[i].lock;
        if (!part) continue;

        lock_check_loss(part);
        if (part->lost_cause) return part;
    }
    return NULL;
}

static int64_t earliest_deadline(const struct group *group) {
    int64_t deadline_ns = VALIDITY_UNLIMITED;
    for (int i = 0; i < group->n_parts; i++)
        deadline_ns = min_i64(deadline_ns, lock_valid_until(group->parts[i].lock));
    return deadline_ns;
}

static void drop_checks(struct group *group) {
    for (int i = 0; i < group->n_parts; i++) {
        if (group->parts[i].check) query_dispose(group->parts[i].check);
        group->parts[i].check = NULL;
    }
}

static void drop_parts(struct group *group) {
    drop_checks(group);
    group_drop_part(&group->search.turnstile);
    for (int i = 0; i < group->n_parts; i++)
        group_drop_part(&group->parts[i].lock);
}

/* --- pending --- */

/* Acquiring one part again while holding later ones could deadlock, so all parts start over. */
static void restart(pawl_lock *lock, const pawl_error *error) {
    group_handle_failure(lock, error, FAILURE_TRANSIENT);
    if (lock->state == LOCK_PENDING) drop_parts(group_of(lock));
}

static void restart_because(pawl_lock *lock, const pawl_lock *part, const char *cause) {
    pawl_error error = PAWL_ERROR_INIT;
    error_set(&error, PAWL_EUNREACHABLE, NULL, "cannot complete the acquisition of '%.100s': %s",
              part->name, cause);
    restart(lock, &error);
}

/* Returns whether a part needs another request before the group is granted. During the wait for a
 * later part, an earlier one may have been revoked, so it is verified. A fixed part has used up
 * some of its lease in that time, so it is extended. A fixed part on a shared lease is always
 * extended, because that moves it off the lease that is still being renewed. */
static bool needs_check(const pawl_lock *lock, int index) {
    const struct attempt *attempt = &lock->attempt;
    bool fixed = group_of(lock)->parts[index].lock->request.fixed;
    if (fixed && lock->client->service.caps.lease_scope == LEASE_SCOPE_SHARED) return true;

    bool waited = attempt->saw_busy || attempt->was_blocked || attempt->failures > 0;
    return index < group_of(lock)->n_parts - 1 && (waited || fixed);
}

/* Returns PAWL_OK, PAWL_EPENDING or the error of the check. */
static int check_part(pawl_lock *lock, struct group_part *part, pawl_error *error) {
    if (part->check)
        return part->check->finished ? query_result(part->check, error) : PAWL_EPENDING;

    const struct rtt *rtt = &lock->client->pool.rtt;
    enum query_type type = part->lock->request.fixed ? QUERY_EXTEND : QUERY_VERIFY;
    int64_t now = clock_now_ns();
    int64_t deadline_ns = now + rtt_timeout_ns(rtt, REQUEST_TIMEOUT_MS);

    int code = query_start(lock->client, type, part->lock, deadline_ns, &part->check, error);
    if (code) return code;

    lock->attempt.last_sent_ns = now;
    part->check->ttl_ms = lock->request.ttl_ms;
    if (type == QUERY_EXTEND) part->lock->request.ttl_ms = lock->request.ttl_ms;
    return PAWL_EPENDING;
}

/* Returns whether all parts are confirmed. */
static bool confirm_parts(pawl_lock *lock) {
    struct group *group = group_of(lock);
    bool confirmed = true;

    for (int i = 0; i < group->n_parts; i++) {
        struct group_part *part = &group->parts[i];
        pawl_error error = PAWL_ERROR_INIT;

        /* After a lost reply, a delayed copy of the acquire may still arrive. It would reset an
         * extended lease to its first ttl, so the group starts over with new owner IDs. */
        if (part->lock->request.fixed && part->lock->attempt.indeterminate) {
            restart_because(lock, part->lock, "a reply was lost");
            return false;
        }

        int code = needs_check(lock, i) ? check_part(lock, part, &error) : PAWL_OK;
        if (code != PAWL_OK && code != PAWL_EPENDING) {
            restart(lock, &error);
            return false;
        }
        confirmed &= code == PAWL_OK;
    }
    return confirmed;
}

static void grant(pawl_lock *lock) {
    struct group *group = group_of(lock);
    drop_checks(group);

    if (lock->request.fixed) fixed_start(lock);
    for (int i = 0; i < group->n_parts; i++) {
        struct group_part *part = &group->parts[i];
        part->resolved_name = part->lock->resolved_name; /* the name must outlive the part */
        part->lock->resolved_name = NULL;
    }
    for (int i = 0; i < group->n_names; i++)
        group->names[i].token = (int64_t)group->parts[group->names[i].part].lock->grant.token;

    lock->grant.token = (uint64_t)group->names[0].token;
    lock->extra->parts_deadline_ns = earliest_deadline(group);
    lock_mark_held(lock, clock_now_ns());
}

static void step_pending(pawl_lock *lock) {
    struct scheduler *scheduler = &lock->client->scheduler;
    struct group *group = group_of(lock);
    const pawl_lock *lost = find_lost_part(group);
    scheduler_set_watch(scheduler, &lock->extra->watch, WATCH_CANCEL, lock->cancel_fd);

    if (lock->extra->watch.readable[WATCH_CANCEL]) {
        pawl_error error = PAWL_ERROR_INIT;
        error_set(&error, PAWL_ECANCELLED, NULL, "cancelled while waiting");
        lock_mark_failed(lock, &error);
    } else if (lost) {
        restart_because(lock, lost, lost->lost_cause);
    } else if (clock_now_ns() < lock->attempt.retry_at_ns) {
        scheduler_set_timer(scheduler, &lock->task, lock->attempt.retry_at_ns);
    } else {
        bool has_parts = group->n_slots ? slots_step(lock) : set_step(lock);
        if (has_parts && confirm_parts(lock)) grant(lock);
    }
}

/* --- held --- */

static void mark_lost(pawl_lock *lock, const pawl_lock *part) {
    char cause[sizeof(pawl_event){0}.message];
    if (group_of(lock)->n_names > 1)
        snprintf(cause, sizeof cause, "'%.100s': %s", part->name, part->lost_cause);
    else
        snprintf(cause, sizeof cause, "%s", part->lost_cause);

    lock_set_text(lock, TEXT_LOSS, cause);
    lock_mark_lost(lock, part->lost_reason, lock_text(lock, TEXT_LOSS));
}

static void step_held(pawl_lock *lock) {
    const struct group *group = group_of(lock);
    const pawl_lock *lost = find_lost_part(group);

    if (lost) {
        mark_lost(lock, lost);
    } else if (earliest_deadline(group) != lock->extra->parts_deadline_ns) {
        lock->extra->parts_deadline_ns = earliest_deadline(group);
        lock_extend(lock);
        event_queue_rearm(&lock->client->events);
    }
    lock_check_loss(lock);
}

/* --- cleanup --- */

/* Returns whether the release of the part has a result. */
static bool release_part(pawl_lock *lock, pawl_lock *part) {
    if (!part || part->state == LOCK_RELEASED) return true;

    if (!lock_release_started(part)) {
        if (service_has_leases(&lock->client->service))
            part->extra->release_at_ns = lock->extra->release_at_ns;
        lock_mark_releasing(part, REQUEST_TIMEOUT_MS);
    }
    if (lock->state == LOCK_RELEASING) part->attempt.deadline_ns = lock->attempt.deadline_ns;
    lock_wake(part);
    return false;
}

/* A loss takes precedence over other errors. */
static int release_result(pawl_lock *lock) {
    const struct group *group = group_of(lock);
    int code = lock->release_code; /* pawl_release_after may have failed already */

    for (int i = 0; lock->was_held && i < group->n_parts && code != PAWL_ELOST; i++) {
        const pawl_lock *part = group->parts[i].lock;
        pawl_error error = PAWL_ERROR_INIT;
        if (!part || part->release_code == PAWL_OK) continue;

        code = report_release_result(part, &error);
        lock_set_error(lock, &error);
    }
    return code;
}

static void step_cleanup(pawl_lock *lock) {
    struct group *group = group_of(lock);
    slots_leave_line(lock);
    bool finished = release_part(lock, group->search.turnstile);

    /* A set acquires its names in order. If the first name were released first, its next holder
     * would have to wait again for the others. The names are therefore released in reverse
     * order. */
    for (int i = group->n_parts - 1; i >= 0; i--) {
        pawl_lock **part = &group->parts[i].lock;
        if (lock->extra->release_at_ns && *part && (*part)->state == LOCK_HELD &&
            !service_has_leases(&lock->client->service))
            fixed_release_part_at(part, lock->extra->release_at_ns);
        finished &= release_part(lock, *part);
    }
    if (!finished) return;

    if (lock->state == LOCK_RELEASING) lock_mark_released(lock, release_result(lock));
    drop_parts(group);

    /* Without parts, the group ends like a plain lock that has sent no request. */
    lifecycle_run_lock(&lock->task);
}

void group_lifecycle_run(struct task *task) {
    pawl_lock *lock = container_of(task, pawl_lock, task);
    const struct group *group = group_of(lock);

    if (lock->state == LOCK_HELD) step_held(lock);
    if (lock->state != LOCK_LOST) {
        group_forward_events(lock, group->search.turnstile);
        for (int i = 0; i < group->n_parts; i++)
            group_forward_events(lock, group->parts[i].lock);
    }

    if (lock->state == LOCK_PENDING) step_pending(lock);
    if (group->n_slots) lock_check_long_wait(lock); /* the parts of a set check for themselves */
    lock_limit_lost_hold(lock);
    if (lock->cleanup != CLEANUP_NOT_STARTED) step_cleanup(lock);
}
