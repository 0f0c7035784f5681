/* Locks as leases (?lease=on): rows that expire, behind the adapter for blocking backends.
 *
 * Each operation is one simple query that calls a function of sql/lease.sql. It needs nothing from
 * the server's session, so it works through any pooler. Some proxies stop pooling a connection
 * after a SET command, so the query has one only if the server's default isolation level is too
 * high.
 *
 * Connections, tokens, periods and administration are those of advisory locks. */
#ifndef PAWL_BACKENDS_POSTGRESQL_LEASE_H
#define PAWL_BACKENDS_POSTGRESQL_LEASE_H
#include "blocking/blocking.h"

struct blocking_config {
    struct backend *backend;
};

struct blocking_session {
    struct backend_conn *conn;
    bool sets_isolation; /* the server's default is above READ COMMITTED */
};

extern const struct blocking_ops pg_lease_ops;
extern const struct backend_ops pg_lease_backend;

/* The part of admin_ops.break_lock that revokes a lease. `conn` may be one for advisory locks. */
enum op_result pg_lease_break(struct backend_conn *conn, const struct lock_request *request,
                              bool immediate, struct deadline deadline, struct break_result *ret,
                              pawl_error *error);
#endif
