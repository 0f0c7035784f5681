/* The fixture of fence.c and protect.c. */
#ifndef PAWL_TESTS_SYSTEM_POSTGRESQL_FENCED_H
#define PAWL_TESTS_SYSTEM_POSTGRESQL_FENCED_H
#include "pawl_guard.h"
#include "tests/system/postgresql/sql.h"

/* Each test gets a new installation, two superuser connections, and the protected table
 * a (id int PRIMARY KEY, v int) with the unmarked rows 1 and 2. */
extern PGconn *admin, *writer;
int fenced_setup(void **state);
int fenced_teardown(void **state);
#define FENCED_TEST(name) cmocka_unit_test_setup_teardown(name, fenced_setup, fenced_teardown)

/* Opens a transaction with a token of the lock "l". */
void begin_with(PGconn *conn, int token);

/* These run sql in such a transaction on the connection `writer`. */
void assert_accepted(int token, const char *sql);
void assert_refused(int token, const char *sql, const char *sqlstate);
void assert_stale(int token, const char *sql);

/* Returns the result of pawl_guard_seal and leaves its message in seal_error. */
extern pawl_error seal_error;
int seal_within(const char *resource, const char *lock, int token, int wait_ms);

/* Does what `pawl run --seal URL l` does, and requires success. */
void seal(int token);
#endif
