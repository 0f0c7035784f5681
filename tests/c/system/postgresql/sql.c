#include "tests/c/system/postgresql/sql.h"
#include "pawl_private.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct server primary;
const char *sql_settings = "";

int sql_group_setup(void **state) {
    (void)state;
    server_start_postgres(&primary, sql_settings);
    sql_install(primary.url);
    return 0;
}

int sql_group_teardown(void **state) {
    (void)state;
    server_stop(&primary);
    return 0;
}

void sql_require_server(void) {
    if (access("/usr/lib/postgresql", X_OK) == 0) return;
    puts("1..0 # SKIP PostgreSQL is not installed");
    exit(0);
}

PGconn *sql_connect(int port, const char *options) {
    char conninfo[256];
    snprintf(conninfo, sizeof conninfo,
             "host=127.0.0.1 port=%d user=postgres dbname=postgres connect_timeout=60 %s", port,
             options);
    PGconn *conn = PQconnectdb(conninfo);
    if (PQstatus(conn) != CONNECTION_OK) fail_msg("%s", PQerrorMessage(conn));
    return conn;
}

char *sql_value(PGconn *conn, const char *sql) {
    PGresult *result = PQexec(conn, sql);
    char *text;
    if (PQresultStatus(result) == PGRES_TUPLES_OK)
        text = strdup(PQntuples(result) ? PQgetvalue(result, 0, 0) : "");
    else if (PQresultStatus(result) == PGRES_COMMAND_OK)
        text = strdup("");
    else {
        const char *state = PQresultErrorField(result, PG_DIAG_SQLSTATE);
        assert_true(asprintf(&text, "-%s %s", state ? state : "?????", PQerrorMessage(conn)) > 0);
    }
    PQclear(result);
    return text;
}

static char *checked_value(PGconn *conn, const char *format, va_list arguments) {
    char *sql;
    assert_true(vasprintf(&sql, format, arguments) > 0);
    char *text = sql_value(conn, sql);
    if (*text == '-' && strspn(text + 1, "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ?") == 5)
        fail_msg("%s: %s", sql, text);
    free(sql);
    return text;
}

void sql_exec(PGconn *conn, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    free(checked_value(conn, format, arguments));
    va_end(arguments);
}

int64_t sql_int(PGconn *conn, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    char *text = checked_value(conn, format, arguments);
    va_end(arguments);
    int64_t n = strtoll(text, NULL, 10);
    free(text);
    return n;
}

int64_t sql_server_int(const struct server *server, const char *sql) {
    PGconn *conn = sql_connect(server->port, "");
    int64_t value = sql_int(conn, "%s", sql);
    PQfinish(conn);
    return value;
}

int64_t sql_try_int(const struct server *server, const char *sql) {
    char *text = server_sql(server->port, "%s", sql);
    int64_t value = text && *text != '-' ? strtoll(text, NULL, 10) : -1;
    free(text);
    return value;
}

struct condition {
    const struct server *server;
    char *sql;
};

static bool is_true(void *data) {
    const struct condition *condition = data;
    char *value = server_sql(condition->server->port, "%s", condition->sql);
    bool result = value && strcmp(value, "t") == 0;
    free(value);
    return result;
}

void sql_wait_until(const struct server *server, const char *format, ...) {
    struct condition condition = {.server = server};
    va_list arguments;
    va_start(arguments, format);
    assert_true(vasprintf(&condition.sql, format, arguments) > 0);
    va_end(arguments);

    if (!poll_until(is_true, &condition, 60000)) fail_msg("timed out: %s", condition.sql);
    free(condition.sql);
}

void sql_wait_until_blocked(PGconn *conn) {
    sql_wait_until(&primary, "SELECT pg_blocking_pids(%d) <> '{}'", PQbackendPID(conn));
}

void assert_sql_fails(PGconn *conn, const char *sql, const char *state, const char *fragment) {
    char *text = sql_value(conn, sql);
    if (strncmp(text + 1, state, 5) != 0 || !strstr(text, fragment)) fail_msg("%s: %s", sql, text);
    free(text);
}

void assert_sql_value(PGconn *conn, const char *sql, const char *expected) {
    char *actual = sql_value(conn, sql);
    assert_string_equal(actual, expected);
    free(actual);
}

int64_t sql_await(PGconn *conn, const char *state) {
    PGresult *result = PQgetResult(conn);
    const char *actual = PQresultErrorField(result, PG_DIAG_SQLSTATE);
    assert_string_equal(actual ? actual : PQerrorMessage(conn), state);

    int64_t value = PQntuples(result) ? strtoll(PQgetvalue(result, 0, 0), NULL, 10) : 0;
    PQclear(result);
    assert_null(PQgetResult(conn));
    return value;
}

const char *database_url(const char *user, const char *database) {
    static char urls[8][128];
    static int next;
    char *url = urls[next++ % 8];
    snprintf(url, sizeof urls[0], "postgresql://%s@127.0.0.1:%d/%s", user, primary.port, database);
    return url;
}

const char *create_database(const char *name) {
    free(server_sql(primary.port, "CREATE DATABASE %s", name));
    return database_url("postgres", name);
}

void sql_install(const char *url) {
    pawl_client *client;
    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_open(url, NULL, &client, &error) || pawl_init(client, 20000, &error))
        fail_msg("%s", error.message);
    pawl_close(client);
}

void standby_disconnect(struct server *standby) {
    free(server_sql(standby->port, "ALTER SYSTEM SET primary_conninfo = ''"));
    free(server_sql(standby->port, "SELECT pg_reload_conf()"));
    sql_wait_until(standby, "SELECT count(*) = 0 FROM pg_stat_wal_receiver");
}

void standby_promote(struct server *standby) {
    free(server_sql(standby->port, "SELECT pg_promote(false)"));
    sql_wait_until(standby, "SELECT NOT pg_is_in_recovery()");
}

void shell(const char *format, ...) {
    char line[2048];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    if (system(line)) fail_msg("%s", line);
}
