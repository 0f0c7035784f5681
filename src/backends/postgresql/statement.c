/* statement.c: the statements, as they follow from the parameters of the URL. The order inside the
 * first two is their point: lock, then number, then the test whether the number is on disk; a
 * waiter that drew its number before it had the lock could hold with a lower one than its
 * predecessor. The branches of one CASE are evaluated in order, and no further than needed; a level
 * of its own for each would cost more than the numbers do. */
#include "backends/postgresql/postgresql.h"
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

static char *format(const char *text, ...) __attribute__((format(printf, 1, 2)));
static char *format(const char *text, ...) {
    char *made;
    va_list arguments;
    va_start(arguments, text);
    if (vasprintf(&made, text, arguments) < 0) made = NULL;
    va_end(arguments);
    return made;
}

static char *try_and_token(const struct backend *backend, const char *shared) {
    const char *key = key_expression(backend->key), *number = key_number(backend->key);
    if (!backend->tokens)
        return format("SELECT CASE WHEN pg_try_advisory_lock%s(%s) THEN 0 END, %s", shared, key,
                      number);
    if (!backend->flush)
        return format(
            "SELECT CASE WHEN pg_try_advisory_lock%s(%s) THEN nextval('pawl.token') END, %s",
            shared, key, number);
    return format(
        "SELECT CASE WHEN NOT pg_try_advisory_lock%s(%s) THEN NULL "
        "WHEN nextval('pawl.token') IS NULL THEN NULL " /* it never is */
        "WHEN pg_current_wal_flush_lsn() >= pg_current_wal_insert_lsn() THEN lastval() "
        "WHEN pg_logical_emit_message(true, 'pawl', ''::text) IS NOT NULL THEN lastval() END, %s",
        shared, key, number);
}

/* How the lock stands in pg_locks: class, obj, sub. */
static char *place(const struct backend *backend) {
    if (backend->key == KEY_INT4X2)
        return format("(SELECT (" KEY_PART("$1") ")::int8 & 4294967295 AS class, (" KEY_PART(
            "$2") ")::int8 & 4294967295 AS obj, "
                  "2 AS sub)");
    return format("(SELECT k >> 32 & 4294967295 AS class, k & 4294967295 AS obj, 1 AS sub FROM "
                  "(SELECT %s AS k) e)",
                  key_expression(backend->key));
}

#define IN_LOCKS                                                                                   \
    "l.locktype = 'advisory' AND l.database = (SELECT oid FROM pg_database WHERE datname = "       \
    "current_database()) "                                                                         \
    "AND l.classid::int8 = p.class AND l.objid::int8 = p.obj AND l.objsubid = p.sub"

static char *looking(const struct backend *backend, const char *columns, const char *from,
                     const char *where) {
    char *at = place(backend), *made = NULL;
    if (at)
        made = format("SELECT %s FROM pg_locks l CROSS JOIN %s p %s WHERE " IN_LOCKS " %s", columns,
                      at, from, where);
    free(at);
    return made;
}

const char statement_bare_wait[] =
    "DO $$ DECLARE a bigint[] := string_to_array(current_setting('pawl.wait'), ',')::bigint[];"
    "BEGIN PERFORM set_config('lock_timeout', a[2]::text, true);"
    "IF a[1] = 1 THEN IF a[4] IS NULL THEN PERFORM pg_advisory_lock_shared(a[3]);"
    "ELSE PERFORM pg_advisory_lock_shared(a[3]::int4, a[4]::int4); END IF;"
    "ELSIF a[4] IS NULL THEN PERFORM pg_advisory_lock(a[3]);"
    "ELSE PERFORM pg_advisory_lock(a[3]::int4, a[4]::int4); END IF;"
    "EXCEPTION WHEN lock_not_available OR query_canceled THEN NULL; END $$;"
    "SELECT CASE WHEN EXISTS (SELECT FROM pg_locks l WHERE l.locktype = 'advisory' AND l.granted "
    "AND l.pid = pg_backend_pid() AND l.database = (SELECT oid FROM pg_database WHERE datname = "
    "current_database()) "
    "AND l.classid::int8 = CASE WHEN second IS NULL THEN first >> 32 ELSE first END & 4294967295 "
    "AND l.objid::int8 = coalesce(second, first) & 4294967295 AND l.objsubid = CASE WHEN second IS "
    "NULL THEN 1 ELSE 2 "
    "END AND l.mode = CASE shared WHEN 1 THEN 'ShareLock' ELSE 'ExclusiveLock' END) THEN 0 END, "
    "CASE WHEN second IS NULL THEN first ELSE first << 32 | (second & 4294967295) END "
    "FROM (SELECT b[1] AS shared, b[3] AS first, b[4] AS second "
    "FROM (SELECT string_to_array(current_setting('pawl.wait'), ',')::bigint[] AS b) x) w";

bool statements_make(struct backend *backend) {
    const char *key = key_expression(backend->key),
               *two = backend->key == KEY_INT4X2 ? "NULL, " : "",
               *none = *two ? "" : ", NULL, NULL";
    int next = backend->key == KEY_INT4X2 ? 3 : 2;
    backend->sql[TRY_X] = try_and_token(backend, "");
    backend->sql[TRY_S] = try_and_token(backend, "_shared");
    backend->sql[UNLOCK_X] = format("SELECT pg_advisory_unlock(%s)", key);
    backend->sql[UNLOCK_S] = format("SELECT pg_advisory_unlock_shared(%s)", key);
    backend->sql[WAIT] =
        backend->tokens
            ? format("SELECT pawl.wait(%s%s%s, $%d, $%d, true, %s), %s", two, key, none, next,
                     next + 1, backend->flush ? "true" : "false", key_number(backend->key))
            : format(
                  "SELECT set_config('pawl.wait', concat_ws(',', $%d::bool::int4, $%d::int4, %s), "
                  "false)",
                  next, next + 1, key);
    backend->sql[HELD] =
        looking(backend, "l.mode", "", "AND l.granted AND l.pid = pg_backend_pid()");
    backend->sql[HOLDER] =
        looking(backend, "a.application_name, a.pid, a.usename, host(a.client_addr)",
                "LEFT JOIN pg_stat_activity a ON a.pid = l.pid", "AND l.granted LIMIT 1");
    for (int i = 0; i < N_STATEMENTS; i++)
        if (!backend->sql[i]) return false;
    return true;
}

void statements_free(struct backend *backend) {
    for (int i = 0; i < N_STATEMENTS; i++)
        free(backend->sql[i]);
}
