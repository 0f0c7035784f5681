/* Turns the messages on a client's channel into wakeups, for Redis and Redlock.
 *
 * A script that frees a lock publishes a message for the first waiter (see layout.h). PUBLISH
 * counts only the subscribers of its own server, and the scripts use that count to detect dead
 * waiters. A client therefore subscribes on every server that has locks. Messages are only hints: a
 * waiter that misses one retries on its own timer.
 *
 * With several servers, one release causes several equal messages, which must cause one retry:
 *
 * - A Redis Cluster forwards each message to all nodes. The first copy wakes the waiter.
 * - Each Redlock instance publishes when it has run the release. A retry can succeed only after a
 *   quorum has, so that copy wakes the waiter. The queues of the instances can differ, so the first
 *   copy also schedules a wakeup in case no quorum follows.
 *
 * For example, with five Redlock instances:
 *
 *   0.0 ms   instance 1 publishes   wake(waiter, 60 ms)
 *   0.1 ms   instance 4 publishes
 *   0.3 ms   instance 2 publishes   wake(waiter, now), which replaces the delayed wakeup
 *   0.4 ms   instances 0 and 3 publish
 *
 * The subscriber never reconnects a link. It reports CONN_BROKEN instead, and the core subscribes
 * again. It does so at once if it can miss messages that it received before: without a quorum, or
 * for Redis after the loss of any link. If a server is merely missing, it does so after 5 s. */
#ifndef PAWL_NET_RESP_SUBSCRIBER_H
#define PAWL_NET_RESP_SUBSCRIBER_H
#include "net/resp/link.h"

/* A waiter retries this long after the lock expires, so that the key is really gone. */
#define EXPIRY_MARGIN_MS 2

/* The first Redis waiter retries at least this often, in case a notification is lost. */
#define MAX_RETRY_MS 5000

/* A subscriber polls at most this many sockets, which leaves one for the backend. The other links
 * of a larger cluster only receive copies. They are read every second, to notice if they have
 * closed. */
#define SUBSCRIBER_MAX_FDS (WAIT_SET_MAX_FDS - 1)

struct resp_subscriber;

/* The value of link.on_message from SUBSCRIBE until resp_subscriber_new. No wakeup is lost, because
 * all waiters retry when a subscription opens. */
resp_handler_fn resp_discard_message;

/* Each link is closed or has sent SUBSCRIBE. The subscriber copies the array and borrows the links.
 * `quorum` is 0 for Redis. Returns NULL and sets the error if resources are exhausted. */
struct resp_subscriber *resp_subscriber_new(struct resp_link *const links[], size_t n_links,
                                            int quorum, struct waker *waker, pawl_error *error);

/* Accepts NULL. Leaves the links open. */
void resp_subscriber_free(struct resp_subscriber *subscriber);

/* These functions implement struct conn_ops. */
void resp_subscriber_wait_set(const struct resp_subscriber *subscriber, struct wait_set *set);
enum conn_status resp_subscriber_process(struct resp_subscriber *subscriber,
                                         const struct wait_set *ready, pawl_error *error);
#endif
