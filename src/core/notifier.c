#include "core/notifier.h"
#include "base/backoff.h"
#include "os/clock.h"
#include <string.h>

#define BACKOFF_INITIAL_MS 100
#define BACKOFF_MAX_MS 30000
#define OWNER_SIZE 16

static const struct notify_ops *ops_of(const struct notifier *notifier) {
    return notifier->service->ops->notify;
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
    ops_of(notifier)->watch(notifier->service->backend, subscriber->grant);
    notifier->must_read = true;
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
    scheduler_set_alarm(notifier->scheduler, notifier_next_ns(notifier));
    return true;
}

void notifier_unsubscribe(struct notifier *notifier, struct subscriber *subscriber) {
    if (subscriber->state == SUBSCRIBER_NONE) return;
    map_remove(&notifier->subscribers, &subscriber->node);
    set_state(notifier, subscriber, SUBSCRIBER_NONE);
    subscriber->notified = false;
}

/* Returns the subscriber after `previous`, or the first one if that is NULL. */
static struct subscriber *next_subscriber(struct notifier *notifier, struct subscriber *previous) {
    struct map_node *node = map_iterate(&notifier->subscribers, previous ? &previous->node : NULL);
    return node ? container_of(node, struct subscriber, node) : NULL;
}

static void notify(struct notifier *notifier, struct subscriber *subscriber) {
    subscriber->notified = true;
    scheduler_wake(notifier->scheduler, subscriber->task);
}

static void notify_waiters(struct notifier *notifier) {
    for (struct subscriber *each = NULL; (each = next_subscriber(notifier, each));)
        if (each->state != SUBSCRIBER_HOLDING) notify(notifier, each);
}

static bool notify_owner(const unsigned char owner[OWNER_SIZE], void *data) {
    struct notifier *notifier = data;
    if (!owner) {
        notify_waiters(notifier);
        return true;
    }

    struct map_node *node = map_find(&notifier->subscribers, map_hash(owner, OWNER_SIZE));
    for (; node; node = map_next(node)) {
        struct subscriber *subscriber = container_of(node, struct subscriber, node);
        if (memcmp(subscriber->grant->request->owner, owner, OWNER_SIZE) != 0) continue;
        notify(notifier, subscriber);
        return true;
    }
    return false;
}

/* --- the channel --- */

static void set_channel_state(struct notifier *notifier, enum channel_state state) {
    notifier->state = state;

    /* The descriptor has changed. */
    if (notifier->listener) scheduler_wake_caller(notifier->scheduler, notifier->listener);
    scheduler_wake_worker(notifier->scheduler);
}

static void schedule_reconnect(struct notifier *notifier) {
    notifier->backoff_ms = backoff_next(notifier->backoff_ms, BACKOFF_INITIAL_MS, BACKOFF_MAX_MS);
    notifier->retry_at_ns = clock_after_ms(clock_now_ns(), backoff_jitter(notifier->backoff_ms));
    set_channel_state(notifier, CHANNEL_CLOSED);
}

void notifier_read(struct notifier *notifier) {
    pawl_error error = PAWL_ERROR_INIT;
    struct backend *backend = notifier->service->backend;
    notifier->must_read = false;
    if (notifier->state != CHANNEL_OPEN) return;
    if (ops_of(notifier)->read(backend, notify_owner, notifier, &error) != OP_FAILED) return;

    schedule_reconnect(notifier);
    notify_waiters(notifier);
}

static enum op_result open_channel(struct connector *connector, struct deadline deadline,
                                   pawl_error *error) {
    const struct notifier *notifier = container_of(connector, struct notifier, connector);
    return ops_of(notifier)->open(notifier->service->backend, deadline, error);
}

static void handle_open(struct notifier *notifier) {
    set_channel_state(notifier, CHANNEL_OPEN);
    notifier->backoff_ms = 0;
    notifier->must_read = true;

    notify_waiters(notifier); /* they can now join the service's queue */
    for (struct subscriber *each = NULL; (each = next_subscriber(notifier, each));)
        watch_grant(notifier, each);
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
    if (notifier->must_read) notifier_read(notifier);

    int64_t now = clock_now_ns();
    if (now >= notifier_next_ns(notifier)) {
        notifier->state = CHANNEL_OPENING;
        connector_start(&notifier->connector, notifier->scheduler, open_channel, now + timeout_ns);
    }
    return NULL;
}

int64_t notifier_next_ns(const struct notifier *notifier) {
    if (notifier->must_read) return 0;
    bool must_open = notifier->state == CHANNEL_CLOSED && notifier->n_expecting > 0;
    return must_open ? notifier->retry_at_ns : INT64_MAX;
}

void notifier_close(struct notifier *notifier, bool forked) {
    bool is_open = notifier->state == CHANNEL_OPEN;
    if (notifier->state == CHANNEL_OPENING && forked) {
        connector_close_after_fork(&notifier->connector);
    } else if (notifier->state == CHANNEL_OPENING) {
        connector_cancel(&notifier->connector);
        is_open = connector_join(&notifier->connector);
    }

    if (is_open) ops_of(notifier)->close(notifier->service->backend, forked);
    notifier->state = CHANNEL_CLOSED;
}

void notifier_free(struct notifier *notifier) {
    map_free(&notifier->subscribers);
}

/* --- the polling thread --- */

static bool needs_worker(const struct notifier *notifier) {
    return notifier->state == CHANNEL_OPEN && notifier->n_expecting > 0 && !notifier->listener;
}

int notifier_caller_fd(struct notifier *notifier, struct caller *caller) {
    if (!notifier->listener) notifier->listener = caller;
    if (notifier->listener != caller || notifier->state != CHANNEL_OPEN) return -1;
    return ops_of(notifier)->fd(notifier->service->backend);
}

int notifier_worker_fd(struct notifier *notifier) {
    notifier->worker_listens = needs_worker(notifier);
    return notifier->worker_listens ? ops_of(notifier)->fd(notifier->service->backend) : -1;
}

void notifier_remove_caller(struct notifier *notifier, const struct caller *caller) {
    if (notifier->listener == caller) notifier->listener = NULL;
}

void notifier_ensure_listener(struct notifier *notifier) {
    if (needs_worker(notifier) && !notifier->worker_listens)
        scheduler_wake_worker(notifier->scheduler);
}
