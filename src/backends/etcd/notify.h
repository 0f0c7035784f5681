/* Notifications. Each client has one watch stream, on a connection of its own: the subscription.
 *
 * A waiter watches the key that precedes its own, and a holder watches its own key. A watch starts
 * at the current revision, and its owner is then woken once to check the key. Replaying the history
 * would not be enough, because a restore removes keys without an event. The check is skipped if the
 * store has not changed since the waiter's request.
 *
 * A waiter learns its predecessor on another connection, and possibly in another thread. Watches
 * therefore pass through an inbox. The subscription is due while the inbox contains a new watch.
 * For example:
 *
 *   1. An acquire finds the key K before its own, at revision 40, and adds a watch to the inbox.
 *   2. The core receives the rejection, finds the subscription due, and processes it.
 *   3. The server confirms the watch at revision 41. K may already be gone, so the waiter retries.
 *   4. The server reports the deletion of K. The waiter retries, is granted, and cancels the watch.
 *
 * Holders' watches are rate limited, because each costs the server as much as an acquisition.
 *
 * If the stream ends, waiters check their locks, and all watches are requested again. A holder does
 * not depend on its watch, which only reports a deletion before the next renewal does (lease.h). */
#ifndef PAWL_BACKENDS_ETCD_NOTIFY_H
#define PAWL_BACKENDS_ETCD_NOTIFY_H
#include "backends/etcd/task.h"

/* The seen_revision of a holder's watch. */
#define WATCH_OF_HOLDER 0

/* Makes a new connection the subscription. After a failure, the caller must close it. */
enum op_result etcd_notify_start(struct backend_conn *conn, struct waker *waker, pawl_error *error);

/* The subscription's parts of wait_set, process and disconnect. */
void etcd_notify_wait_set(const struct backend_conn *conn, struct wait_set *set);
enum conn_status etcd_notify_process(struct backend_conn *conn, pawl_error *error);
void etcd_notify_stop(struct backend_conn *conn, bool forked);

/* Wakes `owner` when `key`, which existed at seen_revision, is deleted. `length` is 1 to KEY_SIZE.
 * Returns the watch ID, or 0 if there is no subscription and the caller must poll. Thread-safe. */
int64_t etcd_notify_add_watch(struct backend *backend, const unsigned char owner[16],
                              const void *key, size_t length, int64_t seen_revision);

/* Returns false for the ID 0, and if the watch's stream has been closed. Thread-safe. */
bool etcd_notify_is_watching(struct backend *backend, int64_t watch_id);

/* Cancels the watch of a waiter or holder, if it has one. Thread-safe. */
void etcd_notify_cancel_watch(struct backend *backend, struct queue_entry *entry);
#endif
