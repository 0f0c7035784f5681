/* Routes the service's notifications to waiting locks.
 *
 * The worker opens the channel, and reads it for asynchronous and held locks. One of the threads
 * blocked in pawl_acquire also reads it, which saves a thread switch per handoff. When that thread
 * stops waiting, another takes over. Reading the channel requires the client's mutex. */
#include "base/backoff.h"
#include "core/client.h"
#include "os/clock.h"
#include <stdio.h>
#include <string.h>
#include <sys/eventfd.h>

#define BACKOFF_INITIAL_MS 100
#define BACKOFF_MAX_MS 30000

static bool wake_owner(const unsigned char owner[16], void *data) {
    pawl_client *client = data;
    bool found = false;
    if (!owner) {
        list_for_each (lock, &client->locks, link)
            if (lock->in_waiters && lock->state == LOCK_PENDING) lock_wake_locked(lock);
        return true;
    }

    for (struct map_node *node = map_find(&client->waiters, map_hash(owner, 16)); node;
         node = map_next(node)) {
        pawl_lock *lock = container_of(node, pawl_lock, by_owner);
        if (memcmp(lock->request.owner, owner, 16) != 0) continue;
        found |= lock->state == LOCK_HELD || lock->state == LOCK_PENDING;
        if (lock->state == LOCK_HELD)
            worker_schedule_locked(lock, client_now(client));
        else
            lock_wake_locked(lock);
    }
    return found;
}

void notifier_add_locked(pawl_lock *lock) {
    if (lock->in_waiters) return;
    map_add(&lock->client->waiters, &lock->by_owner,
            map_hash(lock->request.owner, sizeof lock->request.owner));
    lock->in_waiters = true;
    lock->worker_listens = lock->is_async || lock->state == LOCK_HELD;
    if (lock->worker_listens) lock->client->n_worker_subscriptions++;
}

void notifier_remove_locked(pawl_lock *lock) {
    if (!lock->in_waiters) return;
    map_remove(&lock->client->waiters, &lock->by_owner);
    lock->in_waiters = false;
    if (lock->worker_listens) lock->client->n_worker_subscriptions--;
    lock->worker_listens = false;
}

void notifier_watch_locked(pawl_lock *lock) {
    pawl_client *client = lock->client;
    if (!client->ops->notify_watch || lock->state != LOCK_HELD) return;
    notifier_add_locked(lock);
    client->notifier_requested = true;
    if (client->notifier_ready) client->ops->notify_watch(client->backend, &lock->grant);
}

static void schedule_reconnect_locked(pawl_client *client) {
    client->notifier_ready = false;
    client->notifier_backoff_ms =
        backoff_next(client->notifier_backoff_ms, BACKOFF_INITIAL_MS, BACKOFF_MAX_MS);
    client->notifier_retry_ns =
        clock_after_ms(client_now(client), backoff_jitter(client->notifier_backoff_ms));
}

static void read_locked(pawl_client *client) {
    if (client->ops->notify_read(client->backend, wake_owner, client, NULL) != OP_FAILED) return;
    schedule_reconnect_locked(client);
    wake_owner(NULL, client);
    worker_wake_by_locked(client, client->notifier_retry_ns);
}

/* Reports the warning once per client, on any waiting lock. */
static void warn_denied_locked(pawl_client *client, const char *cause) {
    pawl_lock *lock = list_first(&client->locks);
    char text[sizeof((pawl_error *)0)->message];
    while (lock && !(lock->in_waiters && lock->state == LOCK_PENDING))
        lock = list_next(lock, link);
    if (!lock || client->notifier_warned) return;
    client->notifier_warned = true;
    snprintf(text, sizeof text,
             "cannot subscribe to lock notifications, falling back to polling: %.420s", cause);
    observer_emit(lock, PAWL_EVENT_WARNING, PAWL_OK, text);
}

bool notifier_worker_listens_locked(const pawl_client *client) {
    return client->notifier_ready && client->n_worker_subscriptions > 0;
}

int64_t notifier_run_locked(pawl_client *client) {
    pawl_error error = PAWL_ERROR_INIT;
    if (notifier_worker_listens_locked(client)) read_locked(client);
    if (client->notifier_ready || !client->notifier_requested || client->waiters.n == 0)
        return VALIDITY_UNLIMITED;
    if (client_now(client) < client->notifier_retry_ns) return client->notifier_retry_ns;

    struct deadline deadline = {
        .at_ns = clock_after_ms(client_now(client), worker_request_timeout_locked(client)),
        .cancel_fd = -1};
    pthread_mutex_unlock(&client->mutex);

    enum op_result result = client->ops->notify_open(client->backend, deadline, &error);
    pthread_mutex_lock(&client->mutex);
    if (result != OP_OK) {
        schedule_reconnect_locked(client);
        if (error.code == PAWL_EDENIED) warn_denied_locked(client, error.message);
        return client->notifier_retry_ns;
    }

    client->notifier_ready = true;
    client->notifier_backoff_ms = 0;
    wake_owner(NULL, client);

    list_for_each (lock, &client->locks, link)
        if (lock->in_waiters) notifier_watch_locked(lock);
    if (notifier_worker_listens_locked(client)) read_locked(client);
    return VALIDITY_UNLIMITED;
}

int notifier_listen(pawl_lock *lock, bool readable) {
    pawl_client *client = lock->client;
    pthread_mutex_lock(&client->mutex);
    if (!lock->blocked) {
        lock->blocked = true;
        list_prepend(&client->blocked_locks, lock, blocked_link);
    }

    if (!client->listener) client->listener = lock;
    lock->reading_notifications = true;
    if (client->listener == lock && client->notifier_ready && readable) read_locked(client);
    lock->reading_notifications = false;
    int fd = client->listener == lock && client->notifier_ready
                 ? client->ops->notify_fd(client->backend)
                 : -1;
    pthread_mutex_unlock(&client->mutex);
    return fd;
}

/* A thread that is not blocked, or is reading the channel itself, checks `woken` before it
 * sleeps. */
bool notifier_needs_signal_locked(const pawl_lock *lock) {
    return !lock->client->ops->caps.notifications ||
           (lock->blocked && !lock->reading_notifications);
}

void notifier_stop_listening(pawl_lock *lock) {
    pawl_client *client = lock->client;
    if (!lock->blocked) return;
    pthread_mutex_lock(&client->mutex);
    lock->blocked = false;
    list_remove(&client->blocked_locks, lock, blocked_link);
    if (client->listener == lock) {
        client->listener = list_first(&client->blocked_locks);
        /* Interrupt the new listener's poll. `woken` stays clear, so it sends no request. */
        if (client->listener) eventfd_write(client->listener->wake_fd, 1);
    }
    pthread_mutex_unlock(&client->mutex);
}
