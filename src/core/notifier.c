#include "core/notifier.h"
#include "base/backoff.h"
#include "os/clock.h"
#include <assert.h>
#include <string.h>

#define BACKOFF_INITIAL_MS 100
#define BACKOFF_MAX_MS 30000
#define OWNER_SIZE 16

static const struct conn_ops *ops_of(const struct notifier *notifier) {
    return notifier->service->ops->conn;
}

/* --- subscribers --- */

static bool is_expecting(const struct subscriber *subscriber) {
    return subscriber->state == SUBSCRIBER_WAITING || subscriber->state == SUBSCRIBER_HOLDING;
}

static void set_state(struct notifier *notifier, struct subscriber *subscriber,
                      enum subscriber_state state) {
    notifier->n_expecting -= is_expecting(subscriber);
    subscriber->state = state;
    notifier->n_expecting += is_expecting(subscriber);
}

static void watch_grant(struct notifier *notifier, const struct subscriber *subscriber) {
    if (subscriber->state != SUBSCRIBER_HOLDING || notifier->state != CHANNEL_OPEN) return;
    notifier->service->ops->lock->watch(notifier->service->backend, subscriber->grant);
}

bool notifier_subscribe(struct notifier *notifier, struct subscriber *subscriber,
                        enum subscriber_state state) {
    if (subscriber->state == SUBSCRIBER_NONE) {
        if (!map_reserve(&notifier->subscribers)) return false;
        map_add(&notifier->subscribers, &subscriber->node,
                map_hash(subscriber->grant->request->owner, OWNER_SIZE));
    }

    set_state(notifier, subscriber, state);
    watch_grant(notifier, subscriber);

    /* The backend may have a new watch to send. The task does that after the other ready tasks have
     * added theirs, so that one write carries them all. */
    if (is_expecting(subscriber)) scheduler_wake(notifier->scheduler, &notifier->task);
    scheduler_set_alarm(notifier->scheduler, notifier_next_ns(notifier));
    return true;
}

void notifier_flush(struct notifier *notifier) {
    if (notifier->state == CHANNEL_OPEN && notifier->n_expecting == 0)
        scheduler_wake(notifier->scheduler, &notifier->task);
}

void notifier_unsubscribe(struct notifier *notifier, struct subscriber *subscriber) {
    if (subscriber->state == SUBSCRIBER_NONE) return;
    map_remove(&notifier->subscribers, &subscriber->node);
    set_state(notifier, subscriber, SUBSCRIBER_NONE);
    subscriber->notified = false;
    subscriber->notify_at_ns = 0;
}

int64_t notifier_check_delayed(struct subscriber *subscriber, int64_t now_ns) {
    if (subscriber->notify_at_ns == 0) return INT64_MAX;
    if (now_ns < subscriber->notify_at_ns) return subscriber->notify_at_ns;

    subscriber->notified = true;
    subscriber->notify_at_ns = 0;
    return INT64_MAX;
}

/* Returns the subscriber after `previous`, or the first one if that is NULL. */
static struct subscriber *next_subscriber(struct notifier *notifier, struct subscriber *previous) {
    struct map_node *node = map_iterate(&notifier->subscribers, previous ? &previous->node : NULL);
    return node ? container_of(node, struct subscriber, node) : NULL;
}

void notifier_notify(struct notifier *notifier, struct subscriber *subscriber) {
    subscriber->notified = true;
    scheduler_wake(notifier->scheduler, subscriber->task);
}

static void notify_waiters(struct notifier *notifier) {
    for (struct subscriber *each = NULL; (each = next_subscriber(notifier, each));)
        if (each->state != SUBSCRIBER_HOLDING) notifier_notify(notifier, each);
}

static bool wake_owner(struct waker *waker, const unsigned char owner[OWNER_SIZE], int64_t at_ns) {
    struct notifier *notifier = container_of(waker, struct notifier, waker);
    /* subscribe runs without the mutex, and must not use the waker */
    assert(notifier->state == CHANNEL_OPEN);
    if (!owner) {
        assert(at_ns == WAKE_NOW);
        notify_waiters(notifier);
        return true;
    }

    struct map_node *node = map_find(&notifier->subscribers, map_hash(owner, OWNER_SIZE));
    for (; node; node = map_next(node)) {
        struct subscriber *subscriber = container_of(node, struct subscriber, node);
        if (memcmp(subscriber->grant->request->owner, owner, OWNER_SIZE) != 0) continue;

        subscriber->notify_at_ns = at_ns;
        if (at_ns == WAKE_NOW)
            notifier_notify(notifier, subscriber);
        else
            scheduler_wake(notifier->scheduler, subscriber->task); /* it sets its timer */
        return true;
    }
    return false;
}

/* --- the channel --- */

static bool has_same_fds(const struct wait_set *a, const struct wait_set *b) {
    for (int i = 0; i < a->n_fds && i < b->n_fds; i++)
        if (a->fds[i].fd != b->fds[i].fd || a->fds[i].events != b->fds[i].events) return false;
    return a->n_fds == b->n_fds;
}

/* Call this after each change to the connection. While no notification is expected and nothing is
 * left to send, the connection's timer is ignored, so that it does not wake an idle client. */
static void refresh_wait_set(struct notifier *notifier) {
    struct scheduler *scheduler = notifier->scheduler;
    struct wait_set set = WAIT_SET_INIT;
    if (notifier->state == CHANNEL_OPEN) ops_of(notifier)->wait_set(notifier->conn, &set);
    if (notifier->n_expecting == 0 && !set.backlog) set.wake_at_ns = INT64_MAX;

    if (!has_same_fds(&set, &notifier->wait_set)) {
        if (notifier->listener) scheduler_wake_caller(scheduler, notifier->listener);
        scheduler_wake_worker(scheduler);
    }
    notifier->wait_set = set;
}

static void schedule_reconnect(struct notifier *notifier) {
    notifier->state = CHANNEL_CLOSED;
    notifier->backoff_ms = backoff_next(notifier->backoff_ms, BACKOFF_INITIAL_MS, BACKOFF_MAX_MS);
    notifier->retry_at_ns = clock_after_ms(clock_now_ns(), backoff_jitter(notifier->backoff_ms));
    scheduler_set_alarm(notifier->scheduler, notifier_next_ns(notifier));
}

static void process(struct notifier *notifier, const struct wait_set *ready) {
    pawl_error error = PAWL_ERROR_INIT;
    assert(notifier->state == CHANNEL_OPEN);

    if (ops_of(notifier)->process(notifier->conn, ready, &error) != CONN_OK) {
        ops_of(notifier)->disconnect(notifier->conn, CLOSE_NORMAL);
        schedule_reconnect(notifier);
        notify_waiters(notifier);
    }
    refresh_wait_set(notifier);
    scheduler_set_timer(notifier->scheduler, &notifier->task, notifier->wait_set.wake_at_ns);
}

static void process_if_due(struct task *task) {
    struct notifier *notifier = container_of(task, struct notifier, task);
    /* read first, because the refresh can postpone it */
    int64_t due_ns = notifier->wait_set.wake_at_ns;
    refresh_wait_set(notifier);

    if (clock_now_ns() >= min_i64(due_ns, notifier->wait_set.wake_at_ns))
        process(notifier, NULL);
    else
        scheduler_set_timer(notifier->scheduler, task, notifier->wait_set.wake_at_ns);
}

/* The set may have changed during the poll, so a result counts only if its descriptor is still at
 * the same position. Nothing is lost, because the next poll reports a descriptor that is still
 * ready. */
void notifier_read(struct notifier *notifier, const struct poll_entry *fds, size_t n) {
    struct wait_set *set = &notifier->wait_set;
    bool is_ready = false;

    for (size_t i = 0; i < (size_t)set->n_fds; i++) {
        bool was_polled = i < n && fds[i].fd == set->fds[i].fd;
        set->fds[i].revents = was_polled ? fds[i].revents : 0;
        is_ready |= set->fds[i].revents != 0;
    }
    if (is_ready) process(notifier, set);
}

static enum op_result open_channel(struct connector *connector, struct deadline deadline,
                                   pawl_error *error) {
    struct notifier *notifier = container_of(connector, struct notifier, connector);
    return ops_of(notifier)->subscribe(notifier->service->backend, &notifier->waker, deadline,
                                       &notifier->conn, error);
}

static void handle_open(struct notifier *notifier) {
    notifier->state = CHANNEL_OPEN;
    notifier->backoff_ms = 0;

    notify_waiters(notifier); /* they can now join the service's queue */
    for (struct subscriber *each = NULL; (each = next_subscriber(notifier, each));)
        watch_grant(notifier, each);
    process_if_due(&notifier->task);
}

static struct subscriber *handle_open_failure(struct notifier *notifier) {
    schedule_reconnect(notifier);
    if (notifier->connector.error.code != PAWL_EDENIED || notifier->denial_reported) return NULL;

    struct subscriber *waiter = next_subscriber(notifier, NULL);
    while (waiter && waiter->state != SUBSCRIBER_WAITING)
        waiter = next_subscriber(notifier, waiter);
    notifier->denial_reported = waiter != NULL;
    return waiter;
}

struct subscriber *notifier_run(struct notifier *notifier, int64_t timeout_ns) {
    if (notifier->state == CHANNEL_OPENING && notifier->connector.finished) {
        if (!connector_join(&notifier->connector)) return handle_open_failure(notifier);
        handle_open(notifier);
    }

    int64_t now = clock_now_ns();
    if (now >= notifier_next_ns(notifier)) {
        notifier->state = CHANNEL_OPENING;
        connector_start(&notifier->connector, notifier->scheduler, open_channel, now + timeout_ns);
    }
    return NULL;
}

int64_t notifier_next_ns(const struct notifier *notifier) {
    bool must_open = notifier->state == CHANNEL_CLOSED && notifier->n_expecting > 0;
    return must_open ? notifier->retry_at_ns : INT64_MAX;
}

void notifier_close(struct notifier *notifier, bool forked) {
    struct connector *connector = &notifier->connector;
    bool is_open = notifier->state == CHANNEL_OPEN;
    if (notifier->state == CHANNEL_OPENING && forked) {
        connector_close_after_fork(connector);
        is_open = connector->finished && connector->result == OP_OK;
    } else if (notifier->state == CHANNEL_OPENING) {
        connector_cancel(connector);
        is_open = connector_join(connector);
    }

    if (is_open) ops_of(notifier)->disconnect(notifier->conn, forked ? CLOSE_FORKED : CLOSE_NORMAL);
    notifier->state = CHANNEL_CLOSED;
    notifier->wait_set = (struct wait_set)WAIT_SET_INIT;
}

bool notifier_init(struct notifier *notifier, const struct service *service,
                   struct scheduler *scheduler) {
    *notifier = (struct notifier){
        .service = service,
        .scheduler = scheduler,
        .wait_set = WAIT_SET_INIT,
        .waker = {wake_owner},
    };
    return scheduler_add(scheduler, &notifier->task, process_if_due);
}

void notifier_free(struct notifier *notifier) {
    map_free(&notifier->subscribers);
}

/* --- the polling thread --- */

static bool needs_worker(const struct notifier *notifier) {
    return notifier->state == CHANNEL_OPEN && notifier->n_expecting > 0 && !notifier->listener;
}

static size_t copy_fds(const struct wait_set *set, struct poll_entry ret[WAIT_SET_MAX_FDS]) {
    for (int i = 0; i < set->n_fds; i++)
        ret[i] = (struct poll_entry){.fd = set->fds[i].fd, .events = set->fds[i].events};
    return (size_t)set->n_fds;
}

size_t notifier_caller_fds(struct notifier *notifier, struct caller *caller,
                           struct poll_entry ret[WAIT_SET_MAX_FDS]) {
    if (!notifier->listener) notifier->listener = caller;
    return notifier->listener == caller ? copy_fds(&notifier->wait_set, ret) : 0;
}

size_t notifier_worker_fds(struct notifier *notifier, struct poll_entry ret[WAIT_SET_MAX_FDS]) {
    notifier->worker_listens = needs_worker(notifier);
    return notifier->worker_listens ? copy_fds(&notifier->wait_set, ret) : 0;
}

void notifier_remove_caller(struct notifier *notifier, const struct caller *caller) {
    if (notifier->listener == caller) notifier->listener = NULL;
}

void notifier_ensure_listener(struct notifier *notifier) {
    if (needs_worker(notifier) && !notifier->worker_listens)
        scheduler_wake_worker(notifier->scheduler);
}
