/* Opens, drives and closes the links to all instances. */
#ifndef PAWL_BACKENDS_REDLOCK_CONN_H
#define PAWL_BACKENDS_REDLOCK_CONN_H
#include "backends/redlock/fanout.h"
#include "net/drive.h"

/* Returns a connection whose nodes are closed, or NULL if out of memory. */
struct backend_conn *redlock_new_conn(struct backend *backend);

/* Succeeds if a quorum is reachable and no instance is a replica or a duplicate. */
enum op_result redlock_connect(struct backend *backend, struct deadline deadline,
                               struct backend_conn **ret, pawl_error *error);
void redlock_disconnect(struct backend_conn *conn, enum close_mode mode);

/* A connection never breaks as a whole, because it replaces its links one by one. */
enum conn_status redlock_flush(struct backend_conn *conn, pawl_error *error);
void redlock_wait_set(struct backend_conn *conn, struct wait_set *set);
enum conn_status redlock_process(struct backend_conn *conn, const struct wait_set *ready,
                                 pawl_error *error);

/* --- blocking operations, which use conn->fanout --- */

/* Starts an operation. Its errors begin with "cannot ACTION 'LOCK_NAME'". */
void redlock_set_action(struct backend_conn *conn, const char *action, const char *lock_name);

/* Calls drive_conn, and records a cancellation for the operation's error. */
void redlock_drive(struct backend_conn *conn, drive_condition_fn *is_done, const void *data,
                   struct deadline deadline);

/* Waits for the instances to reply to the request in conn->fanout, until its result is known or
 * it times out. `data` is passed to its handlers. */
void redlock_wait(struct backend_conn *conn, void *data, struct deadline deadline);

/* Runs a fanout until it ends, and stores the replies in the zeroed array `ret`. */
void redlock_run(struct backend_conn *conn, const struct fanout_request *request, node_set targets,
                 int required_replies, struct deadline deadline, redisReply *ret[NODES_MAX]);

/* Returns the deadline, shortened to at most `limit_ms` plus a few round trips from now. */
struct deadline redlock_limit_deadline(const struct backend_conn *conn, struct deadline deadline,
                                       int64_t limit_ms);
#endif
