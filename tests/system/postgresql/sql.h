/* Helpers that run SQL directly through libpq, independently of the code under test. */
#ifndef PAWL_TESTS_SYSTEM_POSTGRESQL_SQL_H
#define PAWL_TESTS_SYSTEM_POSTGRESQL_SQL_H
#include "lab/harness/server.h"
#include "pawl.h"
#include <libpq-fe.h>
#include <stdint.h>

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

/* Asserts that the SQL fails with this SQLSTATE and a message that contains `fragment`. */
void assert_sql_fails(PGconn *conn, const char *sql, const char *state, const char *fragment);

/* Runs `pawl init` as the URL's user. */
void sql_install(const char *url);

/* Stops a standby from receiving further WAL. */
void standby_disconnect(struct server *standby);
void standby_promote(struct server *standby);

/* Runs a shell command and asserts that it succeeds. */
void shell(const char *format, ...) __attribute__((format(printf, 1, 2)));
#endif
