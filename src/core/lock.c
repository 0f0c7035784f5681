/* lock.c: one lock from its first question to its end. The same steps are taken by a calling thread
 * (blocking form) and by the keeper (event form): a step asks at most one question and says when to
 * come back.
 *
 * An attempt is one owner value from its first send to grant, refusal or finished undo. A question
 * that ended unknown is repeated with the same owner value, which tells whether it had happened;
 * what cannot be told is undone. */
#include "core/lock.h"
#include "base/abi_struct.h"
#include "base/backoff.h"
#include "os/clock.h"
#include "os/random.h"
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#define BACKOFF_FIRST_MS 50
#define BACKOFF_LAST_MS 2000
/* who has not answered for so long is silent; until then the answer before counts */
#define SILENT_MS 1000
#define UNDO_TRIES 3
#define NO_ROOM_MS 1000
#define PATIENT_MS 2000
/* so many grants with nothing usable left: the ttl is too short for this service */
#define LATE_GRANTS 3
#define ANSWER_GRACE_MS 50

/* --- making and freeing --- */

static int check_arguments(pawl_client *c, const char *name, const pawl_acquire_options *o,
                           pawl_error *error) {
    const struct backend_caps *caps = &c->ops->caps;
    int code = client_check_name(name, error);
    if (code) return code;
    if (o->wait_ms < 0 || o->max_hold_ms < 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "a time to wait or to hold cannot be negative");
    if (o->cancel_fd >= 0 && fcntl(o->cancel_fd, F_GETFD) < 0)
        return error_set(error, PAWL_EINVALID, NULL, "the cancel descriptor %d is not open",
                         o->cancel_fd);
    if (o->shared && !caps->shared)
        return error_set(error, PAWL_EUNSUPPORTED, NULL,
                         "%s: has no shared mode; file: and postgresql: have one", caps->scheme);
    return client_check_ttl(c, o->ttl_ms, error);
}

int lock_new(pawl_client *c, const char *name, const pawl_acquire_options *given, void *user,
             pawl_lock **ret, pawl_error *error) {
    pawl_acquire_options o = PAWL_ACQUIRE_INIT;
    int code = abi_struct_read(&o, given, "acquire options", error);
    if (code == PAWL_OK) code = check_arguments(c, name, &o, error);
    if (code) return code;
    size_t length = strlen(name);
    pawl_lock *l = malloc(sizeof *l + length + 1); /* calloc would not take the one freed last */
    if (l) memset(l, 0, sizeof *l);
    if (l && o.label && !(l->holder_info = malloc(HOLDER_INFO_SIZE))) {
        free(l);
        l = NULL;
    }
    if (!l) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (l->holder_info) holder_info_encode(o.label, c->options.pid, l->holder_info);
    memcpy(l->name, name, length + 1);
    l->client = c;
    l->refs = 1;
    l->user = user;
    l->is_try = o.wait_ms == 0;
    l->max_hold_ms = o.max_hold_ms;
    l->cancel_fd = o.cancel_fd;
    l->max_hold_deadline_ns = INT64_MAX;
    l->wake_fd = l->backend_fd = l->lost_fd = -1;
    int64_t ttl_ms = o.ttl_ms > 0 ? o.ttl_ms : c->options.ttl_ms;
    l->request =
        (struct lock_request){.name = l->name,
                              .name_len = length,
                              .shared = o.shared != 0,
                              .ttl_ms = ttl_ms,
                              .holder_info = l->holder_info ? l->holder_info : c->holder_info};
    l->began_ns = l->retry_at_ns = l->last_sent_ns = client_now(c);
    l->give_up_ns = clock_after_ms(l->began_ns, l->is_try ? REQUEST_TIMEOUT_MS : o.wait_ms);
    random_bytes(l->request.owner, sizeof l->request.owner);
    *ret = l;
    return PAWL_OK;
}

int lock_register_locked(pawl_lock *l, pawl_error *error) {
    pawl_client *c = l->client;
    /* Room is made now, so that nothing later on can fail for want of memory. */
    if (!heap_reserve(&c->leases, c->n_locks + c->n_shared_leases) ||
        !heap_reserve(&c->work, c->n_locks) ||
        (c->ops->caps.notifications && !map_reserve(&c->waiters)))
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    int code = local_queue_enter_locked(l);
    if (code == PAWL_EBUSY) return lock_busy_error(l, true, error);
    if (code) return error_set(error, code, NULL, "out of memory");
    local_queue_assign_slot_locked(l);
    if (c->ops->caps.notifications && !l->is_try) notifier_add_locked(l);
    list_prepend(&c->locks, l, link);
    c->n_locks++;
    l->linked = true;
    return lease_attach_locked(l) ? PAWL_OK
                                  : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

void lock_unregister_locked(pawl_lock *l) {
    local_queue_leave_locked(l);
    notifier_remove_locked(l);
    heap_remove(&l->client->work, &l->timer);
}

void lock_free(pawl_lock *l, bool forked) {
    observe_end(l);
    if (l->granted || l->released) l->client->ops->free_grant(&l->grant, forked);
    int fds[] = {l->wake_fd, l->lost_fd};
    for (int i = 0; i < 2; i++)
        if (fds[i] >= 0) close(fds[i]);
    free(l->holder);
    free(l->end_text);
    free(l->holder_info);
    free(l);
}

static void lock_let_go_locked(pawl_lock *l) {
    struct pool_conn *s = l->conn;
    l->conn = NULL;
    if (s) pool_unpin_locked(l->client, s);
}

void lock_unref_locked(pawl_lock *l) {
    pawl_client *c = l->client;
    if (--l->refs > 0) return;
    lock_unregister_locked(l);
    local_queue_free_slot_locked(l);
    lease_detach_locked(l);
    event_discard_locked(l);
    lock_let_go_locked(l);
    if (l->linked) {
        if (c->poll_cursor == l) c->poll_cursor = list_next(l, link);
        list_remove(&c->locks, l, link);
        c->n_locks--;
    }
    lock_free(l, false);
}

/* --- waking and losing --- */

void lock_wake_locked(pawl_lock *l) {
    atomic_store(&l->woken, true);
    if (l->wake_fd >= 0 && notifier_needs_signal_locked(l)) eventfd_write(l->wake_fd, 1);
    if (l->is_async && l->state == LOCK_PENDING && !l->in_worker)
        worker_schedule_locked(l, client_now(l->client));
}

void lock_set_error(pawl_lock *l, int code, const char *text) {
    l->end_code = code;
    free(l->end_text);
    l->end_text = text && *text ? strdup(text) : NULL;
}

void lock_mark_lost_locked(pawl_lock *l, int reason, const char *text) {
    if (l->state != LOCK_HELD) return;
    atomic_store_explicit(&l->max_hold_deadline_ns, INT64_MIN, memory_order_release);
    if (l->lease->own) heap_remove(&l->client->leases, &l->lease->timer);
    l->state = LOCK_LOST;
    l->lost_reason = (unsigned char)reason;
    lock_set_error(l, PAWL_ELOST, text);
    lock_unregister_locked(l);
    /* first: who is woken by the loss may want to say why */
    observe(l, PAWL_EVENT_LOST, PAWL_ELOST, text);
    event_post_loss_locked(l);
}

void lock_expire_locked(pawl_lock *l) {
    int64_t deadline = lock_valid_until(l);
    if (l->state != LOCK_HELD || deadline == VALIDITY_UNLIMITED) return;

    int64_t now = client_now(l->client);
    if (l->max_hold_deadline_ns <= now)
        lock_mark_lost_locked(l, PAWL_LOST_MAX_HOLD, "held for the longest time allowed");
    else if (deadline <= now || l->expiry_reported)
        lock_mark_lost_locked(l, PAWL_LOST_EXPIRED, "no renewal was confirmed before the deadline");
}

void lock_mark_held_locked(pawl_lock *l) {
    pawl_client *c = l->client;
    l->state = LOCK_HELD;
    l->published = true;
    notifier_remove_locked(l);
    heap_remove(&c->work, &l->timer);
    lease_on_grant_locked(l);
    event_arm_lost_fd_locked(l);
    if (l->state == LOCK_LOST) return;
    if (l->conn && l->conn->dead) {
        lock_mark_lost_locked(l, PAWL_LOST_SESSION, "the connection that held the lock ended");
        return;
    }
    worker_schedule_poll_locked(c);
    if (l->max_hold_deadline_ns < INT64_MAX) worker_schedule_locked(l, l->max_hold_deadline_ns);
    event_add_deadline_locked(c, lock_valid_until(l));
}

int64_t lock_valid_until(const pawl_lock *l) {
    if (!atomic_load_explicit(&l->published, memory_order_acquire)) return INT64_MIN;
    int64_t deadline =
        atomic_load_explicit(&l->lease->validity.valid_until_ns, memory_order_acquire);
    int64_t most = atomic_load_explicit(&l->max_hold_deadline_ns, memory_order_acquire);
    return deadline < most ? deadline : most;
}

/* --- the attempt --- */

int lock_busy_error(pawl_lock *l, bool here, pawl_error *error) {
    char holder[400], waited[64] = "";
    int64_t ms = (client_now(l->client) - l->began_ns) / NS_PER_MS;
    if (!l->is_try)
        snprintf(waited, sizeof waited, " (waited %lld.%03lld s)", (long long)(ms / 1000),
                 (long long)(ms % 1000));
    if (here)
        snprintf(holder, sizeof holder, "this very process");
    else
        holder_info_describe(l->holder ? l->holder : "", holder, sizeof holder);
    return error_set(error, l->is_try ? PAWL_EBUSY : PAWL_ETIMEOUT, NULL, "busy, held by %s%s",
                     holder, waited);
}

/* The question could not be asked, or nobody knows what became of it. */
static int trouble(pawl_lock *l, bool fresh, bool unknown, pawl_error *error) {
    pawl_client *c = l->client;
    int64_t now = client_now(c);
    int code = error->code ? error->code : PAWL_EUNREACHABLE;
    bool answered = l->contact && !l->unanswered && now - l->last_sent_ns < SILENT_MS * NS_PER_MS;
    l->unanswered = true;
    if (code != PAWL_EUNREACHABLE) return code;
    if (now >= l->give_up_ns) return answered ? lock_busy_error(l, false, error) : code;
    if (!fresh) { /* a connection that had gone stale says nothing of the service */
        l->retry_at_ns = now;
        return STEP_WAIT;
    }
    l->consecutive_failures++;
    /* Who waits for a time waits for the service, too; who waits for ever, only for one that was
     * there. */
    if (!l->contact && (l->is_try || l->give_up_ns == INT64_MAX) &&
        (!unknown || l->consecutive_failures >= MAX_ATTEMPTS ||
         now - l->began_ns >= REQUEST_TIMEOUT_MS * NS_PER_MS))
        return code;
    l->backoff_ms = backoff_next(l->backoff_ms, BACKOFF_FIRST_MS, BACKOFF_LAST_MS);
    /* The last question is asked when time is up: without an answer there is no other word than its
     * trouble. */
    l->retry_at_ns = min_i64(clock_after_ms(now, backoff_jitter(l->backoff_ms)), l->give_up_ns);
    observe(l, PAWL_EVENT_DEGRADED, code, error->message);
    return STEP_WAIT;
}

/* It is busy: have us told. Once the hub is open, all who wait ask again, and queue. */
static void want_notifier(pawl_client *c) {
    pthread_mutex_lock(&c->mutex);
    if (!c->notifier_ready) {
        c->notifier_wanted = true;
        worker_wake_by_locked(c, c->notifier_retry_ns);
    }
    pthread_mutex_unlock(&c->mutex);
}

static int busy(pawl_lock *l, const struct lock_busy_info *b, pawl_error *error) {
    pawl_client *c = l->client;
    int64_t now = client_now(c);
    bool first = !l->contact;
    if (l->consecutive_failures) observe(l, PAWL_EVENT_RECOVERED, PAWL_OK, NULL);
    l->contact = true;
    l->unanswered = false;
    l->consecutive_failures = 0;
    l->backoff_ms = 0;
    l->needs_cleanup = l->needs_cleanup || b->queued || l->request.priv || l->request.pinned_conn;
    if (!l->holder || (strcmp(l->holder, b->holder) != 0 && (*b->holder || !b->queued))) {
        free(l->holder);
        l->holder = strdup(b->holder);
    }
    l->backend_fd = b->wake_fd;
    if (l->is_try || now >= l->give_up_ns) return lock_busy_error(l, false, error);
    if (c->ops->caps.notifications && !b->queued) want_notifier(c);
    if (!l->waiting_told && !b->holder_deferred) {
        l->waiting_told = true;
        observe(l, PAWL_EVENT_WAITING, PAWL_EBUSY, l->holder);
    }
    int64_t ask_ms = max_i64(b->retry_after_ms, 1);
    if (first && c->ops->caps.session_scoped) ask_ms = 0;
    l->retry_at_ns = clock_after_ms(now, ask_ms + random_between(0, ask_ms / 8));
    return STEP_WAIT;
}

/* Gives up what this owner value has or may have, and makes the lock a new attempt with another
 * one. */
static int begin_anew(pawl_lock *l, pawl_error *error) {
    pawl_client *c = l->client;
    int64_t now = client_now(c),
            most_ms = l->is_async ? WORKER_REQUEST_TIMEOUT_MS : REQUEST_TIMEOUT_MS;
    struct deadline deadline = {.at_ns = clock_after_ms(now, min_i64(l->request.ttl_ms, most_ms)),
                                .cancel_fd = -1};
    enum op_result result = l->needs_cleanup ? lock_cleanup(l, deadline, error) : OP_REJECTED;
    if (result > OP_REJECTED) { /* it is tried again, if it goes on waiting */
        if (l->granted) c->ops->free_grant(&l->grant, false); /* and undone as what may be there */
        l->granted = false;
        return trouble(l, true, result == OP_INDETERMINATE, error);
    }
    if (l->released) c->ops->free_grant(&l->grant, false); /* nobody has begun to renew it */
    l->released = false;
    pthread_mutex_lock(&c->mutex);
    bool waits = l->in_waiters;
    notifier_remove_locked(l);
    /* and takes no other: what was sent with the old owner value may still come */
    local_queue_free_slot_locked(l);
    random_bytes(l->request.owner, sizeof l->request.owner);
    if (waits) notifier_add_locked(l);
    bool attached = lease_attach_locked(l); /* to another one */
    pthread_mutex_unlock(&c->mutex);
    l->needs_cleanup = false;
    if (!attached) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    l->in_flight_until_ns = 0;
    l->retry_at_ns = now;
    return STEP_WAIT;
}

/* Grants came, but nothing usable was left of them. Nobody is in the way: the service is too slow
 * for this ttl. That is told also if what was tried after that had no answer at all. */
static int too_late(const pawl_lock *l, pawl_error *error) {
    return error_set(error, PAWL_EUNREACHABLE, NULL,
                     "granted too late: the answer took %lld ms of a ttl of %lld ms, of which %lld "
                     "ms are kept as a "
                     "margin; use a larger ttl",
                     (long long)l->late_ms, (long long)l->request.ttl_ms,
                     (long long)(l->lease->validity.margin_ns / NS_PER_MS));
}

static int granted(pawl_lock *l, pawl_error *error) {
    /* A shared lease keeps its present deadline: the reply to this claim says nothing of it. */
    if (l->lease->own)
        validity_confirm(&l->lease->validity, l->last_sent_ns, l->grant.remaining_ms);
    int64_t now = client_now(l->client);
    if (validity_next_action(&l->lease->validity, now) == VALIDITY_EXPIRED) {
        l->late_ms = (now - l->last_sent_ns) / NS_PER_MS;
        bool again = ++l->late_grants < LATE_GRANTS && !l->is_try && now < l->give_up_ns;
        return again ? begin_anew(l, error) : too_late(l, error);
    }
    if (l->max_hold_ms > 0) l->max_hold_deadline_ns = clock_after_ms(now, l->max_hold_ms);
    observe(l, PAWL_EVENT_GRANTED, PAWL_OK, NULL);
    return PAWL_OK;
}

static bool wants_queue_locked(pawl_lock *l) {
    pawl_client *c = l->client;
    if (l->is_try) return false;
    /* A wait may need a connection of its own: so it is tried first, in any. */
    if (c->ops->caps.session_scoped) return l->contact;
    return !c->ops->caps.notifications || c->notifier_ready;
}

/* A session to ask with: the one where the grant lives or the claim waits already, or any. */
static int borrow(pawl_lock *l, bool queue, struct deadline deadline, struct pool_conn **ret,
                  pawl_error *error) {
    pawl_client *c = l->client;
    if (l->keeps_conn) {
        *ret = l->conn;
        return PAWL_OK;
    }
    if (l->conn) {
        *ret = l->conn;
        return pool_checkout_conn(c, l->conn, deadline, error);
    }
    return pool_checkout(c, queue && c->ops->caps.session_scoped ? POOL_DEDICATED : POOL_ANY,
                         deadline, ret, error);
}

/* Gives the session back, unless the claim waits in it; a session-bound grant stays on it. */
static void give_back(pawl_lock *l, struct pool_conn *s, bool waits, bool holds, bool broken) {
    pawl_client *c = l->client;
    l->keeps_conn = waits;
    l->conn = waits || holds ? s : NULL;
    if (waits) {
        pthread_mutex_lock(&c->mutex);
        pool_mark_waiting_locked(c, s);
        pthread_mutex_unlock(&c->mutex);
        return;
    }
    if (broken) {
        l->request.pinned_conn = NULL;
        l->backend_fd = -1;
    }
    if (holds) {
        pthread_mutex_lock(&c->mutex);
        s->holds++;
        pthread_mutex_unlock(&c->mutex);
    }
    pool_checkin(c, s, broken);
}

static int ask(pawl_lock *l, int64_t now, int64_t request_timeout_ms, int cancel_fd,
               pawl_error *error) {
    pawl_client *c = l->client;
    struct deadline deadline = {
        .at_ns = min_i64(clock_after_ms(now, request_timeout_ms),
                         max_i64(l->give_up_ns, clock_after_ms(now, ANSWER_GRACE_MS))),
        .cancel_fd = cancel_fd};
    pawl_error own = PAWL_ERROR_INIT;
    struct lock_busy_info b = {.wake_fd = -1};
    struct pool_conn *s;
    pthread_mutex_lock(&c->mutex);
    bool queue = wants_queue_locked(l), lease_ended = l->lease->state == LEASE_ENDED;
    pthread_mutex_unlock(&c->mutex);
    if (lease_ended) return begin_anew(l, error);
    int code = borrow(l, queue, deadline, &s, &own);
    bool no_room = code == PAWL_EUNREACHABLE && queue && c->ops->caps.session_scoped;
    if (no_room)
        code = borrow(l, queue = false, deadline, &s,
                      &own); /* no connection to wait in: from time to time, then */
    if (code) {
        code = trouble(l, true, false, &own);
        if (code != STEP_WAIT) error_copy(error, &own);
        return code;
    }
    bool fresh = s->fresh;
    enum op_result result = OP_FAILED;
    code = lease_ensure_created(l, s->handle, deadline, &result, &own);
    if (code == PAWL_EBUSY) {
        pool_checkin(c, s, false);
        if (now >= l->give_up_ns)
            return error_set(error, PAWL_EUNREACHABLE, NULL,
                             "waited in vain for an answer about the lease");
        l->retry_at_ns = min_i64(clock_after_ms(now, request_timeout_ms), l->give_up_ns);
        return STEP_WAIT;
    }
    l->last_sent_ns = client_now(c);
    l->request.will_wait =
        !l->is_try && !l->contact && clock_after_ms(now, PATIENT_MS) < l->give_up_ns;
    if (code == PAWL_OK)
        result = c->ops->acquire(s->handle, &l->request, queue, deadline, &l->grant, &b, &own);
    bool broken =
        result == OP_INDETERMINATE || (result == OP_FAILED && own.code == PAWL_EUNREACHABLE);
    if (result == OP_INDETERMINATE &&
        code == PAWL_OK) { /* or it was the lease that nobody heard of: nothing hangs on that */
        l->needs_cleanup = l->indeterminate = true;
        l->in_flight_until_ns = clock_after_ms(client_now(c), l->request.ttl_ms);
        pool_discard_on_close(c, s);
    }
    if (result == OP_OK) {
        l->granted = l->needs_cleanup = true;
        l->grant.request = &l->request;
        /* The reply to a waiting request may have been in transit or unread for any time. */
        if (!l->keeps_conn) s->confirmed_ns = l->last_sent_ns;
    }
    give_back(l, s, result == OP_REJECTED && l->request.pinned_conn,
              result == OP_OK && c->ops->caps.session_scoped, broken);
    if (result <= OP_REJECTED && own.code == PAWL_OK && *own.message)
        observe(l, PAWL_EVENT_WARNING, PAWL_OK, own.message);
    if (result == OP_OK) code = granted(l, &own);
    if (result == OP_REJECTED && no_room) b.retry_after_ms = NO_ROOM_MS;
    if (result == OP_REJECTED) code = busy(l, &b, &own);
    if (result == OP_FAILED && own.code == PAWL_ELOST &&
        !l->lease->own) { /* what it would hang on: with another one, then */
        lease_mark_revoked(l);
        l->retry_at_ns = now;
        return STEP_WAIT;
    }
    if (broken || result == OP_FAILED) code = trouble(l, fresh, result == OP_INDETERMINATE, &own);
    if (code > 0) error_copy(error, &own);
    return code;
}

int lock_step(pawl_lock *l, int64_t request_timeout_ms, int cancel_fd, pawl_error *error) {
    int64_t now = client_now(l->client);
    bool woken = atomic_exchange(&l->woken, false);
    if (!atomic_load(&l->admitted)) {
        l->retry_at_ns = now;
        return l->is_try || now >= l->give_up_ns ? lock_busy_error(l, true, error) : STEP_WAIT;
    }
    if (now >= l->give_up_ns && l->contact && !l->unanswered)
        return lock_busy_error(l, false, error);
    if (!woken && now < l->retry_at_ns) return STEP_WAIT;
    int code = ask(l, now, request_timeout_ms, cancel_fd, error);
    return code == PAWL_EUNREACHABLE && l->late_grants ? too_late(l, error) : code;
}

int64_t lock_next_step_ns(const pawl_lock *l) {
    return l->is_try || atomic_load(&l->admitted) ? min_i64(l->retry_at_ns, l->give_up_ns)
                                                  : l->give_up_ns;
}

/* --- release and undo --- */

enum op_result lock_cleanup(pawl_lock *l, struct deadline deadline, pawl_error *error) {
    pawl_client *c = l->client;
    pawl_error own = PAWL_ERROR_INIT;
    struct pool_conn *s;
    int code = borrow(l, false, deadline, &s, &own);
    enum op_result result = OP_FAILED, each = OP_INDETERMINATE;
    if (code == PAWL_ELOST) result = OP_REJECTED; /* the session is gone, and all that was in it */
    if (code == PAWL_OK) {
        bool holds = l->granted && l->conn;
        struct lock_grant *const one[] = {&l->grant};
        if (!l->granted) {
            result = c->ops->cancel(s->handle, &l->request, deadline, &own);
        } else {
            result = c->ops->release(s->handle, one, 1, deadline, &each, &own);
            if (result == OP_OK) result = each;
        }
        l->indeterminate = l->indeterminate || result == OP_INDETERMINATE;
        l->keeps_conn = false;
        if (!holds) l->conn = NULL;
        pool_checkin(c, s,
                     result == OP_INDETERMINATE ||
                         (result == OP_FAILED && own.code == PAWL_EUNREACHABLE));
    }
    if (result <= OP_REJECTED && l->granted) {
        l->granted = false;
        l->released = true;
        if (l->conn) {
            pthread_mutex_lock(&c->mutex);
            lock_let_go_locked(l);
            pthread_mutex_unlock(&c->mutex);
        }
    }
    if (result <= OP_REJECTED && own.code == PAWL_OK && *own.message)
        observe(l, PAWL_EVENT_WARNING, PAWL_OK, own.message);
    if (result > OP_REJECTED) error_copy(error, &own);
    return result;
}

bool lock_cleanup_step(pawl_lock *l, int64_t request_timeout_ms, pawl_error *error) {
    pawl_client *c = l->client;
    if (!l->granted && !l->needs_cleanup) return true;
    int64_t now = client_now(c);
    if (l->cleanup_attempts++ == 0) l->cleanup_started_ns = now;
    enum op_result result = lock_cleanup(
        l, (struct deadline){.at_ns = clock_after_ms(now, request_timeout_ms), .cancel_fd = -1},
        error);
    now = client_now(c);
    if (result <= OP_REJECTED && now >= l->in_flight_until_ns) return true;
    /* What may still be there ends by itself one ttl after the last question that could have made
     * or kept it; what hangs on a shared lease ends with that, which may outlast its deadline here
     * by a ttl. A place in a queue does not, so it is left only after some tries, and a ttl of
     * trying. */
    int64_t since = max_i64(l->last_sent_ns, l->cleanup_started_ns);
    pthread_mutex_lock(&c->mutex);
    bool over = l->cleanup_attempts >= UNDO_TRIES &&
                (l->lease->own ? now >= clock_after_ms(since, l->request.ttl_ms)
                               : l->lease->state == LEASE_ENDED);
    pthread_mutex_unlock(&c->mutex);
    if (over) return true;
    l->backoff_ms = backoff_next(l->backoff_ms, BACKOFF_FIRST_MS, BACKOFF_LAST_MS);
    l->retry_at_ns = clock_after_ms(now, backoff_jitter(l->backoff_ms));
    return false;
}
