/* lock.c: the calls of pawl.h that take, keep and give back a lock. */
#include "core/lock.h"
#include "base/backoff.h"
#include "base/export.h"
#include "os/clock.h"
#include "os/process.h"
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#define BACKOFF_FIRST_MS 10
#define BACKOFF_LAST_MS 640

/* a caller that gives up waits so long for the undo; then the keeper goes on with it */
#define UNDO_INLINE_MS 50

/* --- acquire --- */

/* Sleeps until the next step is due or somebody wakes us. */
static int wait_for_step(pawl_lock *l, pawl_error *error) {
    pawl_client *c = l->client;
    eventfd_t drained;
    /* by another thread */
    bool told = l->backend_fd < 0 || c->ops->caps.notifications || !atomic_load(&l->admitted);
    if (l->wake_fd < 0 && told) {
        pthread_mutex_lock(&c->mutex);
        l->wake_fd =
            c->spare_wake_fd >= 0 ? c->spare_wake_fd : eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
        c->spare_wake_fd = -1;
        pthread_mutex_unlock(&c->mutex);
        if (l->wake_fd < 0)
            return error_errno(error, PAWL_EINTERNAL, NULL, "cannot wait: no descriptor left");
    }
    struct pollfd p[] = {{.fd = l->wake_fd, .events = POLLIN},
                         {.fd = l->cancel_fd, .events = POLLIN},
                         {.fd = l->backend_fd, .events = POLLIN},
                         {.fd = -1, .events = POLLIN}};
    int code = STEP_WAIT;
    bool heard = false;
    while (code == STEP_WAIT && !atomic_load(&l->woken)) {
        if (c->ops->caps.notifications) p[3].fd = notifier_listen(l, heard);
        if (atomic_load(&l->woken)) break;
        int n = poll(p, 4, clock_poll_ms(client_now(c), lock_next_step_ns(l)));
        if (n < 0 && errno != EINTR)
            code = error_errno(error, PAWL_EINTERNAL, NULL, "cannot wait: poll failed");
        if (n <= 0) break;
        heard = p[3].revents;
        if (p[0].revents) eventfd_read(l->wake_fd, &drained);
        if (p[1].revents) code = error_set(error, PAWL_ECANCELLED, NULL, "cancelled while waiting");
        if (p[2].revents) atomic_store(&l->woken, true);
    }
    notifier_stop_listening(l);
    return code;
}

/* The attempt failed: leaves no trace if that can be done at once, else hands the rest to the
 * keeper. */
static void give_up(pawl_lock *l) {
    pawl_client *c = l->client;
    bool over = !l->needs_cleanup ||
                ((l->contact || l->granted) && lock_cleanup_step(l, UNDO_INLINE_MS, NULL));
    pthread_mutex_lock(&c->mutex);
    l->state = LOCK_ENDING;
    if (over)
        lock_unref_locked(l);
    else {
        lock_unregister_locked(l);
        l->backoff_ms = 0;
        worker_schedule_locked(l, client_now(c));
    }
    pthread_mutex_unlock(&c->mutex);
}

static int start(pawl_client *c, const char *name, const pawl_acquire_options *o, void *user,
                 bool is_async, pawl_lock **ret, pawl_error *error) {
    pawl_lock *l;
    int code = client_enter(c, error);
    if (code == PAWL_OK) code = lock_new(c, name, o, user, &l, error);
    if (code) return code;
    l->is_async = is_async;
    pthread_mutex_lock(&c->mutex);
    code = lock_register_locked(l, error);
    if (code == PAWL_OK && (is_async || l->max_hold_ms > 0 || c->ops->is_intact))
        code = worker_start_locked(c, error);
    if (code == PAWL_OK && is_async) worker_schedule_locked(l, lock_next_step_ns(l));
    if (code) lock_unref_locked(l);
    pthread_mutex_unlock(&c->mutex);
    if (code == PAWL_OK) *ret = l;
    return code;
}

PAWL_EXPORT int pawl_acquire(pawl_client *c, const char *name, const pawl_acquire_options *o,
                             pawl_lock **ret_lock, pawl_error *error) {
    pawl_lock *l;
    pawl_error own = PAWL_ERROR_INIT;
    int code = start(c, name, o, NULL, false, &l, &own);
    if (code) {
        error_copy(error, &own);
        return code;
    }
    while ((code = lock_step(l, REQUEST_TIMEOUT_MS, l->cancel_fd, &own)) == STEP_WAIT)
        if ((code = wait_for_step(l, &own)) != STEP_WAIT) break;
    if (code) {
        observe(l, PAWL_EVENT_FAILED, code, own.message);
        give_up(l);
        error_copy(error, &own);
        return code;
    }
    pthread_mutex_lock(&c->mutex);
    lock_mark_held_locked(l);
    if (c->spare_wake_fd < 0)
        c->spare_wake_fd = l->wake_fd; /* what it may still say wakes the next one once too often */
    else if (l->wake_fd >= 0)
        close(l->wake_fd);
    l->wake_fd = -1;
    pthread_mutex_unlock(&c->mutex);
    *ret_lock = l;
    return PAWL_OK;
}

PAWL_EXPORT int pawl_acquire_async(pawl_client *c, const char *name, const pawl_acquire_options *o,
                                   void *user, pawl_lock **ret_lock, pawl_error *error) {
    return start(c, name, o, user, true, ret_lock, error);
}

/* --- release --- */

/* Asks until it is over or time is up. Twice asked and nothing found is "released", as far as
 * anybody can know. */
static int release_now(pawl_lock *l, int64_t wait_ms, pawl_error *error) {
    pawl_client *c = l->client;
    int64_t now = client_now(c), end = clock_after_ms(now, wait_ms), pause_ms = BACKOFF_FIRST_MS;
    bool in_time = now < lock_valid_until(l), asked = false;
    pawl_error own = PAWL_ERROR_INIT;
    for (;;) {
        enum op_result result =
            lock_cleanup(l, (struct deadline){.at_ns = end, .cancel_fd = -1}, &own);
        if (result == OP_OK || (result == OP_REJECTED && asked && in_time)) return PAWL_OK;
        if (result == OP_REJECTED && c->ops->is_intact)
            return error_set(error, PAWL_ELOST, NULL,
                             "the lock file was removed, renamed or replaced while it was locked");
        if (result == OP_REJECTED)
            return error_set(error, PAWL_ELOST, NULL,
                             "the lock was not ours any more when it was to be released");
        if (result == OP_INDETERMINATE) asked = true;
        now = client_now(c);
        if (own.code != PAWL_EUNREACHABLE || clock_after_ms(now, pause_ms) >= end) break;
        poll(NULL, 0, (int)backoff_jitter(pause_ms));
        pause_ms = backoff_next(pause_ms, BACKOFF_FIRST_MS, BACKOFF_LAST_MS);
    }
    return error_set(error, own.code ? own.code : PAWL_EUNREACHABLE, own.node,
                     "not released for certain: %.300s; it ends by itself within %lld ms",
                     own.message, (long long)l->request.ttl_ms);
}

/* Nothing to wait for: it is not held, or the keeper is asking for it right now. He does the rest.
 */
static void leave_to_worker_locked(pawl_lock *l, enum lock_state was) {
    if (l->in_worker && was == LOCK_PENDING)
        observe_deferred_release(l);
    else
        observe(l, PAWL_EVENT_RELEASED, was == LOCK_LOST ? PAWL_ELOST : PAWL_OK, NULL);
    local_queue_leave_locked(l);
    if (was == LOCK_FAILED && !l->needs_cleanup) {
        lock_unref_locked(l);
    } else if (!l->in_worker) {
        l->backoff_ms = 0;
        worker_schedule_locked(l, client_now(l->client));
    }
}

static int lost(const char *why, pawl_error *error) {
    return error_set(error, PAWL_ELOST, NULL, "the lock was lost%s%s", why ? ": " : "",
                     why ? why : "");
}

/* Takes the lock out of everybody's hands but ours. false: it is the keeper's, or gone, and *ret is
 * the outcome. */
static bool begin_release(pawl_lock *l, int64_t wait_ms, enum lock_state *ret_was, int *ret,
                          pawl_error *error) {
    pawl_client *c = l->client;
    int64_t deadline_ns = clock_after_ms(client_now(c), wait_ms);
    pthread_mutex_lock(&c->mutex);
    while ((l->state == LOCK_HELD || l->state == LOCK_LOST) &&
           l->in_worker && /* it is being proved */
           client_wait_locked(c, &c->proved, deadline_ns)) {
    }
    lock_expire_locked(l);
    enum lock_state was = *ret_was = l->state;
    bool ours = !l->in_worker && (was == LOCK_HELD || was == LOCK_LOST);
    l->state = LOCK_ENDING;
    event_discard_locked(l);
    heap_remove(&c->work, &l->timer);
    if (l->lease && l->lease->own) heap_remove(&c->leases, &l->lease->timer);
    if (!ours) {
        *ret = PAWL_OK;
        if (was == LOCK_LOST)
            *ret = lost(l->end_text, error);
        else if (was == LOCK_HELD && wait_ms > 0)
            *ret = error_set(error, PAWL_EUNREACHABLE, NULL,
                             "not released for certain: no answer in time; it ends by "
                             "itself within %lld ms",
                             (long long)l->request.ttl_ms);
        leave_to_worker_locked(l, was);
    }
    pthread_mutex_unlock(&c->mutex);
    return ours;
}

PAWL_EXPORT int pawl_release(pawl_lock *l, int64_t wait_ms, pawl_error *error) {
    if (!l) return PAWL_OK;
    pawl_client *c = l->client;
    enum lock_state was;
    int code = client_enter(c, error);
    if (code || !begin_release(l, wait_ms, &was, &code, error)) return code;
    bool over = !l->granted;
    if (l->granted && (wait_ms > 0 || client_is_local(c))) {
        code = release_now(l, wait_ms, error);
        over = (code == PAWL_OK || code == PAWL_ELOST) &&
               (!l->in_flight_until_ns || client_now(c) >= l->in_flight_until_ns);
    }
    if (was == LOCK_LOST) code = lost(l->end_text, error);
    observe(l, PAWL_EVENT_RELEASED, code, NULL);
    pthread_mutex_lock(&c->mutex);
    local_queue_leave_locked(l);
    l->backoff_ms = 0;
    if (over)
        lock_unref_locked(l);
    else
        worker_schedule_locked(l, client_now(c));
    pthread_mutex_unlock(&c->mutex);
    return code;
}

/* --- a held lock --- */

PAWL_EXPORT int64_t pawl_token(const pawl_lock *l) {
    return l->published ? (int64_t)l->grant.token : 0;
}
PAWL_EXPORT const char *pawl_name(const pawl_lock *l) {
    return l->name;
}

/* Returns the time until the deadline, VALIDITY_UNLIMITED, or 0 if the lock is not held. Lock-free.
 */
static int64_t remaining_ns(const pawl_lock *l) {
    if (l->client->pid != process_id() || l->expiry_reported) return 0;
    if (lock_valid_until(l) == VALIDITY_UNLIMITED) return VALIDITY_UNLIMITED;

    /* Read the clock first. In the other order, a pause would make a renewed lock look expired. */
    int64_t now = client_now(l->client);
    int64_t deadline = lock_valid_until(l);
    if (deadline == INT64_MIN) return 0;
    if (now < deadline) return deadline - now;

    /* A renewal may be about to publish a later deadline, which must not revive the lock. */
    ((pawl_lock *)l)->expiry_reported = true;
    return 0;
}

PAWL_EXPORT int pawl_check(const pawl_lock *l) {
    return remaining_ns(l) > 0 ? PAWL_OK : PAWL_ELOST;
}

PAWL_EXPORT int64_t pawl_remaining_ms(const pawl_lock *l) {
    int64_t remaining = remaining_ns(l);
    if (remaining == VALIDITY_UNLIMITED) return PAWL_FOREVER;
    return remaining > 0 ? max_i64(remaining / NS_PER_MS, 1) : 0; /* 0 means lost */
}

static enum op_result send_verify(pawl_lock *l, struct deadline deadline, pawl_error *error) {
    pawl_client *c = l->client;
    struct pool_conn *conn = l->conn;
    enum op_result result;
    int tries = 0;

    do {
        *error = (pawl_error)PAWL_ERROR_INIT;
        int code = l->conn ? pool_checkout_conn(c, conn, deadline, error)
                           : pool_checkout(c, POOL_ANY, deadline, &conn, error);
        if (code) return OP_FAILED;
        int64_t sent_ns = client_now(c);
        result = c->ops->verify(conn->handle, &l->grant, deadline, error);
        if (result == OP_OK) conn->confirmed_ns = sent_ns;
    } while (pool_checkin_should_retry(c, conn, result, error, deadline, &tries) && !l->conn);
    return result;
}

PAWL_EXPORT int pawl_verify(pawl_lock *l, int64_t wait_ms, pawl_error *error) {
    pawl_client *c = l->client;
    int code = client_enter(c, error);
    if (code) return code;
    if (!l->published) return error_set(error, PAWL_ELOST, NULL, "the lock is not held");

    pawl_error failure = PAWL_ERROR_INIT;
    enum op_result result = OP_FAILED;
    if (pawl_check(l) == PAWL_OK) result = send_verify(l, client_deadline(c, wait_ms), &failure);

    pthread_mutex_lock(&c->mutex);
    if (result == OP_REJECTED)
        lock_mark_lost_locked(l, PAWL_LOST_REVOKED,
                              "the service says that it is not ours any more");
    lock_expire_locked(l);
    if (l->state == LOCK_LOST) code = lost(l->end_text, error);
    pthread_mutex_unlock(&c->mutex);
    if (code || result == OP_OK) return code;

    error_copy(error, &failure);
    return failure.code ? failure.code : PAWL_EUNREACHABLE;
}

PAWL_EXPORT int64_t pawl_assured_ms(const pawl_lock *l) {
    const pawl_client *c = l->client;
    int64_t remaining_ms = pawl_remaining_ms(l);
    if (remaining_ms <= 0 || !l->conn || !c->ops->ping) return remaining_ms;

    int64_t confirmed_ns = l->conn->confirmed_ns;
    if (!confirmed_ns) return 0;

    /* The server keeps a silent session for at least the client's ttl. */
    int64_t deadline_ns =
        clock_after_ms(confirmed_ns, c->options.ttl_ms) - l->lease->validity.margin_ns;
    return min_i64(remaining_ms, (deadline_ns - client_now(c)) / NS_PER_MS);
}

PAWL_EXPORT int pawl_holding_fds(pawl_lock *l, int *ret_fds, int max) {
    pawl_client *c = l->client;
    if (client_enter(c, NULL) || !l->published || c->ops->caps.lease_scope == LEASE_SCOPE_LOCK)
        return 0;
    return c->ops->fds(l->conn ? l->conn->handle : NULL, &l->grant, ret_fds, max);
}
