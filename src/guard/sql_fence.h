/* The SQL that the fences of api/fence.c share with the MySQL guard store. */
#ifndef PAWL_GUARD_SQL_FENCE_H
#define PAWL_GUARD_SQL_FENCE_H
#include <inttypes.h>

#define SQL_FENCE_TABLE(name_and_token)                                                            \
    "CREATE TABLE IF NOT EXISTS pawl_fence (\n"                                                    \
    "  " name_and_token ",\n"                                                                      \
    "  previous BIGINT NOT NULL DEFAULT 0,\n"                                                      \
    "  is_local BOOLEAN NOT NULL DEFAULT 0,\n"                                                     \
    "  saw_server BOOLEAN NOT NULL DEFAULT 0,\n"                                                   \
    "  CONSTRAINT pawl_local_token CHECK (is_local = 0 OR saw_server = 0),\n"                      \
    "  CONSTRAINT pawl_stale_token CHECK (token >= previous)\n)"

#define SQL_FENCE_INSERT "INSERT INTO pawl_fence (name, token, is_local, saw_server) "

/* MySQL assigns from left to right, so `previous` must come before `token`. */
#define SQL_FENCE_ASSIGNMENTS                                                                      \
    "previous = token, token = %" PRId64 ", is_local = %d, saw_server = saw_server OR %d"

/* A MariaDB session can turn CHECK constraints off. */
#define MYSQL_CHECKED "/*M! SET STATEMENT check_constraint_checks = 1 FOR */ "

/* A format that takes the name in hexadecimal, and then twice: the token, whether the lock is
 * local, and whether it is a server's. */
#define MYSQL_FENCE_UPSERT                                                                         \
    MYSQL_CHECKED SQL_FENCE_INSERT "VALUES (X'%s', %" PRId64                                       \
                                   ", %d, %d) ON DUPLICATE KEY UPDATE " SQL_FENCE_ASSIGNMENTS

#define MYSQL_TEST_ROW "'this server ignores CHECK constraints, so pawl cannot fence it'"

/* Applies a macro to each statement of the installation.
 *
 * Some servers accept a CHECK constraint and then ignore it. Only such a server stores the invalid
 * row, and the last statement then fails with a message that quotes the row's name. The row
 * comes from a SELECT, because MariaDB's IGNORE does not skip a single row of VALUES. */
#define MYSQL_FENCE(STATEMENT)                                                                     \
    STATEMENT(SQL_FENCE_TABLE(                                                                     \
        "name VARBINARY(512) PRIMARY KEY,\n  token BIGINT NOT NULL") " ENGINE = InnoDB")           \
    STATEMENT("CREATE TABLE IF NOT EXISTS pawl_fence_uses (\n"                                     \
              "  name VARBINARY(512) PRIMARY KEY,\n"                                               \
              "  uses BIGINT NOT NULL DEFAULT 0,\n"                                                \
              "  CONSTRAINT pawl_old_snapshot CHECK (uses >= 0)\n) ENGINE = InnoDB")               \
    STATEMENT("DELETE FROM pawl_fence WHERE name = " MYSQL_TEST_ROW)                               \
    STATEMENT("INSERT IGNORE INTO pawl_fence (name, token, previous) SELECT " MYSQL_TEST_ROW       \
              ", 1, 2")                                                                            \
    STATEMENT("INSERT INTO pawl_fence (name, token) SELECT name, 1 FROM pawl_fence "               \
              "WHERE name = " MYSQL_TEST_ROW)
#endif
