/* Guards on the application's connection (pawl_postgres.h). */
#include "backends/postgresql/constants.h"
#include "backends/postgresql/errors.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/token.h"
#include "pawl_postgres.h"
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_SET_PARAMETERS 1000

static int check_in_transaction(PGconn *conn, pawl_error *error) {
    PGTransactionStatusType status = PQtransactionStatus(conn);
    if (status == PQTRANS_INTRANS) return PAWL_OK;

    const char *reason = "the connection is busy or closed";
    if (status == PQTRANS_IDLE) reason = "no transaction is open; run BEGIN first";
    if (status == PQTRANS_INERROR) reason = "the transaction is aborted; run ROLLBACK first";

    int code = status == PQTRANS_UNKNOWN ? PAWL_EUNREACHABLE : PAWL_EINVALID;
    return error_set(error, code, PQhost(conn), "cannot guard the write: %s", reason);
}

PAWL_EXPORT int pawl_postgres_guard_result(const PGresult *result, pawl_error *error) {
    static const struct {
        const char *state;
        int code;
    } mappings[] = {{SQLSTATE_STALE, PAWL_GSTALE},
                    {SQLSTATE_WRONG_LOCK, PAWL_GWRONGLOCK},
                    {SQLSTATE_NO_TOKEN, PAWL_GNOTOKEN},
                    {SQLSTATE_BAD_TOKEN, PAWL_GBADTOKEN}};

    ExecStatusType status = PQresultStatus(result);
    if (status == PGRES_PIPELINE_ABORTED)
        return error_set(
            error, PAWL_EINVALID, NULL,
            "the statement did not run, because an earlier one in its pipeline failed");
    if (status != PGRES_FATAL_ERROR && status != PGRES_BAD_RESPONSE) return PAWL_OK;

    const char *state = result ? PQresultErrorField(result, PG_DIAG_SQLSTATE) : NULL;
    if (!state)
        return error_set(error, PAWL_EUNREACHABLE, NULL, "%.300s",
                         result ? PQresultErrorMessage(result) : "the connection is closed");

    for (size_t i = 0; i < sizeof mappings / sizeof *mappings; i++)
        if (strcmp(mappings[i].state, state) == 0)
            return error_set(error, mappings[i].code, NULL, "%.300s (%.150s)",
                             PQresultErrorField(result, PG_DIAG_MESSAGE_PRIMARY),
                             pg_error_field(result, PG_DIAG_MESSAGE_DETAIL, ""));
    return pg_error_from_result(result, "PostgreSQL", error);
}

static int execute(PGconn *conn, const char *sql, int n, const char *const values[],
                   pawl_error *error) {
    PGresult *result = PQexecParams(conn, sql, n, NULL, values, NULL, NULL, 0);
    int code = pawl_postgres_guard_result(result, error);
    PQclear(result);
    return code;
}

PAWL_EXPORT int pawl_postgres_guard_set_token(PGconn *conn, const pawl_guard_write *given,
                                              pawl_error *error) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    int code = abi_struct_read(&write, given, "guarded write", error);
    if (code) return code;

    char token[24];
    const char *values[] = {write.lock, token, write.writer ? write.writer : "",
                            write.service ? write.service : ""};
    snprintf(token, sizeof token, "%" PRId64, write.token);

    code = check_in_transaction(conn, error);
    if (code) return code;
    return execute(conn,
                   "SELECT pg_catalog.set_config('pawl.lock', $1, true), "
                   "pg_catalog.set_config('pawl.token', $2, true),"
                   " pg_catalog.set_config('pawl.writer', $3, true), "
                   "pg_catalog.set_config('pawl.service', $4, true)",
                   4, values, error);
}

PAWL_EXPORT int pawl_postgres_guard(PGconn *conn, const pawl_guard_write *given,
                                    pawl_error *error) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    int code = abi_struct_read(&write, given, "guarded write", error);
    if (code) return code;

    char token[24];
    const char *values[] = {write.resource, write.lock, token, write.writer,
                            write.service ? write.service : ""};
    snprintf(token, sizeof token, "%" PRId64, write.token);

    code = check_in_transaction(conn, error);
    if (code) return code;
    return execute(conn,
                   write.service ? "SELECT pawl.guard($1, $2, $3, $4) FROM "
                                   "pg_catalog.set_config('pawl.service', $5, true)"
                                 : "SELECT pawl.guard($1, $2, $3, $4) WHERE $5 "
                                   "OPERATOR(pg_catalog.=) ''::pg_catalog.text",
                   5, values, error);
}

/* Finds out whether an update changed no row because the token is stale or the row is missing. A
 * separate statement is needed to see the commit that the update waited for. */
static int explain_missed_update(PGconn *conn, const pawl_postgres_fence *fence, const char *key,
                                 const pawl_guard_write *write, pawl_error *error) {
    char *sql = NULL;
    if (asprintf(&sql, "SELECT %s, %s FROM %s WHERE %s = $1", fence->fence,
                 fence->writer ? fence->writer : "''", fence->table, fence->key) < 0)
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    PGresult *result = PQexecParams(conn, sql, 1, NULL, &key, NULL, NULL, 0);
    free(sql);

    int code = pawl_postgres_guard_result(result, error);
    if (code == PAWL_OK && PQntuples(result) == 0)
        code = error_set(error, PAWL_GNORECORD, NULL, "no such row in %s: %s = '%s'", fence->table,
                         fence->key, key);
    else if (code == PAWL_OK)
        code = error_set(error, PAWL_GSTALE, NULL,
                         "stale token %" PRId64
                         "%s%s; current is %s, written by %s. Nothing was changed.",
                         write->token, write->writer ? " from " : "",
                         write->writer ? write->writer : "", PQgetvalue(result, 0, 0),
                         *PQgetvalue(result, 0, 1) ? PQgetvalue(result, 0, 1) : "another writer");
    PQclear(result);
    return code;
}

static pawl_postgres_fence copy_fence(const pawl_postgres_fence *given) {
    pawl_postgres_fence fence = {0};
    memcpy(&fence, given, given->size < sizeof fence ? given->size : sizeof fence);
    return fence;
}

static int check_parameter_count(int n, pawl_error *error) {
    if (n >= 0 && n <= MAX_SET_PARAMETERS) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, NULL, "the number of parameters must be 0 to %d, not %d",
                     MAX_SET_PARAMETERS, n);
}

/* Returns an allocated UPDATE statement, or NULL if memory runs out. Its parameters are the key,
 * the `n` parameters of `set`, the token and the writer. */
static char *build_update(const pawl_postgres_fence *fence, const char *set, int n) {
    char writer_value[64] = "";
    if (fence->writer) snprintf(writer_value, sizeof writer_value, " = $%d", n + 3);

    char *sql;
    int length =
        asprintf(&sql, "UPDATE %s SET %s, %s = $%d%s%s%s WHERE %s = $1 AND %s <= $%d", fence->table,
                 set, fence->fence, n + 2, fence->writer ? ", " : "",
                 fence->writer ? fence->writer : "", writer_value, fence->key, fence->fence, n + 2);
    return length < 0 ? NULL : sql;
}

PAWL_EXPORT int pawl_postgres_guard_prepare(PGconn *conn, const pawl_postgres_fence *given,
                                            const char *set, int n, pawl_error *error) {
    pawl_postgres_fence fence = copy_fence(given);
    if (!fence.statement)
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot prepare the update: fence->statement is NULL");

    if (check_parameter_count(n, error)) return PAWL_EINVALID;

    char *sql = build_update(&fence, set, n);
    if (!sql) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    PGresult *result = PQprepare(conn, fence.statement, sql, 0, NULL);
    free(sql);
    int code = pawl_postgres_guard_result(result, error);
    PQclear(result);
    return code;
}

static int execute_update(PGconn *conn, const pawl_postgres_fence *fence, const char *set, int n,
                          const char *const parameters[], PGresult **ret, pawl_error *error) {
    int count = n + (fence->writer ? 3 : 2);
    if (fence->statement) {
        *ret = PQexecPrepared(conn, fence->statement, count, parameters, NULL, NULL, 0);
        return pawl_postgres_guard_result(*ret, error);
    }

    char *sql = build_update(fence, set, n);
    if (!sql) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    *ret = PQexecParams(conn, sql, count, NULL, parameters, NULL, NULL, 0);
    free(sql);
    return pawl_postgres_guard_result(*ret, error);
}

PAWL_EXPORT int pawl_postgres_guard_update(PGconn *conn, const pawl_postgres_fence *given,
                                           const char *key, const char *set, int n,
                                           const char *const values[],
                                           const pawl_guard_write *given_write, pawl_error *error) {
    pawl_postgres_fence fence = copy_fence(given);
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    int code = abi_struct_read(&write, given_write, "guarded write", error);
    if (!code) code = check_parameter_count(n, error);
    if (code) return code;

    if (write.token == 0)
        return error_set(error, PAWL_GNOTOKEN, NULL,
                         "cannot update the row: no token; pass the token of the lock");
    if (write.token < 0 || write.token > (int64_t)TOKEN_MAX)
        return error_set(error, PAWL_GBADTOKEN, NULL,
                         "damaged token %" PRId64 ": must be 1 to 2^53-1", write.token);

    const char **parameters = calloc((size_t)n + 3, sizeof *parameters);
    if (!parameters) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    char token[24];
    snprintf(token, sizeof token, "%" PRId64, write.token);
    parameters[0] = key;
    for (int i = 0; i < n; i++)
        parameters[i + 1] = values[i];
    parameters[n + 1] = token;
    parameters[n + 2] = write.writer;

    PGresult *result = NULL;
    code = execute_update(conn, &fence, set, n, parameters, &result, error);
    free(parameters);

    bool no_rows = code == PAWL_OK && strcmp(PQcmdTuples(result), "0") == 0;
    PQclear(result);
    return no_rows ? explain_missed_update(conn, &fence, key, &write, error) : code;
}
