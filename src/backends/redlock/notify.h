/* Subscribes to the client's channel on every instance. See net/resp/subscriber.h. */
#ifndef PAWL_BACKENDS_REDLOCK_NOTIFY_H
#define PAWL_BACKENDS_REDLOCK_NOTIFY_H
#include "backends/redlock/redlock.h"

/* Implements conn_ops.subscribe. Succeeds when a quorum has confirmed the subscription. */
enum op_result redlock_subscribe(struct backend *backend, struct waker *waker,
                                 struct deadline deadline, struct backend_conn **ret,
                                 pawl_error *error);
#endif
