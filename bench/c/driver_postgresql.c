/* The PostgreSQL baseline, which uses prepared statements through libpq. It calls
 * pg_try_advisory_lock without contention and pg_advisory_lock with contention. It has no tokens,
 * timeouts or server checks. */
#include "base/error.h"
#include "bench/c/driver.h"
#include "net/pg_conninfo.h"
#include <inttypes.h>
#include <libpq-fe.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct client {
    PGconn *conn;
    char key[240];
};

static PGconn *connect_to(const char *url) {
    char *conninfo = conninfo_from_url(strchr(url, ':') + 1);
    if (!conninfo) abort();

    PGconn *conn = PQconnectdb(conninfo);
    free(conninfo);
    return conn;
}

static int set_error(const struct client *client, const char *operation, pawl_error *error) {
    return error_set(error, PAWL_EUNREACHABLE, NULL, "raw %s: %s", operation,
                     PQerrorMessage(client->conn));
}

static void close_client(void *data, bool remove_files) {
    (void)remove_files;
    struct client *client = data;
    PQfinish(client->conn);
    free(client);
}

static bool prepare(struct client *client, const char *name, const char *sql) {
    PGresult *result = PQprepare(client->conn, name, sql, 0, NULL);
    bool ok = PQresultStatus(result) == PGRES_COMMAND_OK;
    PQclear(result);
    return ok;
}

static int open_client(const char *url, const char *key, bool contended, void **ret,
                       pawl_error *error) {
    struct client *client = calloc(1, sizeof *client);
    if (!client) abort();

    snprintf(client->key, sizeof client->key, "raw:%s", key);
    client->conn = connect_to(url);
    if (PQstatus(client->conn) == CONNECTION_OK &&
        prepare(client, "acquire",
                contended ? "SELECT pg_advisory_lock(hashtextextended($1, 0)), true"
                          : "SELECT NULL, pg_try_advisory_lock(hashtextextended($1, 0))") &&
        prepare(client, "release", "SELECT NULL, pg_advisory_unlock(hashtextextended($1, 0))")) {
        *ret = client;
        return PAWL_OK;
    }

    int code = set_error(client, "connect", error);
    close_client(client, false);
    return code;
}

static int execute(struct client *client, const char *name, pawl_error *error) {
    const char *values[] = {client->key};
    PGresult *result = PQexecPrepared(client->conn, name, 1, values, NULL, NULL, 0);
    bool ok = PQresultStatus(result) == PGRES_TUPLES_OK && *PQgetvalue(result, 0, 1) == 't';
    int code = ok ? PAWL_OK : set_error(client, name, error);
    PQclear(result);
    return code;
}

static int acquire(void *data, pawl_error *error) {
    return execute(data, "acquire", error);
}

static int release(void *data, pawl_error *error) {
    return execute(data, "release", error);
}

static int acquire_many(void *data, long n, pawl_error *error) {
    struct client *client = data;
    char sql[256];

    snprintf(sql, sizeof sql,
             "SELECT NULL, count(*) FILTER (WHERE pg_try_advisory_lock(hashtextextended($1 || ':' "
             "|| i, 0))) = %ld FROM generate_series(1, %ld) i",
             n, n);
    return prepare(client, "many", sql) ? execute(client, "many", error)
                                        : set_error(client, "many", error);
}

/* Counts transactions as requests. A session's count is complete only after the session ends. */
static void server_info(const char *url, char *ret_version, size_t size, uint64_t *ret_requests) {
    PGconn *conn = connect_to(url);
    PGresult *result = PQexec(
        conn,
        "SELECT 'postgresql ' || split_part(current_setting('server_version'), ' ', 1), "
        "xact_commit + xact_rollback FROM pg_stat_database WHERE datname = current_database()");

    if (PQresultStatus(result) == PGRES_TUPLES_OK) {
        snprintf(ret_version, size, "%s", PQgetvalue(result, 0, 0));
        *ret_requests = strtoull(PQgetvalue(result, 0, 1), NULL, 10);
    }
    PQclear(result);
    PQfinish(conn);
}

const struct driver driver_postgresql = {
    .open = open_client,
    .acquire = acquire,
    .release = release,
    .close = close_client,
    .acquire_many = acquire_many,
    .server_info = server_info,
};
