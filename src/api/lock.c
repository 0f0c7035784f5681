/* The public functions that acquire, check and release a lock. */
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

#define BACKOFF_INITIAL_MS 10
#define BACKOFF_MAX_MS 640

/* A failed pawl_acquire spends this long on cleanup before leaving it to the worker. */
#define INLINE_CLEANUP_MS 50

/* --- acquire --- */

/* Sleeps until the next step is due or the lock is woken. */
static int wait_for_step(pawl_lock *lock, pawl_error *error) {
    pawl_client *client = lock->client;
    eventfd_t drained;
    /* An eventfd is needed only if another thread may have to wake this one. */
    bool needs_wake_fd =
        lock->backend_fd < 0 || client->ops->caps.notifications || !atomic_load(&lock->admitted);
    if (lock->wake_fd < 0 && needs_wake_fd) {
        pthread_mutex_lock(&client->mutex);
        lock->wake_fd = client->spare_wake_fd >= 0 ? client->spare_wake_fd
                                                   : eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
        client->spare_wake_fd = -1;
        pthread_mutex_unlock(&client->mutex);
        if (lock->wake_fd < 0)
            return error_errno(error, PAWL_EINTERNAL, NULL,
                               "cannot create a descriptor to wait for the lock");
    }

    enum { WAKE, CANCEL, BACKEND, NOTIFIER, N_FDS };
    struct pollfd poll_fds[N_FDS] = {
        [WAKE] = {.fd = lock->wake_fd, .events = POLLIN},
        [CANCEL] = {.fd = lock->cancel_fd, .events = POLLIN},
        [BACKEND] = {.fd = lock->backend_fd, .events = POLLIN},
        [NOTIFIER] = {.fd = -1, .events = POLLIN},
    };
    int code = STEP_WAIT;
    bool notified = false;

    while (code == STEP_WAIT && !atomic_load(&lock->woken)) {
        if (client->ops->caps.notifications)
            poll_fds[NOTIFIER].fd = notifier_listen(lock, notified);
        if (atomic_load(&lock->woken)) break;
        int n = poll(poll_fds, N_FDS, clock_poll_ms(client_now(client), lock_next_step_ns(lock)));
        if (n < 0 && errno != EINTR)
            code = error_errno(error, PAWL_EINTERNAL, NULL, "cannot wait: poll failed");
        if (n <= 0) break;
        notified = poll_fds[NOTIFIER].revents;
        if (poll_fds[WAKE].revents) eventfd_read(lock->wake_fd, &drained);
        if (poll_fds[CANCEL].revents)
            code = error_set(error, PAWL_ECANCELLED, NULL, "cancelled while waiting");
        if (poll_fds[BACKEND].revents) atomic_store(&lock->woken, true);
    }

    notifier_stop_listening(lock);
    return code;
}

/* Cleans up after a failed attempt. The worker takes over if that cannot be done quickly. */
static void abandon_attempt(pawl_lock *lock) {
    pawl_client *client = lock->client;
    bool done = !lock->needs_cleanup || ((lock->contact || lock->granted) &&
                                         lock_cleanup_step(lock, INLINE_CLEANUP_MS, NULL));

    pthread_mutex_lock(&client->mutex);
    lock->state = LOCK_ENDING;
    if (done)
        lock_unref_locked(lock);
    else {
        lock_unregister_locked(lock);
        lock->backoff_ms = 0;
        worker_schedule_locked(lock, client_now(client));
    }
    pthread_mutex_unlock(&client->mutex);
}

static int start_attempt(pawl_client *client, const char *name, const pawl_acquire_options *options,
                         void *user, bool is_async, pawl_lock **ret, pawl_error *error) {
    pawl_lock *lock;
    int code = client_enter(client, error);
    if (code == PAWL_OK) code = lock_new(client, name, options, user, &lock, error);
    if (code) return code;

    lock->is_async = is_async;
    pthread_mutex_lock(&client->mutex);
    code = lock_register_locked(lock, error);
    if (code == PAWL_OK && (is_async || lock->max_hold_ms > 0 || client->ops->is_intact))
        code = worker_start_locked(client, error);
    if (code == PAWL_OK && is_async) worker_schedule_locked(lock, lock_next_step_ns(lock));
    if (code) lock_unref_locked(lock);
    pthread_mutex_unlock(&client->mutex);

    if (code == PAWL_OK) *ret = lock;
    return code;
}

PAWL_EXPORT int pawl_acquire(pawl_client *client, const char *name,
                             const pawl_acquire_options *options, pawl_lock **ret_lock,
                             pawl_error *error) {
    pawl_lock *lock;
    pawl_error op_error = PAWL_ERROR_INIT;
    int code = start_attempt(client, name, options, NULL, false, &lock, &op_error);
    if (code) {
        error_copy(error, &op_error);
        return code;
    }

    while ((code = lock_step(lock, REQUEST_TIMEOUT_MS, lock->cancel_fd, &op_error)) == STEP_WAIT)
        if ((code = wait_for_step(lock, &op_error)) != STEP_WAIT) break;
    if (code) {
        observer_emit(lock, PAWL_EVENT_FAILED, code, op_error.message);
        abandon_attempt(lock);
        error_copy(error, &op_error);
        return code;
    }

    pthread_mutex_lock(&client->mutex);
    lock_mark_held_locked(lock);
    /* Keep the eventfd for reuse. A leftover signal only causes one spurious wake-up. */
    if (client->spare_wake_fd < 0)
        client->spare_wake_fd = lock->wake_fd;
    else if (lock->wake_fd >= 0)
        close(lock->wake_fd);
    lock->wake_fd = -1;
    pthread_mutex_unlock(&client->mutex);

    *ret_lock = lock;
    return PAWL_OK;
}

PAWL_EXPORT int pawl_acquire_async(pawl_client *client, const char *name,
                                   const pawl_acquire_options *options, void *user,
                                   pawl_lock **ret_lock, pawl_error *error) {
    return start_attempt(client, name, options, user, true, ret_lock, error);
}

/* --- release --- */

/* Retries the release until it completes or times out. If a retry finds the lock gone, an earlier
 * indeterminate request is assumed to have released it. */
static int release_now(pawl_lock *lock, int64_t wait_ms, pawl_error *error) {
    pawl_client *client = lock->client;
    int64_t now = client_now(client);
    int64_t deadline_ns = clock_after_ms(now, wait_ms);
    int64_t backoff_ms = BACKOFF_INITIAL_MS;
    bool was_valid = now < lock_valid_until(lock);
    bool maybe_released = false;
    pawl_error op_error = PAWL_ERROR_INIT;

    for (;;) {
        enum op_result result =
            lock_cleanup(lock, (struct deadline){.at_ns = deadline_ns, .cancel_fd = -1}, &op_error);
        if (result == OP_OK || (result == OP_REJECTED && maybe_released && was_valid))
            return PAWL_OK;
        if (result == OP_REJECTED && client->ops->is_intact)
            return error_set(error, PAWL_ELOST, NULL,
                             "the lock file was removed, renamed or replaced while it was locked");
        if (result == OP_REJECTED)
            return error_set(error, PAWL_ELOST, NULL, "the lock was lost before it was released");
        if (result == OP_INDETERMINATE) maybe_released = true;
        now = client_now(client);
        if (op_error.code != PAWL_EUNREACHABLE || clock_after_ms(now, backoff_ms) >= deadline_ns)
            break;
        poll(NULL, 0, (int)backoff_jitter(backoff_ms));
        backoff_ms = backoff_next(backoff_ms, BACKOFF_INITIAL_MS, BACKOFF_MAX_MS);
    }
    return error_set(error, op_error.code ? op_error.code : PAWL_EUNREACHABLE, op_error.node,
                     "cannot confirm the release: %.300s; the lock expires within %lld ms",
                     op_error.message, (long long)lock->request.ttl_ms);
}

/* Defers the cleanup of a lock that was never granted or that the worker is using. */
static void leave_to_worker_locked(pawl_lock *lock, enum lock_state old_state) {
    if (lock->in_worker && old_state == LOCK_PENDING)
        observer_emit_deferred_release(lock);
    else
        observer_emit(lock, PAWL_EVENT_RELEASED, old_state == LOCK_LOST ? PAWL_ELOST : PAWL_OK,
                      NULL);
    local_queue_leave_locked(lock);
    if (old_state == LOCK_FAILED && !lock->needs_cleanup) {
        lock_unref_locked(lock);
    } else if (!lock->in_worker) {
        lock->backoff_ms = 0;
        worker_schedule_locked(lock, client_now(lock->client));
    }
}

static int lost_error(const char *cause, pawl_error *error) {
    return error_set(error, PAWL_ELOST, NULL, "the lock was lost%s%s", cause ? ": " : "",
                     cause ? cause : "");
}

/* Moves the lock to LOCK_ENDING. Returns true if the caller must send the release. Otherwise *ret
 * is the result, and the lock may already be freed. */
static bool begin_release(pawl_lock *lock, int64_t wait_ms, enum lock_state *ret_old_state,
                          int *ret, pawl_error *error) {
    pawl_client *client = lock->client;
    int64_t deadline_ns = clock_after_ms(client_now(client), wait_ms);
    pthread_mutex_lock(&client->mutex);
    while ((lock->state == LOCK_HELD || lock->state == LOCK_LOST) && lock->in_worker &&
           client_wait_locked(client, &client->verify_done, deadline_ns)) {
    }

    lock_expire_locked(lock);
    enum lock_state old_state = *ret_old_state = lock->state;
    bool caller_releases = !lock->in_worker && (old_state == LOCK_HELD || old_state == LOCK_LOST);
    lock->state = LOCK_ENDING;
    event_discard_locked(lock);
    heap_remove(&client->work, &lock->timer);
    if (lock->lease && lock->lease->sole_lock) heap_remove(&client->leases, &lock->lease->timer);
    if (!caller_releases) {
        *ret = PAWL_OK;
        if (old_state == LOCK_LOST)
            *ret = lost_error(lock->error_message, error);
        else if (old_state == LOCK_HELD && wait_ms > 0)
            *ret =
                error_set(error, PAWL_EUNREACHABLE, NULL,
                          "cannot confirm the release: timed out; the lock expires within %lld ms",
                          (long long)lock->request.ttl_ms);
        leave_to_worker_locked(lock, old_state);
    }
    pthread_mutex_unlock(&client->mutex);
    return caller_releases;
}

PAWL_EXPORT int pawl_release(pawl_lock *lock, int64_t wait_ms, pawl_error *error) {
    if (!lock) return PAWL_OK;
    pawl_client *client = lock->client;
    enum lock_state old_state;
    int code = client_enter(client, error);
    if (code || !begin_release(lock, wait_ms, &old_state, &code, error)) return code;

    bool done = !lock->granted;
    if (lock->granted && (wait_ms > 0 || client_is_local(client))) {
        code = release_now(lock, wait_ms, error);
        done = (code == PAWL_OK || code == PAWL_ELOST) &&
               (!lock->in_flight_until_ns || client_now(client) >= lock->in_flight_until_ns);
    }

    if (old_state == LOCK_LOST) code = lost_error(lock->error_message, error);
    observer_emit(lock, PAWL_EVENT_RELEASED, code, NULL);
    pthread_mutex_lock(&client->mutex);
    local_queue_leave_locked(lock);
    lock->backoff_ms = 0;
    if (done)
        lock_unref_locked(lock);
    else
        worker_schedule_locked(lock, client_now(client));
    pthread_mutex_unlock(&client->mutex);
    return code;
}

/* --- a held lock --- */

PAWL_EXPORT int64_t pawl_token(const pawl_lock *lock) {
    return lock->published ? (int64_t)lock->grant.token : 0;
}

PAWL_EXPORT const char *pawl_name(const pawl_lock *lock) {
    return lock->name;
}

/* Returns the time until the deadline, VALIDITY_UNLIMITED, or 0 if the lock is not held. Lock-free.
 */
static int64_t remaining_ns(const pawl_lock *lock) {
    if (lock->client->pid != process_id() || lock->expiry_reported) return 0;
    if (lock_valid_until(lock) == VALIDITY_UNLIMITED) return VALIDITY_UNLIMITED;

    /* Read the clock first. In the other order, a pause would make a renewed lock look expired. */
    int64_t now = client_now(lock->client);
    int64_t deadline = lock_valid_until(lock);
    if (deadline == INT64_MIN) return 0;
    if (now < deadline) return deadline - now;

    /* A renewal may be about to publish a later deadline, which must not revive the lock. */
    ((pawl_lock *)lock)->expiry_reported = true;
    return 0;
}

PAWL_EXPORT int pawl_check(const pawl_lock *lock) {
    return remaining_ns(lock) > 0 ? PAWL_OK : PAWL_ELOST;
}

PAWL_EXPORT int64_t pawl_remaining_ms(const pawl_lock *lock) {
    int64_t remaining = remaining_ns(lock);
    if (remaining == VALIDITY_UNLIMITED) return PAWL_FOREVER;
    return remaining > 0 ? max_i64(remaining / NS_PER_MS, 1) : 0; /* 0 means lost */
}

static enum op_result send_verify(pawl_lock *lock, struct deadline deadline, pawl_error *error) {
    pawl_client *client = lock->client;
    struct pool_conn *conn = lock->conn;
    enum op_result result;
    int attempts = 0;

    do {
        *error = (pawl_error)PAWL_ERROR_INIT;
        int code = lock->conn ? pool_checkout_conn(client, conn, deadline, error)
                              : pool_checkout(client, POOL_ANY, deadline, &conn, error);
        if (code) return OP_FAILED;
        int64_t sent_ns = client_now(client);
        result = client->ops->verify(conn->handle, &lock->grant, deadline, error);
        if (result == OP_OK) conn->confirmed_ns = sent_ns;
    } while (pool_checkin_should_retry(client, conn, result, error, deadline, &attempts) &&
             !lock->conn);
    return result;
}

PAWL_EXPORT int pawl_verify(pawl_lock *lock, int64_t wait_ms, pawl_error *error) {
    pawl_client *client = lock->client;
    int code = client_enter(client, error);
    if (code) return code;
    if (!lock->published) return error_set(error, PAWL_ELOST, NULL, "the lock is not held");

    pawl_error failure = PAWL_ERROR_INIT;
    enum op_result result = OP_FAILED;
    if (pawl_check(lock) == PAWL_OK)
        result = send_verify(lock, client_deadline(client, wait_ms), &failure);

    pthread_mutex_lock(&client->mutex);
    if (result == OP_REJECTED)
        lock_mark_lost_locked(lock, PAWL_LOST_REVOKED,
                              "the service no longer lists this client as the holder");
    lock_expire_locked(lock);
    if (lock->state == LOCK_LOST) code = lost_error(lock->error_message, error);
    pthread_mutex_unlock(&client->mutex);
    if (code || result == OP_OK) return code;

    return request_error(&failure, error);
}

PAWL_EXPORT int64_t pawl_assured_ms(const pawl_lock *lock) {
    const pawl_client *client = lock->client;
    int64_t remaining_ms = pawl_remaining_ms(lock);
    if (remaining_ms <= 0 || !lock->conn || !client->ops->ping) return remaining_ms;

    int64_t confirmed_ns = lock->conn->confirmed_ns;
    if (!confirmed_ns) return 0;

    /* The server keeps an unresponsive session for at least the client's ttl. */
    int64_t deadline_ns =
        clock_after_ms(confirmed_ns, client->options.ttl_ms) - lock->lease->validity.margin_ns;
    return min_i64(remaining_ms, (deadline_ns - client_now(client)) / NS_PER_MS);
}

PAWL_EXPORT int pawl_holding_fds(pawl_lock *lock, int *ret_fds, int max) {
    pawl_client *client = lock->client;
    if (client_enter(client, NULL) || !lock->published ||
        client->ops->caps.lease_scope == LEASE_SCOPE_LOCK)
        return 0;
    return client->ops->fds(lock->conn ? lock->conn->handle : NULL, &lock->grant, ret_fds, max);
}
