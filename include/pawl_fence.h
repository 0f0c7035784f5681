/* Fences for data in the application's own SQL database or Redis server.
 *
 * A fence is the highest token of one lock that a store has seen. It is stored beside the data, and
 * each transaction checks and raises it before its first read. Once that transaction has committed,
 * the store refuses all earlier holders. See docs/fencing.md.
 *
 * These functions only produce text and interpret errors. The application runs the text with its
 * own client library, so they work with any driver or ORM. For libpq, see pawl_postgres.h.
 *
 * Results: On success, *ret is a NULL-terminated array of strings, which the caller must free with
 * pawl_fence_free. On failure, a function fills *error, unless `error` is NULL.
 *
 * Thread safety: All functions are thread-safe, and none performs I/O on a store. */
#ifndef PAWL_FENCE_H
#define PAWL_FENCE_H
#include "pawl_guard.h"
#ifdef __cplusplus
extern "C" {
#endif

/* Identifies a grant. Initialize with PAWL_GRANT_INIT. */
typedef struct {
    size_t size;
    const char *lock; /* the lock's name: 1 to 512 bytes of UTF-8 */
    int64_t token;    /* from pawl_token: 1 to 2^53-1 */

    /* The lock's URL scheme, such as "redis", or NULL if unknown. A fence that a server's lock has
     * raised refuses the tokens of "file" and "mem". */
    const char *service;
} pawl_grant;
#define PAWL_GRANT_INIT                                                                            \
    { sizeof(pawl_grant), NULL, 0, NULL }

/* The end of a statement that only checks whether a transaction is open. A caller whose driver
 * shows that state can check it there, and skip such statements. */
#define PAWL_PROBE " /* probe */"

/* Returns the statements that check and raise the fence in the current transaction. Run them in
 * order, before any other statement, and roll back if one fails. They have no placeholders, and
 * their results can be ignored. PostgreSQL and MySQL refuse them outside of a transaction. SQLite
 * cannot, so check sqlite3_get_autocommit.
 *
 * The first statement waits for earlier holders, and a later one fixes MySQL's snapshot. So with
 * several locks, sort them by name, and run the first statement of each before the others.
 *
 * `dialect` is "postgresql", "mysql", "mariadb" or "sqlite". Java's tests can also use "h2".
 *
 * Errors: PAWL_EINVALID for a bad dialect or name, PAWL_GNOTOKEN or PAWL_GBADTOKEN for a token that
 * is 0 or out of range, PAWL_EINTERNAL if memory is exhausted. */
int pawl_fence_sql(const char *dialect, const pawl_grant *grant, char ***ret, pawl_error *error);

/* Like pawl_fence_sql, but the statements only raise the fence. Run them in autocommit mode. They
 * fail in a transaction, whose rollback would undo the seal, and whose snapshot can be older. */
int pawl_seal_sql(const char *dialect, const pawl_grant *grant, char ***ret, pawl_error *error);

/* Returns the statements that create what a fence needs. Repeating them is safe. On PostgreSQL they
 * are the script of pawl-init(1). On MySQL they need the CREATE privilege, and commit the current
 * transaction.
 *
 * Errors: PAWL_EINVALID for a bad dialect, PAWL_EUNSUPPORTED if the PostgreSQL module is not
 * installed, PAWL_EINTERNAL if memory is exhausted. */
int pawl_install_sql(const char *dialect, char ***ret, pawl_error *error);

/* Wraps a Lua script for Redis, so that it runs only if the token is current. An empty script only
 * raises the fence. *ret has three strings: the script for EVAL, one key to append to the caller's
 * keys, and one argument to append to the caller's arguments. The caller's script sees neither.
 *
 * In a cluster, the fence is in the hash slot of the lock's name. So the lock "order:{7}" can fence
 * the keys "items:{7}" and "total:{7}", and the lock "orders" the keys "orders" and "{orders}:n".
 *
 * Errors: as for pawl_fence_sql. */
int pawl_fence_lua(const char *script, const pawl_grant *grant, char ***ret, pawl_error *error);

/* Frees a result of the functions above. `strings` may be NULL. */
void pawl_fence_free(char **strings);

/* Recognizes a refusal in the error text of any client library. `text` may join the messages of an
 * exception and its causes. Returns PAWL_OK if the error has another cause. Otherwise it fills
 * *error, unless `error` is NULL, and returns:
 *
 *   PAWL_GSTALE      a later holder, or the holder on another lock service, has raised the fence
 *   PAWL_GWRONGLOCK  the lock is local, but a server's lock has raised the fence
 *   PAWL_GBADTOKEN   the token is out of range or too far ahead of the clock
 *   PAWL_GNOTOKEN    a transaction wrote to a protected table without its fence
 *   PAWL_EINVALID    a fence has no transaction or a seal has one, the snapshot is too old, the
 *                    token must be sealed first, or a script's keys are in another hash slot
 *   PAWL_EUNSAFE     the table of pawl_install_sql is missing or has another shape
 *   PAWL_EDENIED     the role may not use fences */
int pawl_fence_classify(const char *text, pawl_error *error);

#ifdef __cplusplus
}
#endif
#endif
