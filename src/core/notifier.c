/* notifier.c: who listens to the hub. A waiter of the blocking form does it itself, so that a
 * wake-up does not change threads on its way: one of those who rest in pawl_acquire, and when it
 * goes on, the next of them. For waiters of the event form the keeper listens. Whoever reads a
 * message has the mutex, and wakes the waiter it is for; the keeper opens the hub. */
#include "base/backoff.h"
#include "core/client.h"
#include "os/clock.h"
#include <stdio.h>
#include <string.h>
#include <sys/eventfd.h>

#define BACKOFF_FIRST_MS 100
#define BACKOFF_LAST_MS 30000

static bool wake(const unsigned char owner[16], void *data) {
    pawl_client *c = data;
    bool any = false;
    if (!owner) {
        list_for_each (l, &c->locks, link)
            if (l->in_waiters && l->state == LOCK_PENDING) lock_wake_locked(l);
        return true;
    }
    for (struct map_node *node = map_find(&c->waiters, map_hash(owner, 16)); node;
         node = map_next(node)) {
        pawl_lock *l = container_of(node, pawl_lock, by_owner);
        if (memcmp(l->request.owner, owner, 16) != 0) continue;
        any |= l->state == LOCK_HELD || l->state == LOCK_PENDING;
        if (l->state == LOCK_HELD)
            worker_schedule_locked(l, client_now(c));
        else
            lock_wake_locked(l);
    }
    return any;
}

void notifier_add_locked(pawl_lock *l) {
    if (l->in_waiters) return;
    map_add(&l->client->waiters, &l->by_owner, map_hash(l->request.owner, sizeof l->request.owner));
    l->in_waiters = true;
    l->worker_listens = l->is_async || l->state == LOCK_HELD;
    if (l->worker_listens) l->client->worker_listens++;
}

void notifier_remove_locked(pawl_lock *l) {
    if (!l->in_waiters) return;
    map_remove(&l->client->waiters, &l->by_owner);
    l->in_waiters = false;
    if (l->worker_listens) l->client->worker_listens--;
    l->worker_listens = false;
}

void notifier_watch_locked(pawl_lock *l) {
    pawl_client *c = l->client;
    if (!c->ops->notify_watch || l->state != LOCK_HELD) return;
    notifier_add_locked(l);
    c->notifier_wanted = true;
    if (c->notifier_ready) c->ops->notify_watch(c->backend, &l->grant);
}

static void closed_locked(pawl_client *c) {
    c->notifier_ready = false;
    c->notifier_backoff_ms =
        backoff_next(c->notifier_backoff_ms, BACKOFF_FIRST_MS, BACKOFF_LAST_MS);
    c->notifier_retry_ns = clock_after_ms(client_now(c), backoff_jitter(c->notifier_backoff_ms));
}

static void read_locked(pawl_client *c) {
    if (c->ops->notify_read(c->backend, wake, c, NULL) != OP_FAILED) return;
    closed_locked(c);
    wake(NULL, c);
    worker_wake_by_locked(c, c->notifier_retry_ns);
}

/* Said once a client, to one of those who wait. */
static void warning_locked(pawl_client *c, const char *why) {
    pawl_lock *l = list_first(&c->locks);
    char text[sizeof((pawl_error *)0)->message];
    while (l && !(l->in_waiters && l->state == LOCK_PENDING))
        l = list_next(l, link);
    if (!l || c->notifier_refused) return;
    c->notifier_refused = true;
    snprintf(text, sizeof text, "who waits asks again and again, since it may not be told: %.420s",
             why);
    observe(l, PAWL_EVENT_WARNING, PAWL_OK, text);
}

bool notifier_worker_listens_locked(const pawl_client *c) {
    return c->notifier_ready && c->worker_listens > 0;
}

int64_t notifier_run_locked(pawl_client *c) {
    pawl_error error = PAWL_ERROR_INIT;
    if (notifier_worker_listens_locked(c)) read_locked(c);
    if (c->notifier_ready || !c->notifier_wanted || c->waiters.n == 0) return VALIDITY_UNLIMITED;
    if (client_now(c) < c->notifier_retry_ns) return c->notifier_retry_ns;
    struct deadline deadline = {
        .at_ns = clock_after_ms(client_now(c), worker_request_timeout_locked(c)), .cancel_fd = -1};
    pthread_mutex_unlock(&c->mutex);
    enum op_result result = c->ops->notify_open(c->backend, deadline, &error);
    pthread_mutex_lock(&c->mutex);
    if (result != OP_OK) {
        closed_locked(c);
        if (error.code == PAWL_EDENIED) warning_locked(c, error.message);
        return c->notifier_retry_ns;
    }
    c->notifier_ready = true;
    c->notifier_backoff_ms = 0;
    wake(NULL, c);
    list_for_each (l, &c->locks, link)
        if (l->in_waiters) notifier_watch_locked(l);
    if (notifier_worker_listens_locked(c)) read_locked(c);
    return VALIDITY_UNLIMITED;
}

int notifier_listen(pawl_lock *l, bool readable) {
    pawl_client *c = l->client;
    pthread_mutex_lock(&c->mutex);
    if (!l->blocked) {
        l->blocked = true;
        list_prepend(&c->resting, l, rest_link);
    }
    if (!c->listener) c->listener = l;
    l->reading_notifications = true;
    if (c->listener == l && c->notifier_ready && readable) read_locked(c);
    l->reading_notifications = false;
    int fd = c->listener == l && c->notifier_ready ? c->ops->notify_fd(c->backend) : -1;
    pthread_mutex_unlock(&c->mutex);
    return fd;
}

/* Who does not rest looks at `woken` before it does, and so does who has just read the message
 * itself. */
bool notifier_needs_signal_locked(const pawl_lock *l) {
    return !l->client->ops->caps.notifications || (l->blocked && !l->reading_notifications);
}

void notifier_stop_listening(pawl_lock *l) {
    pawl_client *c = l->client;
    if (!l->blocked) return;
    pthread_mutex_lock(&c->mutex);
    l->blocked = false;
    list_remove(&c->resting, l, rest_link);
    if (c->listener == l) {
        c->listener = list_first(&c->resting);
        /* it is not to ask, only to listen */
        if (c->listener) eventfd_write(c->listener->wake_fd, 1);
    }
    pthread_mutex_unlock(&c->mutex);
}
