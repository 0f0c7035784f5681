/* Checks the owner and the revision of the schema before a connection uses it. */
#include "backends/postgresql/errors.h"
#include "backends/postgresql/postgresql.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>

extern const char pawl_connect_sql[]; /* sql/connect.sql */

enum op_result pg_schema_check(struct backend_conn *conn, bool for_tokens, struct deadline deadline,
                               pawl_error *error) {
    /* DO takes no parameters. In hexadecimal the name needs no quoting. */
    const char *owner = conn->backend->owner;
    char owner_hex[2 * sizeof conn->backend->owner] = "";
    for (size_t i = 0; owner[i]; i++)
        snprintf(owner_hex + 2 * i, 3, "%02x", (unsigned char)owner[i]);

    char reseed_sql[128] = "";
    if (for_tokens)
        snprintf(reseed_sql, sizeof reseed_sql,
                 "SELECT to_regclass('pawl.wal_marker') IS NOT NULL, pawl.admit(%lld)",
                 (long long)clock_wall_us());

    /* One implicit transaction: it stops at the first error, and the search path ends with it. The
     * outer DO hides set_config from proxies that would stop pooling the connection. The inner one
     * delays the lookup of types until the search path is safe. */
    char *script;
    if (asprintf(&script,
                 "DO $outer$ BEGIN "
                 "PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);"
                 "DO $$ DECLARE expected_owner text := convert_from(decode('%s', 'hex'), 'UTF8');"
                 "BEGIN\n%sEND $$; END $outer$; %s",
                 owner_hex, pawl_connect_sql, reseed_sql) < 0) {
        error_set(error, PAWL_EINTERNAL, conn->node, "out of memory");
        return OP_FAILED;
    }

    AUTO_RESULT result = NULL;
    const char *shape = for_tokens ? "1bS" : SHAPE_IGNORED;
    enum op_result status = pg_query_simple(conn, script, shape, 0, NULL, deadline, &result, error);
    free(script);
    if (!for_tokens) return status;

    if (status != OP_OK)
        pg_error_add_token_advice(error);
    else if (result_bool(result, 0, 0))
        conn->sql = conn->backend->restricted_sql;
    return status;
}
