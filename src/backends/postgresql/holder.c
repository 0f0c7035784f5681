/* Describes the sessions that hold or wait for a lock. */
#include "backends/postgresql/postgresql.h"
#include <stdio.h>
#include <string.h>

#define MAX_FIELD_BYTES 32 /* of a value in the holder info */

/* Skips a value that is empty or does not fit. */
static void append_field(char info[HOLDER_INFO_SIZE], const char *key, const char *value) {
    if (!*value) return;

    char field[128];
    snprintf(field, sizeof field, "%s%s=", *info ? "&" : "", key);
    if (!url_escape(field, sizeof field, value, strnlen(value, MAX_FIELD_BYTES), "-_.")) return;
    if (strlen(info) + strlen(field) < HOLDER_INFO_SIZE) strcat(info, field);
}

bool pg_holder_is_pawl(const PGresult *result, int row) {
    const char *application = PQgetvalue(result, row, HOLDER_APPLICATION);
    return strncmp(application, APPLICATION_PREFIX, strlen(APPLICATION_PREFIX)) == 0;
}

void pg_holder_format(const PGresult *result, int row, char ret[HOLDER_INFO_SIZE]) {
    *ret = 0;
    if (row >= PQntuples(result)) return;

    const char *application = PQgetvalue(result, row, HOLDER_APPLICATION);
    if (pg_holder_is_pawl(result, row)) {
        snprintf(ret, HOLDER_INFO_SIZE, "%s", application + strlen(APPLICATION_PREFIX));
        return;
    }

    const char *command = *application ? application : "a session";
    if (PQgetisnull(result, row, HOLDER_PID)) command = "a prepared transaction";

    append_field(ret, "host", PQgetvalue(result, row, HOLDER_ADDRESS));
    append_field(ret, "user", PQgetvalue(result, row, HOLDER_USER));
    append_field(ret, "command", command);
    append_field(ret, "pid", PQgetvalue(result, row, HOLDER_PID));
}
