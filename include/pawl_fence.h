/* Fences for data in a directory, or in the application's own SQL database or Redis server.
 *
 * A fence is the highest token of one lock that a store has seen. It is stored beside the data, and
 * each write checks and raises it. From then on, the store refuses all earlier holders. See
 * docs/fencing.md.
 *
 * Results: On failure, a function fills *error, unless `error` is NULL.
 *
 * Ownership: Arguments need only be valid during the call.
 *
 * Thread safety: All functions are thread-safe. */
#ifndef PAWL_FENCE_H
#define PAWL_FENCE_H
#include "pawl.h"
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

/* --- directories ---
 *
 * A directory keeps its fences in the subdirectory .pawl-fences. A call also checks and raises the
 * fence that any directory above has for the same lock, so a seal covers the subdirectories.
 *
 * Errors: Both functions may return:
 *
 *   PAWL_GSTALE        a later holder has raised the fence; the message names it and both tokens
 *   PAWL_GWRONGLOCK    the lock is local, but a server's lock has raised the fence
 *   PAWL_GBADTOKEN     the token is out of range, or a day ahead of both the fence and the clock
 *   PAWL_GNOTOKEN      the token is 0
 *   PAWL_ETIMEOUT      other writers kept the fence locked for wait_ms
 *   PAWL_EDENIED       a path is missing, permission is denied, or the disk is full
 *   PAWL_EUNSAFE       the fence is damaged or was removed during the call, other users could have
 *                      planted a file, or the file system's locks cannot be trusted
 *   PAWL_EUNREACHABLE  an I/O error occurred
 *   PAWL_EINVALID      an argument is invalid */

/* Initialize with PAWL_FENCE_OPTIONS_INIT. NULL selects these defaults. */
typedef struct {
    size_t size;
    int64_t wait_ms; /* how long to wait for other writers; 0 tries once */

    /* One line of up to 255 bytes, which refusals show. NULL describes this process, as in
     * "command (pid 4711, ana@web1)". */
    const char *writer;

    /* If nonzero, pawl_fenced_replace refuses a token that has already replaced a file. */
    int strict;
} pawl_fence_options;
#define PAWL_FENCE_OPTIONS_INIT                                                                    \
    { sizeof(pawl_fence_options), 10000, NULL, 0 }

/* Replaces the file `path` with the content of the regular file `draft`, unless the token is stale.
 * Readers and a crash see either the old content or the new. After PAWL_OK the new content is
 * durable, and the draft has been removed. After a refusal, both files are unchanged.
 *
 * The draft is copied, so it can be on any file system. Two holders must not use the same draft.
 * An existing file keeps its mode, ACL and group, and its owner if the caller is root. A new one
 * gets the mode of the draft, less the umask. PAWL_EUNSAFE refuses a `path` that is a symbolic link
 * or another kind of file. */
int pawl_fenced_replace(const char *draft, const char *path, const pawl_grant *grant,
                        const pawl_fence_options *options, pawl_error *error);

/* Raises the fence of an existing directory, so that earlier holders are refused from now on. Call
 * it before reading a file that you will replace. */
int pawl_seal_directory(const char *directory, const pawl_grant *grant,
                        const pawl_fence_options *options, pawl_error *error);

/* --- SQL and Redis ---
 *
 * These functions only produce text and interpret errors. The application runs the text with its
 * own client library, so they work with any driver or ORM. See examples/libpq.c.
 *
 * On success, *ret is a NULL-terminated array of strings. Free it with pawl_fence_free. */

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
