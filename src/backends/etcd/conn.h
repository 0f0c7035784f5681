/* Opens and closes connections, and runs tasks for callers that may block. */
#ifndef PAWL_BACKENDS_ETCD_CONN_H
#define PAWL_BACKENDS_ETCD_CONN_H
#include "backends/etcd/task.h"

extern const struct etcd_method etcd_status;

/* Connects to the first reachable endpoint. Without log_in, the connection logs in only when the
 * server requires it. A login costs the server about 0.1 s of CPU, and etcd before 3.5.28 renews
 * leases without one. */
enum op_result etcd_connect_any(struct backend *backend, bool log_in, struct deadline deadline,
                                struct backend_conn **ret, pawl_error *error);

/* Like etcd_connect_any, but the connection is pinned to endpoint `i`. */
enum op_result etcd_connect_member(struct backend *backend, size_t i, bool log_in,
                                   struct deadline deadline, struct backend_conn **ret,
                                   pawl_error *error);

/* These implement conn_ops.subscribe and conn_ops.check. */
enum op_result etcd_subscribe(struct backend *backend, struct waker *waker,
                              struct deadline deadline, struct backend_conn **ret,
                              pawl_error *error);
void etcd_check_conn(struct backend_conn *conn, struct call *call);

/* Accepts NULL. */
void etcd_disconnect(struct backend_conn *conn, enum close_mode mode);

/* Makes errors of later blocking requests start with "cannot ACTION 'NAME'". Copies no string. */
void etcd_set_context(struct backend_conn *conn, const char *action, const char *name);

/* Returns a task for etcd_wait. */
struct etcd_task etcd_blocking_task(struct backend_conn *conn, pawl_error *error);

/* Blocks until the task has finished, and returns its result. At the deadline, all tasks of the
 * connection fail. */
enum op_result etcd_wait(struct etcd_task *task, struct deadline deadline);

/* Sends one request and waits for the reply, which the caller frees after OP_OK. Returns
 * OP_REJECTED for the method's expected status. */
enum op_result etcd_call(struct backend_conn *conn, const struct etcd_method *method,
                         const ProtobufCMessage *request, struct deadline deadline,
                         ProtobufCMessage **ret, pawl_error *error);

/* Runs one task for each of the `n` items of an array, many at a time. `start` finds its item in
 * task->item. Stops at an error. Otherwise it returns OP_OK, unless all tasks were rejected. */
enum op_result etcd_for_each(struct backend_conn *conn, void *items, size_t n, size_t item_size,
                             void (*start)(struct etcd_task *), struct deadline deadline,
                             pawl_error *error);

/* Runs an operation of backend.h and waits for its result. */
enum op_result etcd_run(struct backend_conn *conn, call_submit_fn *submit, struct call *call,
                        struct deadline deadline);
#endif
