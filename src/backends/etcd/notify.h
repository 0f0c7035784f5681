/* Notifications through etcd watches. */
#ifndef PAWL_BACKENDS_ETCD_NOTIFY_H
#define PAWL_BACKENDS_ETCD_NOTIFY_H
#include "backends/etcd/etcd.h"

extern const struct notify_ops etcd_notify_ops;

/* Wakes `owner` when `key`, which existed at seen_revision, is deleted. `length` is 1 to KEY_SIZE.
 * Returns the watch ID, or 0 if the notifier is closed and the caller must poll. Thread-safe. */
int64_t etcd_notify_add_watch(struct backend *backend, const unsigned char owner[16],
                              const unsigned char *key, size_t length, int64_t seen_revision);

/* Returns false for the ID 0, and if the watch's stream has been closed. Thread-safe. */
bool etcd_notify_is_watching(struct backend *backend, int64_t watch_id);

/* Cancels the watch of a waiter or holder. Thread-safe. */
void etcd_notify_cancel_watch(struct backend *backend, int64_t watch_id);
#endif
