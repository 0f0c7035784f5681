#include "backends/postgresql/statement.h"
#include "backends/postgresql/postgresql.h"
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/* Returns an allocated string, or NULL if out of memory. */
__attribute__((format(printf, 1, 2))) static char *format_sql(const char *format, ...) {
    char *sql;
    va_list arguments;
    va_start(arguments, format);
    if (vasprintf(&sql, format, arguments) < 0) sql = NULL;
    va_end(arguments);
    return sql;
}

/* The statement acquires the lock, then issues a token, then makes the token durable as
 * pawl.next_token does. A token issued before the lock could be lower than the previous holder's.
 * A single CASE enforces this order and is cheaper than nested subqueries. */
static char *build_try(const struct backend *backend, const char *function) {
    const char *arguments = key_arguments_sql(backend->key_mode);
    const char *packed = key_packed_sql(backend->key_mode);

    if (!backend->tokens || !backend->flush) {
        const char *token = backend->tokens ? "nextval('pawl.token')" : "0";
        return format_sql("SELECT CASE WHEN %s(%s) THEN %s END, %s", function, arguments, token,
                          packed);
    }
    return format_sql(
        "SELECT CASE WHEN NOT %s(%s) THEN NULL "
        "WHEN nextval('pawl.token') IS NULL THEN NULL " /* evaluated only for its side effect */
        "WHEN pg_current_wal_flush_lsn() >= pg_current_wal_insert_lsn() THEN lastval() "
        "WHEN pg_logical_emit_message(true, 'pawl', ''::text) IS NOT NULL THEN lastval() END, %s",
        function, arguments, packed);
}

static char *build_wait(const struct backend *backend) {
    enum key_mode mode = backend->key_mode;
    const char *arguments = key_arguments_sql(mode);
    int shared_index = key_parameter_count(mode) + 1;
    int timeout_index = shared_index + 1;

    /* With token=off, the statement only stores the inputs of pawl_wait_tokenless_sql. */
    if (!backend->tokens)
        return format_sql(
            "SELECT set_config('pawl.wait', concat_ws(',', $%d::bool::int4, $%d::int4, %s), false)",
            shared_index, timeout_index, arguments);

    return format_sql(mode == KEY_INT4X2
                          ? "SELECT pawl.wait(NULL, %s, $%d, $%d, true, %s), %s"
                          : "SELECT pawl.wait(%s, NULL, NULL, $%d, $%d, true, %s), %s",
                      arguments, shared_index, timeout_index, backend->flush ? "true" : "false",
                      key_packed_sql(mode));
}

static char *build_holder_query(enum key_mode mode, const char *columns, const char *join,
                                const char *suffix) {
    return format_sql(
        "SELECT %s FROM pg_locks l %s WHERE %s AND " HAS_KEY_FORMAT " AND l.granted %s", columns,
        join, IS_ADVISORY_SQL, key_objsubid(mode), key_packed_sql(mode), suffix);
}

bool statements_build(struct backend *backend) {
    enum key_mode mode = backend->key_mode;
    const char *arguments = key_arguments_sql(mode);
    char **sql = backend->sql;

    sql[STATEMENT_TRY] = build_try(backend, "pg_try_advisory_lock");
    sql[STATEMENT_TRY_SHARED] = build_try(backend, "pg_try_advisory_lock_shared");
    sql[STATEMENT_UNLOCK] = format_sql("SELECT pg_advisory_unlock(%s)", arguments);
    sql[STATEMENT_UNLOCK_SHARED] = format_sql("SELECT pg_advisory_unlock_shared(%s)", arguments);
    sql[STATEMENT_WAIT] = build_wait(backend);
    sql[STATEMENT_HELD] = build_holder_query(mode, "l.mode", "", "AND l.pid = pg_backend_pid()");
    sql[STATEMENT_HOLDER] =
        build_holder_query(mode, HOLDER_COLUMNS_SQL, JOIN_ACTIVITY_SQL, "LIMIT 1");

    for (int i = 0; i < STATEMENT_COUNT; i++)
        if (!sql[i]) return false;
    return true;
}

void statements_free(struct backend *backend) {
    for (int i = 0; i < STATEMENT_COUNT; i++)
        free(backend->sql[i]);
}
