/* Wakes waiters when a lock is released. */
#ifndef PAWL_BACKENDS_REDLOCK_NOTIFY_H
#define PAWL_BACKENDS_REDLOCK_NOTIFY_H
#include "backends/redlock/redlock.h"

enum op_result redlock_notify_open(struct backend *backend, struct deadline deadline,
                                   pawl_error *error);
int redlock_notify_fd(struct backend *backend);
enum op_result redlock_notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                   pawl_error *error);
void redlock_notify_close(struct backend *backend, bool forked);
#endif
