/* Creates, renews and ends leases. validity.c computes their deadlines. */
#include "core/lease.h"
#include "core/client.h"
#include "os/clock.h"
#include <stdlib.h>

#define BATCH_MAX 256
#define MIN_RENEW_TIMEOUT_MS 20

/* --- attaching locks --- */

static void init_lease(struct lease *lease, pawl_client *client, int64_t ttl_ms,
                       pawl_lock *sole_lock) {
    *lease = (struct lease){
        .client = client,
        .sole_lock = sole_lock,
        .backend = {.ttl_ms = ttl_ms, .grant = sole_lock ? &sole_lock->grant : NULL}};
    validity_init(&lease->validity, ttl_ms, client->options.margin_ms);
}

static void unlink_shared_locked(pawl_client *client, struct lease *lease) {
    list_for_each (listed, &client->shared_leases, link)
        if (listed == lease) {
            list_remove(&client->shared_leases, lease, link);
            client->n_shared_leases--;
            return;
        }
}

static void unref_shared_locked(struct lease *lease) {
    if (--lease->refs > 0 || lease->state != LEASE_ENDED) return;
    lease->client->ops->free_lease(&lease->backend);
    free(lease);
}

/* An indeterminate acquire can still arrive at any time and create an orphaned grant. Stop using
 * the lease for new locks, so that it ends and removes such a grant. */
static void close_if_indeterminate_locked(const pawl_lock *lock) {
    if (lock->lease && lock->indeterminate) lock->lease->closed = true;
}

bool lease_attach_locked(pawl_lock *lock) {
    pawl_client *client = lock->client;
    struct lease *lease = &lock->own_lease;
    struct lease *previous = lock->lease;
    close_if_indeterminate_locked(lock);
    if (client->ops->caps.lease_scope != LEASE_SCOPE_SHARED) {
        if (previous) heap_remove(&client->leases, &previous->timer);
        init_lease(lease, client, lock->request.ttl_ms, lock);
    } else {
        lease = list_first(&client->shared_leases);
        while (lease && (lease->closed || lease->backend.ttl_ms != lock->request.ttl_ms))
            lease = list_next(lease, link);
        if (!lease) {
            if (!heap_reserve(&client->leases, client->n_locks + client->n_shared_leases + 1))
                return false;
            lease = malloc(sizeof *lease);
            if (!lease) return false;

            client->n_shared_leases++;
            init_lease(lease, client, lock->request.ttl_ms, NULL);
            list_prepend(&client->shared_leases, lease, link);
        }
        lease->refs++;
    }

    lock->lease = lease;
    lock->request.lease =
        client->ops->caps.lease_scope == LEASE_SCOPE_NONE ? NULL : &lease->backend;
    if (previous && !previous->sole_lock) unref_shared_locked(previous);
    return true;
}

/* An unused shared lease is kept until its renewal is due, so that the next lock can reuse it. */
void lease_detach_locked(pawl_lock *lock) {
    struct lease *lease = lock->lease;
    close_if_indeterminate_locked(lock);
    lock->lease = NULL;
    lock->request.lease = NULL;
    if (!lease) return;
    if (lease->sole_lock)
        heap_remove(&lock->client->leases, &lease->timer);
    else
        unref_shared_locked(lease);
}

static void wake_pending_locked(pawl_client *client, const struct lease *lease) {
    list_for_each (lock, &client->locks, link)
        if (lock->lease == lease && lock->state == LOCK_PENDING) lock_wake_locked(lock);
}

void lease_schedule_locked(struct lease *lease) {
    pawl_client *client = lease->client;
    lease->state = LEASE_ALIVE;
    if (lease->validity.next_ns == INT64_MAX) return;
    heap_set(&client->leases, &lease->timer, lease->validity.next_ns);
    client->recently_active = true;
    worker_wake_by_locked(client, lease->validity.next_ns);
    event_add_deadline_locked(client, atomic_load(&lease->validity.valid_until_ns));
}

/* --- expiry and revocation --- */

static void mark_lost_locked(struct lease *lease, int reason, const char *message) {
    pawl_client *client = lease->client;
    heap_remove(&client->leases, &lease->timer);
    validity_end(&lease->validity);
    lease->state = LEASE_ENDED;
    if (lease->sole_lock) {
        lock_mark_lost_locked(lease->sole_lock, reason, message);
        return;
    }

    lease->refs++; /* the matching unref frees an unused lease */
    unlink_shared_locked(client, lease);
    list_for_each_safe (lock, &client->locks, link) {
        if (lock->lease != lease) continue;
        if (lock->state == LOCK_PENDING)
            lock_wake_locked(lock);
        else
            lock_mark_lost_locked(lock, reason, message);
    }
    unref_shared_locked(lease);
}

/* Handles an expired shared lease that has waiters but no holders, and returns false for any other
 * lease. The lease may still exist on the server, in which case the waiters keep their queue
 * positions. They find out by renewing it. Recreating it would be unsafe, because a delayed reply
 * could report a grant from before the expiry. */
static bool keep_for_waiters_locked(struct lease *lease) {
    pawl_client *client = lease->client;
    bool has_waiters = false;
    list_for_each (lock, &client->locks, link) {
        if (lock->lease != lease) continue;
        if (lock->granted) return false;
        has_waiters = has_waiters || lock->state == LOCK_PENDING;
    }

    if (lease->sole_lock || !has_waiters) return false;
    heap_remove(&client->leases, &lease->timer);
    validity_end(&lease->validity);
    lease->state = LEASE_INDETERMINATE;
    wake_pending_locked(client, lease);
    event_update_deadlines_locked(client);
    return true;
}

void lease_on_grant_locked(pawl_lock *lock) {
    struct lease *lease = lock->lease;
    if (lease->sole_lock)
        lease_schedule_locked(lease);
    else if (lease->state == LEASE_ENDED)
        lock_mark_lost_locked(lock, PAWL_LOST_EXPIRED, "the lease ended before the grant arrived");
    else if (lease->state != LEASE_ALIVE)
        /* End the lease, because renewing it would keep the lost grant alive. */
        mark_lost_locked(lease, PAWL_LOST_EXPIRED, "the lease expired before the grant arrived");
}

void lease_mark_revoked(pawl_lock *lock) {
    pawl_client *client = lock->client;
    pthread_mutex_lock(&client->mutex);
    if (lock->lease->state == LEASE_ALIVE)
        mark_lost_locked(lock->lease, PAWL_LOST_REVOKED,
                         "the lease no longer exists on the server");
    pthread_mutex_unlock(&client->mutex);
}

/* --- creation --- */

/* Creates a new lease, or renews an indeterminate one to check that it still exists. */
static enum op_result create_or_renew(struct lease *lease, enum lease_state old_state,
                                      struct backend_conn *conn, struct deadline deadline,
                                      int64_t *ret_remaining_ms, pawl_error *error) {
    const struct backend_ops *ops = lease->client->ops;
    struct backend_lease *const leases[] = {&lease->backend};
    enum op_result lease_result = OP_INDETERMINATE;
    *error = (pawl_error)PAWL_ERROR_INIT; /* an old message would be mistaken for a warning */
    if (old_state == LEASE_NEW)
        return ops->create_lease(conn, &lease->backend, deadline, ret_remaining_ms, error);
    enum op_result result =
        ops->renew(conn, leases, 1, deadline, &lease_result, ret_remaining_ms, error);
    return result == OP_OK ? lease_result : result;
}

int lease_ensure_created(pawl_lock *lock, struct backend_conn *conn, struct deadline deadline,
                         enum op_result *ret_result, pawl_error *error) {
    pawl_client *client = lock->client;
    struct lease *lease = lock->lease;
    if (client->ops->caps.lease_scope != LEASE_SCOPE_SHARED) return PAWL_OK;

    pthread_mutex_lock(&client->mutex);
    enum lease_state old_state = lease->state;
    bool must_send = old_state == LEASE_NEW || old_state == LEASE_INDETERMINATE;
    if (must_send) lease->state = LEASE_CREATING;
    pthread_mutex_unlock(&client->mutex);

    if (!must_send) return old_state == LEASE_CREATING ? PAWL_EBUSY : PAWL_OK;
    int64_t sent_ns = client_now(client);
    int64_t remaining_ms;
    *ret_result = create_or_renew(lease, old_state, conn, deadline, &remaining_ms, error);
    bool warning = *ret_result == OP_OK && error->message[0];

    pthread_mutex_lock(&client->mutex);
    if (lease->state != LEASE_CREATING) {
        /* The lease ended during the request. */
    } else if (*ret_result == OP_OK) {
        /* The service may raise the ttl to its minimum. Renew less often in that case. */
        if (remaining_ms > lease->backend.ttl_ms) lease->validity.ttl_ns = remaining_ms * NS_PER_MS;
        validity_confirm(&lease->validity, sent_ns, remaining_ms);
        lease_schedule_locked(lease);
    } else if (*ret_result == OP_REJECTED) {
        mark_lost_locked(lease, PAWL_LOST_REVOKED, "the lease no longer exists on the server");
    } else {
        lease->state = old_state;
    }

    wake_pending_locked(client, lease);
    pthread_mutex_unlock(&client->mutex);
    if (warning) observer_emit(lock, PAWL_EVENT_WARNING, PAWL_OK, error->message);
    if (*ret_result == OP_OK) return PAWL_OK;
    return *ret_result == OP_REJECTED ? PAWL_EBUSY : PAWL_EUNREACHABLE;
}

/* --- renewing --- */

struct renew_batch {
    struct lease *leases[BATCH_MAX];
    struct backend_lease *backend_leases[BATCH_MAX];
    enum op_result result[BATCH_MAX];
    int64_t remaining_ms[BATCH_MAX];
    int64_t sent_ns;
    int n;
};

static struct lease *earliest_lease(const struct heap *heap) {
    struct heap_node *node = heap_first(heap);
    return node ? container_of(node, struct lease, timer) : NULL;
}

static void ref_locked(struct lease *lease) {
    if (lease->sole_lock)
        lease->sole_lock->refs++;
    else
        lease->refs++;
}

static void unref_locked(struct lease *lease) {
    if (lease->sole_lock)
        lock_unref_locked(lease->sole_lock);
    else
        unref_shared_locked(lease);
}

/* Errors are ignored, because the lease expires anyway. */
static void send_revoke(pawl_client *client, struct lease *lease, struct deadline deadline) {
    struct pool_conn *conn;
    if (pool_checkout(client, POOL_ANY, deadline, &conn, NULL)) return;

    enum op_result result =
        client->ops->revoke_lease(conn->handle, &lease->backend, deadline, NULL);
    pool_checkin(client, conn, result != OP_OK);
}

static void revoke_unused_locked(pawl_client *client, struct lease *lease) {
    heap_remove(&client->leases, &lease->timer);
    lease->state = LEASE_ENDED;
    unlink_shared_locked(client, lease);
    lease->refs++;
    struct deadline deadline = {
        .at_ns = clock_after_ms(client_now(client), worker_request_timeout_locked(client)),
        .cancel_fd = -1};
    pthread_mutex_unlock(&client->mutex);

    send_revoke(client, lease, deadline);

    pthread_mutex_lock(&client->mutex);
    unref_shared_locked(lease);
}

static void emit_to_holders_locked(struct lease *lease, int type, int code, const char *text) {
    pawl_client *client = lease->client;
    if (lease->sole_lock) {
        observer_emit(lease->sole_lock, type, code, text);
        if (type == PAWL_EVENT_RENEWED) event_arm_lost_fd_locked(lease->sole_lock);
        return;
    }

    list_for_each (lock, &client->locks, link) {
        if (lock->lease != lease || lock->state != LOCK_HELD) continue;
        observer_emit(lock, type, code, text);
        if (type != PAWL_EVENT_RENEWED) continue;
        event_arm_lost_fd_locked(lock);
        /* Watch only after the first renewal, so that short-lived locks avoid the cost. */
        notifier_watch_locked(lock);
    }
}

/* Fills a batch with the leases that are due, and adds those that are due soon. */
static void collect_due_locked(pawl_client *client, struct renew_batch *batch) {
    int limit =
        client->ops->caps.renew_batch < BATCH_MAX ? client->ops->caps.renew_batch : BATCH_MAX;
    int lost = 0;
    batch->n = 0;

    for (struct lease *lease; batch->n < limit && (lease = earliest_lease(&client->leases));) {
        int64_t now = client_now(client);
        int64_t lookahead_ns = batch->n > 0 ? lease->validity.ttl_ns / 8 : 0;
        if (lease->timer.at_ns > now + lookahead_ns) break;
        if (validity_next_action(&lease->validity, now) == VALIDITY_EXPIRED) {
            if (keep_for_waiters_locked(lease)) continue;
            mark_lost_locked(lease, PAWL_LOST_EXPIRED,
                             "no renewal was confirmed before the deadline");
            if (++lost % LOSS_BATCH_SIZE) continue;
            pthread_mutex_unlock(&client->mutex); /* let other threads run */
            pthread_mutex_lock(&client->mutex);
        } else if (!lease->sole_lock && lease->refs == 0) {
            if (batch->n > 0) break; /* send the renewals first */
            revoke_unused_locked(client, lease);
        } else {
            int64_t late_ns = now - lease->timer.at_ns;
            if (late_ns > lease->validity.ttl_ns / 3)
                emit_to_holders_locked(
                    lease, PAWL_EVENT_RENEWAL_LATE, PAWL_OK,
                    "the renewal started late because this process is getting too little CPU time");
            heap_remove(&client->leases, &lease->timer);
            ref_locked(lease);
            batch->backend_leases[batch->n] = &lease->backend;
            batch->leases[batch->n++] = lease;
        }
    }
}

static void send_renewals(pawl_client *client, struct renew_batch *batch, int64_t earliest_ns,
                          pawl_error *error) {
    struct pool_conn *conn;
    int64_t now = client_now(client);
    int64_t ttl_ms = batch->leases[0]->backend.ttl_ms;

    /* Use a short timeout, so that there is time to retry on another connection. Never block past
     * the earliest deadline of any lock. */
    int64_t timeout_ms = max_i64(min_i64(ttl_ms / 6, REQUEST_TIMEOUT_MS), MIN_RENEW_TIMEOUT_MS);
    struct deadline deadline = {.at_ns = min_i64(earliest_ns, clock_after_ms(now, timeout_ms)),
                                .cancel_fd = -1};

    for (int i = 0; i < batch->n; i++)
        batch->result[i] = OP_INDETERMINATE;
    batch->sent_ns = now;
    if (pool_checkout(client, POOL_ANY, deadline, &conn, error)) return;

    batch->sent_ns = client_now(client);
    enum op_result result = client->ops->renew(conn->handle, batch->backend_leases, batch->n,
                                               deadline, batch->result, batch->remaining_ms, error);
    pool_checkin(client, conn, request_broke_conn(result, error));
    if (result != OP_OK)
        for (int i = 0; i < batch->n; i++)
            batch->result[i] = OP_INDETERMINATE;
}

static bool is_expired(const pawl_client *client, const struct validity *validity) {
    return validity_next_action(validity, client_now(client)) == VALIDITY_EXPIRED;
}

static void extend_locked(pawl_client *client, struct lease *lease, int64_t sent_ns,
                          int64_t remaining_ms) {
    const struct validity previous = lease->validity;

    if (validity_confirm(&lease->validity, sent_ns, remaining_ms))
        emit_to_holders_locked(lease, PAWL_EVENT_RECOVERED, PAWL_OK, NULL);
    emit_to_holders_locked(lease, PAWL_EVENT_RENEWED, PAWL_OK, NULL);
    heap_set(&client->leases, &lease->timer, lease->validity.next_ns);

    /* This thread may have been paused before it published the new deadline. Other threads have
     * then seen the previous deadline pass, and a reported loss is final. */
    if (is_expired(client, &previous) && !keep_for_waiters_locked(lease))
        mark_lost_locked(lease, PAWL_LOST_EXPIRED, "no renewal was confirmed before the deadline");
}

static void apply_renewal_locked(pawl_client *client, struct lease *lease, enum op_result result,
                                 int64_t sent_ns, int64_t remaining_ms, const pawl_error *error) {
    bool active =
        lease->state == LEASE_ALIVE && (!lease->sole_lock || lease->sole_lock->state == LOCK_HELD);
    if (lease->sole_lock)
        lease->sole_lock->last_sent_ns = max_i64(lease->sole_lock->last_sent_ns, sent_ns);
    if (active && result == OP_REJECTED) {
        mark_lost_locked(lease, PAWL_LOST_REVOKED,
                         "the service no longer lists this client as the holder");
    } else if (active && is_expired(client, &lease->validity)) {
        if (!keep_for_waiters_locked(lease))
            mark_lost_locked(lease, PAWL_LOST_EXPIRED,
                             result == OP_OK ? "the renewal was confirmed after the deadline"
                                             : "no renewal was confirmed before the deadline");
    } else if (active && result == OP_OK) {
        extend_locked(client, lease, sent_ns, remaining_ms);
    } else if (active) {
        if (validity_mark_degraded(&lease->validity, client_now(client)))
            emit_to_holders_locked(lease, PAWL_EVENT_DEGRADED, PAWL_EUNREACHABLE, error->message);
        heap_set(&client->leases, &lease->timer, lease->validity.next_ns);
    }
    unref_locked(lease);
}

void lease_renew_due_locked(pawl_client *client) {
    struct renew_batch batch;
    bool sent = false;
    for (collect_due_locked(client, &batch); batch.n > 0; collect_due_locked(client, &batch)) {
        pawl_error error = PAWL_ERROR_INIT;
        int64_t earliest_ns = event_next_deadline_locked(client);
        pthread_mutex_unlock(&client->mutex);
        send_renewals(client, &batch, earliest_ns, &error);
        pthread_mutex_lock(&client->mutex);
        for (int i = 0; i < batch.n; i++)
            apply_renewal_locked(client, batch.leases[i], batch.result[i], batch.sent_ns,
                                 batch.remaining_ms[i], &error);
        sent = true;
    }
    if (sent) event_update_deadlines_locked(client);
}

void lease_close(pawl_client *client, int64_t deadline_ns, bool forked) {
    struct deadline deadline = {.at_ns = deadline_ns, .cancel_fd = -1};
    list_for_each_safe (lease, &client->shared_leases, link) {
        /* This includes leases whose creation was never confirmed. */
        if (!forked && lease->backend.priv && client_now(client) < deadline_ns)
            send_revoke(client, lease, deadline);
        client->ops->free_lease(&lease->backend);
        free(lease);
    }
    list_reset(&client->shared_leases);
}
