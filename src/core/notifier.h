/* Keeps the notification channel open while it is needed, and routes notifications by owner ID.
 *
 * If a blocked caller expects a notification, it polls the channel for all subscribers. That saves
 * a thread switch per handover. Otherwise the worker polls it. */
#ifndef PAWL_CORE_NOTIFIER_H
#define PAWL_CORE_NOTIFIER_H
#include "base/map.h"
#include "core/connector.h"
#include "core/service.h"

enum subscriber_state {
    SUBSCRIBER_NONE,
    SUBSCRIBER_JOINING, /* a notification could overtake the reply to its first acquire */
    SUBSCRIBER_WAITING,
    SUBSCRIBER_HOLDING /* is notified if its grant is deleted */
};

struct subscriber {
    struct task *task;
    const struct lock_grant *grant; /* its request has the owner ID */
    struct map_node node;
    enum subscriber_state state;
    bool notified; /* the task clears this */
};

enum channel_state { CHANNEL_CLOSED, CHANNEL_OPENING, CHANNEL_OPEN };

struct notifier {
    const struct service *service;
    struct scheduler *scheduler;
    struct map subscribers;
    size_t n_expecting; /* subscribers that are waiting or holding */

    enum channel_state state;
    struct connector connector;
    int64_t retry_at_ns;
    int64_t backoff_ms;
    bool denial_reported;
    bool must_read; /* the backend sends new watch requests during a read */

    struct caller *listener;
    bool worker_listens;
};

/* Changes the state of a subscriber. Returns false if memory is exhausted. */
bool notifier_subscribe(struct notifier *notifier, struct subscriber *subscriber,
                        enum subscriber_state state);
void notifier_unsubscribe(struct notifier *notifier, struct subscriber *subscriber);

/* Wakes the subscribers that have a notification. */
void notifier_read(struct notifier *notifier);

/* Return the descriptor that the thread must poll, or -1. */
int notifier_caller_fd(struct notifier *notifier, struct caller *caller);
int notifier_worker_fd(struct notifier *notifier);
void notifier_remove_caller(struct notifier *notifier, const struct caller *caller);

/* Wakes the worker if a notification is expected and no thread polls the channel. */
void notifier_ensure_listener(struct notifier *notifier);

/* Opens the channel if necessary. For the worker; may unlock the mutex. The first time that the
 * service denies access, returns a waiting subscriber that should report connector.error. */
struct subscriber *notifier_run(struct notifier *notifier, int64_t timeout_ns);
int64_t notifier_next_ns(const struct notifier *notifier);

/* Closes the channel. May unlock the mutex unless `forked` is set. */
void notifier_close(struct notifier *notifier, bool forked);
void notifier_free(struct notifier *notifier);
#endif
