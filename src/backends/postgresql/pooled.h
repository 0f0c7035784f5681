/* Locks through a pooler in transaction mode (?pooler=transaction).
 *
 * The pooler assigns a server session only for one transaction. So each lock has a connection of
 * its own, with an open transaction that holds the advisory lock. The server ends that transaction
 * if it receives no ping for a ttl. All settings are local to it, and nothing is prepared.
 *
 * The transaction must not delay VACUUM, so it has no transaction ID and no snapshot. The token
 * therefore comes from an earlier transaction, and every request is a simple query.
 *
 * Between two transactions, the pooler could give the session to another client. An acquire is
 * therefore one script, and the server never reports an idle session in the middle of it:
 *
 *     BEGIN              take a session lock, and then a token
 *     COMMIT AND CHAIN   the token is committed, and the session lock bridges the gap
 *     ...                take the same lock for the new transaction, and drop the session lock
 *     COMMIT             sent later, as the release */
#ifndef PAWL_BACKENDS_POSTGRESQL_POOLED_H
#define PAWL_BACKENDS_POSTGRESQL_POOLED_H
#include "backends/postgresql/call.h"

/* These run a call that lock.c has begun. */
void pg_pooled_acquire(struct backend_conn *conn, struct pg_call *state);
void pg_pooled_release(struct backend_conn *conn, struct pg_call *state);
void pg_pooled_ping(struct backend_conn *conn, struct pg_call *state);

/* Returns a script that runs a statement with conn->local_settings, or NULL if out of memory. The
 * caller frees it. */
char *pg_pooled_wrap(const struct backend_conn *conn, const char *sql, int n,
                     const char *const values[]);

/* Returns an allocated copy of `sql` with literals in place of $1 to $n, or NULL on failure. */
char *pg_script_bind(const struct backend_conn *conn, const char *sql, int n,
                     const char *const values[]);
#endif
