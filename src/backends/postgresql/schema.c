/* schema.c: checks the owner and the layout of the schema before a connection uses it. */
#include "os/clock.h"
#include "backends/postgresql/postgresql.h"
#include <stdio.h>
#include <stdlib.h>

extern const char pawl_connect_sql[]; /* sql/connect.sql */

enum bk_says schema_check(struct bk_session *session, bool admit, struct bk_until deadline,
                          pawl_error *error) {
    /* DO takes no parameters. In hexadecimal the name needs no quoting. */
    const char *owner = session->bk->owner;
    char owner_hex[2 * sizeof session->bk->owner] = "";
    for (size_t i = 0; owner[i]; i++) snprintf(owner_hex + 2 * i, 3, "%02x", (unsigned char)owner[i]);

    char admission[64] = "";
    if (admit)
        snprintf(admission, sizeof admission, "SELECT pawl.admit(%lld)", (long long)clock_wall_us());

    /* One implicit transaction: it stops at the first error, and the search path ends with it. */
    char *script;
    if (asprintf(&script,
                 "SELECT pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);"
                 "DO $$ DECLARE expected_owner text := convert_from(decode('%s', 'hex'), 'UTF8');"
                 "BEGIN\n%sEND $$; %s",
                 owner_hex, pawl_connect_sql, admission) < 0) {
        error_set(error, PAWL_EINTERNAL, session->node, "out of memory");
        return BK_FAULT;
    }

    AUTO_RESULT result = NULL;
    enum bk_says status = question_script(session, script, deadline, &result, error);
    free(script);
    return status;
}
