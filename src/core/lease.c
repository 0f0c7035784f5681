/* lease.c: renewing, many in one question. The decisions are validity.c's; here they meet the
 * service. */
#include "core/lease.h"
#include "core/client.h"
#include "os/clock.h"
#include <stdlib.h>

#define BATCH_MAX 256

/* --- own and shared --- */

static void init(struct lease *lease, pawl_client *c, int64_t ttl_ms, pawl_lock *own) {
    *lease = (struct lease){
        .client = c, .own = own, .backend = {.ttl_ms = ttl_ms, .grant = own ? &own->grant : NULL}};
    validity_init(&lease->validity, ttl_ms, c->options.margin_ms);
}

static void forget_shared_locked(pawl_client *c, struct lease *lease) {
    list_for_each (at, &c->shared_leases, link)
        if (at == lease) {
            list_remove(&c->shared_leases, lease, link);
            c->n_shared_leases--;
            return;
        }
}

static void unuse_locked(struct lease *lease) {
    if (--lease->users > 0 || lease->state != LEASE_ENDED) return;
    lease->client->ops->free_lease(&lease->backend);
    free(lease);
}

/* A question that nobody heard the end of may still arrive, however late: what it takes then would
 * be held by nobody for as long as the lease lives. */
static void close_if_unsure_locked(const pawl_lock *l) {
    if (l->lease && l->indeterminate) l->lease->closed = true;
}

bool lease_attach_locked(pawl_lock *l) {
    pawl_client *c = l->client;
    struct lease *lease = &l->own_lease, *before = l->lease;
    close_if_unsure_locked(l);
    if (c->ops->caps.lease_scope != LEASE_SCOPE_SHARED) {
        if (before) heap_remove(&c->leases, &before->timer);
        init(lease, c, l->request.ttl_ms, l);
    } else {
        lease = list_first(&c->shared_leases);
        while (lease && (lease->closed || lease->backend.ttl_ms != l->request.ttl_ms))
            lease = list_next(lease, link);
        if (!lease) {
            if (!heap_reserve(&c->leases, c->n_locks + ++c->n_shared_leases) ||
                !(lease = malloc(sizeof *lease)))
                return false;
            init(lease, c, l->request.ttl_ms, NULL);
            list_prepend(&c->shared_leases, lease, link);
        }
        lease->users++;
    }
    l->lease = lease;
    l->request.lease = c->ops->caps.lease_scope == LEASE_SCOPE_NONE ? NULL : &lease->backend;
    if (before && !before->own) unuse_locked(before);
    return true;
}

void lease_detach_locked(pawl_lock *l) {
    struct lease *lease = l->lease;
    close_if_unsure_locked(l);
    l->lease = NULL;
    l->request.lease = NULL;
    if (!lease) return;
    if (lease->own)
        heap_remove(&l->client->leases, &lease->timer);
    else
        unuse_locked(lease); /* with nobody left it is ended when its renewal is due: the next lock
                                may come sooner */
}

static void wake_pending_locked(pawl_client *c, const struct lease *lease) {
    list_for_each (l, &c->locks, link)
        if (l->lease == lease && l->state == LOCK_PENDING) lock_wake_locked(l);
}

void lease_schedule_locked(struct lease *lease) {
    pawl_client *c = lease->client;
    lease->state = LEASE_ALIVE;
    if (lease->validity.next_ns == INT64_MAX) return;
    heap_set(&c->leases, &lease->timer, lease->validity.next_ns);
    c->lease_planned = true;
    worker_wake_by_locked(c, lease->validity.next_ns);
    event_add_deadline_locked(c, atomic_load(&lease->validity.valid_until_ns));
}

/* --- losing --- */

static void lose_locked(struct lease *lease, int reason, const char *why) {
    pawl_client *c = lease->client;
    heap_remove(&c->leases, &lease->timer);
    validity_end(&lease->validity);
    lease->state = LEASE_ENDED;
    if (lease->own) {
        lock_mark_lost_locked(lease->own, reason, why);
        return;
    }
    lease->users++; /* so that it is freed here if nobody uses it */
    forget_shared_locked(c, lease);
    list_for_each_safe (l, &c->locks, link) {
        if (l->lease != lease) continue;
        if (l->state == LOCK_PENDING)
            lock_wake_locked(l);
        else
            lock_mark_lost_locked(l, reason, why);
    }
    unuse_locked(lease);
}

/* Its deadline passed, but nobody holds what hangs on it: so there is no deadline to keep, and the
 * service's word decides. Whoever waits asks for it first, and if it lives he stands where he
 * stood. It is asked for by a renewal, which never makes it again: an answer that is under way
 * still may say that a lock was granted, as the lease was then.
 */
static bool unsure_locked(struct lease *lease) {
    pawl_client *c = lease->client;
    bool waits = false;
    list_for_each (l, &c->locks, link) {
        if (l->lease != lease) continue;
        if (l->granted) return false;
        waits = waits || l->state == LOCK_PENDING;
    }
    if (lease->own || !waits) return false;
    heap_remove(&c->leases, &lease->timer);
    validity_end(&lease->validity);
    lease->state = LEASE_INDETERMINATE;
    wake_pending_locked(c, lease);
    event_update_deadlines_locked(c);
    return true;
}

void lease_on_grant_locked(pawl_lock *l) {
    struct lease *lease = l->lease;
    if (lease->own)
        lease_schedule_locked(lease);
    else if (lease->state == LEASE_ENDED)
        lock_mark_lost_locked(l, PAWL_LOST_EXPIRED, "its lease ended while it was granted");
    else if (lease->state !=
             LEASE_ALIVE) /* nor is it asked for: what hangs on it would live on with it */
        lose_locked(lease, PAWL_LOST_EXPIRED, "its lease passed its deadline while it was granted");
}

void lease_mark_revoked(pawl_lock *l) {
    pawl_client *c = l->client;
    pthread_mutex_lock(&c->mutex);
    if (l->lease->state == LEASE_ALIVE)
        lose_locked(l->lease, PAWL_LOST_REVOKED, "the service says that the lease is gone");
    pthread_mutex_unlock(&c->mutex);
}

/* --- beginning --- */

/* Asks the service for it: to make it, or, if it was there, only whether it still is. */
static enum op_result ask_for(struct lease *lease, enum lease_state was, struct backend_conn *conn,
                              struct deadline deadline, int64_t *ret_remaining_ms,
                              pawl_error *error) {
    const struct backend_ops *ops = lease->client->ops;
    struct backend_lease *const one[] = {&lease->backend};
    enum op_result each = OP_INDETERMINATE;
    *error = (pawl_error)PAWL_ERROR_INIT; /* a remark is to be told from old words */
    if (was == LEASE_NEW)
        return ops->create_lease(conn, &lease->backend, deadline, ret_remaining_ms, error);
    enum op_result result = ops->renew(conn, one, 1, deadline, &each, ret_remaining_ms, error);
    return result == OP_OK ? each : result;
}

int lease_ensure_created(pawl_lock *l, struct backend_conn *conn, struct deadline deadline,
                         enum op_result *ret_result, pawl_error *error) {
    pawl_client *c = l->client;
    struct lease *lease = l->lease;
    if (c->ops->caps.lease_scope != LEASE_SCOPE_SHARED) return PAWL_OK;
    pthread_mutex_lock(&c->mutex);
    enum lease_state was = lease->state;
    bool asks = was == LEASE_NEW || was == LEASE_INDETERMINATE;
    if (asks) lease->state = LEASE_CREATING;
    pthread_mutex_unlock(&c->mutex);
    if (!asks) return was == LEASE_CREATING ? PAWL_EBUSY : PAWL_OK;
    int64_t sent_ns = client_now(c), remaining_ms;
    *ret_result = ask_for(lease, was, conn, deadline, &remaining_ms, error);
    bool warning = *ret_result == OP_OK && error->message[0];
    pthread_mutex_lock(&c->mutex);
    if (lease->state != LEASE_CREATING) { /* it ended meanwhile */
    } else if (*ret_result == OP_OK) {
        /* A service may give more than was asked for, its least: then it is renewed less often. */
        if (remaining_ms > lease->backend.ttl_ms) lease->validity.ttl_ns = remaining_ms * NS_PER_MS;
        validity_confirm(&lease->validity, sent_ns, remaining_ms);
        lease_schedule_locked(lease);
    } else if (*ret_result == OP_REJECTED) {
        lose_locked(lease, PAWL_LOST_REVOKED, "the service says that the lease is gone");
    } else {
        lease->state = was;
    }
    wake_pending_locked(c, lease);
    pthread_mutex_unlock(&c->mutex);
    if (warning) observe(l, PAWL_EVENT_WARNING, PAWL_OK, error->message);
    return *ret_result == OP_OK         ? PAWL_OK
           : *ret_result == OP_REJECTED ? PAWL_EBUSY
                                        : PAWL_EUNREACHABLE;
}

/* --- renewing --- */

struct batch {
    struct lease *leases[BATCH_MAX];
    struct backend_lease *backend_leases[BATCH_MAX];
    enum op_result result[BATCH_MAX];
    int64_t remaining_ms[BATCH_MAX], sent_ns;
    int n;
};

static struct lease *first_of(const struct heap *heap) {
    struct heap_node *node = heap_first(heap);
    return node ? container_of(node, struct lease, timer) : NULL;
}

static void use_locked(struct lease *lease) {
    if (lease->own)
        lease->own->refs++;
    else
        lease->users++;
}

static void done_locked(struct lease *lease) {
    if (lease->own)
        lock_unref_locked(lease->own);
    else
        unuse_locked(lease);
}

/* Nobody hangs on it any more: give it back. A refusal or silence changes nothing: it ends by
 * itself. */
static void end_idle_locked(pawl_client *c, struct lease *lease) {
    struct pool_conn *s;
    heap_remove(&c->leases, &lease->timer);
    lease->state = LEASE_ENDED;
    forget_shared_locked(c, lease);
    lease->users++;
    struct deadline deadline = {
        .at_ns = clock_after_ms(client_now(c), worker_request_timeout_locked(c)), .cancel_fd = -1};
    pthread_mutex_unlock(&c->mutex);
    if (pool_checkout(c, POOL_ANY, deadline, &s, NULL) == PAWL_OK)
        pool_checkin(c, s,
                     c->ops->revoke_lease(s->handle, &lease->backend, deadline, NULL) != OP_OK);
    pthread_mutex_lock(&c->mutex);
    unuse_locked(lease);
}

static void tell_locked(struct lease *lease, int type, int code, const char *text) {
    pawl_client *c = lease->client;
    if (lease->own) {
        observe(lease->own, type, code, text);
        if (type == PAWL_EVENT_RENEWED) event_arm_lost_fd_locked(lease->own);
        return;
    }
    list_for_each (l, &c->locks, link) {
        if (l->lease != lease || l->state != LOCK_HELD) continue;
        observe(l, type, code, text);
        if (type != PAWL_EVENT_RENEWED) continue;
        event_arm_lost_fd_locked(l);
        /* only now: a lock that is held for a moment shall not cost a watch */
        notifier_watch_locked(l);
    }
}

/* Collects what is due, and what is due so soon that it may as well go with it. */
static void collect_locked(pawl_client *c, struct batch *b) {
    int most = c->ops->caps.renew_batch < BATCH_MAX ? c->ops->caps.renew_batch : BATCH_MAX,
        lost = 0;
    b->n = 0;
    for (struct lease *lease; b->n < most && (lease = first_of(&c->leases));) {
        int64_t now = client_now(c), soon = b->n > 0 ? lease->validity.ttl_ns / 8 : 0;
        if (lease->timer.at_ns > now + soon) break;
        if (validity_next_action(&lease->validity, now) == VALIDITY_EXPIRED) {
            if (unsure_locked(lease)) continue;
            lose_locked(lease, PAWL_LOST_EXPIRED, "no renewal was confirmed before the deadline");
            if (++lost % LOSS_BATCH_SIZE) continue;
            pthread_mutex_unlock(&c->mutex); /* many are lost at once: others want the mutex too */
            pthread_mutex_lock(&c->mutex);
        } else if (!lease->own && lease->users == 0) {
            if (b->n > 0) break; /* those who need it come first */
            end_idle_locked(c, lease);
        } else {
            int64_t late_ns = now - lease->timer.at_ns;
            if (late_ns > lease->validity.ttl_ns / 3)
                tell_locked(lease, PAWL_EVENT_RENEWAL_LATE, PAWL_OK,
                            "the renewal begins late: this process gets too little processor time");
            heap_remove(&c->leases, &lease->timer);
            use_locked(lease);
            b->backend_leases[b->n] = &lease->backend;
            b->leases[b->n++] = lease;
        }
    }
}

static void ask(pawl_client *c, struct batch *b, int64_t earliest_ns, pawl_error *error) {
    struct pool_conn *s;
    int64_t now = client_now(c), ttl_ms = b->leases[0]->backend.ttl_ms;
    /* A part of the time left for trying, so that a silent server leaves time for another
     * connection; and never beyond the earliest deadline of any life. */
    int64_t most_ms = max_i64(min_i64(ttl_ms / 6, REQUEST_TIMEOUT_MS), 20);
    struct deadline deadline = {.at_ns = min_i64(earliest_ns, clock_after_ms(now, most_ms)),
                                .cancel_fd = -1};
    for (int i = 0; i < b->n; i++)
        b->result[i] = OP_INDETERMINATE;
    b->sent_ns = now;
    if (pool_checkout(c, POOL_ANY, deadline, &s, error)) return;
    b->sent_ns = client_now(c);
    enum op_result result = c->ops->renew(s->handle, b->backend_leases, b->n, deadline, b->result,
                                          b->remaining_ms, error);
    pool_checkin(c, s,
                 result == OP_INDETERMINATE ||
                     (result == OP_FAILED && error->code == PAWL_EUNREACHABLE));
    if (result != OP_OK)
        for (int i = 0; i < b->n; i++)
            b->result[i] = OP_INDETERMINATE;
}

static bool is_expired(const pawl_client *c, const struct validity *validity) {
    return validity_next_action(validity, client_now(c)) == VALIDITY_EXPIRED;
}

static void extend_locked(pawl_client *c, struct lease *lease, int64_t sent_ns,
                          int64_t remaining_ms) {
    const struct validity previous = lease->validity;

    if (validity_confirm(&lease->validity, sent_ns, remaining_ms))
        tell_locked(lease, PAWL_EVENT_RECOVERED, PAWL_OK, NULL);
    tell_locked(lease, PAWL_EVENT_RENEWED, PAWL_OK, NULL);
    heap_set(&c->leases, &lease->timer, lease->validity.next_ns);

    /* This thread may have been paused before it published the new deadline. Other threads have
     * then seen the previous deadline pass, and a reported loss is final. */
    if (is_expired(c, &previous) && !unsure_locked(lease))
        lose_locked(lease, PAWL_LOST_EXPIRED, "no renewal was confirmed before the deadline");
}

static void apply_locked(pawl_client *c, struct lease *lease, enum op_result result,
                         int64_t sent_ns, int64_t remaining_ms, const pawl_error *error) {
    bool wanted = lease->state == LEASE_ALIVE && (!lease->own || lease->own->state == LOCK_HELD);
    if (lease->own) lease->own->last_sent_ns = max_i64(lease->own->last_sent_ns, sent_ns);
    if (wanted && result == OP_REJECTED) {
        lose_locked(lease, PAWL_LOST_REVOKED, "the service says that it is not ours any more");
    } else if (wanted && is_expired(c, &lease->validity)) {
        if (!unsure_locked(lease))
            lose_locked(lease, PAWL_LOST_EXPIRED, /* whoever asked meanwhile was told so */
                        result == OP_OK ? "a renewal was confirmed only behind the deadline"
                                        : "no renewal was confirmed before the deadline");
    } else if (wanted && result == OP_OK) {
        extend_locked(c, lease, sent_ns, remaining_ms);
    } else if (wanted) {
        if (validity_mark_degraded(&lease->validity, client_now(c)))
            tell_locked(lease, PAWL_EVENT_DEGRADED, PAWL_EUNREACHABLE, error->message);
        heap_set(&c->leases, &lease->timer, lease->validity.next_ns);
    }
    done_locked(lease);
}

void lease_renew_due_locked(pawl_client *c) {
    struct batch b;
    bool asked = false;
    for (collect_locked(c, &b); b.n > 0; collect_locked(c, &b)) {
        pawl_error error = PAWL_ERROR_INIT;
        int64_t earliest_ns = event_next_deadline_locked(c);
        pthread_mutex_unlock(&c->mutex);
        ask(c, &b, earliest_ns, &error);
        pthread_mutex_lock(&c->mutex);
        for (int i = 0; i < b.n; i++)
            apply_locked(c, b.leases[i], b.result[i], b.sent_ns, b.remaining_ms[i], &error);
        asked = true;
    }
    if (asked) event_update_deadlines_locked(c);
}

void lease_close(pawl_client *c, int64_t deadline_ns, bool forked) {
    struct deadline deadline = {.at_ns = deadline_ns, .cancel_fd = -1};
    struct pool_conn *s;
    list_for_each_safe (lease, &c->shared_leases, link) {
        /* also one that was asked for, and nobody heard the answer */
        if (!forked && lease->backend.priv && client_now(c) < deadline_ns &&
            pool_checkout(c, POOL_ANY, deadline, &s, NULL) == PAWL_OK)
            pool_checkin(c, s,
                         c->ops->revoke_lease(s->handle, &lease->backend, deadline, NULL) != OP_OK);
        c->ops->free_lease(&lease->backend);
        free(lease);
    }
    list_reset(&c->shared_leases);
}
