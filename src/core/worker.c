/* The client's background thread. It renews leases, drives asynchronous acquires, finishes
 * releases, reads notifications and monitors connections. Renewals have priority, so it checks for
 * due leases between any two other requests.
 *
 * The work is in worker_run, which the simulation calls in virtual time. */
#include "core/lock.h"
#include "os/clock.h"
#include "os/random.h"
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#define VERIFY_RETRY_MS 500

/* --- sleeping and waking --- */

void worker_wake_by_locked(pawl_client *client, int64_t at_ns) {
    if (at_ns >= client->worker_sleeps_until_ns) return;
    /* If the thread cannot start, the next call tries again. pawl_close finishes any remaining
     * work. */
    if (worker_start_locked(client, NULL)) return;
    client->worker_sleeps_until_ns = INT64_MIN; /* suppresses further wake-ups */
    if (client->worker_wake_fd >= 0) eventfd_write(client->worker_wake_fd, 1);
}

void worker_schedule_locked(pawl_lock *lock, int64_t at_ns) {
    heap_set(&lock->client->work, &lock->timer, at_ns);
    worker_wake_by_locked(lock->client, at_ns);
}

/* --- processing one lock --- */

static void step_acquire_locked(pawl_lock *lock, int64_t request_timeout_ms) {
    pawl_client *client = lock->client;
    pawl_error error = PAWL_ERROR_INIT;
    pthread_mutex_unlock(&client->mutex);

    int code = lock_step(lock, request_timeout_ms, -1, &error);
    pthread_mutex_lock(&client->mutex);
    if (lock->state == LOCK_ENDING) { /* released during the request */
        worker_schedule_locked(lock, client_now(client));
    } else if (code == STEP_WAIT) {
        worker_schedule_locked(lock, atomic_load(&lock->woken) ? client_now(client)
                                                               : lock_next_step_ns(lock));
    } else if (code == PAWL_OK) {
        lock_mark_held_locked(lock);
        event_post_result_locked(lock);
    } else {
        observer_emit(lock, PAWL_EVENT_FAILED, code, error.message);
        lock->state = LOCK_FAILED;
        lock_set_error(lock, code, error.message);
        lock_unregister_locked(lock);
        event_post_result_locked(lock);
        if (lock->needs_cleanup) worker_schedule_locked(lock, client_now(client));
    }
}

static void step_cleanup_locked(pawl_lock *lock, int64_t request_timeout_ms) {
    pawl_client *client = lock->client;
    pthread_mutex_unlock(&client->mutex);
    bool done = lock_cleanup_step(lock, request_timeout_ms, NULL);

    pthread_mutex_lock(&client->mutex);
    if (!done)
        worker_schedule_locked(lock, lock->retry_at_ns);
    else if (lock->state == LOCK_ENDING)
        lock_unref_locked(lock);
    else
        lock->needs_cleanup = false; /* the application still owns this failed lock */
}

/* Verifies a held lock after a notification that it may have been deleted. pawl_release waits for
 * this request, because it uses the grant. */
static void verify_held_locked(pawl_lock *lock, int64_t request_timeout_ms) {
    pawl_client *client = lock->client;
    pawl_error error = PAWL_ERROR_INIT;
    struct deadline deadline = {.at_ns = clock_after_ms(client_now(client), request_timeout_ms),
                                .cancel_fd = -1};
    enum op_result result = OP_INDETERMINATE;
    struct pool_conn *conn;
    pthread_mutex_unlock(&client->mutex);

    if (pool_checkout(client, POOL_ANY, deadline, &conn, &error) == PAWL_OK) {
        result = client->ops->verify(conn->handle, &lock->grant, deadline, &error);
        pool_checkin(client, conn, request_broke_conn(result, &error));
    }

    pthread_mutex_lock(&client->mutex);
    pthread_cond_broadcast(&client->verify_done);

    /* The application may have released the lock during the request. */
    if (lock->state == LOCK_ENDING) worker_schedule_locked(lock, client_now(client));
    if (lock->state != LOCK_HELD) return;
    if (result == OP_REJECTED)
        lock_mark_lost_locked(lock, PAWL_LOST_REVOKED,
                              "the lock was removed from the service by another client");
    else if (!request_completed(result))
        worker_schedule_locked(lock, min_i64(clock_after_ms(client_now(client), VERIFY_RETRY_MS),
                                             lock->max_hold_deadline_ns));
    else if (lock->max_hold_deadline_ns < INT64_MAX)
        worker_schedule_locked(lock, lock->max_hold_deadline_ns);
}

/* Allow half of the time until the earliest deadline. If the request hangs, the other half remains
 * for renewing on another connection. */
int64_t worker_request_timeout_locked(pawl_client *client) {
    int64_t now = client_now(client);
    int64_t earliest_ns = event_next_deadline_locked(client);
    int64_t remaining_ms =
        earliest_ns == VALIDITY_UNLIMITED ? INT64_MAX : (earliest_ns - now) / NS_PER_MS / 2;
    return max_i64(1, min_i64(WORKER_REQUEST_TIMEOUT_MS, remaining_ms));
}

/* Processes the next due lock. Returns false if there is none. */
static bool process_next_locked(pawl_client *client) {
    int64_t now = client_now(client);
    struct heap_node *first = heap_first(&client->work);
    if (!first || first->at_ns > now) return false;

    pawl_lock *lock = container_of(first, pawl_lock, timer);
    heap_remove(&client->work, &lock->timer);
    int64_t request_timeout_ms = worker_request_timeout_locked(client);
    lock->refs++;
    lock->in_worker = true;
    if (lock->state == LOCK_PENDING)
        step_acquire_locked(lock, request_timeout_ms);
    else if (lock->state == LOCK_HELD && now < lock->max_hold_deadline_ns)
        verify_held_locked(lock, request_timeout_ms);
    else if (lock->state == LOCK_HELD)
        lock_mark_lost_locked(lock, PAWL_LOST_MAX_HOLD, "the maximum hold time was reached");
    else
        step_cleanup_locked(lock, request_timeout_ms);
    lock->in_worker = false;
    lock_unref_locked(lock);
    return true;
}

/* --- polling held file locks ---
 *
 * inotify is not used: a user has only 128 instances by default, closing one takes milliseconds,
 * and a watch misses a renamed ancestor or a redirected symbolic link. */

#define POLL_INTERVAL_MS 50
#define POLL_BATCH 256 /* bounds the CPU time, and the time under the mutex */

void worker_schedule_poll_locked(pawl_client *client) {
    if (!client->ops->is_intact || client->poll_at_ns) return;
    client->poll_at_ns = clock_after_ms(client_now(client), POLL_INTERVAL_MS);
    worker_wake_by_locked(client, client->poll_at_ns);
}

/* Returns the time of the next poll. */
static int64_t poll_held_locked(pawl_client *client) {
    if (!client->poll_at_ns) return VALIDITY_UNLIMITED;
    if (client_now(client) < client->poll_at_ns) return client->poll_at_ns;

    if (!client->poll_cursor) client->poll_cursor = list_first(&client->locks);
    for (int i = 0; i < POLL_BATCH && client->poll_cursor; i++) {
        pawl_lock *lock = client->poll_cursor;
        client->poll_cursor = list_next(lock, link);
        if (lock->state == LOCK_HELD && !client->ops->is_intact(&lock->grant))
            lock_mark_lost_locked(lock, PAWL_LOST_REVOKED,
                                  "the lock file was removed, renamed or replaced");
    }

    client->poll_at_ns = 0;
    if (list_is_empty(&client->locks)) return VALIDITY_UNLIMITED;
    worker_schedule_poll_locked(client);
    return client->poll_at_ns;
}

/* --- main loop --- */

int64_t worker_run(pawl_client *client) {
    pthread_mutex_lock(&client->mutex);
    client->worker_sleeps_until_ns = INT64_MIN;
    int64_t notifier_due_ns = VALIDITY_UNLIMITED;

    do {
        lease_renew_due_locked(client);
        if (client->ops->caps.notifications) notifier_due_ns = notifier_run_locked(client);
    } while (!client->stop && process_next_locked(client));
    int64_t next = min_i64(notifier_due_ns, pool_ping_locked(client));
    next = min_i64(next, poll_held_locked(client));
    const struct heap_node *lease = heap_first(&client->leases);
    const struct heap_node *work = heap_first(&client->work);
    if (lease) next = min_i64(next, lease->at_ns);
    if (work) next = min_i64(next, work->at_ns);

    /* An active client will probably acquire more locks. Wake up before their first renewal could
     * be due, so that acquiring them does not have to wake this thread. */
    if (client->recently_active)
        next = min_i64(next, clock_after_ms(client_now(client), client->options.ttl_ms / 4));
    client->recently_active = false;
    client->worker_sleeps_until_ns = next;
    pthread_mutex_unlock(&client->mutex);
    return next;
}

#define INLINE_FDS 8
#define FALLBACK_SLEEP_MS 100 /* sleep limit while the poll set is incomplete */

/* The descriptors that the worker polls. The set is rebuilt before each sleep. */
struct poll_set {
    struct pollfd *fds;
    pawl_lock **locks; /* the lock for each descriptor, or NULL for the client's descriptors */
    size_t n;
    size_t capacity;
    bool incomplete; /* an allocation failed */

    /* Initial storage, so that the client's descriptors never need an allocation. */
    struct pollfd inline_fds[INLINE_FDS];
    pawl_lock *inline_locks[INLINE_FDS];
};

static void poll_set_free(struct poll_set *set) {
    if (set->fds == set->inline_fds) return;
    free(set->fds);
    free(set->locks);
}

static bool poll_set_grow(struct poll_set *set) {
    size_t capacity = 2 * set->capacity;
    struct pollfd *fds = malloc(capacity * sizeof *fds);
    pawl_lock **locks = malloc(capacity * sizeof(pawl_lock *));
    if (!fds || !locks) {
        free(fds);
        free(locks);
        return false;
    }

    memcpy(fds, set->fds, set->n * sizeof *fds);
    memcpy(locks, set->locks, set->n * sizeof(pawl_lock *));
    poll_set_free(set);
    set->fds = fds;
    set->locks = locks;
    set->capacity = capacity;
    return true;
}

static bool poll_set_add(struct poll_set *set, int fd, short events, pawl_lock *lock) {
    if (set->n == set->capacity && !poll_set_grow(set)) {
        set->incomplete = true;
        return false;
    }
    set->fds[set->n] = (struct pollfd){.fd = fd, .events = events};
    set->locks[set->n++] = lock;
    return true;
}

static void poll_set_build_locked(pawl_client *client, struct poll_set *set) {
    set->n = 0;
    set->incomplete = false;
    poll_set_add(set, client->worker_wake_fd, POLLIN, NULL);
    if (notifier_worker_listens_locked(client))
        poll_set_add(set, client->ops->notify_fd(client->backend), POLLIN, NULL);
    if (client->hang_up_fd >= 0) poll_set_add(set, client->hang_up_fd, POLLIN, NULL);
    if (!client->ops->caps.notifications)
        for (size_t i = 0; i < client->work.n; i++) {
            pawl_lock *lock = container_of(client->work.nodes[i], pawl_lock, timer);
            if (lock->state == LOCK_PENDING && lock->backend_fd >= 0 &&
                poll_set_add(set, lock->backend_fd, POLLIN, lock))
                lock->refs++;
        }
}

static void poll_set_dispatch_locked(pawl_client *client, struct poll_set *set) {
    for (size_t i = 0; i < set->n; i++) {
        if (!set->locks[i]) continue;
        pawl_lock *lock = set->locks[i];
        if (set->fds[i].revents && lock->state == LOCK_PENDING) lock_wake_locked(lock);
        lock_unref_locked(lock);
    }
    pool_handle_hangups_locked(client);
}

static void *worker_main(void *data) {
    pawl_client *client = data;
    struct poll_set set = {.capacity = INLINE_FDS};
    set.fds = set.inline_fds;
    set.locks = set.inline_locks;

    for (;;) {
        int64_t next = worker_run(client);
        pthread_mutex_lock(&client->mutex);
        bool stop = client->stop;
        poll_set_build_locked(client, &set);
        pthread_mutex_unlock(&client->mutex);
        if (set.incomplete)
            next = min_i64(next, clock_after_ms(client_now(client), FALLBACK_SLEEP_MS));
        if (!stop && poll(set.fds, (nfds_t)set.n, clock_poll_ms(client_now(client), next)) > 0 &&
            set.fds[0].revents) {
            eventfd_t drained;
            eventfd_read(client->worker_wake_fd, &drained);
        }
        pthread_mutex_lock(&client->mutex);
        client->worker_sleeps_until_ns = INT64_MIN;
        poll_set_dispatch_locked(client, &set);
        pthread_mutex_unlock(&client->mutex);
        if (stop) break;
    }

    poll_set_free(&set);
    return NULL;
}

int worker_start_locked(pawl_client *client, pawl_error *error) {
    sigset_t all_signals;
    sigset_t old_mask;
    if (client->manual || client->stop || client->worker_wake_fd >= 0) return PAWL_OK;

    client->worker_wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (client->worker_wake_fd < 0)
        return error_errno(error, PAWL_EINTERNAL, NULL,
                           "cannot create a descriptor for the background thread");
    sigfillset(&all_signals);
    pthread_sigmask(SIG_SETMASK, &all_signals, &old_mask);
    errno = pthread_create(&client->worker, NULL, worker_main, client);
    pthread_sigmask(SIG_SETMASK, &old_mask, NULL);
    if (errno == 0) return PAWL_OK;

    error_errno(error, PAWL_EINTERNAL, NULL, "cannot start the background thread");
    close(client->worker_wake_fd);
    client->worker_wake_fd = -1;
    return PAWL_EINTERNAL;
}

void worker_stop(pawl_client *client) {
    pthread_mutex_lock(&client->mutex);
    client->stop = true;
    bool running = client->worker_wake_fd >= 0;
    if (running) eventfd_write(client->worker_wake_fd, 1);
    pthread_mutex_unlock(&client->mutex);
    if (running) pthread_join(client->worker, NULL);
}
