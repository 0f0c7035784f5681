/* Translates PostgreSQL errors into pawl's error codes and messages. */
#ifndef PAWL_BACKENDS_POSTGRESQL_ERRORS_H
#define PAWL_BACKENDS_POSTGRESQL_ERRORS_H
#include "base/error.h"
#include <libpq-fe.h>
#include <stdbool.h>

#define SQLSTATE_UNKNOWN_STATEMENT "26000"
#define SQLSTATE_DUPLICATE_STATEMENT "42P05"
#define SQLSTATE_LOCK_NOT_AVAILABLE "55P03"
#define SQLSTATE_QUERY_CANCELED "57014"
#define SQLSTATE_ADMIN_SHUTDOWN "57P01"

#define MESSAGE_PREFIX "pawl: " /* starts the messages of pawl's SQL */
#define NOT_INSTALLED_ADVICE                                                                       \
    "schema pawl is missing or outdated, so run pawl init URL, or call your binding's install"
#define SHARED_SESSION_MESSAGE                                                                     \
    "the pooler shares sessions, and their locks, between clients; add lease=on to the "           \
    "URL, or use the server's direct endpoint"
#define STALLED_LEASE_CAUSES "a full pool and a missing synchronous standby"
#define STALLED_LEASE_ADVICE "; possible causes include " STALLED_LEASE_CAUSES

/* Returns the PAWL_E* code for a failed result. Also fills `error` unless it is NULL. */
int pg_error_from_result(const PGresult *result, const char *node, pawl_error *error);

/* Like pg_error_from_result, for a statement that may issue a token. */
void pg_error_from_lock_result(const PGresult *result, const char *node, pawl_error *error);

/* Adds the ways out if the error may mean that the server restricts a built-in function. */
void pg_error_add_token_advice(pawl_error *error);

/* Like PQresultErrorField, but returns `fallback` if the field is missing. */
const char *pg_error_field(const PGresult *result, int field, const char *fallback);

/* Copies the connection's last error message as a single line. */
void pg_error_last_message(const PGconn *conn, char *ret, size_t size);

bool pg_error_has_state(const PGresult *result, const char *state);

/* Sets `failure`, unless it is already set, if an error or notice shows that the session has ended
 * or that a pooler has replaced it. */
void pg_error_check_session(const PGresult *result, const char *node, pawl_error *failure);
#endif
