#include "tests/c/system/postgresql/fenced.h"
#include <stdio.h>

PGconn *admin;
PGconn *writer;
pawl_error seal_error;

int fenced_setup(void **state) {
    (void)state;
    admin = sql_connect(primary.port, "options=-cclient_min_messages=error");
    writer = sql_connect(primary.port, "options=-cstatement_timeout=60s");
    sql_exec(admin, "DROP SCHEMA IF EXISTS pawl, public, moved CASCADE;CREATE SCHEMA public; "
                    "GRANT ALL ON SCHEMA public TO PUBLIC;DROP ROLE IF EXISTS app; "
                    "CREATE ROLE app LOGIN");
    sql_install(primary.url);
    sql_exec(admin, "CREATE TABLE a (id int PRIMARY KEY, v int);"
                    "INSERT INTO a VALUES (1, 0), (2, 0); SELECT pawl.protect('a', 'l');"
                    "GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON a TO app");
    return 0;
}

int fenced_teardown(void **state) {
    (void)state;
    PQfinish(admin);
    PQfinish(writer);
    return 0;
}

void begin_with(PGconn *conn, int token) {
    sql_exec(conn, "BEGIN; SELECT pawl.fence('l', %d)", token);
}

void assert_accepted(int token, const char *sql) {
    begin_with(writer, token);
    sql_exec(writer, "%s; COMMIT", sql);
}

void assert_refused(const char *sql, const char *sqlstate, const char *fragment) {
    sql_exec(writer, "BEGIN");
    assert_sql_fails(writer, sql, sqlstate, fragment);
    sql_exec(writer, "ROLLBACK");
}

void assert_unfenced(const char *sql) {
    assert_refused(sql, "PW003", "pawl: unfenced write to ");
}

void assert_stale(int token) {
    char sql[64];
    snprintf(sql, sizeof sql, "SELECT pawl.fence('l', %d)", token);
    assert_refused(sql, "PW001", "pawl: stale token ");
}

int seal_within(const char *resource, const char *lock, int token, int wait_ms) {
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    options.wait_ms = wait_ms;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = resource;
    write.lock = lock;
    write.token = token;

    pawl_guard *guard = NULL;
    seal_error = (pawl_error)PAWL_ERROR_INIT;
    int code = pawl_guard_open(primary.url, &options, &guard, &seal_error);
    if (!code) code = pawl_guard_seal(guard, &write, &seal_error);
    pawl_guard_close(guard);
    return code;
}

void seal(int token) {
    if (seal_within("l", "l", token, 30000)) fail_msg("%s", seal_error.message);
}
