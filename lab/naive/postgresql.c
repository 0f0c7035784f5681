/* A naive session-level advisory lock. It uses the default settings and does not detect poolers. */
#include "base/error.h"
#include "lab/harness/server.h"
#include "lab/naive/naive.h"
#include "os/clock.h"
#include <libpq-fe.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct client {
    PGconn *conn;
    char name[64];
};

static int open_client(const char *url, int64_t ttl_ms, void **ret, pawl_error *error) {
    (void)ttl_ms;
    PGconn *conn = server_connect_postgres(url);
    if (PQstatus(conn) != CONNECTION_OK) {
        int code = error_set(error, PAWL_EUNREACHABLE, NULL, "%.300s", PQerrorMessage(conn));
        PQfinish(conn);
        return code;
    }

    struct client *client = calloc(1, sizeof *client);
    if (!client) abort();

    client->conn = conn;
    *ret = client;
    return PAWL_OK;
}

static void close_client(void *data) {
    struct client *client = data;
    PQfinish(client->conn);
    free(client);
}

static int query_bool(struct client *client, const char *sql, pawl_error *error) {
    char text[256];
    snprintf(text, sizeof text, sql, client->name);
    PGresult *result = PQexec(client->conn, text);
    bool has_rows = PQresultStatus(result) == PGRES_TUPLES_OK;
    bool succeeded = has_rows && strcmp(PQgetvalue(result, 0, 0), "t") == 0;
    PQclear(result);
    if (succeeded) return PAWL_OK;

    return has_rows
               ? error_set(error, PAWL_EBUSY, NULL, "the advisory lock function returned false")
               : error_set(error, PAWL_EUNREACHABLE, NULL, "%.300s", PQerrorMessage(client->conn));
}

static int try_acquire(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    snprintf(client->name, sizeof client->name, "%s", name);
    *ret_token = 0;
    return query_bool(client, "SELECT pg_try_advisory_lock(hashtextextended('%s', 0))", error);
}

static int release(void *data, pawl_error *error) {
    return query_bool(data, "SELECT pg_advisory_unlock(hashtextextended('%s', 0))", error);
}

const struct naive naive_postgresql = {"session-level pg_try_advisory_lock, retried every 50 ms",
                                       open_client, try_acquire, release, close_client};
