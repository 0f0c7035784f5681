/* Locks and fences inside a PostgreSQL transaction, on the application's libpq connection.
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
#include "pawl_fence.h"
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
 * An exclusive lock also fences the transaction, if the role may use fences. It then fails with
 * PAWL_GSTALE if a lock of another service has raised the fence above this token.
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
 *   PAWL_EDENIED       the role may not use the schema, or the fence that the name has
 *   PAWL_EUNREACHABLE  the connection failed or timed out and must be closed, or the server is a
 *                      standby or is shutting down
 *
 * Thread safety: only one thread at a time may use `conn`. */
int pawl_postgres_lock(struct pg_conn *conn, const char *name, const pawl_postgres_options *options,
                       int64_t *ret_token, pawl_error *error);

/* --- fences ---
 *
 * These functions accept the token of a lock on any service (see pawl_fence.h). The role needs a
 * grant from `pawl guard install URL --grant ROLE`, unless it owns the schema. They wait for the
 * open transactions of earlier holders. Set lock_timeout to limit that wait.
 *
 * Thread safety: only one thread at a time may use `conn`. */

/* Checks and raises the lock's fence. Call it in each transaction, before the first read. A later
 * holder waits until the transaction ends. Above READ COMMITTED, the token must have been sealed.
 *
 * Returns PAWL_OK, PAWL_EINVALID if no usable transaction is open, PAWL_GNOTOKEN if the token is 0,
 * or an error of pawl_postgres_result, which aborts the transaction. */
int pawl_postgres_fence(struct pg_conn *conn, const pawl_grant *grant, pawl_error *error);

/* Only raises the fence. Earlier holders are refused from then on. The results are those of
 * pawl_postgres_fence, except that PAWL_EINVALID refuses a call inside of a transaction. */
int pawl_postgres_seal(struct pg_conn *conn, const pawl_grant *grant, pawl_error *error);

/* Translates the result of any statement, such as a write to a protected table. `result` may be
 * NULL. The caller still has to clear it.
 *
 * Returns PAWL_OK if the statement succeeded, and otherwise:
 *   PAWL_GSTALE        a later holder has raised the fence
 *   PAWL_GWRONGLOCK    the lock is local, but a server's lock has raised the fence
 *   PAWL_GNOTOKEN      the transaction wrote to a protected table without its fence
 *   PAWL_GBADTOKEN     the token is out of range or too far ahead of the clock
 *   PAWL_EINVALID      the statement is invalid or was skipped, or the token must be sealed first
 *   PAWL_EBUSY         a serialization failure or deadlock occurred, so retry the transaction
 *   PAWL_ETIMEOUT      lock_timeout ended a wait
 *   PAWL_ECANCELLED    PQcancel or statement_timeout ended the statement
 *   PAWL_EDENIED       the role lacks a privilege
 *   PAWL_EUNREACHABLE  `result` is NULL or the connection has failed
 *   another PAWL_E*    the server reported another error; the message contains its SQLSTATE
 *
 * Thread safety: any thread may call this function. */
int pawl_postgres_result(const struct pg_result *result, pawl_error *error);

#ifdef __cplusplus
}
#endif
#endif
