/* The fences of MySQL, SQLite and H2, for api/fence.c and backends/mysql/fence.c.
 *
 * A fence is one row. `used_at` is the Unix time of its last use, by which it is pruned.
 *
 * A statement refuses a token by evaluating an expression that always fails,
 * and whose error quotes a marker such as pawl_stale_token. So no check depends on a constraint or
 * a setting, which a schema tool or a session could remove. The marker is written in two parts,
 * because some libraries quote the failed statement in every error. The failing expression refers
 * to a column, so that the server does not evaluate it in advance. */
#ifndef PAWL_FENCE_SQL_H
#define PAWL_FENCE_SQL_H
#include "fence/fence.h"
#include "os/random.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* clang-format off */

/* Evaluates to `value` if the token passes. `is_intact` is false if the table has changed the name
 * or the token while storing it. A NULL service is unknown, and neither local nor different. */
#define SQL_FENCE_CHECK(FAIL, is_intact, value)                                                    \
    "CASE WHEN (" is_intact ") IS NOT TRUE THEN " FAIL("wrong_table")                              \
    " WHEN {service} IN ('file', 'mem') AND service NOT IN ('file', 'mem')"                        \
    " THEN " FAIL("local_token")                                                                   \
    " WHEN token <= {token} THEN " value                                                           \
    " WHEN service <> {service} THEN " FAIL("other_service")                                       \
    " ELSE " FAIL("stale_token") " END"

#define SQL_FENCE_SET_SERVICE "service = COALESCE({service}, service)"

/* An overflow is an error in every SQL mode. */
#define MYSQL_FAIL_ON(marker, column) "~0 + LENGTH(COALESCE('pawl_' '" marker "', " column "))"
#define MYSQL_FAIL(marker) MYSQL_FAIL_ON(marker, "name")

#define MYSQL_FENCE_CHECK(value)                                                                   \
    SQL_FENCE_CHECK(MYSQL_FAIL, "name = X'{name}' AND token IS NOT NULL", value)

/* The error for a missing column names the table only if the statement does. */
#define MYSQL_FENCE_INSERT                                                                         \
    "INSERT INTO pawl_fence"                                                                       \
    " (pawl_fence.name, pawl_fence.token, pawl_fence.service, pawl_fence.uses,"                    \
    " pawl_fence.used_at) VALUES "
#define MYSQL_FENCE_ROW "(X'{name}', {token}, {service}, 0, UNIX_TIMESTAMP())"
#define MYSQL_SET_TIME "used_at = UNIX_TIMESTAMP()"

#define MYSQL_SEAL                                                                                 \
    MYSQL_FENCE_INSERT MYSQL_FENCE_ROW " ON DUPLICATE KEY UPDATE"                                  \
    " token = " MYSQL_FENCE_CHECK("{token}") ", " SQL_FENCE_SET_SERVICE ", " MYSQL_SET_TIME

#define MYSQL_FENCE_TABLE                                                                          \
    "CREATE TABLE IF NOT EXISTS pawl_fence (\n"                                                    \
    "  name VARBINARY(512) NOT NULL PRIMARY KEY,\n"                                                \
    "  token BIGINT NOT NULL,\n"                                                                   \
    "  service VARCHAR(31),\n"                                                                     \
    "  uses BIGINT NOT NULL DEFAULT 0,\n"                                                          \
    "  used_at BIGINT\n"                                                                           \
    ") ENGINE = InnoDB"

/* clang-format on */

static inline bool sql_fence_skip(const char **text, const char *prefix) {
    if (strncmp(*text, prefix, strlen(prefix)) != 0) return false;
    *text += strlen(prefix);
    return true;
}

/* Replaces {name}, {token} and {service} in `text`. The name is
 * written in hexadecimal, because no quoting is safe in every SQL mode, and because some libraries
 * look for placeholders inside string literals. Returns a string that the caller must free, or NULL
 * if memory is exhausted. */
static inline char *sql_fence_expand(const char *text, const struct fence *claim) {
    char name[2 * FENCE_NAME_MAX + 1], *result = NULL;
    size_t length;
    FILE *file = open_memstream(&result, &length);
    if (!file) return NULL;

    hex_encode((const unsigned char *)claim->lock, strlen(claim->lock), name);
    while (*text) {
        if (sql_fence_skip(&text, "{name}"))
            fputs(name, file);
        else if (sql_fence_skip(&text, "{token}"))
            fprintf(file, "%" PRId64, claim->token);
        else if (!sql_fence_skip(&text, "{service}"))
            fputc(*text++, file);
        else if (*claim->service)
            fprintf(file, "'%s'", claim->service);
        else
            fputs("NULL", file);
    }

    bool failed = ferror(file);
    if (fclose(file) == 0 && !failed) return result;
    free(result);
    return NULL;
}
#endif
