/* Drives the links of a connection, for the core or for a blocking operation. */
#ifndef PAWL_BACKENDS_REDIS_CONN_H
#define PAWL_BACKENDS_REDIS_CONN_H
#include "backends/redis/request.h"

/* Returns a connection whose links are closed, or NULL if out of memory. */
struct backend_conn *redis_conn_new(struct backend *backend);

/* Returns the number of known nodes, and points *ret to them. */
int redis_conn_nodes(struct backend_conn *conn, struct redis_node ***ret);

/* Blocks until all requests are complete. At the deadline, it aborts the connection. */
void redis_wait(struct backend_conn *conn, struct deadline deadline);

/* Submits a command and waits for it. The caller frees *ret, which may be an error reply. */
enum op_result redis_run(struct backend_conn *conn, const struct redis_command *command,
                         redisReply **ret);

/* Like redis_run, with the arguments in `argv`, which ends with NULL. */
enum op_result redis_run_argv(struct backend_conn *conn, struct redis_command command,
                              const char *const argv[], redisReply **ret);

/* Waits until the link of conn->node is ready, while polling the sentinel. Returns false, and sets
 * the link's error, after a failure or a failover. */
bool redis_conn_await_handshake(struct backend_conn *conn, struct deadline deadline);

/* Waits for a sentinel poll if one is due. A failover breaks the connection. */
void redis_conn_confirm_primary(struct backend_conn *conn, struct deadline deadline);

/* Makes the commands that follow fail if the server has become a replica, which would still serve
 * reads. This adds no round trip. Lock scripts and cluster nodes check it themselves. */
void redis_require_primary(struct backend_conn *conn);

/* These functions implement struct conn_ops. */
void redis_disconnect(struct backend_conn *conn, enum close_mode mode);
enum conn_status redis_flush(struct backend_conn *conn, pawl_error *error);
void redis_wait_set(struct backend_conn *conn, struct wait_set *set);
enum conn_status redis_process(struct backend_conn *conn, const struct wait_set *ready,
                               pawl_error *error);
#endif
