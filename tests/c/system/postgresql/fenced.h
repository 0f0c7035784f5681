/* The fixture of fence.c and protect.c. */
#ifndef PAWL_TESTS_SYSTEM_POSTGRESQL_FENCED_H
#define PAWL_TESTS_SYSTEM_POSTGRESQL_FENCED_H
#include "pawl_guard.h"
#include "tests/c/system/postgresql/sql.h"

/* Each test gets a new installation, two superuser connections, the role app without a grant, and
 * the table a (id int PRIMARY KEY, v int) with the rows 1 and 2, which the lock "l" protects. */
extern PGconn *admin, *writer;
int fenced_setup(void **state);
int fenced_teardown(void **state);
#define FENCED_TEST(name) cmocka_unit_test_setup_teardown(name, fenced_setup, fenced_teardown)

/* Opens a transaction and passes the fence of the lock "l". */
void begin_with(PGconn *conn, int token);

/* Commits sql in such a transaction on the connection `writer`. */
void assert_accepted(int token, const char *sql);

/* These run sql in a transaction on the connection `writer`, and roll it back. */
void assert_refused(const char *sql, const char *sqlstate, const char *fragment);
void assert_unfenced(const char *sql);
void assert_stale(int token);

/* Returns the result of pawl_guard_seal and leaves its message in seal_error. */
extern pawl_error seal_error;
int seal_within(const char *resource, const char *lock, int token, int wait_ms);

/* Does what `pawl run --seal URL l` does, and requires success. */
void seal(int token);
#endif
