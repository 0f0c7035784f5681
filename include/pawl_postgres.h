/* Locks and guards inside a PostgreSQL transaction, on the application's libpq connection.
 *
 *     PQexec(conn, "BEGIN");
 *     code = pawl_postgres_lock(conn, "acct:7", NULL, &token, &error);
 *     ... read and write the protected data ...
 *     PQexec(conn, "COMMIT");
 *
 * The lock is released when the transaction ends, so it works through a pooler in transaction mode.
 * It conflicts with pawl.lock() in SQL and with `pawl run` if the database, name and key mode are
 * the same. Run `pawl init URL` once per database.
 *
 * Ownership: the caller owns all arguments, and no function keeps a pointer to them. No function
 * begins or ends a transaction or closes the connection.
 * Errors: `error` may be NULL. Otherwise initialise it with PAWL_ERROR_INIT.
 *
 * Link with `pkg-config --libs libpawl-postgres`. The library needs libpq but not libpawl. */
#ifndef PAWL_POSTGRES_H
#define PAWL_POSTGRES_H
#include "pawl.h"
#include "pawl_guard.h"
#ifdef __cplusplus
extern "C" {
#endif

struct pg_conn;   /* PGconn in <libpq-fe.h> */
struct pg_result; /* PGresult in <libpq-fe.h> */

/* --- locks --- */

typedef struct {
    size_t size;     /* set by PAWL_POSTGRES_INIT */
    int64_t wait_ms; /* 0 tries once; with the default, PAWL_FOREVER, lock_timeout applies */
    int shared;      /* non-zero for a shared lock */
    const char *key; /* the key mode, as in a URL's ?key=; NULL selects "hashtextextended" */
} pawl_postgres_options;

#define PAWL_POSTGRES_INIT                                                                         \
    { sizeof(pawl_postgres_options), PAWL_FOREVER, 0, NULL }

/* Acquires a lock until the current transaction ends. Blocks for at most wait_ms plus 10 seconds,
 * even if the connection is non-blocking.
 *
 *   conn       has an open READ COMMITTED transaction and is not in pipeline mode
 *   name       1 to 512 bytes of UTF-8, regardless of client_encoding
 *   options    NULL selects PAWL_POSTGRES_INIT
 *   ret_token  receives the fencing token, 1 to 2^53-1, on success; must not be NULL
 *
 * A higher isolation level is refused, because its snapshot could miss the previous holder's
 * writes.
 *
 * The token increases with every grant. It is as durable as the transaction. If the server crashes
 * before the commit is on disk, a later transaction may receive the same token.
 *
 * Returns PAWL_OK on success. If another session holds the lock, it returns PAWL_EBUSY (wait_ms
 * is 0) or PAWL_ETIMEOUT, and the transaction remains usable. The following errors may abort the
 * transaction, so check PQtransactionStatus:
 *   PAWL_EINVALID      an argument is invalid, no usable transaction is open, or `conn` is busy
 *   PAWL_EUNSAFE       the isolation level is too high, or the schema is not installed
 *   PAWL_ECANCELLED    PQcancel or statement_timeout ended the wait
 *   PAWL_ETIMEOUT      lock_timeout ended a PAWL_FOREVER wait
 *   PAWL_EBUSY         the server detected a deadlock during the wait
 *   PAWL_EDENIED       the role may not use the schema
 *   PAWL_EUNREACHABLE  the connection failed or timed out and must be closed, or the server is a
 *                      standby or is shutting down
 *
 * Thread safety: only one thread at a time may use `conn`. */
int pawl_postgres_lock(struct pg_conn *conn, const char *name, const pawl_postgres_options *options,
                       int64_t *ret_token, pawl_error *error);

/* --- guards ---
 *
 * These functions have no timeout of their own. Set the session's lock_timeout or statement_timeout
 * to limit how long they block. */

/* Checks a token against a resource's high-water mark and records it, by calling pawl.guard().
 * Call this before changing the resource. A later holder waits until the transaction ends.
 *
 *   conn   has an open transaction, and a role with a guard grant
 *   write  supplies resource, lock, token, writer and service
 *
 * Returns PAWL_OK, PAWL_EINVALID if no usable transaction is open, or an error of
 * pawl_postgres_guard_result. A rejected token aborts the transaction.
 *
 * Thread safety: only one thread at a time may use `conn`. */
int pawl_postgres_guard(struct pg_conn *conn, const pawl_guard_write *write, pawl_error *error);

/* Sets the token for this transaction's writes to protected tables. Their triggers check it later.
 *
 *   conn   has an open transaction
 *   write  supplies lock, token, writer and service
 *
 * Returns PAWL_OK, PAWL_EINVALID if no usable transaction is open, or PAWL_EUNREACHABLE if the
 * connection has failed.
 *
 * Thread safety: only one thread at a time may use `conn`. */
int pawl_postgres_guard_set_token(struct pg_conn *conn, const pawl_guard_write *write,
                                  pawl_error *error);

/* Translates the result of a statement on a protected table. `result` may be NULL. The caller
 * still has to clear it.
 *
 * Returns PAWL_OK if the statement succeeded, and otherwise:
 *   PAWL_GSTALE        the token is stale
 *   PAWL_GWRONGLOCK    the resource belongs to another lock
 *   PAWL_GNOTOKEN      no token was supplied
 *   PAWL_GBADTOKEN     the token is out of range or too far ahead of the clock
 *   PAWL_EINVALID      the statement was skipped in an aborted pipeline
 *   PAWL_EUNREACHABLE  `result` is NULL or the connection has failed
 *   another PAWL_E*    the server reported another error; the message contains its SQLSTATE
 *
 * Thread safety: any thread may call this function. */
int pawl_postgres_guard_result(const struct pg_result *result, pawl_error *error);

/* Describes a table that stores the token in each row. Table and column names are inserted into SQL
 * unchanged, so quote them if necessary and never derive them from untrusted input. */
typedef struct {
    size_t size; /* sizeof(pawl_postgres_fence) */
    const char *table;
    const char *key;       /* the column that identifies a row */
    const char *fence;     /* the token column: bigint NOT NULL DEFAULT 0 */
    const char *writer;    /* a text column for the writer's name, or NULL */
    const char *statement; /* the name for pawl_postgres_guard_prepare, or NULL */
} pawl_postgres_fence;

/* Atomically updates a row and stores the token in it, unless the row has a higher token. This is
 * the cheapest guard, but it protects the row only if every writer uses it.
 *
 *   conn    uses READ COMMITTED; an open transaction is optional
 *   fence   describes the table
 *   key     the row's value in the key column, bound as $1
 *   set     SQL assignments such as "balance = $2"; ignored if fence->statement is set
 *   n       the number of parameters in `set`, 0 to 1000, numbered from $2
 *   values  the `n` parameter values, as text
 *   write   supplies token and writer
 *
 * Returns PAWL_OK, an error of pawl_postgres_guard_result, or one of the following. These do not
 * abort the transaction:
 *   PAWL_GSTALE     the row has a higher token
 *   PAWL_GNORECORD  the row does not exist
 *   PAWL_GNOTOKEN   the token is 0
 *   PAWL_GBADTOKEN  the token is negative or above 2^53-1
 *
 * Thread safety: only one thread at a time may use `conn`. */
int pawl_postgres_guard_update(struct pg_conn *conn, const pawl_postgres_fence *fence,
                               const char *key, const char *set, int n, const char *const values[],
                               const pawl_guard_write *write, pawl_error *error);

/* Prepares the statement of pawl_postgres_guard_update under the name fence->statement. The
 * parameters have the same meaning as in that function. The statement belongs to the server
 * session, so do not use it through a pooler in transaction mode.
 *
 * Returns PAWL_OK or an error of pawl_postgres_guard_result. Returns PAWL_EINVALID if the name is
 * NULL or already prepared, or if `n` is out of range.
 *
 * Thread safety: only one thread at a time may use `conn`. */
int pawl_postgres_guard_prepare(struct pg_conn *conn, const pawl_postgres_fence *fence,
                                const char *set, int n, pawl_error *error);

#ifdef __cplusplus
}
#endif
#endif
