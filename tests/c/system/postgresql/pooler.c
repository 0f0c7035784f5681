/* Tests that pawl leaves PgBouncer's server connections unchanged in every pool mode. */
#include "pawl_postgres.h"
#include "tests/c/system/postgresql/sql.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { MAX_POOL_SIZE = 4, ANY_STATUS = -1, REFUSED = 119 };

static struct server pooler;

#define STATE_QUERY                                                                                \
    "SELECT concat_ws(' | ', current_user, "                                                       \
    "(SELECT string_agg(name || '=' || setting, ' ' ORDER BY name) FROM pg_settings "              \
    " WHERE source IN ('session', 'database') AND name <> 'application_name'), "                   \
    "current_setting('application_name'), "                                                        \
    "(SELECT string_agg(nullif(current_setting('pawl.' || name, true), ''), ' ') "                 \
    " FROM unnest('{lock,token,writer,service,wait,path,session,issued}'::text[]) name), "         \
    "(SELECT count(*) FROM pg_prepared_statements), "                                              \
    "(SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()), "     \
    "(SELECT count(*) FROM pg_listening_channels()), "                                             \
    "pg_my_temp_schema(), now() = statement_timestamp())"

static const struct command {
    const char *arguments;
    int if_declared; /* exit status if the URL names the right pool mode */
    int otherwise;
} commands[] = {
    {"init", 0, REFUSED},
    {"run job true", 0, REFUSED},
    {"run -w 0.1 busy true", ANY_STATUS, ANY_STATUS},
    {"run --seal \"$PAWL_URL#s\" job true", 0, REFUSED},
    {"run -u \"$DIRECT\" --seal \"$PAWL_URL#s\" job true", 0, 0},
    {"hold job", 0, REFUSED},
    {"who busy", 0, REFUSED},
    {"ls", 0, REFUSED},
    {"break job", 1, REFUSED},
    {"token show", 0, REFUSED},
    {"token advance", 0, REFUSED},
    {"doctor", ANY_STATUS, REFUSED},
    {"guard install \"$PAWL_URL\"", 0, REFUSED},
    {"guard put \"$PAWL_URL\" r --lock manual --token 5", 0, 0},
    {"guard seal \"$PAWL_URL\" r --lock manual --token 6", 0, 0},
    {"guard put \"$PAWL_URL\" r --lock manual --token 5", 121, 121},
    {"guard get \"$PAWL_URL\" r", 0, 0},
    {"guard reset \"$PAWL_URL\" r --to 1", 0, 0},
};

/* Occupies the whole pool, so that no server connection escapes the comparison. */
static void assert_unchanged(int pool_size, const char *before, const char *action) {
    PGconn *clients[MAX_POOL_SIZE];
    for (int i = 0; i < pool_size; i++) {
        clients[i] = sql_connect(pooler.port, "");
        char *after = sql_value(clients[i], pool_size > 1 ? "BEGIN;" STATE_QUERY : STATE_QUERY);
        if (strcmp(before, after) != 0) fail_msg("%s changed\n%s\nto\n%s", action, before, after);
        free(after);
    }
    for (int i = 0; i < pool_size; i++) {
        if (pool_size > 1) sql_exec(clients[i], "COMMIT");
        PQfinish(clients[i]);
    }
}

static void run_commands(const char *parameters, bool declared, int pool_size, const char *before) {
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        int expected = declared ? commands[i].if_declared : commands[i].otherwise;
        shell("export PAWL_CONFIG=/dev/null PAWL_URL='%s%s' DIRECT='%s'; "
              "output=$(echo | \"$PAWL_BIN\" %s 2>&1); status=$?; "
              "case %d in -1 | $status) ;; *) echo \"$status: $output\" >&2; exit 1 ;; esac",
              pooler.url, parameters, primary.url, commands[i].arguments, expected);
        assert_unchanged(pool_size, before, commands[i].arguments);
    }
}

static void run_transaction(void) {
    PGconn *conn = sql_connect(pooler.port, "");
    pawl_postgres_options options = PAWL_POSTGRES_INIT;
    pawl_grant grant = PAWL_GRANT_INIT;
    grant.lock = "account";
    options.wait_ms = 1;

    sql_exec(conn, "BEGIN ISOLATION LEVEL READ COMMITTED");
    assert_int_equal(pawl_postgres_lock(conn, "busy", &options, &grant.token, NULL), PAWL_ETIMEOUT);
    assert_int_equal(pawl_postgres_lock(conn, "account", NULL, &grant.token, NULL), PAWL_OK);
    assert_int_equal(pawl_postgres_fence(conn, &grant, NULL), PAWL_OK);
    sql_exec(conn, "COMMIT");
    PQfinish(conn);
}

static void check_mode(const char *mode) {
    bool session_mode = strcmp(mode, "session") == 0;
    bool transaction_mode = strcmp(mode, "transaction") == 0;
    int pool_size = session_mode || transaction_mode ? MAX_POOL_SIZE : 1;
    PGconn *direct = sql_connect(primary.port, "");
    sql_exec(direct, "ALTER DATABASE postgres SET statement_timeout = '70s';"
                     "ALTER DATABASE postgres SET default_transaction_isolation = serializable;"
                     "SELECT pg_try_advisory_lock_shared(hashtextextended('busy', 0))");

    /* No reset query hides what pawl leaves behind, and one setting exists only in the session. */
    char settings[256];
    snprintf(settings, sizeof settings,
             "default_pool_size = %d\nserver_reset_query =\n[databases]\npostgres = "
             "host=127.0.0.1 port=%d user=postgres connect_query='SET lock_timeout = 60000'",
             pool_size, primary.port);
    server_start_pgbouncer(&pooler, &primary, mode, settings);
    PGconn *client = sql_connect(pooler.port, "");
    char *before = sql_value(client, STATE_QUERY);
    PQfinish(client);
    assert_non_null(strstr(before, "lock_timeout=60000"));

    run_commands("", false, pool_size, before);
    run_commands("?pooler=session", session_mode, pool_size, before);
    if (transaction_mode) run_commands("?pooler=transaction", true, pool_size, before);
    if (strcmp(mode, "statement") != 0) run_transaction();
    assert_unchanged(pool_size, before, "libpawl-postgres");

    free(before);
    PQfinish(direct);
}

/* Guarantees: pg-20 */
static void test_session_pool_is_unchanged(void **state) {
    (void)state;
    check_mode("session");
}

/* Guarantees: pg-20 pg-25 */
static void test_transaction_pool_is_unchanged(void **state) {
    (void)state;
    check_mode("transaction");
}

/* Guarantees: pg-20 */
static void test_statement_pool_is_unchanged(void **state) {
    (void)state;
    check_mode("statement");
}

static int stop_pooler(void **state) {
    (void)state;
    server_stop(&pooler);
    return 0;
}

int main(void) {
    sql_require_server();
    if (!server_has_pgbouncer()) {
        printf("1..0 # SKIP needs PgBouncer\n");
        return 0;
    }
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_session_pool_is_unchanged, stop_pooler),
        cmocka_unit_test_teardown(test_transaction_pool_is_unchanged, stop_pooler),
        cmocka_unit_test_teardown(test_statement_pool_is_unchanged, stop_pooler),
    };
    return cmocka_run_group_tests_name("pooler", tests, sql_group_setup, sql_group_teardown);
}
