/* The statements of session locks. Their text depends on the URL's parameters. */
#ifndef PAWL_BACKENDS_POSTGRESQL_STATEMENT_H
#define PAWL_BACKENDS_POSTGRESQL_STATEMENT_H
#include <stdbool.h>

/* A connection prepares each statement on first use. The first parameters are a struct key. */
enum statement {
    STATEMENT_TRY,
    STATEMENT_TRY_SHARED,
    STATEMENT_UNLOCK,
    STATEMENT_UNLOCK_SHARED,
    STATEMENT_WAIT,   /* two more parameters: shared, and a timeout in milliseconds */
    STATEMENT_HELD,   /* lists the modes in which this session holds the lock */
    STATEMENT_HOLDER, /* returns HOLDER_COLUMNS_SQL for one holder */
    STATEMENT_COUNT
};

#define STATEMENT_NAME_FORMAT "pawl%d"

/* The result of a try or a wait. The token is NULL if the lock is busy, and 0 with token=off. */
enum { GRANT_TOKEN, GRANT_KEY };

/* Fragments of queries on `pg_locks l` and `pg_stat_activity a`. */
#define JOIN_ACTIVITY_SQL "LEFT JOIN pg_stat_activity a ON a.pid = l.pid"
#define HOLDER_COLUMNS_SQL "a.application_name, a.pid, a.usename, host(a.client_addr)"
#define IS_ADVISORY_SQL                                                                            \
    "l.locktype = 'advisory' "                                                                     \
    "AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())"

/* A printf format. Its arguments are an objsubid and the SQL of a packed key. */
#define HAS_KEY_FORMAT "l.objsubid = %d AND (l.classid::int8 << 32 | l.objid::int8) = %s"

extern const char pawl_wait_tokenless_sql[]; /* sql/wait_tokenless.sql */

struct backend;

/* Fills backend->sql. Returns false if out of memory. */
bool statements_build(struct backend *backend);
void statements_free(struct backend *backend);
#endif
