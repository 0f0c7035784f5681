/* pawl_postgres.h: a lock inside a PostgreSQL transaction of your own, on a connection of your own
 * (libpq).
 *
 * The lock ends with the transaction, so it also works behind a pooler in transaction mode. It is
 * the same lock as pawl.lock() in SQL and `pawl run -u postgresql:...`, if database, name and key
 * are the same. Run `pawl init URL` once for each database.
 *
 *     PQexec(conn, "BEGIN");
 *     code = pawl_postgres_lock(conn, "acct:7", NULL, &token, &error);
 *     ... statements that read and write what the lock protects ...
 *     PQexec(conn, "COMMIT");
 *
 * Link with -lpawl-postgres (pkg-config libpawl-postgres), which needs libpq, but not libpawl. */
#ifndef PAWL_POSTGRES_H
#define PAWL_POSTGRES_H
#include "pawl.h"
#include "pawl_guard.h"
#ifdef __cplusplus
extern "C" {
#endif

struct pg_conn; /* PGconn of <libpq-fe.h> */

typedef struct {
    size_t size;
    int64_t wait_ms; /* 0: try once; PAWL_FOREVER: only lock_timeout of the session limits it */
    int shared;      /* not zero: share it with other shared holders */
    /* how the name becomes a number, like ?key= of a URL; NULL: "hashtextextended" */
    const char *key;
} pawl_postgres_options;
#define PAWL_POSTGRES_INIT                                                                         \
    { sizeof(pawl_postgres_options), PAWL_FOREVER, 0, NULL }

/* Takes the lock `name` (1 to 512 bytes of UTF-8, whatever the client_encoding) for the open
 * transaction of `conn`. You begin and end the transaction, which must be READ COMMITTED. The call
 * blocks for at most wait_ms + 10 s. One thread at a time may use the connection, and it must not
 * be in pipeline mode.
 *
 * The token is 1 .. 2^53-1 and rises with every grant of the name. It is durable once the
 * transaction is committed. If the server crashes before that, a later transaction may get the same
 * token.
 *
 * If somebody else holds the lock, the result is PAWL_EBUSY (wait_ms was 0) or PAWL_ETIMEOUT. The
 * transaction goes on. With the following the transaction may be aborted (see PQtransactionStatus),
 * and then needs a ROLLBACK:
 * - PAWL_EINVALID: no transaction is open, it was aborted before, the connection is busy, or name
 * or key are wrong
 * - PAWL_EUNSAFE: the transaction is REPEATABLE READ or SERIALIZABLE; or `pawl init` is missing
 * - PAWL_ECANCELLED: PQcancel or statement_timeout ended the wait
 * - PAWL_ETIMEOUT, with PAWL_FOREVER: lock_timeout ended the wait
 * - PAWL_EBUSY, with wait_ms not 0: the server ended a deadlock
 * - PAWL_EUNREACHABLE: the connection is gone or gave no answer in time (close it); a standby;
 * shutting down
 * - PAWL_EDENIED: the role may not use the schema */
int pawl_postgres_lock(struct pg_conn *conn, const char *name, const pawl_postgres_options *options,
                       int64_t *ret_token, pawl_error *error);

/* PAWL_POSTGRES_INIT, for languages without a preprocessor. */
void pawl_postgres_options_init(pawl_postgres_options *options, size_t size);

/* --- guards, in the transaction that changes the resource; run `pawl init` or `pawl guard install`
 * once ---
 *
 * They use the fields resource, lock, token, seq, by and service of a write. Only lock_timeout and
 * statement_timeout of the session limit how long they block. A refusal is PAWL_G..., and its text
 * names both workers and both tokens. It aborts the transaction, except with
 * pawl_postgres_guard_update. */

struct pg_result; /* PGresult of <libpq-fe.h> */

/* Calls pawl.guard(), which checks the token and stores it with the transaction. Call it before you
 * change the resource. */
int pawl_postgres_guard(struct pg_conn *conn, const pawl_guard_write *write, pawl_error *error);
/* For protected tables: gives them lock, token and writer until the transaction ends. It checks
 * nothing itself. */
int pawl_postgres_guard_set_token(struct pg_conn *conn, const pawl_guard_write *write,
                                  pawl_error *error);
/* Translates the result of a statement on a protected table into PAWL_OK, PAWL_G... or PAWL_E... .
 */
int pawl_postgres_guard_result(const struct pg_result *result, pawl_error *error);

/* The columns of a table of yours that store the token. All are SQL identifiers; quote them if
 * necessary. */
typedef struct {
    size_t size;
    const char *table, *key;    /* key: the column that names the row */
    const char *fence, *writer; /* columns: a bigint NOT NULL DEFAULT 0; a text, or NULL for none */
    const char *statement;      /* a name for pawl_postgres_guard_prepare, or NULL */
} pawl_postgres_fence;

/* UPDATE table SET `set`, fence = token, by = who WHERE key = $1 AND fence <= token: one atomic
 * step in READ COMMITTED. `set` has n parameters, from $2 on. PAWL_GSTALE: a later holder has
 * written. PAWL_GNORECORD: there is no such row. This is the cheapest guard, but it only works if
 * every writer uses it. */
int pawl_postgres_guard_update(struct pg_conn *conn, const pawl_postgres_fence *fence,
                               const char *key, const char *set, int n, const char *const values[],
                               const pawl_guard_write *write, pawl_error *error);

/* Prepares that statement on this connection, with the name fence->statement.
 * pawl_postgres_guard_update then executes it and ignores `set`; it costs about as much as an
 * UPDATE without a guard. Do not use it behind a pooler in transaction mode. */
int pawl_postgres_guard_prepare(struct pg_conn *conn, const pawl_postgres_fence *fence,
                                const char *set, int n, pawl_error *error);

#ifdef __cplusplus
}
#endif
#endif
