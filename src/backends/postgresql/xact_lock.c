/* Transaction-level locks on the application's connection (pawl_postgres.h). sql/lock.sql does
 * the locking. This file checks the connection's state and enforces a client-side timeout. */
#include "backends/postgresql/constants.h"
#include "backends/postgresql/errors.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "net/drive.h"
#include "os/clock.h"
#include "pawl_postgres.h"
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define GRACE_MS 10000 /* time allowed for the reply after wait_ms has passed */

enum { OID_BYTEA = 17, OID_TEXT = 25, OID_FLOAT8 = 701 };

static void format_node(const PGconn *conn, char *ret, size_t size) {
    const char *host = PQhost(conn);
    const char *port = PQport(conn);
    snprintf(ret, size, "%.90s:%.20s", host ? host : "?", port ? port : "?");
}

static int check_state(const PGconn *conn, const char *node, pawl_error *error) {
    char reason[256];
    if (PQstatus(conn) != CONNECTION_OK) {
        pg_error_last_message(conn, reason, sizeof reason);
        return error_set(error, PAWL_EUNREACHABLE, node, "%s: the connection is closed: %s", node,
                         reason);
    }
    if (PQpipelineStatus(conn) != PQ_PIPELINE_OFF)
        return error_set(error, PAWL_EINVALID, node, "%s: cannot acquire a lock in pipeline mode",
                         node);

    switch (PQtransactionStatus(conn)) {
    case PQTRANS_INTRANS:
        return PAWL_OK;
    case PQTRANS_IDLE:
        return error_set(error, PAWL_EINVALID, node,
                         "%s: cannot acquire a lock: no transaction is open; run BEGIN first",
                         node);
    case PQTRANS_INERROR:
        return error_set(
            error, PAWL_EINVALID, node,
            "%s: cannot acquire a lock: the transaction is aborted; run ROLLBACK first", node);
    case PQTRANS_ACTIVE:
        return error_set(
            error, PAWL_EINVALID, node,
            "%s: cannot acquire a lock: another command is in progress; read its results first",
            node);
    case PQTRANS_UNKNOWN:
        break;
    }
    return error_set(error, PAWL_EUNREACHABLE, node,
                     "%s: the state of the connection is unknown; close it", node);
}

static int connection_error(const PGconn *conn, const char *node, pawl_error *error) {
    char reason[256];
    pg_error_last_message(conn, reason, sizeof reason);
    return error_set(error, PAWL_EUNREACHABLE, node, "%s: no reply to the lock request: %s", node,
                     *reason ? reason : "the connection was closed");
}

struct reply {
    PGconn *conn;
    PGresult *last; /* the last result so far */
    bool complete;
};

/* Flushes the request and reads its results. Works on blocking and non-blocking connections. */
static bool step_reply(void *data, const struct wait_set *ready, struct wait_set *next) {
    struct reply *reply = data;
    (void)ready;

    for (;;) {
        if (PQisBusy(reply->conn)) {
            int unsent = PQflush(reply->conn);
            if (unsent < 0 || !PQconsumeInput(reply->conn)) return true;
            if (!PQisBusy(reply->conn)) continue;

            wait_set_add(next, PQsocket(reply->conn), unsent > 0 ? POLLIN | POLLOUT : POLLIN);
            return false;
        }

        PGresult *result = PQgetResult(reply->conn);
        reply->complete = !result;
        if (reply->complete) return true;

        PQclear(reply->last);
        reply->last = result;
    }
}

/* Reads the whole reply and keeps its last result. The caller clears *ret, even after an error. */
static int read_reply(PGconn *conn, int64_t deadline_ns, const char *node, PGresult **ret,
                      pawl_error *error) {
    struct reply reply = {.conn = conn, .last = *ret};
    int code = drive(step_reply, &reply, (struct deadline){.at_ns = deadline_ns, .cancel_fd = -1});
    *ret = reply.last;

    if (code != PAWL_OK)
        return error_set(error, PAWL_EUNREACHABLE, node,
                         "timed out waiting for a reply from %s; close the connection, because "
                         "the state of its transaction is unknown",
                         node);
    return reply.complete && reply.last ? PAWL_OK : connection_error(conn, node, error);
}

static int parse_result(const PGconn *conn, const PGresult *result,
                        const pawl_postgres_options *options, const char *name, const char *node,
                        int64_t *ret_token, pawl_error *error) {
    if (PQresultStatus(result) == PGRES_TUPLES_OK && PQntuples(result) == 1) {
        if (PQgetisnull(result, 0, 0))
            return error_set(error, options->wait_ms > 0 ? PAWL_ETIMEOUT : PAWL_EBUSY, node,
                             "%s: %.200s is busy%s", node, name,
                             options->wait_ms > 0 ? " and the wait timed out" : "");

        *ret_token = strtoll(PQgetvalue(result, 0, 0), NULL, 10);
        return PAWL_OK;
    }

    if (PQstatus(conn) != CONNECTION_OK) return connection_error(conn, node, error);

    int code = pg_error_from_result(result, node, error);
    if (pg_error_has_state(result, SQLSTATE_QUERY_CANCELED)) code = PAWL_ECANCELLED;
    if (pg_error_has_state(result, SQLSTATE_LOCK_NOT_AVAILABLE)) code = PAWL_ETIMEOUT;
    if (error) error->code = code;
    return code;
}

PAWL_EXPORT int pawl_postgres_lock(struct pg_conn *conn, const char *name,
                                   const pawl_postgres_options *given, int64_t *ret_token,
                                   pawl_error *error) {
    pawl_postgres_options options = PAWL_POSTGRES_INIT;
    int code = abi_struct_read(&options, given, "options of pawl_postgres_lock", error);
    if (code) return code;

    size_t length = name ? strlen(name) : 0;
    if (!conn || length == 0 || length > MAX_NAME_BYTES || options.wait_ms < 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "pawl_postgres_lock requires a connection, a name of 1 to 512 bytes and a "
                         "non-negative wait_ms");

    char node[128];
    format_node(conn, node, sizeof node);
    code = check_state(conn, node, error);
    if (code) return code;

    /* %f would use the decimal separator of the application's locale. */
    char seconds[32];
    bool forever = options.wait_ms == PAWL_FOREVER;
    snprintf(seconds, sizeof seconds, "%de-3", (int)min_i64(options.wait_ms, MAX_LOCK_TIMEOUT_MS));

    /* Call pawl.take directly. check_state has already ruled out autocommit. */
    char sql[192];
    snprintf(sql, sizeof sql,
             "SELECT pawl.take(pg_catalog.convert_from($1, 'UTF8'), "
             "pg_catalog.make_interval(secs => $2), $3, %s)",
             options.shared ? "true" : "false");

    /* Send the name as binary data, so that client_encoding does not affect it. */
    const char *values[] = {name, forever ? NULL : seconds,
                            options.key ? options.key : "hashtextextended"};
    const Oid types[] = {OID_BYTEA, OID_FLOAT8, OID_TEXT};
    const int lengths[] = {(int)length, 0, 0};
    const int formats[] = {1, 0, 0};
    if (!PQsendQueryParams(conn, sql, 3, types, values, lengths, formats, 0))
        return connection_error(conn, node, error);

    PGresult *result = NULL;
    int64_t deadline_ns =
        forever ? INT64_MAX
                : clock_after_ms(clock_after_ms(clock_now_ns(), options.wait_ms), GRACE_MS);
    code = read_reply(conn, deadline_ns, node, &result, error);
    if (code == PAWL_OK) code = parse_result(conn, result, &options, name, node, ret_token, error);
    PQclear(result);
    return code;
}
