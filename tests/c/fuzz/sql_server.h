/* The part that the scripted PostgreSQL and MySQL servers share. They listen on a Unix socket, so
 * that the real client library parses their replies. Both know these replies:
 *
 *     1,a 2,~     rows, with commas between the columns; ~ is NULL
 *     'ok         a leading quote is dropped from a value
 *     -N          N columns, but no row
 *     ok          no result set
 *     !CODE TEXT  an error */
#ifndef PAWL_TESTS_FUZZ_SQL_SERVER_H
#define PAWL_TESTS_FUZZ_SQL_SERVER_H
#include "tests/c/fuzz/script.h"
#include <stdio.h>

#define TABLE_ROWS_MAX 80
#define TABLE_COLUMNS_MAX 16

/* The first row determines the number of columns. */
struct table {
    int n_rows;
    int n_columns;
    const char *values[TABLE_ROWS_MAX][TABLE_COLUMNS_MAX];
};

/* The values point into `reply`. */
void table_parse(char *reply, struct table *ret);

/* Serves one connection, in a thread of its own. */
typedef void serve_fn(FILE *in, FILE *out);

/* Starts the server unless it is running, and returns the directory that has its socket. */
const char *sql_server_start(const char *socket_name, serve_fn *serve);

/* Returns when all connections have ended. */
void sql_server_await_idle(void);

/* Returns the next `size` bytes with a terminator, or NULL at the end. The caller frees them. */
char *sql_server_read(FILE *in, size_t size);
#endif
