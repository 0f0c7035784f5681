#include "core/slots.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdio.h>

#define TURNSTILE_SLOT 0

/* The pause between scans is a fraction of the wait so far, so polling adds little to any wait. */
#define PAUSE_DIVISOR 16
#define MIN_PAUSE_MS 2
#define MAX_PAUSE_MS 100
#define SLOTS_PER_PAUSE 16 /* each further 16 slots lengthen both limits, to bound the load */

#define BYPASS_INTERVAL_MS 5000

static pawl_lock *start_slot(pawl_lock *lock, int slot) {
    char *name = group_of(lock)->names[0].text;
    char *suffix = name + lock->request.name_len;

    *suffix = 0;
    if (slot != 1) snprintf(suffix, SLOT_SUFFIX_SIZE, "#%u", (unsigned)slot % 100);
    return group_start_part(lock, name, slot != TURNSTILE_SLOT);
}

static void fail_busy(pawl_lock *lock, int64_t now_ns) {
    long long waited_ms = (now_ns - lock->attempt.started_ns) / NS_PER_MS;
    int n = group_of(lock)->n_slots;
    pawl_error error = PAWL_ERROR_INIT;

    if (lock->attempt.is_try)
        error_set(&error, PAWL_EBUSY, NULL, "busy, all %d slots are held", n);
    else
        error_set(&error, PAWL_ETIMEOUT, NULL, "busy, all %d slots are held (waited %lld.%03lld s)",
                  n, waited_ms / 1000, waited_ms % 1000);
    lock_mark_failed(lock, &error);
}

/* --- the turnstile --- */

static void step_turnstile(pawl_lock *lock, int64_t now_ns) {
    struct slot_search *search = &group_of(lock)->search;
    pawl_lock *turnstile = search->turnstile;
    if (turnstile) lock->attempt.was_blocked |= turnstile->attempt.was_blocked;

    if (!turnstile || turnstile->state == LOCK_LOST) {
        group_drop_part(&search->turnstile);
        search->turnstile = start_slot(lock, TURNSTILE_SLOT);
        search->first_since_ns = 0;
        search->next_scan_ns = clock_after_ms(now_ns, BYPASS_INTERVAL_MS);
    } else if (turnstile->state == LOCK_HELD && !search->first_since_ns) {
        search->first_since_ns = now_ns;
        search->next_scan_ns = now_ns;
    } else if (turnstile->state == LOCK_FAILED && turnstile->acquire_code != PAWL_ETIMEOUT) {
        group_handle_failed_part(lock, &search->turnstile);
    }
}

/* The first waiter may be paused or dead, or may know fewer slots. One waiter per client therefore
 * scans from time to time, and so does a waiter whose time is up. A try skips the turnstile, or two
 * tries would make each other busy. */
static int64_t scan_due_ns(const pawl_lock *lock) {
    const struct slot_search *search = &group_of(lock)->search;
    const pawl_lock *turnstile = search->turnstile;

    if (!turnstile || turnstile->state == LOCK_FAILED) return INT64_MIN;
    if (turnstile->state == LOCK_PENDING && !turnstile->attempt.saw_busy) return INT64_MAX;
    return min_i64(search->next_scan_ns, lock->attempt.wait_deadline_ns);
}

/* --- scans --- */

static int64_t pause_ms(const struct group *group, int64_t now_ns) {
    if (!group->search.first_since_ns) return BYPASS_INTERVAL_MS;

    int scale = 1 + (group->n_slots - 1) / SLOTS_PER_PAUSE;
    int64_t share_ms = (now_ns - group->search.first_since_ns) / NS_PER_MS / PAUSE_DIVISOR;
    return min_i64(max_i64(share_ms, MIN_PAUSE_MS * scale), MAX_PAUSE_MS * scale);
}

static void finish_scan(pawl_lock *lock, int64_t now_ns) {
    struct group *group = group_of(lock);
    if (lock->attempt.failures) lock_emit(lock, PAWL_EVENT_RECOVERED);
    if (!attempt_retry_busy(&lock->attempt, 0, now_ns)) {
        fail_busy(lock, now_ns);
        return;
    }

    group->search.found_all_busy = true;
    group->search.next_scan_ns = clock_after_ms(now_ns, pause_ms(group, now_ns));
    lock_report_waiting(lock);
}

/* Returns whether a probe failed only because the wait ended before its reply could arrive. */
static bool ran_out_of_time(const pawl_lock *lock, const pawl_lock *probe) {
    return probe->acquire_code == PAWL_EUNREACHABLE && !*lock_text(probe, TEXT_DEGRADED) &&
           group_ran_out_of_time(lock);
}

static void handle_failed_probe(pawl_lock *lock, int64_t now_ns) {
    struct group *group = group_of(lock);
    pawl_lock **probe = &group->parts[0].lock;

    if (lock->attempt.saw_busy && ran_out_of_time(lock, *probe)) {
        fail_busy(lock, now_ns);
    } else if ((*probe)->acquire_code != PAWL_EBUSY) {
        group->search.untried = 0;
        group_handle_failed_part(lock, probe);
    } else {
        const char *holder = lock_text(*probe, TEXT_HOLDER);
        if (*holder) lock_set_text(lock, TEXT_HOLDER, holder);
        lock->attempt.was_blocked = true;
        group_drop_part(probe);
        if (group->search.untried == 0) finish_scan(lock, now_ns);
    }
}

static void probe_next_slot(pawl_lock *lock) {
    struct group *group = group_of(lock);
    struct slot_search *search = &group->search;

    if (search->untried == 0) {
        search->untried = group->n_slots;
        search->slot = (int)random_between(1, group->n_slots);
    }
    search->untried--;
    search->slot = search->slot % group->n_slots + 1;

    pawl_lock *probe = start_slot(lock, search->slot);
    if (probe) probe->attempt.ignores_holder = search->found_all_busy || search->untried > 0;
    group->parts[0].lock = probe;
}

static bool can_continue(const pawl_lock *lock, int64_t now_ns) {
    return lock->state == LOCK_PENDING && now_ns >= lock->attempt.retry_at_ns;
}

bool slots_step(pawl_lock *lock) {
    struct group *group = group_of(lock);
    struct slot_search *search = &group->search;
    const pawl_lock *probe = group->parts[0].lock;
    int64_t now = clock_now_ns();

    if (probe && probe->state == LOCK_PENDING) return false;
    if (probe && probe->was_held) {
        group_drop_part(&search->turnstile);
        search->untried = 0;
        return true;
    }

    if (probe) handle_failed_probe(lock, now);
    if (can_continue(lock, now) && !lock->attempt.is_try) step_turnstile(lock, now);
    if (!can_continue(lock, now)) return false;

    if (search->first_since_ns && search->found_all_busy && now >= lock->attempt.wait_deadline_ns)
        fail_busy(lock, now);
    else if (search->untried > 0 || now >= scan_due_ns(lock))
        probe_next_slot(lock);
    else
        scheduler_set_timer(&lock->client->scheduler, &lock->task, scan_due_ns(lock));
    return false;
}
