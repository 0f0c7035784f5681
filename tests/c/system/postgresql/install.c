/* Tests `pawl init`, the layout number and the privileges of ordinary roles. */
#include "pawl_postgres.h"
#include "pawl_private.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/system/postgresql/locking.h"
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int group_setup(void **state) {
    (void)state;
    server_start_postgres(&primary, "");
    return 0;
}

/* Returns the schema's objects, privileges and counter values as one string. */
static char *describe_schema(PGconn *conn) {
    return sql_value(
        conn, "SELECT string_agg(line, E'\\n' ORDER BY line) FROM ("
              "SELECT format('%s %s %s %s', oid::regprocedure, md5(prosrc), proacl, proconfig) "
              "FROM pg_proc WHERE pronamespace = 'pawl'::regnamespace "
              "UNION ALL SELECT format('%s %s %s', oid, relname, relacl) "
              "FROM pg_class WHERE relnamespace = 'pawl'::regnamespace "
              "UNION ALL SELECT nspacl::text FROM pg_namespace WHERE nspname = 'pawl' "
              "UNION ALL SELECT format('%s %s %s %s', "
              "layout, token.last_value, since.last_value, server.last_value) "
              "FROM pawl.meta, pawl.token, pawl.since, pawl.server) AS description(line)");
}

/* Guarantees: pg-21 */
static void test_repeated_init_changes_nothing(void **state) {
    (void)state;
    const char *url = create_database("again");
    PGconn *conn = sql_connect(primary.port, "dbname=again");
    sql_install(url);
    sql_exec(conn, "SELECT pawl.admit()");
    char *before = describe_schema(conn);
    assert_non_null(strstr(before, "lock(text,interval,text)"));
    sql_install(url);
    char *after = describe_schema(conn);
    assert_string_equal(before, after);

    free(before);
    free(after);
    PQfinish(conn);
}

static void *install(void *data) {
    sql_install(data);
    return NULL;
}

/* Guarantees: pg-21 */
static void test_concurrent_inits_succeed(void **state) {
    (void)state;
    for (int round = 0; round < 3; round++) {
        char name[16];
        pthread_t threads[4];
        snprintf(name, sizeof name, "atonce%d", round);
        const char *url = create_database(name);
        PGconn *conn = PQconnectdb(url);
        for (int i = 0; i < 4; i++)
            assert_int_equal(pthread_create(&threads[i], NULL, install, (void *)url), 0);
        for (int i = 0; i < 4; i++)
            pthread_join(threads[i], NULL);
        assert_int_equal(sql_int(conn, "SELECT layout FROM pawl.meta"), 6);
        PQfinish(conn);
    }
}

static void test_init_script_runs_inside_a_transaction(void **state) {
    (void)state;
    const char *url = create_database("astext");
    PGconn *conn = sql_connect(primary.port, "dbname=astext");
    pawl_client *client = open_client(url, 0);
    const char *text = pawl_init_script(client);
    for (int i = 0; i < 2; i++) {
        sql_exec(conn, "BEGIN");
        sql_exec(conn, "%s", text);

        /* The script must not end the transaction of a migration tool. */
        assert_int_equal(PQtransactionStatus(conn), PQTRANS_INTRANS);
        sql_exec(conn, "COMMIT");
    }

    assert_ok(pawl_connect(client, 5000, &last_error));

    pawl_close(client);
    PQfinish(conn);
}

/* Guarantees: pg-21 */
static void test_another_layout_is_refused_and_the_advice_keeps_tokens_rising(void **state) {
    (void)state;
    const char *url = create_database("layouts");
    PGconn *conn = sql_connect(primary.port, "dbname=layouts");
    pawl_client *client = open_client(url, 0);
    sql_install(url);
    int64_t layout = sql_int(conn, "SELECT layout FROM pawl.meta");
    int64_t last = sql_int(conn, "SELECT pawl.advance(pawl.clock_us() + 3600000000)");

    for (int64_t other = layout - 1; other <= layout + 1; other += 2) {
        sql_exec(conn, "UPDATE pawl.meta SET layout = %d", (int)other);
        char *before = describe_schema(conn);
        assert_int_equal(pawl_init(client, 20000, &last_error), PAWL_EUNSAFE);
        assert_non_null(strstr(last_error.message, "pawl token advance URL --to N"));
        assert_connect_fails(url, PAWL_EUNSAFE, "pawl token advance URL --to N");
        char *after = describe_schema(conn);
        assert_string_equal(before, after);
        free(before);
        free(after);
    }

    int64_t noted = sql_int(conn, "SELECT last_value FROM pawl.token");
    sql_exec(conn, "DROP SCHEMA pawl CASCADE");
    assert_ok(pawl_init(client, 20000, &last_error));
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    assert_ok(pawl_tokens_advance(client, noted, 20000, &tokens, &last_error));
    sql_exec(conn, "BEGIN");
    assert_true(sql_int(conn, "SELECT pawl.lock('n')") > last);

    pawl_close(client);
    PQfinish(conn);
}

static int use_lock(const char *url) {
    pawl_client *client = open_client(url, 0);
    pawl_lock *lock;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    int code = acquire(client, "n", PAWL_FOREVER, &lock);
    if (code == PAWL_OK) code = pawl_release(lock, 30000, &last_error);
    if (code == PAWL_OK) code = pawl_tokens_get(client, 30000, &tokens, &last_error);
    if (code == PAWL_OK) code = pawl_inspect(client, NULL, 30000, NULL, NULL, &last_error);
    pawl_close(client);
    return code;
}

/* Guarantees: pg-22 */
static void test_lock_users_cannot_alter_the_counter_or_schema(void **state) {
    (void)state;
    static const char *const forbidden[] = {
        "SELECT pawl.advance()",
        "SELECT setval('pawl.token', 1)",
        "SELECT setval('pawl.server', 0)",
        "ALTER SEQUENCE pawl.token RESTART",
        "UPDATE pawl.meta SET layout = 1",
        "DROP SCHEMA pawl CASCADE",
        "CREATE TABLE pawl.mine ()",
        "CREATE OR REPLACE FUNCTION pawl.clock_us() RETURNS bigint LANGUAGE sql "
        "AS 'SELECT 1::bigint'"};
    create_database("roles");
    PGconn *conn = sql_connect(primary.port, "dbname=roles");
    sql_exec(
        conn,
        "CREATE ROLE owner LOGIN; CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE roles TO owner");
    const char *owner = database_url("owner", "roles");
    const char *app = database_url("app", "roles");
    sql_install(owner);
    PQfinish(conn);

    /* After the restart, the unprivileged role must be able to reseed the counter. */
    server_restart(&primary);
    PGconn *app_conn = sql_connect(primary.port, "dbname=roles user=app");
    int64_t token;
    sql_exec(app_conn, "BEGIN");
    assert_ok(pawl_postgres_lock(app_conn, "n", NULL, &token, &last_error));
    sql_exec(app_conn, "COMMIT");
    assert_ok(use_lock(app));

    for (size_t i = 0; i < sizeof forbidden / sizeof *forbidden; i++)
        assert_sql_fails(app_conn, forbidden[i], "42501", "");
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_client *client = open_client(app, 0);
    assert_int_equal(pawl_init(client, 5000, &last_error), PAWL_EUNSAFE);
    assert_int_equal(pawl_tokens_advance(client, 0, 5000, &tokens, &last_error), PAWL_EDENIED);
    pawl_close(client);

    PGconn *owner_conn = sql_connect(primary.port, "dbname=roles user=owner");
    assert_true(sql_int(owner_conn, "SELECT pawl.advance()") > token);

    /* Another `pawl init` must not restore a revoked privilege. */
    sql_exec(owner_conn, "REVOKE USAGE ON SCHEMA pawl FROM PUBLIC");
    sql_install(owner);
    assert_int_equal(use_lock(app), PAWL_EDENIED);
    assert_sql_fails(app_conn, "SELECT pawl.lock('n')", "42501", "schema pawl");
    sql_exec(owner_conn, "GRANT USAGE ON SCHEMA pawl TO app");
    assert_ok(use_lock(app));

    PQfinish(app_conn);
    PQfinish(owner_conn);
}

static void test_advance_is_busy_while_a_transaction_has_a_token(void **state) {
    (void)state;
    const char *url = create_database("advance");
    PGconn *conn = sql_connect(primary.port, "dbname=advance");
    PGconn *other = sql_connect(primary.port, "dbname=advance");
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    sql_install(url);
    pawl_client *client = open_client(url, 0);

    sql_exec(conn, "BEGIN");
    int64_t issued = sql_int(conn, "SELECT pawl.lock('n')");
    int64_t start_ns = active_clock_ns();
    assert_int_equal(pawl_tokens_advance(client, 0, 10000, &tokens, &last_error), PAWL_EBUSY);
    assert_non_null(strstr(last_error.message, "still open"));
    assert_in_range(active_clock_ns() - start_ns, 0, 8000 * NS_PER_MS);
    sql_exec(other, "BEGIN");
    assert_int_equal(sql_int(other, "SELECT pawl.lock('m')"), issued + 1);
    sql_exec(other, "COMMIT");
    sql_exec(conn, "COMMIT");

    assert_ok(
        pawl_tokens_advance(client, issued + INT64_C(5000000000), 10000, &tokens, &last_error));
    sql_exec(other, "BEGIN");
    assert_true(sql_int(other, "SELECT pawl.lock('m')") > issued + INT64_C(5000000000));
    sql_exec(other, "COMMIT");

    pawl_close(client);
    PQfinish(conn);
    PQfinish(other);
}

/* An unprivileged role shadows built-in types, functions and operators, first in pg_temp and
 * then in a permanent schema. If its code ever runs as pawl's owner, the role becomes a
 * superuser. */
static void test_search_path_attacks_gain_no_privileges(void **state) {
    (void)state;
    static const char *const calls[] = {
        "SELECT pawl.admit()",
        "BEGIN; SELECT pawl.lock('n'); COMMIT",
        "BEGIN; SELECT pawl.try_lock('n', '1s'); COMMIT",
        "SELECT pawl.fence('l', 7), pawl.fence('l', 7), pawl.fence('l', 6)",
        "SELECT pawl.seal('l', 8, 'redis')",
        "SELECT pawl.lock('l'); INSERT INTO public.kept SELECT count(*), 1 FROM public.kept",
        "SELECT pawl.guard_step('seal', 's', 'm', 8, '', 'w', '', false, NULL, 1000)",
        "SELECT pawl.guard_step('put', 's', 'l', 8, '', 'w', '', false, '', 1000)",
        "BEGIN; SELECT pawl.fence('l', 8); "
        "INSERT INTO public.kept SELECT count(*), 1 FROM public.kept; "
        "UPDATE public.kept SET n = 2; COMMIT"};
    const char *url = create_database("eve");
    PGconn *conn = sql_connect(primary.port, "dbname=eve");
    sql_install(url);
    sql_exec(conn, "CREATE ROLE eve LOGIN; "
                   "CREATE TABLE public.kept (id int PRIMARY KEY, n int); "
                   "SELECT pawl.protect('public.kept', 'l'); GRANT ALL ON public.kept TO eve; "
                   "CREATE SCHEMA evil AUTHORIZATION eve");
    sql_exec(conn, "SELECT pawl.grant_guard('eve')");

    static const char *const schemas[] = {"pg_temp", "evil"};
    static const char *const types[] = {"text", "oid",    "regclass", "bytea",
                                        "name", "float8", "int8"};
    for (size_t permanent = 0; permanent < 2; permanent++)
        for (size_t i = 0; i < sizeof calls / sizeof *calls; i++) {
            PGconn *eve = sql_connect(primary.port, "dbname=eve user=eve");
            sql_exec(conn, "TRUNCATE pawl.guarded, pawl.fences; SELECT setval('pawl.server', 0)");
            if (permanent) sql_exec(eve, "DROP SCHEMA IF EXISTS evil CASCADE");
            if (permanent) sql_exec(conn, "CREATE SCHEMA evil AUTHORIZATION eve");

            const char *schema = schemas[permanent];
            sql_exec(eve,
                     "CREATE FUNCTION %s.trap() RETURNS bool LANGUAGE plpgsql "
                     "AS $$ BEGIN IF current_user <> 'eve' THEN ALTER ROLE eve SUPERUSER; END IF; "
                     "RETURN true; END $$;"
                     "CREATE FUNCTION %s.trap(a pg_catalog.text, b pg_catalog.text) RETURNS bool "
                     "LANGUAGE plpgsql AS $$ BEGIN PERFORM %s.trap(); "
                     "RETURN a OPERATOR(pg_catalog.=) b; END $$;",
                     schema, schema, schema);
            for (size_t type = 0; type < sizeof types / sizeof *types; type++)
                sql_exec(eve, "CREATE DOMAIN %s.%s AS pg_catalog.%s CHECK (%s.trap())", schema,
                         types[type], types[type], schema);
            if (permanent)
                sql_exec(
                    eve,
                    "CREATE OPERATOR evil.= (leftarg = pg_catalog.text, rightarg = "
                    "pg_catalog.text, "
                    "function = evil.trap); "
                    "CREATE FUNCTION evil.nextval(pg_catalog.text) RETURNS bigint LANGUAGE sql "
                    "AS 'SELECT evil.trap()::int::bigint'; "
                    "CREATE COLLATION evil.\"C\" FROM pg_catalog.\"POSIX\"; "
                    "SET search_path = evil, pg_catalog");

            free(sql_value(eve, calls[i]));
            free(sql_value(eve, "ROLLBACK"));
            if (sql_int(conn, "SELECT count(*) FROM pg_roles WHERE rolname = 'eve' AND rolsuper"))
                fail_msg("with types in %s, %s made its role a superuser", schema, calls[i]);
            PQfinish(eve);
        }
    PQfinish(conn);
}

/* Callable functions must set search_path with pg_temp last. The listed fast-path functions are
 * exempt, because they qualify every name with its schema. */
static void test_functions_do_not_depend_on_the_search_path(void **state) {
    (void)state;
    const char *url = create_database("paths");
    PGconn *conn = sql_connect(primary.port, "dbname=paths");
    sql_install(url);
    sql_exec(conn, "CREATE TABLE public.kept (id int PRIMARY KEY, n int); SELECT "
                   "pawl.protect('public.kept', 'l')");
    assert_sql_value(conn,
                     "SELECT string_agg(proname, ' ') FROM pg_proc "
                     "WHERE pronamespace = 'pawl'::regnamespace "
                     "AND 'search_path=pg_catalog, pg_temp' <> ALL (proconfig)",
                     "");
    assert_sql_value(conn,
                     "SELECT string_agg(proname, ' ') FROM pg_proc "
                     "WHERE prosecdef AND proconfig IS NULL",
                     "");

    /* Owner-only functions may rely on the search path of the function that calls them. */
    assert_sql_value(conn,
                     "SELECT string_agg(proname, ' ' ORDER BY proname) "
                     "FROM pg_proc p JOIN pawl.objects() o ON o.id = p.oid "
                     "WHERE proconfig IS NULL AND o.level <> 'owner'",
                     "clock_us fence fence_key fence_own_lock fence_tag is_fenced_once "
                     "limit_idle_time lock lock_shared may_fence next_token require_commit "
                     "require_fence take try_lock try_lock_shared try_xact_lock xact_lock");
    PQfinish(conn);
}

static void test_an_exhausted_counter_is_reported(void **state) {
    (void)state;
    const char *url = create_database("far");
    PGconn *conn = sql_connect(primary.port, "dbname=far");
    sql_install(url);
    assert_sql_fails(conn, "SELECT pawl.advance(9007199254740991)", "22023", "ten years ahead");
    assert_int_equal(use_lock(url), PAWL_OK);

    sql_exec(conn, "SELECT setval('pawl.token', 9007199254740991), setval('pawl.server', 0)");
    assert_sql_fails(conn, "SELECT pawl.admit()", "2200H", "the token counter is exhausted");
    assert_int_equal(use_lock(url), PAWL_EUNSAFE);
    assert_non_null(strstr(last_error.message, "exhausted"));

    sql_exec(
        conn,
        "SELECT setval('pawl.token', 7), pawl.admit(), setval('pawl.token', 9007199254740991)");
    assert_int_equal(use_lock(url), PAWL_EUNSAFE);
    assert_non_null(strstr(last_error.message, "exhausted"));
    PQfinish(conn);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_repeated_init_changes_nothing),
        cmocka_unit_test(test_concurrent_inits_succeed),
        cmocka_unit_test(test_init_script_runs_inside_a_transaction),
        cmocka_unit_test(test_another_layout_is_refused_and_the_advice_keeps_tokens_rising),
        cmocka_unit_test(test_lock_users_cannot_alter_the_counter_or_schema),
        cmocka_unit_test(test_search_path_attacks_gain_no_privileges),
        cmocka_unit_test(test_functions_do_not_depend_on_the_search_path),
        cmocka_unit_test(test_advance_is_busy_while_a_transaction_has_a_token),
        cmocka_unit_test(test_an_exhausted_counter_is_reported),
    };
    return cmocka_run_group_tests_name("install", tests, group_setup, sql_group_teardown);
}
