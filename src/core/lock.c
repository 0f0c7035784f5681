/* Acquires and releases one lock in steps. The calling thread runs the steps for pawl_acquire, and
 * the worker runs them for pawl_acquire_async.
 *
 * Each attempt has a random owner ID. An indeterminate request is retried with the same ID, so the
 * service can recognize a grant that it has already made. An abandoned attempt is cancelled. */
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

#define BACKOFF_INITIAL_MS 50
#define BACKOFF_MAX_MS 2000
/* If the wait ends during a request that is younger than this, report "busy" from the previous
 * reply instead of "unreachable". */
#define UNRESPONSIVE_MS 1000
#define MIN_CLEANUP_ATTEMPTS 3
#define FALLBACK_POLL_MS 1000
#define LONG_WAIT_MS 2000
/* After this many grants have arrived expired, the ttl is reported as too short. */
#define MAX_LATE_GRANTS 3
#define MIN_REQUEST_TIMEOUT_MS 50

/* --- allocation --- */

static int check_arguments(pawl_client *client, const char *name,
                           const pawl_acquire_options *options, pawl_error *error) {
    const struct backend_caps *caps = &client->ops->caps;
    int code = client_check_name(name, error);
    if (code) return code;
    if (options->wait_ms < 0 || options->max_hold_ms < 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "wait_ms and max_hold_ms must not be negative");
    if (options->cancel_fd >= 0 && fcntl(options->cancel_fd, F_GETFD) < 0)
        return error_set(error, PAWL_EINVALID, NULL, "the cancel descriptor %d is not open",
                         options->cancel_fd);
    if (options->shared && !caps->shared)
        return error_set(
            error, PAWL_EUNSUPPORTED, NULL,
            "the %s backend has no shared mode; use file: or postgresql:", caps->scheme);
    return client_check_ttl(client, options->ttl_ms, error);
}

int lock_new(pawl_client *client, const char *name, const pawl_acquire_options *user_options,
             void *user, pawl_lock **ret, pawl_error *error) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    int code = abi_struct_read(&options, user_options, "acquire options", error);
    if (code == PAWL_OK) code = check_arguments(client, name, &options, error);
    if (code) return code;

    size_t length = strlen(name);
    pawl_lock *lock =
        malloc(sizeof *lock + length + 1); /* unlike calloc, reuses the last freed block */
    if (lock) memset(lock, 0, sizeof *lock);
    if (lock && options.label && !(lock->holder_info = malloc(HOLDER_INFO_SIZE))) {
        free(lock);
        lock = NULL;
    }

    if (!lock) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (lock->holder_info)
        holder_info_encode(options.label, client->options.pid, lock->holder_info);
    memcpy(lock->name, name, length + 1);
    lock->client = client;
    lock->refs = 1;
    lock->user = user;
    lock->is_try = options.wait_ms == 0;
    lock->max_hold_ms = options.max_hold_ms;
    lock->cancel_fd = options.cancel_fd;
    lock->max_hold_deadline_ns = INT64_MAX;
    lock->wake_fd = lock->backend_fd = lock->lost_fd = -1;
    int64_t ttl_ms = options.ttl_ms > 0 ? options.ttl_ms : client->options.ttl_ms;
    lock->request = (struct lock_request){.name = lock->name,
                                          .name_len = length,
                                          .shared = options.shared != 0,
                                          .ttl_ms = ttl_ms,
                                          .holder_info = lock->holder_info ? lock->holder_info
                                                                           : client->holder_info};
    lock->started_ns = lock->retry_at_ns = lock->last_sent_ns = client_now(client);
    lock->wait_deadline_ns =
        clock_after_ms(lock->started_ns, lock->is_try ? REQUEST_TIMEOUT_MS : options.wait_ms);
    random_bytes(lock->request.owner, sizeof lock->request.owner);
    *ret = lock;
    return PAWL_OK;
}

int lock_register_locked(pawl_lock *lock, pawl_error *error) {
    pawl_client *client = lock->client;
    /* Reserve capacity now, so that scheduling the lock later cannot fail. */
    if (!heap_reserve(&client->leases, client->n_locks + client->n_shared_leases) ||
        !heap_reserve(&client->work, client->n_locks) ||
        (client->ops->caps.notifications && !map_reserve(&client->waiters)))
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    int code = local_queue_enter_locked(lock);
    if (code == PAWL_EBUSY) return lock_busy_error(lock, true, error);
    if (code) return error_set(error, code, NULL, "out of memory");

    local_queue_assign_slot_locked(lock);
    if (client->ops->caps.notifications && !lock->is_try) notifier_add_locked(lock);
    list_prepend(&client->locks, lock, link);
    client->n_locks++;
    lock->linked = true;
    return lease_attach_locked(lock) ? PAWL_OK
                                     : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

void lock_unregister_locked(pawl_lock *lock) {
    local_queue_leave_locked(lock);
    notifier_remove_locked(lock);
    heap_remove(&lock->client->work, &lock->timer);
}

void lock_free(pawl_lock *lock, bool forked) {
    observer_finish(lock);
    if (lock->granted || lock->released) lock->client->ops->free_grant(&lock->grant, forked);
    if (lock->wake_fd >= 0) close(lock->wake_fd);
    if (lock->lost_fd >= 0) close(lock->lost_fd);
    free(lock->holder);
    free(lock->error_message);
    free(lock->holder_info);
    free(lock);
}

static void unpin_conn_locked(pawl_lock *lock) {
    struct pool_conn *conn = lock->conn;
    lock->conn = NULL;
    if (conn) pool_unpin_locked(lock->client, conn);
}

void lock_unref_locked(pawl_lock *lock) {
    pawl_client *client = lock->client;
    if (--lock->refs > 0) return;
    lock_unregister_locked(lock);
    local_queue_free_slot_locked(lock);
    lease_detach_locked(lock);
    event_discard_locked(lock);
    unpin_conn_locked(lock);
    if (lock->linked) {
        if (client->poll_cursor == lock) client->poll_cursor = list_next(lock, link);
        list_remove(&client->locks, lock, link);
        client->n_locks--;
    }
    lock_free(lock, false);
}

/* --- state changes --- */

void lock_wake_locked(pawl_lock *lock) {
    atomic_store(&lock->woken, true);
    if (lock->wake_fd >= 0 && notifier_needs_signal_locked(lock)) eventfd_write(lock->wake_fd, 1);
    if (lock->is_async && lock->state == LOCK_PENDING && !lock->in_worker)
        worker_schedule_locked(lock, client_now(lock->client));
}

void lock_set_error(pawl_lock *lock, int code, const char *text) {
    lock->error_code = code;
    free(lock->error_message);
    lock->error_message = text && *text ? strdup(text) : NULL;
}

void lock_mark_lost_locked(pawl_lock *lock, int reason, const char *text) {
    if (lock->state != LOCK_HELD) return;
    atomic_store_explicit(&lock->max_hold_deadline_ns, INT64_MIN, memory_order_release);
    if (lock->lease->sole_lock) heap_remove(&lock->client->leases, &lock->lease->timer);
    lock->state = LOCK_LOST;
    lock->lost_reason = (unsigned char)reason;
    lock_set_error(lock, PAWL_ELOST, text);
    lock_unregister_locked(lock);

    /* Call the observer first, so that it has the reason before the loss wakes another thread. */
    observer_emit(lock, PAWL_EVENT_LOST, PAWL_ELOST, text);
    event_post_loss_locked(lock);
}

void lock_expire_locked(pawl_lock *lock) {
    int64_t deadline = lock_valid_until(lock);
    if (lock->state != LOCK_HELD || deadline == VALIDITY_UNLIMITED) return;

    int64_t now = client_now(lock->client);
    if (lock->max_hold_deadline_ns <= now)
        lock_mark_lost_locked(lock, PAWL_LOST_MAX_HOLD, "the maximum hold time was reached");
    else if (deadline <= now || lock->expiry_reported)
        lock_mark_lost_locked(lock, PAWL_LOST_EXPIRED,
                              "no renewal was confirmed before the deadline");
}

void lock_mark_held_locked(pawl_lock *lock) {
    pawl_client *client = lock->client;
    lock->state = LOCK_HELD;
    lock->published = true;
    notifier_remove_locked(lock);
    heap_remove(&client->work, &lock->timer);
    lease_on_grant_locked(lock);
    event_arm_lost_fd_locked(lock);
    if (lock->state == LOCK_LOST) return;
    if (lock->conn && lock->conn->dead) {
        lock_mark_lost_locked(lock, PAWL_LOST_SESSION, "the connection that held the lock ended");
        return;
    }

    worker_schedule_poll_locked(client);
    if (lock->max_hold_deadline_ns < INT64_MAX)
        worker_schedule_locked(lock, lock->max_hold_deadline_ns);
    event_add_deadline_locked(client, lock_valid_until(lock));
}

int64_t lock_valid_until(const pawl_lock *lock) {
    if (!atomic_load_explicit(&lock->published, memory_order_acquire)) return INT64_MIN;
    int64_t deadline =
        atomic_load_explicit(&lock->lease->validity.valid_until_ns, memory_order_acquire);
    int64_t max_hold_deadline =
        atomic_load_explicit(&lock->max_hold_deadline_ns, memory_order_acquire);
    return min_i64(deadline, max_hold_deadline);
}

/* --- acquiring --- */

int lock_busy_error(pawl_lock *lock, bool held_locally, pawl_error *error) {
    char holder[400];
    char waited[64] = "";
    int64_t waited_ms = (client_now(lock->client) - lock->started_ns) / NS_PER_MS;
    if (!lock->is_try)
        snprintf(waited, sizeof waited, " (waited %lld.%03lld s)", (long long)(waited_ms / 1000),
                 (long long)(waited_ms % 1000));
    if (held_locally)
        snprintf(holder, sizeof holder, "this process");
    else
        holder_info_describe(lock->holder ? lock->holder : "", holder, sizeof holder);
    return error_set(error, lock->is_try ? PAWL_EBUSY : PAWL_ETIMEOUT, NULL, "busy, held by %s%s",
                     holder, waited);
}

/* Returns STEP_WAIT if a failed request should be retried, and the final error otherwise. */
static int handle_failure(pawl_lock *lock, bool fresh, bool indeterminate, pawl_error *error) {
    pawl_client *client = lock->client;
    int64_t now = client_now(client);
    int code = error->code ? error->code : PAWL_EUNREACHABLE;
    bool recently_busy = lock->contact && !lock->last_request_failed &&
                         now - lock->last_sent_ns < UNRESPONSIVE_MS * NS_PER_MS;
    lock->last_request_failed = true;
    if (code != PAWL_EUNREACHABLE) return code;
    if (now >= lock->wait_deadline_ns)
        return recently_busy ? lock_busy_error(lock, false, error) : code;
    if (!fresh) {
        /* The pooled connection may have been stale, so retry immediately. */
        lock->retry_at_ns = now;
        return STEP_WAIT;
    }

    lock->consecutive_failures++;
    /* With a timeout, retry until it expires. Without one, give up if the server has never replied,
     * so that a wrong address cannot hang the caller. */
    if (!lock->contact && (lock->is_try || lock->wait_deadline_ns == INT64_MAX) &&
        (!indeterminate || lock->consecutive_failures >= MAX_ATTEMPTS ||
         now - lock->started_ns >= REQUEST_TIMEOUT_MS * NS_PER_MS))
        return code;

    lock->backoff_ms = backoff_next(lock->backoff_ms, BACKOFF_INITIAL_MS, BACKOFF_MAX_MS);
    /* Retry once more at the deadline, so that the caller gets a current error. */
    lock->retry_at_ns =
        min_i64(clock_after_ms(now, backoff_jitter(lock->backoff_ms)), lock->wait_deadline_ns);
    observer_emit(lock, PAWL_EVENT_DEGRADED, code, error->message);
    return STEP_WAIT;
}

/* Makes the worker open the notification channel. All waiters then retry and join the queue. */
static void request_notifications(pawl_client *client) {
    pthread_mutex_lock(&client->mutex);
    if (!client->notifier_ready) {
        client->notifier_requested = true;
        worker_wake_by_locked(client, client->notifier_retry_ns);
    }
    pthread_mutex_unlock(&client->mutex);
}

static int handle_busy(pawl_lock *lock, const struct lock_busy_info *busy, pawl_error *error) {
    pawl_client *client = lock->client;
    int64_t now = client_now(client);
    bool first_reply = !lock->contact;
    if (lock->consecutive_failures) observer_emit(lock, PAWL_EVENT_RECOVERED, PAWL_OK, NULL);
    lock->contact = true;
    lock->last_request_failed = false;
    lock->consecutive_failures = 0;
    lock->backoff_ms = 0;
    lock->needs_cleanup =
        lock->needs_cleanup || busy->queued || lock->request.priv || lock->request.pinned_conn;
    if (!lock->holder ||
        (strcmp(lock->holder, busy->holder) != 0 && (*busy->holder || !busy->queued))) {
        free(lock->holder);
        lock->holder = strdup(busy->holder);
    }

    lock->backend_fd = busy->wake_fd;
    if (lock->is_try || now >= lock->wait_deadline_ns) return lock_busy_error(lock, false, error);
    if (client->ops->caps.notifications && !busy->queued) request_notifications(client);
    if (!lock->waiting_reported && !busy->holder_deferred) {
        lock->waiting_reported = true;
        observer_emit(lock, PAWL_EVENT_WAITING, PAWL_EBUSY, lock->holder);
    }

    int64_t delay_ms = max_i64(busy->retry_after_ms, 1);
    if (first_reply && client->ops->caps.session_scoped) delay_ms = 0;
    lock->retry_at_ns = clock_after_ms(now, delay_ms + random_between(0, delay_ms / 8));
    return STEP_WAIT;
}

/* Releases or cancels the current attempt, and starts another with a new owner ID. */
static int restart_attempt(pawl_lock *lock, pawl_error *error) {
    pawl_client *client = lock->client;
    int64_t now = client_now(client);
    int64_t timeout_ms = lock->is_async ? WORKER_REQUEST_TIMEOUT_MS : REQUEST_TIMEOUT_MS;
    struct deadline deadline = {
        .at_ns = clock_after_ms(now, min_i64(lock->request.ttl_ms, timeout_ms)), .cancel_fd = -1};
    enum op_result result = lock->needs_cleanup ? lock_cleanup(lock, deadline, error) : OP_REJECTED;
    if (!request_completed(result)) {
        /* Drop the grant. The next cleanup cancels it by owner ID. */
        if (lock->granted) client->ops->free_grant(&lock->grant, false);
        lock->granted = false;
        return handle_failure(lock, true, result == OP_INDETERMINATE, error);
    }

    if (lock->released) client->ops->free_grant(&lock->grant, false); /* no renewal uses it */
    lock->released = false;
    pthread_mutex_lock(&client->mutex);
    bool waiting = lock->in_waiters;
    notifier_remove_locked(lock);

    /* The new attempt gets no key slot, because requests of the old one may still arrive. */
    local_queue_free_slot_locked(lock);
    random_bytes(lock->request.owner, sizeof lock->request.owner);
    if (waiting) notifier_add_locked(lock);
    bool attached = lease_attach_locked(lock);
    pthread_mutex_unlock(&client->mutex);

    lock->needs_cleanup = false;
    if (!attached) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    lock->in_flight_until_ns = 0;
    lock->retry_at_ns = now;
    return STEP_WAIT;
}

/* Reports that the service is too slow for the ttl, because a grant had expired on arrival. */
static int late_grant_error(const pawl_lock *lock, pawl_error *error) {
    return error_set(error, PAWL_EUNREACHABLE, NULL,
                     "granted too late: the reply took %lld ms, and the ttl is %lld ms including a "
                     "safety margin of %lld ms; use a larger ttl",
                     (long long)lock->late_ms, (long long)lock->request.ttl_ms,
                     (long long)(lock->lease->validity.margin_ns / NS_PER_MS));
}

static int handle_grant(pawl_lock *lock, pawl_error *error) {
    /* An acquire does not extend a shared lease. */
    if (lock->lease->sole_lock)
        validity_confirm(&lock->lease->validity, lock->last_sent_ns, lock->grant.remaining_ms);
    int64_t now = client_now(lock->client);
    if (validity_next_action(&lock->lease->validity, now) == VALIDITY_EXPIRED) {
        lock->late_ms = (now - lock->last_sent_ns) / NS_PER_MS;
        bool retry =
            ++lock->late_grants < MAX_LATE_GRANTS && !lock->is_try && now < lock->wait_deadline_ns;
        return retry ? restart_attempt(lock, error) : late_grant_error(lock, error);
    }

    if (lock->max_hold_ms > 0) lock->max_hold_deadline_ns = clock_after_ms(now, lock->max_hold_ms);
    observer_emit(lock, PAWL_EVENT_GRANTED, PAWL_OK, NULL);
    return PAWL_OK;
}

static bool should_queue_locked(pawl_lock *lock) {
    pawl_client *client = lock->client;
    if (lock->is_try) return false;
    /* Waiting occupies a whole connection, so the first request only tries the lock. */
    if (client->ops->caps.session_scoped) return lock->contact;
    return !client->ops->caps.notifications || client->notifier_ready;
}

/* Checks out the connection that the lock is pinned to, or any connection if there is none. */
static int checkout_conn(pawl_lock *lock, bool queue, struct deadline deadline,
                         struct pool_conn **ret, pawl_error *error) {
    pawl_client *client = lock->client;
    if (lock->keeps_conn) {
        *ret = lock->conn;
        return PAWL_OK;
    }

    if (lock->conn) {
        *ret = lock->conn;
        return pool_checkout_conn(client, lock->conn, deadline, error);
    }
    return pool_checkout(client,
                         queue && client->ops->caps.session_scoped ? POOL_DEDICATED : POOL_ANY,
                         deadline, ret, error);
}

/* Checks the connection in unless the request waits on it. Pins a session-scoped grant to it. */
static void finish_request(pawl_lock *lock, struct pool_conn *conn, bool waiting, bool holding,
                           bool broken) {
    pawl_client *client = lock->client;
    lock->keeps_conn = waiting;
    lock->conn = waiting || holding ? conn : NULL;
    if (waiting) {
        pthread_mutex_lock(&client->mutex);
        pool_mark_waiting_locked(client, conn);
        pthread_mutex_unlock(&client->mutex);
        return;
    }

    if (broken) {
        lock->request.pinned_conn = NULL;
        lock->backend_fd = -1;
    }

    if (holding) {
        pthread_mutex_lock(&client->mutex);
        conn->n_grants++;
        pthread_mutex_unlock(&client->mutex);
    }
    pool_checkin(client, conn, broken);
}

static int send_acquire(pawl_lock *lock, int64_t now, int64_t request_timeout_ms, int cancel_fd,
                        pawl_error *error) {
    pawl_client *client = lock->client;
    struct deadline deadline = {
        .at_ns =
            min_i64(clock_after_ms(now, request_timeout_ms),
                    max_i64(lock->wait_deadline_ns, clock_after_ms(now, MIN_REQUEST_TIMEOUT_MS))),
        .cancel_fd = cancel_fd};
    pawl_error op_error = PAWL_ERROR_INIT;
    struct lock_busy_info busy = {.wake_fd = -1};
    struct pool_conn *conn;

    pthread_mutex_lock(&client->mutex);
    bool queue = should_queue_locked(lock);
    bool lease_ended = lock->lease->state == LEASE_ENDED;
    pthread_mutex_unlock(&client->mutex);

    if (lease_ended) return restart_attempt(lock, error);
    int code = checkout_conn(lock, queue, deadline, &conn, &op_error);
    bool must_poll = code == PAWL_EUNREACHABLE && queue && client->ops->caps.session_scoped;
    if (must_poll) {
        /* No connection is available for waiting, so fall back to polling. */
        queue = false;
        code = checkout_conn(lock, queue, deadline, &conn, &op_error);
    }
    if (code) {
        code = handle_failure(lock, true, false, &op_error);
        if (code != STEP_WAIT) error_copy(error, &op_error);
        return code;
    }

    bool fresh = conn->fresh;
    enum op_result result = OP_FAILED;
    code = lease_ensure_created(lock, conn->handle, deadline, &result, &op_error);
    if (code == PAWL_EBUSY) {
        pool_checkin(client, conn, false);
        if (now >= lock->wait_deadline_ns)
            return error_set(error, PAWL_EUNREACHABLE, NULL,
                             "cannot acquire the lock: timed out creating a lease");
        lock->retry_at_ns =
            min_i64(clock_after_ms(now, request_timeout_ms), lock->wait_deadline_ns);
        return STEP_WAIT;
    }

    lock->last_sent_ns = client_now(client);
    lock->request.will_wait = !lock->is_try && !lock->contact &&
                              clock_after_ms(now, LONG_WAIT_MS) < lock->wait_deadline_ns;
    if (code == PAWL_OK)
        result = client->ops->acquire(conn->handle, &lock->request, queue, deadline, &lock->grant,
                                      &busy, &op_error);
    bool broken = request_broke_conn(result, &op_error);
    /* If creating the lease failed, no acquire was sent and there is nothing to cancel. */
    if (result == OP_INDETERMINATE && code == PAWL_OK) {
        lock->needs_cleanup = lock->indeterminate = true;
        lock->in_flight_until_ns = clock_after_ms(client_now(client), lock->request.ttl_ms);
        pool_discard_on_close(client, conn);
    }

    if (result == OP_OK) {
        lock->granted = lock->needs_cleanup = true;
        lock->grant.request = &lock->request;
        /* The reply to a waiting request may have been in transit or unread for any time. */
        if (!lock->keeps_conn) conn->confirmed_ns = lock->last_sent_ns;
    }

    finish_request(lock, conn, result == OP_REJECTED && lock->request.pinned_conn,
                   result == OP_OK && client->ops->caps.session_scoped, broken);
    if (request_completed(result) && op_error.code == PAWL_OK && *op_error.message)
        observer_emit(lock, PAWL_EVENT_WARNING, PAWL_OK, op_error.message);
    if (result == OP_OK) code = handle_grant(lock, &op_error);
    if (result == OP_REJECTED && must_poll) busy.retry_after_ms = FALLBACK_POLL_MS;
    if (result == OP_REJECTED) code = handle_busy(lock, &busy, &op_error);
    if (result == OP_FAILED && op_error.code == PAWL_ELOST && !lock->lease->sole_lock) {
        /* The shared lease is gone. Retry with a new one. */
        lease_mark_revoked(lock);
        lock->retry_at_ns = now;
        return STEP_WAIT;
    }

    if (broken || result == OP_FAILED)
        code = handle_failure(lock, fresh, result == OP_INDETERMINATE, &op_error);
    if (code > 0) error_copy(error, &op_error);
    return code;
}

int lock_step(pawl_lock *lock, int64_t request_timeout_ms, int cancel_fd, pawl_error *error) {
    int64_t now = client_now(lock->client);
    bool woken = atomic_exchange(&lock->woken, false);
    if (!atomic_load(&lock->admitted)) {
        lock->retry_at_ns = now;
        return lock->is_try || now >= lock->wait_deadline_ns ? lock_busy_error(lock, true, error)
                                                             : STEP_WAIT;
    }

    if (now >= lock->wait_deadline_ns && lock->contact && !lock->last_request_failed)
        return lock_busy_error(lock, false, error);
    if (!woken && now < lock->retry_at_ns) return STEP_WAIT;

    int code = send_acquire(lock, now, request_timeout_ms, cancel_fd, error);
    return code == PAWL_EUNREACHABLE && lock->late_grants ? late_grant_error(lock, error) : code;
}

int64_t lock_next_step_ns(const pawl_lock *lock) {
    return lock->is_try || atomic_load(&lock->admitted)
               ? min_i64(lock->retry_at_ns, lock->wait_deadline_ns)
               : lock->wait_deadline_ns;
}

/* --- releasing and cancelling --- */

enum op_result lock_cleanup(pawl_lock *lock, struct deadline deadline, pawl_error *error) {
    pawl_client *client = lock->client;
    pawl_error op_error = PAWL_ERROR_INIT;
    struct pool_conn *conn;
    int code = checkout_conn(lock, false, deadline, &conn, &op_error);
    enum op_result result = OP_FAILED;
    enum op_result grant_result = OP_INDETERMINATE;
    if (code == PAWL_ELOST) result = OP_REJECTED; /* the lock ended with its session */
    if (code == PAWL_OK) {
        bool holding = lock->granted && lock->conn;
        struct lock_grant *const grants[] = {&lock->grant};
        if (!lock->granted) {
            result = client->ops->cancel(conn->handle, &lock->request, deadline, &op_error);
        } else {
            result =
                client->ops->release(conn->handle, grants, 1, deadline, &grant_result, &op_error);
            if (result == OP_OK) result = grant_result;
        }
        lock->indeterminate = lock->indeterminate || result == OP_INDETERMINATE;
        lock->keeps_conn = false;
        if (!holding) lock->conn = NULL;
        pool_checkin(client, conn, request_broke_conn(result, &op_error));
    }

    if (request_completed(result) && lock->granted) {
        lock->granted = false;
        lock->released = true;
        if (lock->conn) {
            pthread_mutex_lock(&client->mutex);
            unpin_conn_locked(lock);
            pthread_mutex_unlock(&client->mutex);
        }
    }

    if (request_completed(result) && op_error.code == PAWL_OK && *op_error.message)
        observer_emit(lock, PAWL_EVENT_WARNING, PAWL_OK, op_error.message);
    if (!request_completed(result)) error_copy(error, &op_error);
    return result;
}

bool lock_cleanup_step(pawl_lock *lock, int64_t request_timeout_ms, pawl_error *error) {
    pawl_client *client = lock->client;
    if (!lock->granted && !lock->needs_cleanup) return true;
    int64_t now = client_now(client);
    if (lock->cleanup_attempts++ == 0) lock->cleanup_started_ns = now;
    enum op_result result = lock_cleanup(
        lock, (struct deadline){.at_ns = clock_after_ms(now, request_timeout_ms), .cancel_fd = -1},
        error);
    now = client_now(client);
    if (request_completed(result) && now >= lock->in_flight_until_ns) return true;

    /* Stop retrying once any leftover grant must have expired. That is one ttl after the last
     * request, or when the shared lease ends. A queue entry does not expire that way, so always
     * make several attempts. */
    int64_t since = max_i64(lock->last_sent_ns, lock->cleanup_started_ns);

    pthread_mutex_lock(&client->mutex);
    bool done = lock->cleanup_attempts >= MIN_CLEANUP_ATTEMPTS &&
                (lock->lease->sole_lock ? now >= clock_after_ms(since, lock->request.ttl_ms)
                                        : lock->lease->state == LEASE_ENDED);
    pthread_mutex_unlock(&client->mutex);

    if (done) return true;
    lock->backoff_ms = backoff_next(lock->backoff_ms, BACKOFF_INITIAL_MS, BACKOFF_MAX_MS);
    lock->retry_at_ns = clock_after_ms(now, backoff_jitter(lock->backoff_ms));
    return false;
}
