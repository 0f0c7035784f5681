/* Runs blocking admin operations on a connection from the pool. */
#ifndef PAWL_API_QUERIES_H
#define PAWL_API_QUERIES_H
#include "core/query.h"

/* The functions lock the mutex themselves. */
struct admin_call {
    pawl_client *client;
    int64_t started_ns;
    struct deadline deadline;
    int connect_ms; /* see struct request; a slow connect postpones the deadline */
    struct backend_conn *conn;
    pawl_error error; /* for the backend to fill */
    struct query *query;
    uint8_t logins; /* retries for a new password */
    int failures;
};

/* Starts the time of an operation. `wait_ms` is the parameter of the public function. */
struct admin_call queries_admin_call(pawl_client *client, int64_t wait_ms);

/* Checks out an idle connection that holds no locks, and stores it in call->conn. */
int queries_check_out(struct admin_call *call, pawl_error *error);

/* Returns true if the connection broke and there is time to retry on another. */
bool queries_check_in(struct admin_call *call, enum op_result result);

/* Returns the backend's admin operations, all of which are NULL if it has none. */
const struct admin_ops *queries_admin_ops(const pawl_client *client);
#endif
