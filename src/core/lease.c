#include "core/lease.h"
#include "os/clock.h"
#include <assert.h>
#include <stdlib.h>

/* The keys of a lease must fit in one reply, even if all of them have the longest name. */
#define SHARED_REFS_MAX 16384

static struct lease *new_lease(struct leases *leases, int64_t ttl_ms,
                               const struct lock_grant *grant) {
    if (!heap_reserve(&leases->schedule, leases->n)) return NULL;
    struct lease *lease = malloc(grant ? sizeof *lease : sizeof(struct shared_lease));
    if (!lease) return NULL;

    *lease = (struct lease){.backend = {.ttl_ms = ttl_ms, .grant = grant}};
    validity_init(&lease->validity, ttl_ms, leases->service->margin_ms);
    leases->n++;
    return lease;
}

static bool accepts_member(const struct lease *lease, int64_t ttl_ms) {
    return !lease->retired && lease->backend.ttl_ms == ttl_ms && lease->refs < SHARED_REFS_MAX;
}

static struct lease *find_or_create_shared(struct leases *leases, int64_t ttl_ms) {
    list_for_each (shared, &leases->shared, link)
        if (accepts_member(&shared->lease, ttl_ms)) return &shared->lease;

    struct lease *lease = new_lease(leases, ttl_ms, NULL);
    if (!lease) return NULL;

    struct shared_lease *shared = lease_as_shared(lease);
    shared->left_ns = 0;
    shared->sweeping = false;
    list_prepend(&leases->shared, shared, link);
    lease_ref(lease);
    return lease;
}

static bool add_member(struct lease *lease, struct lease_member *member) {
    assert(!member->lease);
    if (!lease) return false;

    member->lease = lease;
    list_append(&lease->members, member, link);
    lease_ref(lease);
    return true;
}

bool lease_attach_own(struct leases *leases, struct lease_member *member, int64_t ttl_ms,
                      const struct lock_grant *grant) {
    return add_member(new_lease(leases, ttl_ms, grant), member);
}

bool lease_attach(struct leases *leases, struct lease_member *member, int64_t ttl_ms,
                  const struct lock_grant *grant) {
    if (leases->service->caps.lease_scope == LEASE_SCOPE_SHARED)
        return add_member(find_or_create_shared(leases, ttl_ms), member);
    return lease_attach_own(leases, member, ttl_ms, grant);
}

void lease_detach(struct leases *leases, struct lease_member *member) {
    struct lease *lease = member->lease;
    if (!lease) return;

    member->lease = NULL;
    list_remove(&lease->members, member, link);
    if (lease_is_shared(lease)) lease_as_shared(lease)->left_ns = clock_now_ns();

    /* An unused shared lease normally ends when its renewal is due, or after a new member has found
     * it gone. A lease that is not alive has no timer, and a retired lease gets no new member. If
     * both apply, nothing else would end the lease, so it ends here. */
    bool orphaned = lease->retired && lease->state != LEASE_ALIVE && list_is_empty(&lease->members);
    if (!lease_is_shared(lease) || orphaned) lease_end(leases, lease);
    lease_unref(leases, lease);
}

void lease_ref(struct lease *lease) {
    lease->refs++;
}

/* After inlining, GCC takes two consecutive calls for a use after free. */
__attribute__((noinline)) void lease_unref(struct leases *leases, struct lease *lease) {
    assert(lease->refs > 0);
    if (--lease->refs > 0) return;

    assert(lease->state == LEASE_ENDED && list_is_empty(&lease->members));
    if (lease_is_shared(lease)) leases->service->ops->lease->free(&lease->backend);
    leases->n--;
    free(lease);
}

bool lease_confirm(struct leases *leases, struct lease *lease, int64_t sent_ns,
                   int64_t remaining_ms) {
    assert(lease->state != LEASE_ENDED);
    bool was_degraded = validity_confirm(&lease->validity, sent_ns, remaining_ms);

    lease->state = LEASE_ALIVE;
    lease->confirmed_ns = sent_ns;
    lease_schedule(leases, lease, lease->validity.next_ns);
    return was_degraded;
}

void lease_schedule(struct leases *leases, struct lease *lease, int64_t at_ns) {
    assert(lease->state == LEASE_ALIVE);
    heap_set(&leases->schedule, &lease->timer, at_ns);
}

struct lease *lease_next(const struct leases *leases) {
    struct heap_node *timer = heap_first(&leases->schedule);
    return timer ? container_of(timer, struct lease, timer) : NULL;
}

bool lease_is_expired(const struct lease *lease, int64_t now_ns) {
    return validity_is_expired(&lease->validity, now_ns);
}

void lease_suspend(struct leases *leases, struct lease *lease) {
    heap_remove(&leases->schedule, &lease->timer);
    validity_end(&lease->validity);
    lease->state = LEASE_INDETERMINATE;
}

void lease_end(struct leases *leases, struct lease *lease) {
    if (lease->state == LEASE_ENDED) return;
    lease_suspend(leases, lease);
    lease->state = LEASE_ENDED;
    if (!lease_is_shared(lease)) return;

    struct shared_lease *shared = lease_as_shared(lease);
    list_remove(&leases->shared, shared, link);
    lease_unref(leases, lease);
}

void lease_free_all(struct leases *leases) {
    list_for_each_safe (shared, &leases->shared, link)
        lease_end(leases, &shared->lease);
    heap_free(&leases->schedule);
}
