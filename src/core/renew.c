#include "core/renew.h"
#include "base/lookup.h"
#include "core/lock.h"
#include "core/login.h"
#include "os/clock.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define BATCH_MAX 256
#define SKIP_PAUSE_DIVISOR 256 /* of the ttl; the pause before a skipped renewal is repeated */
#define LEASES_PER_RUN 2048    /* the worker then does its I/O, and lets other threads run */

/* One renew or revoke call, or a sweep. */
struct batch {
    pawl_client *client;
    struct task task;
    struct request request;
    int64_t started_ns;
    int64_t hedge_delay_ns;
    bool superseded;  /* its leases have been scheduled again */
    size_t n_orphans; /* the keys that a sweep has yet to delete */
    int n;
    struct lease_renewal entries[];
};

static pawl_lock *lock_of(struct lease_member *member) {
    return container_of(member, pawl_lock, member);
}

static struct lease *lease_of(const struct lease_renewal *entry) {
    return container_of(entry->lease, struct lease, backend);
}

/* --- expiry --- */

void renew_wake_members(struct lease *lease) {
    list_for_each (member, &lease->members, link)
        lock_wake(lock_of(member));
}

void renew_end_lease(pawl_client *client, struct lease *lease, enum pawl_lost_reason reason,
                     const char *cause) {
    list_for_each (member, &lease->members, link)
        lock_mark_lost(lock_of(member), reason, cause);
    renew_wake_members(lease);
    lease_end(&client->leases, lease);
}

static bool has_only_waiters(struct lease *lease) {
    bool has_waiters = false;
    list_for_each (member, &lease->members, link) {
        if (lock_of(member)->grant_state == GRANT_ACTIVE) return false;
        has_waiters |= lock_of(member)->state == LOCK_PENDING;
    }
    return has_waiters;
}

/* Handles a lease whose deadline has passed. A shared lease may still exist on the server, in which
 * case its waiters keep their positions. If it has only waiters, it is therefore suspended, and
 * they find out by renewing it. Recreating it would be unsafe, because a delayed reply could report
 * a grant from before the expiry. */
static void expire(pawl_client *client, struct lease *lease, const char *cause) {
    if (!lease_is_shared(lease) || !has_only_waiters(lease)) {
        renew_end_lease(client, lease, PAWL_LOST_EXPIRED, cause);
        return;
    }

    lease_suspend(&client->leases, lease);
    renew_wake_members(lease);
}

/* --- results --- */

static int64_t lag_ns(const struct lease *lease, int64_t now_ns) {
    return now_ns - lease->confirmed_ns - lease->validity.ttl_ns / 3;
}

void renew_watch_for_deletion(pawl_lock *lock) {
    if (lock->client->service.ops->lock->watch)
        notifier_subscribe(&lock->client->notifier, &lock->subscriber, SUBSCRIBER_HOLDING);
}

/* etcd refuses to renew a lease while it needs more than a second to apply its pending writes. A
 * separate connection does not help, so the client must reduce its own writes. */
static void throttle_writes(pawl_client *client, const struct lease *lease, int64_t until_ns) {
    if (lease_is_shared(lease)) client->pool.routes.throttled_until_ns = until_ns;
}

/* Returns whether the latest renewal shows that the holder still has its grant. */
static bool is_confirmed(const pawl_lock *lock, const struct lease *lease) {
    if (!lease_is_shared(lease)) return true;

    /* A key that is newer than the renewal need not be listed. */
    return lock->key_is_listed || lock->stats.granted_ns >= lease->confirmed_ns;
}

static void extend(pawl_client *client, struct lease *lease, int64_t sent_ns,
                   int64_t remaining_ms) {
    assert(lease->state == LEASE_ALIVE && sent_ns >= lease->confirmed_ns);
    int64_t lag = lag_ns(lease, clock_now_ns());
    bool was_degraded = lease_confirm(&client->leases, lease, sent_ns, remaining_ms);
    if (was_degraded) throttle_writes(client, lease, 0);

    list_for_each (member, &lease->members, link) {
        pawl_lock *lock = lock_of(member);
        if (lock->state != LOCK_HELD) continue;

        /* A notification makes the holder verify its lock. That is necessary if its key was not
         * listed. It is also necessary after a lost reply, because the listed key may be one that a
         * delayed copy of the acquire has created again. */
        bool confirmed = is_confirmed(lock, lease);
        if (!confirmed || (lease_is_shared(lease) && lock->attempt.indeterminate))
            notifier_notify(&client->notifier, &lock->subscriber);
        if (confirmed) lock_extend(lock);
        if (!confirmed || lock->state != LOCK_HELD) continue;

        stats_count_renewal(&lock_handle(lock)->stats, true, lag);
        if (was_degraded) lock_emit(lock, PAWL_EVENT_RECOVERED);
        lock_emit(lock, PAWL_EVENT_RENEWED);
        renew_watch_for_deletion(lock);
    }
}

/* Reports a failed renewal and schedules a retry with backoff. */
static void degrade(pawl_client *client, struct lease *lease, const char *cause) {
    int64_t now = clock_now_ns();
    bool first_failure = validity_mark_degraded(&lease->validity, now);
    lease_schedule(&client->leases, lease, lease->validity.next_ns);
    throttle_writes(client, lease, lease->validity.valid_until_ns);

    /* The first failure is often just a closed connection. If DNS then keeps the client from
     * reconnecting, that is reported too. */
    char host[256];
    char with_dns[sizeof host + sizeof client->renewal_error + 64];
    if (!strstr(first_failure ? cause : client->renewal_error, NO_DNS_REPLY) &&
        resolver_find_unanswered(client->service.url->resolver, now, host)) {
        snprintf(with_dns, sizeof with_dns, "cannot resolve %s: " NO_DNS_REPLY "; %s", host, cause);
        if (!strstr(cause, NO_DNS_REPLY)) cause = with_dns;
    } else if (!first_failure) {
        return;
    }

    list_for_each (member, &lease->members, link)
        lock_report_degraded(lock_of(member), cause, lag_ns(lease, now));
}

/* Returns whether the batch must schedule the lease again if it fails. */
static bool is_responsible(const struct batch *batch, const struct lease *lease) {
    return !batch->superseded && lease->state == LEASE_ALIVE && !lease->fixed &&
           lease->timer.at_ns == lease->validity.valid_until_ns;
}

static void handle_failure(struct batch *batch, struct lease *lease, const struct call *call) {
    const char *cause = call->error.message;
    if (!is_responsible(batch, lease)) return;

    /* A connection that the server closed while it was idle does not deserve a warning. */
    if (!call->stale_conn || call->result != OP_FAILED)
        degrade(batch->client, lease, *cause ? cause : "the service did not confirm the renewal");
    if (call->stale_conn) lease_schedule(&batch->client->leases, lease, clock_now_ns());
}

static void start_sweep(pawl_client *client, struct lease *lease, struct lease_renewal *listing,
                        size_t n_orphans);

/* Compares the keys of a shared lease with its members. See lease.h. */
static void match_keys(pawl_client *client, struct lease *lease, struct lease_renewal *entry,
                       int64_t sent_ns) {
    const struct service *service = &client->service;
    size_t n_orphans = entry->n_keys;

    list_for_each (member, &lease->members, link) {
        pawl_lock *lock = lock_of(member);
        lock->key_is_listed =
            service->ops->lease->claim_key(service->backend, entry->keys, &lock->request);
        n_orphans -= lock->key_is_listed;
    }
    if (n_orphans == 0) return;

    /* The key of a lock that left during the renewal may be listed although it has been deleted
     * since. Such a key is no reason to retire the lease. If it is an orphan, the next renewal
     * lists it again. */
    if (lease_as_shared(lease)->left_ns < sent_ns) lease->retired = true;
    if (lease->retired) start_sweep(client, lease, entry, n_orphans);
}

static void repeat_skipped(pawl_client *client, struct lease *lease) {
    int64_t at_ns = clock_now_ns() + lease->validity.ttl_ns / SKIP_PAUSE_DIVISOR;
    lease_schedule(&client->leases, lease, min_i64(at_ns, lease->validity.valid_until_ns));
}

static void apply_result(struct batch *batch, struct lease_renewal *entry,
                         const struct call *call) {
    pawl_client *client = batch->client;
    struct lease *lease = lease_of(entry);
    enum op_result result = call->result == OP_OK ? entry->result : OP_INDETERMINATE;
    if (lease->state != LEASE_ALIVE || lease->fixed) return;

    if (result == OP_OK && entry->list_keys) match_keys(client, lease, entry, call->sent_ns);

    lease->skipped = entry->skipped;
    if (result == OP_REJECTED)
        renew_end_lease(client, lease, PAWL_LOST_REVOKED, LOST_REVOKED_MESSAGE);
    else if (entry->skipped && is_responsible(batch, lease))
        repeat_skipped(client, lease);
    else if (result != OP_OK)
        handle_failure(batch, lease, call);
    else if (lease_is_expired(lease, clock_now_ns()))
        expire(client, lease, "the renewal was confirmed after the deadline");
    else if (call->sent_ns >= lease->confirmed_ns) /* replies can arrive out of order */
        extend(client, lease, call->sent_ns, entry->remaining_ms);
}

/* --- batches --- */

static call_submit_fn *prepare_renewal(struct request *request, struct call *call) {
    struct batch *batch = container_of(request, struct batch, request);
    call->renewals = batch->entries;
    call->n_renewals = batch->n;
    call->deadline.at_ns = request->deadline_ns;
    return batch->client->service.ops->lease->renew;
}

static void complete_renewal(struct request *request, const struct call *call) {
    struct batch *batch = container_of(request, struct batch, request);
    login_report(batch->client, call->error.code);
    for (int i = 0; i < batch->n; i++)
        apply_result(batch, &batch->entries[i], call);
    event_queue_rearm(&batch->client->events);
}

static void free_batch(struct batch *batch) {
    assert(batch->request.state == REQUEST_IDLE);
    for (int i = 0; i < batch->n; i++) {
        struct lease *lease = lease_of(&batch->entries[i]);
        if (!lease_is_shared(lease)) lock_remove_reader(lock_of(list_first(&lease->members)));
        lease_unref(&batch->client->leases, lease);
        free(batch->entries[i].keys);
    }

    scheduler_remove(&batch->client->scheduler, &batch->task);
    free(batch);
}

/* A batch is not overdue while the replies to earlier batches keep arriving. */
static int64_t overdue_at_ns(const struct batch *batch) {
    int64_t progress_ns = batch->request.state == REQUEST_IN_FLIGHT
                              ? batch->request.call->conn->progress_ns
                              : batch->client->pool.reply_ns[CLASS_RENEW];
    return max_i64(batch->started_ns, progress_ns) + batch->hedge_delay_ns;
}

static void hedge(struct batch *batch, int64_t now_ns) {
    pawl_client *client = batch->client;
    pawl_error error = PAWL_ERROR_INIT;
    pool_explain_timeout(&client->pool, &batch->request, &error);
    pool_withdraw(&client->pool, &batch->request);
    pool_avoid_silent(&client->pool, now_ns - batch->hedge_delay_ns / 2);

    for (int i = 0; i < batch->n; i++) {
        struct lease *lease = lease_of(&batch->entries[i]);
        if (!is_responsible(batch, lease)) continue;
        degrade(client, lease, error.message);
        lease_schedule(&client->leases, lease, now_ns);
    }
    batch->superseded = true;
}

static void run_batch(struct task *task) {
    struct batch *batch = container_of(task, struct batch, task);
    struct scheduler *scheduler = &batch->client->scheduler;
    int64_t now = clock_now_ns();

    if (batch->request.state != REQUEST_IDLE && !batch->superseded) {
        if (now >= overdue_at_ns(batch))
            hedge(batch, now);
        else
            scheduler_set_timer(scheduler, task, overdue_at_ns(batch));
    }

    scheduler_set_alarm(scheduler, renew_next_ns(batch->client));
    if (batch->request.state == REQUEST_IDLE) free_batch(batch);
}

/* Returns NULL if memory is exhausted. */
static struct batch *new_batch(pawl_client *client, struct lease *const leases[], int n) {
    struct batch *batch = calloc(1, sizeof *batch + (size_t)n * sizeof *batch->entries);
    if (!batch || !scheduler_add(&client->scheduler, &batch->task, run_batch)) {
        free(batch);
        return NULL;
    }

    batch->client = client;
    batch->request.task = &batch->task;
    batch->started_ns = clock_now_ns();
    batch->n = n;
    for (int i = 0; i < n; i++) {
        batch->entries[i].lease = &leases[i]->backend;
        batch->entries[i].result = OP_INDETERMINATE;
        batch->entries[i].list_keys = lease_is_shared(leases[i]);
        lease_ref(leases[i]);
        if (!lease_is_shared(leases[i])) lock_add_reader(lock_of(list_first(&leases[i]->members)));
    }
    return batch;
}

static void send_renewals(pawl_client *client, struct lease *const leases[], int n) {
    static const struct request_ops ops = {prepare_renewal, complete_renewal};
    struct batch *batch = new_batch(client, leases, n);
    if (!batch) {
        for (int i = 0; i < n; i++)
            degrade(client, leases[i], "out of memory");
        return;
    }

    int64_t shortest_ttl_ns = INT64_MAX;
    for (int i = 0; i < n; i++) {
        const struct validity *validity = &leases[i]->validity;
        shortest_ttl_ns = min_i64(shortest_ttl_ns, validity->ttl_ns);
        batch->request.deadline_ns = max_i64(batch->request.deadline_ns, validity->valid_until_ns);
    }

    batch->hedge_delay_ns = rtt_hedge_delay_ns(&client->pool.rtt, shortest_ttl_ns);
    batch->request.ops = &ops;
    batch->request.class = CLASS_RENEW;
    pool_submit(&client->pool, &batch->request);
    scheduler_wake(&client->scheduler, &batch->task);
}

/* --- orphans --- */

static call_submit_fn *prepare_sweep(struct request *request, struct call *call) {
    struct batch *batch = container_of(request, struct batch, request);
    call->renewals = batch->entries;
    return batch->client->service.ops->lease->sweep;
}

/* After a failure, the next renewal finds the remaining orphans. */
static void complete_sweep(struct request *request, const struct call *call) {
    struct batch *batch = container_of(request, struct batch, request);
    if (call->result == OP_OK && --batch->n_orphans > 0 && batch->client->state == CLIENT_OPEN)
        pool_submit(&batch->client->pool, request);
    else
        lease_as_shared(lease_of(batch->entries))->sweeping = false;
}

/* Deletes the unclaimed keys of a listing, one request at a time. */
static void start_sweep(pawl_client *client, struct lease *lease, struct lease_renewal *listing,
                        size_t n_orphans) {
    static const struct request_ops ops = {prepare_sweep, complete_sweep};
    assert(lease->retired && n_orphans > 0);
    if (lease_as_shared(lease)->sweeping || client->state != CLIENT_OPEN) return;

    struct batch *batch = new_batch(client, &lease, 1);
    if (!batch) return;

    lease_as_shared(lease)->sweeping = true;
    batch->entries[0].keys = listing->keys;
    listing->keys = NULL;
    batch->n_orphans = n_orphans;
    batch->superseded = true; /* prevents hedging */
    batch->request.ops = &ops;
    batch->request.class = CLASS_RELEASE;
    batch->request.deadline_ns = INT64_MAX;
    pool_submit(&client->pool, &batch->request);
}

/* --- revocation --- */

static call_submit_fn *prepare_revocation(struct request *request, struct call *call) {
    struct batch *batch = container_of(request, struct batch, request);
    call->lease = batch->entries[0].lease;
    return batch->client->service.ops->lease->revoke;
}

static void complete_revocation(struct request *request, const struct call *call) {
    pawl_client *client = container_of(request, struct batch, request)->client;
    if (call->stale_conn && !client->pool.closed) {
        pool_submit(&client->pool, request);
        return;
    }

    /* Other errors are ignored, because the lease expires anyway. */
    client->n_revocations--;
    scheduler_wake(&client->scheduler, &client->shutdown.task);
}

void renew_revoke(pawl_client *client, struct lease *lease) {
    static const struct request_ops ops = {prepare_revocation, complete_revocation};
    assert(lease_is_shared(lease));

    /* The service may have created the lease even if its reply never arrived. So the lease is
     * revoked if the backend has any state for it, whether or not it was confirmed. */
    bool may_exist = !lease->preparing && lease->backend.priv;
    struct batch *batch = may_exist ? new_batch(client, &lease, 1) : NULL;
    lease_end(&client->leases, lease);
    if (!batch) return;

    /* At a shutdown, the revocation must not wait behind the releases that it replaces. */
    batch->request.class = client->shutdown.revocation_frees_locks ? CLASS_RENEW : CLASS_RELEASE;
    batch->request.ops = &ops;
    batch->superseded = true; /* prevents hedging */
    batch->request.deadline_ns = INT64_MAX;
    client->n_revocations++;
    pool_submit(&client->pool, &batch->request);
}

/* --- the schedule --- */

static void report_late_start(struct lease *lease) {
    list_for_each (member, &lease->members, link)
        if (lock_of(member)->state == LOCK_HELD)
            lock_emit(lock_of(member), PAWL_EVENT_RENEWAL_LATE);
}

/* Returns whether the lease is due soon enough to join the batch of `first`. A backend waits for
 * skipped leases only if the batch has no others, so those must not keep joining it. */
static bool can_renew_early(const struct lease *lease, const struct lease *first, int64_t now_ns) {
    if (first->skipped && !lease->skipped) return false;
    return lease->timer.at_ns <= now_ns + lease->validity.ttl_ns / 8 &&
           lease->timer.at_ns < lease->validity.valid_until_ns && !list_is_empty(&lease->members);
}

void renew_run(pawl_client *client) {
    struct lease *due[BATCH_MAX];
    int limit = (int)min_i64(client->service.caps.renew_batch, BATCH_MAX);
    int64_t now = clock_now_ns();
    int n = 0;

    for (int i = 0; i < LEASES_PER_RUN; i++) {
        struct lease *lease = lease_next(&client->leases);
        if (!lease) break;
        if (lease->timer.at_ns > now && (n == 0 || !can_renew_early(lease, due[0], now))) break;

        if (lease_is_expired(lease, now)) {
            expire(client, lease,
                   lease->fixed ? LOST_FIXED_MESSAGE : client->service.caps.expired_message);
        } else if (list_is_empty(&lease->members)) {
            renew_revoke(client, lease);
        } else {
            if (now - lease->timer.at_ns > lease->validity.ttl_ns / 3) report_late_start(lease);
            lease_schedule(&client->leases, lease, lease->validity.valid_until_ns);
            due[n++] = lease;
        }

        if (n > 0 && n >= limit) {
            send_renewals(client, due, n);
            n = 0;
        }
    }
    if (n > 0) send_renewals(client, due, n);
}

int64_t renew_next_ns(const pawl_client *client) {
    const struct lease *lease = lease_next(&client->leases);
    return lease ? lease->timer.at_ns : INT64_MAX;
}
