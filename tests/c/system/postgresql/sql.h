/* Helpers that run SQL directly through libpq, independently of the code under test. */
#ifndef PAWL_TESTS_SYSTEM_POSTGRESQL_SQL_H
#define PAWL_TESTS_SYSTEM_POSTGRESQL_SQL_H
#include "lab/harness/server.h"
#include "pawl.h"
#include <libpq-fe.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#define ISSUE_100_TOKENS_SQL "SELECT max(pawl.next_token()) FROM generate_series(1, 100)"
#define COUNT_ADVISORY_SQL "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"

/* The group fixture starts `primary` with the configuration lines in sql_settings and installs the
 * schema. All tests of a program share this server. */
extern struct server primary;
extern const char *sql_settings;
int sql_group_setup(void **state);
int sql_group_teardown(void **state);

/* Exits with a TAP skip if PostgreSQL is not installed. */
void sql_require_server(void);

/* Connects as the superuser. `options` adds or overrides libpq keywords. */
PGconn *sql_connect(int port, const char *options);

/* Returns the first column of the first row, "" for NULL or no row, and "-SQLSTATE message" for an
 * error. The caller frees the result. */
char *sql_value(PGconn *conn, const char *sql);

/* These fail the test after an error. sql_int returns 0 for NULL. */
void sql_exec(PGconn *conn, const char *format, ...) __attribute__((format(printf, 2, 3)));
int64_t sql_int(PGconn *conn, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* These use a new connection. After an error, sql_server_int fails the test and sql_try_int
 * returns -1. */
int64_t sql_server_int(const struct server *server, const char *sql);
int64_t sql_try_int(const struct server *server, const char *sql);

/* Repeats a query on new connections until it returns true. Fails the test after a minute. */
void sql_wait_until(const struct server *server, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* Waits until a connection to `primary` waits for a lock. */
void sql_wait_until_blocked(PGconn *conn);

/* Asserts that the SQL fails with this SQLSTATE and a message that contains `fragment`. */
void assert_sql_fails(PGconn *conn, const char *sql, const char *state, const char *fragment);

void assert_sql_value(PGconn *conn, const char *sql, const char *expected);

/* Reads the reply to PQsendQuery and asserts its SQLSTATE, which is "" for success. Returns the
 * first value as a number, or 0. */
int64_t sql_await(PGconn *conn, const char *state);

/* Returns a URL of `primary`, in one of eight rotating buffers. */
const char *database_url(const char *user, const char *database);

/* Creates a database without pawl's schema, and returns the superuser's URL. */
const char *create_database(const char *name);

/* Runs `pawl init` as the URL's user. */
void sql_install(const char *url);

/* Stops a standby from receiving further WAL. */
void standby_disconnect(struct server *standby);
void standby_promote(struct server *standby);

/* Runs a shell command and asserts that it succeeds. */
void shell(const char *format, ...) __attribute__((format(printf, 1, 2)));
#endif
