/* The statements of session locks. Their text depends on the URL's parameters. */
#ifndef PAWL_BACKENDS_POSTGRESQL_STATEMENT_H
#define PAWL_BACKENDS_POSTGRESQL_STATEMENT_H
#include <stdbool.h>

/* A connection prepares each statement on first use. */
enum statement {
    /* The first parameters of these statements are a struct key. */
    STATEMENT_TRY,
    STATEMENT_TRY_SHARED,
    STATEMENT_UNLOCK,
    STATEMENT_UNLOCK_SHARED,
    STATEMENT_WAIT, /* one more parameter: a timeout in milliseconds */
    STATEMENT_WAIT_SHARED,
    STATEMENT_HELD, /* returns a grant with token 0 if this session holds the lock */
    STATEMENT_HELD_SHARED,
    STATEMENT_HOLDER,     /* describes one holder */
    STATEMENT_CLOSE_GATE, /* one more parameter: whether a reader is known to hold the lock */
    STATEMENT_OPEN_GATE,
    STATEMENT_CHECK_GATE, /* returns whether the gate is open (wait.h) */

    STATEMENT_FIRST_WITHOUT_KEY,
    STATEMENT_PING = STATEMENT_FIRST_WITHOUT_KEY,
    STATEMENT_COMMIT_TOKEN, /* makes the tokens of a batch that was rolled back durable */
    STATEMENT_WAIT_TOKENLESS,
    STATEMENT_UNLOCK_ALL,
    STATEMENT_SET_APPLICATION, /* takes the application_name */
    STATEMENT_SCAN, /* takes an array of key parameters; returns the index of each held one */
    STATEMENT_COUNT
};

static inline enum statement statement_for_mode(enum statement exclusive, bool shared) {
    return shared ? exclusive + 1 : exclusive;
}

#define STATEMENT_NAME_FORMAT "pawl%d"

/* The result of a try or a wait. The token is NULL if the lock is busy, and 0 with token=off. */
enum { GRANT_TOKEN, GRANT_KEY };

/* Every query for holders returns these columns first. STATEMENT_HOLDER adds one. */
enum { HOLDER_APPLICATION, HOLDER_PID, HOLDER_USER, HOLDER_ADDRESS, HOLDER_COLUMN_COUNT };
#define HOLDER_SHAPE "SNSS"
enum { HOLDER_IS_READER = HOLDER_COLUMN_COUNT };

/* Starts each query that could be load-balanced, and makes Pgpool-II send it to the primary. */
#define PRIMARY_HINT "/*NO LOAD BALANCE*/"

/* A condition that is true on the primary, and raises an error on a standby.
 *
 * A standby grants advisory locks from a table of its own, and a load balancer can send any single
 * statement there. So each statement that acquires, confirms, releases or lists a lock includes
 * this condition. The server evaluates it once, before the rest of the statement. SQL cannot raise
 * an error without PL/pgSQL, so it calls a function that every standby refuses. */
#define ON_PRIMARY_SQL "(SELECT CASE WHEN pg_is_in_recovery() THEN txid_current() END IS NULL)"

/* Fragments of queries on `pg_locks l` and `pg_stat_activity a`. */
#define JOIN_ACTIVITY_SQL "LEFT JOIN pg_stat_activity a ON a.pid = l.pid"
#define HOLDER_COLUMNS_SQL "a.application_name, a.pid, a.usename, host(a.client_addr)"
#define PACKED_KEY_SQL "(l.classid::int8 << 32 | l.objid::int8)"
#define IS_ADVISORY_SQL                                                                            \
    "l.locktype = 'advisory' AND " ON_PRIMARY_SQL " "                                              \
    "AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())"

/* Describes a row of `pawl.held_leases h` as if it were a session of pawl. */
#define LEASE_HOLDER_COLUMNS_SQL "'" APPLICATION_PREFIX "' || h.holder, 0, NULL::name, NULL::text"

/* A printf format. Its arguments are an objsubid and the SQL of a packed key. */
#define HAS_KEY_FORMAT "l.objsubid = %d AND " PACKED_KEY_SQL " = %s"

/* A printf format for the second half of a gate's key. Its arguments are the SQL of the lock's
 * packed key and its objsubid. hashint8 would map the pairs 1/2 and 2/1 to the same gate. */
#define GATE_ID_FORMAT "hashtext((%s)::text || '/%d')"

extern const char pawl_wait_tokenless_sql[]; /* sql/wait_tokenless.sql */

struct backend;

/* Fills both sets of statements. Returns false if out of memory. */
bool pg_statements_build(struct backend *backend);
void pg_statements_free(struct backend *backend);

/* Returns what the statement must return, in the notation of base/shape.h. */
const char *pg_statement_shape(const struct backend *backend, enum statement statement);
#endif
