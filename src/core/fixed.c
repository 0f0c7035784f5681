#include "core/fixed.h"
#include "core/parts.h"
#include "core/renew.h"
#include "os/clock.h"
#include <assert.h>

static void stop_renewal(pawl_lock *part) {
    struct lease *lease = part->member.lease;
    assert(part->state == LOCK_HELD && !lease_is_shared(lease));

    lease->fixed = true;
    lease_schedule(&part->client->leases, lease, lease->validity.valid_until_ns);
}

void fixed_start(pawl_lock *group) {
    if (!service_has_leases(&group->client->service)) {
        group->extra->fixed_end_ns = clock_after_ms(clock_now_ns(), group->request.ttl_ms);
        return;
    }
    for (int i = 0; i < group_count_parts(group); i++)
        stop_renewal(group_part(group, i));
}

void fixed_abandon(pawl_lock *group) {
    if (!group->was_held || group->cleanup != CLEANUP_NOT_STARTED) return;

    for (int i = 0; i < group_count_parts(group); i++) {
        pawl_lock *part = group_part(group, i);
        if (part->request.fixed) part->attempt.needs_cleanup = false;
    }
}

/* --- without leases --- */

static void move_timer(pawl_lock *lock, int64_t at_ns) {
    int64_t previous_ns = lock->extra->fixed_end_ns;
    lock->extra->fixed_end_ns = at_ns;
    lock_extend(lock);
    event_queue_rearm(&lock->client->events);
    if (lock->state != LOCK_HELD && previous_ns) lock->extra->fixed_end_ns = previous_ns;
}

void fixed_extend_timer(pawl_lock *group, int64_t ttl_ms) {
    if (group->state != LOCK_HELD) return;

    move_timer(group, max_i64(group->extra->fixed_end_ns, clock_after_ms(clock_now_ns(), ttl_ms)));
    if (group->state == LOCK_HELD) lock_emit(group, PAWL_EVENT_RENEWED);
}

void fixed_release_part_at(pawl_lock **part, int64_t at_ns) {
    (*part)->extra->parent = NULL;
    move_timer(*part, at_ns);
    lock_unhold(*part);
    *part = NULL;
}

/* --- with leases --- */

static call_submit_fn *prepare_renewal(pawl_lock *part, struct call *call, int64_t ttl_ms,
                                       bool may_shorten) {
    call->fixed_lease = (struct backend_lease){.ttl_ms = ttl_ms, .grant = &part->grant};
    request_renew_one(call, &call->fixed_lease);
    call->renewal.may_shorten = may_shorten;
    return part->client->service.ops->lease->renew;
}

static int64_t ms_until(int64_t at_ns, const struct call *call) {
    return max_i64((at_ns - call->sent_ns + NS_PER_MS - 1) / NS_PER_MS, 1);
}

call_submit_fn *fixed_prepare_extension(pawl_lock *part, struct call *call, int64_t ttl_ms) {
    const struct validity *validity = &part->member.lease->validity;
    if (!part->member.lease->fixed) return prepare_renewal(part, call, ttl_ms, false);

    /* An extension must not shorten the lease. A backend with shared leases replaces the lease
     * without comparing the durations, so ask for at least the time that remains. */
    int64_t remaining_ms = ms_until(validity->valid_until_ns + validity->margin_ns, call);
    return prepare_renewal(part, call, max_i64(ttl_ms, remaining_ms), false);
}

call_submit_fn *fixed_prepare_release(pawl_lock *part, struct call *call) {
    return prepare_renewal(part, call, ms_until(part->extra->release_at_ns, call), true);
}

/* Returns false if memory is exhausted. */
static bool leave_shared_lease(pawl_lock *part) {
    struct leases *leases = &part->client->leases;

    part->extra->first_lease = part->member.lease;
    lease_ref(part->extra->first_lease);
    lease_detach(leases, &part->member);
    return lease_attach_own(leases, &part->member, part->request.ttl_ms, &part->grant);
}

void fixed_confirm_extension(pawl_lock *part, const struct call *call) {
    pawl_client *client = part->client;
    int64_t ttl_ms = min_i64(call->renewal.remaining_ms, FIXED_MAX_MS); /* from a reply */

    lock_check_loss(part);
    if (part->state == LOCK_HELD && lease_is_shared(part->member.lease) &&
        !leave_shared_lease(part))
        lock_mark_lost(part, PAWL_LOST_EXPIRED, "out of memory");
    if (part->state != LOCK_HELD) return;

    struct lease *lease = part->member.lease;
    struct validity previous = lease->validity;
    validity_init(&lease->validity, ttl_ms, client->service.margin_ms);
    lease_confirm(&client->leases, lease, call->sent_ns, ttl_ms);
    if (lease->validity.valid_until_ns < previous.valid_until_ns) lease->validity = previous;

    stop_renewal(part);
    lock_extend(part);
    lock_emit(part, PAWL_EVENT_RENEWED);
    lock_warn(part, call->warning);
    if (part->state == LOCK_HELD) renew_watch_for_deletion(part);
}
