/* Fences on the application's connection (pawl_postgres.h). sql/fence.sql does the work. */
#include "backends/postgresql/constants.h"
#include "backends/postgresql/errors.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "pawl_postgres.h"
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define OID_BYTEA 17

PAWL_EXPORT int pawl_postgres_result(const PGresult *result, pawl_error *error) {
    ExecStatusType status = PQresultStatus(result);
    if (status == PGRES_PIPELINE_ABORTED)
        return error_set(
            error, PAWL_EINVALID, NULL,
            "the statement did not run, because an earlier one in its pipeline failed");
    if (status != PGRES_FATAL_ERROR && status != PGRES_BAD_RESPONSE) return PAWL_OK;

    if (!result || !PQresultErrorField(result, PG_DIAG_SQLSTATE))
        return error_set(error, PAWL_EUNREACHABLE, NULL, "%.300s",
                         result ? PQresultErrorMessage(result) : "the connection is closed");

    int code = pg_error_from_result(result, "PostgreSQL", error);

    /* An error in the application's own SQL does not mean that the schema is missing. */
    const char *message = pg_error_field(result, PG_DIAG_MESSAGE_PRIMARY, "no message");
    if (code == PAWL_EUNSAFE && !strstr(message, "pawl"))
        code = error_set(error, PAWL_EINVALID, NULL, "%.300s (%s)", message,
                         pg_error_field(result, PG_DIAG_SQLSTATE, "?"));

    if (pg_error_has_state(result, SQLSTATE_QUERY_CANCELED)) code = PAWL_ECANCELLED;
    if (pg_error_has_state(result, SQLSTATE_LOCK_NOT_AVAILABLE)) code = PAWL_ETIMEOUT;
    if (pg_error_has_state(result, SQLSTATE_SERIALIZATION_FAILURE)) code = PAWL_EBUSY;
    if (error) error->code = code;
    return code;
}

/* Calls pawl.fence or pawl.seal. */
static int call(PGconn *conn, const char *function, const pawl_grant *given, pawl_error *error) {
    pawl_grant grant = PAWL_GRANT_INIT;
    int code = abi_struct_read(&grant, given, "grant", error);
    if (code) return code;

    const char *problem = NULL;
    PGTransactionStatusType status = PQtransactionStatus(conn);
    if (status == PQTRANS_UNKNOWN)
        return error_set(error, PAWL_EUNREACHABLE, NULL, "cannot %s: the connection is closed",
                         function);
    if (!grant.lock) problem = "the grant has no lock name";
    if (status == PQTRANS_INERROR) problem = "the transaction is aborted; run ROLLBACK first";
    if (status == PQTRANS_ACTIVE || PQpipelineStatus(conn) != PQ_PIPELINE_OFF)
        problem = "the connection is busy or in pipeline mode";
    if (problem) return error_set(error, PAWL_EINVALID, NULL, "cannot %s: %s", function, problem);
    if (grant.token == 0)
        return error_set(error, PAWL_GNOTOKEN, NULL,
                         "cannot %s with token 0; use a lock that has a fencing token", function);

    char sql[96];
    char token[24];
    snprintf(sql, sizeof sql, "SELECT pawl.%s(pg_catalog.convert_from($1, 'UTF8'), $2, $3)",
             function);
    snprintf(token, sizeof token, "%" PRId64, grant.token);

    /* Send the name as binary data, so that client_encoding does not affect it. */
    const char *values[] = {grant.lock, token, grant.service};
    const Oid types[] = {OID_BYTEA, 0, 0};
    const int lengths[] = {(int)strlen(grant.lock), 0, 0};
    const int formats[] = {1, 0, 0};
    PGresult *result = PQexecParams(conn, sql, 3, types, values, lengths, formats, 0);
    code = pawl_postgres_result(result, error);
    PQclear(result);
    return code;
}

PAWL_EXPORT int pawl_postgres_fence(PGconn *conn, const pawl_grant *grant, pawl_error *error) {
    if (PQtransactionStatus(conn) == PQTRANS_IDLE)
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot fence: no transaction is open; run BEGIN first");
    return call(conn, "fence", grant, error);
}

PAWL_EXPORT int pawl_postgres_seal(PGconn *conn, const pawl_grant *grant, pawl_error *error) {
    if (PQtransactionStatus(conn) == PQTRANS_INTRANS)
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot seal: a rollback would undo the seal; call it before BEGIN");
    return call(conn, "seal", grant, error);
}
