/* Keeps the client's subscription open while it is needed, and routes notifications by owner ID.
 *
 * The subscription is a connection that carries no calls (see conn_ops.subscribe). The worker opens
 * it when the first lock has to wait, and reopens it with backoff after it breaks. A notification
 * can be lost while it is closed, so all waiters retry whenever it opens or closes.
 *
 * If a blocked caller expects a notification, it becomes the listener and polls the descriptors for
 * all subscribers. That saves a thread switch per handover. Otherwise the worker polls them. Unlike
 * other connections, the subscription is processed under the mutex, so any thread may do that. The
 * polling thread has only a copy of the wait set, and is woken if the set changes.
 *
 * For example, threads A and B wait for different locks:
 *
 *   1. A blocks first and polls as the listener. B sleeps without a descriptor.
 *   2. A notification for B arrives. A reads it and wakes the task of B's lock, which retries.
 *   3. A gets its lock and leaves. If B is still waiting, the worker polls from then on, until a
 *      caller is about to sleep and becomes the listener. */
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
    bool notified;        /* the task clears this */
    int64_t notify_at_ns; /* the time of a delayed notification, or 0 */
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

    struct backend_conn *conn; /* belongs to the connector while the channel is opening */
    struct wait_set wait_set;  /* empty unless the channel is open */
    struct waker waker;
    struct task task; /* processes the connection at wait_set.wake_at_ns */

    struct caller *listener;
    bool worker_listens;
};

/* Returns false if memory is exhausted. */
bool notifier_init(struct notifier *notifier, const struct service *service,
                   struct scheduler *scheduler);

/* Changes the state of a subscriber. Returns false if memory is exhausted. */
bool notifier_subscribe(struct notifier *notifier, struct subscriber *subscriber,
                        enum subscriber_state state);
void notifier_unsubscribe(struct notifier *notifier, struct subscriber *subscriber);

/* Follows a release or cancellation, after which an idle subscription may have a watch to cancel.
 */
void notifier_flush(struct notifier *notifier);

/* Sets `notified` and wakes the task, even if it has not subscribed. */
void notifier_notify(struct notifier *notifier, struct subscriber *subscriber);

/* Sets `notified` if a delayed notification is due. Returns the time of one that is not yet due, or
 * INT64_MAX. The task of a waiter must run again at that time. */
int64_t notifier_check_delayed(struct subscriber *subscriber, int64_t now_ns);

/* Store the descriptors that the thread must poll, and return their number. */
size_t notifier_caller_fds(struct notifier *notifier, struct caller *caller,
                           struct poll_entry ret[WAIT_SET_MAX_FDS]);
size_t notifier_worker_fds(struct notifier *notifier, struct poll_entry ret[WAIT_SET_MAX_FDS]);

/* Takes those descriptors after the poll, and wakes the subscribers that have a notification. */
void notifier_read(struct notifier *notifier, const struct poll_entry *fds, size_t n);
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
