/* Tests pawl.guard, protected tables and the guard functions of pawl_postgres.h. */
#include "pawl_postgres.h"
#include "tests/system/postgresql/locking.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static struct server pooler;
static PGconn *conn;
static PGconn *other;

static int set_up(void **state) {
    (void)state;
    conn = sql_connect(primary.port, "application_name=a");
    other = sql_connect(primary.port, "application_name=b");
    sql_exec(conn, "SET client_min_messages = warning; TRUNCATE pawl.guarded; "
                   "DROP SCHEMA IF EXISTS t CASCADE; CREATE SCHEMA t;SET search_path = t");
    sql_exec(other, "SET search_path = t");
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    PQfinish(conn);
    PQfinish(other);
    server_stop(&pooler);
    return 0;
}

static void commit_with_token(PGconn *writer, const char *lock, long long token, const char *sql) {
    sql_exec(writer, "BEGIN; SET LOCAL pawl.lock = '%s'; SET LOCAL pawl.token = '%lld'; %s; COMMIT",
             lock, token, sql);
}

static void assert_write_fails(PGconn *writer, const char *lock, long long token, const char *sql,
                               const char *state, const char *fragment) {
    char text[2000];
    snprintf(text, sizeof text,
             "BEGIN; SET LOCAL pawl.lock = '%s'; SET LOCAL pawl.token = '%lld'; %s", lock, token,
             sql);
    assert_sql_fails(writer, text, state, fragment);
    sql_exec(writer, "ROLLBACK");
}

static void test_guard_raises_a_distinct_error_for_each_refusal(void **state) {
    (void)state;
    assert_int_equal(sql_int(conn, "SELECT pawl.guard('r', 'acct', 7)"), 7);
    assert_int_equal(sql_int(conn, "SELECT pawl.guard('r', 'acct', 7)"), 7);
    assert_int_equal(sql_int(conn, "SELECT pawl.guard('r', 'acct', 8, 'worker 2')"), 8);
    assert_sql_fails(conn, "SELECT pawl.guard('r', 'acct', 7, 'worker 1')", "PW001",
                     "stale token 7 from worker 1; current is 8, written by worker 2");
    assert_sql_fails(conn, "SELECT pawl.guard('r', 'other', 9)", "PW002",
                     "'r' belongs to lock 'acct', not 'other'");
    assert_sql_fails(conn, "SELECT pawl.guard('r', 'acct', NULL)", "PW003", "supplied no token");
    assert_sql_fails(conn, "SELECT pawl.guard('r', NULL, 9)", "PW003", "supplied no token");
    assert_sql_fails(conn, "SELECT pawl.guard('r', 'acct', 0)", "PW003", "supplied no token");
    assert_sql_fails(conn, "SELECT pawl.guard('r', 'acct', -1)", "PW004", "damaged token -1");
    assert_sql_fails(conn, "SELECT pawl.guard('r', 'acct', 9007199254740991)", "PW004",
                     "damaged token 9007199254740991");
    assert_sql_fails(conn, "SELECT pawl.guard('', 'acct', 8)", "22023", "1 to 512 bytes");
    assert_sql_value(conn, "SELECT lock || token || writer FROM pawl.guarded", "acct8worker 2");

    PGresult *result = PQexec(conn, "SELECT pawl.guard('r', 'acct', 7, 'worker 1')");
    const char *detail = PQresultErrorField(result, PG_DIAG_MESSAGE_DETAIL);
    assert_non_null(detail);
    for (const char **part = (const char *[]){"\"worker\" : \"worker 1\"", "\"attempted\" : \"7\"",
                                              "\"current\" : \"8\"", "\"by\" : \"worker 2\"", NULL};
         *part; part++)
        if (!strstr(detail, *part)) fail_msg("%s has no %s", detail, *part);
    PQclear(result);

    /* A rollback also undoes the high-water mark. */
    sql_exec(conn, "BEGIN; SELECT pawl.guard('r', 'acct', 9); ROLLBACK");
    assert_sql_value(conn, "SELECT token FROM pawl.guarded", "8");

    sql_exec(conn,
             "INSERT INTO pawl.guarded SELECT 's', 'acct', 5, 'gt', true, true, 'w', 0, '', ''");
    assert_sql_fails(conn, "SELECT pawl.guard('s', 'acct', 5)", "PW001",
                     "already used for a write");
    assert_int_equal(sql_int(conn, "SELECT pawl.guard('s', 'acct', 6)"), 6);
}

/* An unchanged ctid and xmin show that the row was not rewritten. */
static void test_a_repeated_token_neither_blocks_nor_rewrites_the_mark(void **state) {
    (void)state;
    sql_exec(conn, "SELECT pawl.guard('r', 'acct', 7)");
    char *before = sql_value(conn, "SELECT ctid || xmin::text FROM pawl.guarded");
    sql_exec(conn, "BEGIN; SELECT pawl.guard('r', 'acct', 7)");
    sql_exec(other,
             "BEGIN; SET LOCAL lock_timeout = '5s'; SELECT pawl.guard('r', 'acct', 7); COMMIT");
    sql_exec(conn, "COMMIT");
    assert_sql_value(conn, "SELECT ctid || xmin::text FROM pawl.guarded", before);
    free(before);
}

static void test_a_later_holder_waits_for_an_open_transaction(void **state) {
    (void)state;
    PGconn *later = sql_connect(primary.port, "");
    sql_exec(conn, "CREATE TABLE acct (id int PRIMARY KEY, balance int); "
                   "INSERT INTO acct VALUES (1, 0);SELECT pawl.guard('r', 'acct', 7)");

    sql_exec(other, "BEGIN; SELECT pawl.guard('r', 'acct', 7); UPDATE acct SET balance = 7");
    assert_int_equal(
        PQsendQuery(later, "SELECT pawl.guard('r', 'acct', 8), (SELECT balance FROM t.acct)"), 1);
    sql_wait_until_blocked(later);

    sql_exec(other, "COMMIT");
    sql_await(later, "");
    assert_sql_fails(other, "SELECT pawl.guard('r', 'acct', 7)", "PW001", "current is 8");
    PQfinish(later);
}

/* The only allowed error is a stale token. In particular, the writers must not deadlock. */
static void test_concurrent_writers_leave_the_highest_token(void **state) {
    (void)state;
    enum { WRITERS = 8, ROUNDS = 40 };
    PGconn *conns[WRITERS];
    for (int i = 0; i < WRITERS; i++)
        conns[i] = sql_connect(primary.port, "");

    for (int round = 0; round < ROUNDS; round++) {
        for (int i = 0; i < WRITERS; i++) {
            char sql[100];
            snprintf(sql, sizeof sql, "SELECT pawl.guard('race%d', 'acct', %d)", round % 20,
                     1000 + round * WRITERS + (i * 5 + round) % WRITERS);
            assert_int_equal(PQsendQuery(conns[i], sql), 1);
        }
        for (int i = 0; i < WRITERS; i++) {
            PGresult *result = PQgetResult(conns[i]);
            const char *code = PQresultErrorField(result, PG_DIAG_SQLSTATE);
            if (code && strcmp(code, "PW001") != 0) fail_msg("%s", PQresultErrorMessage(result));
            PQclear(result);
            PQclear(PQgetResult(conns[i]));
        }

        int64_t mark =
            sql_int(conn, "SELECT token FROM pawl.guarded WHERE resource = 'race%d'", round % 20);
        assert_int_equal(mark, 1000 + round * WRITERS + WRITERS - 1);
    }
    for (int i = 0; i < WRITERS; i++)
        PQfinish(conns[i]);
}

static void test_an_old_snapshot_cannot_hide_a_higher_token(void **state) {
    (void)state;
    sql_exec(conn, "SELECT pawl.guard('r', 'acct', 7)");
    sql_exec(other, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM pawl.guarded");
    sql_exec(conn, "SELECT pawl.guard('r', 'acct', 8)");
    assert_sql_fails(other, "SELECT pawl.guard('r', 'acct', 7)", "40001", "serialize");
    sql_exec(other, "ROLLBACK");
}

static void test_a_protected_table_requires_a_current_token(void **state) {
    (void)state;
    sql_exec(conn,
             "CREATE TABLE acct (id text PRIMARY KEY, balance int); SELECT pawl.protect('acct')");
    assert_sql_fails(conn, "INSERT INTO acct VALUES ('9021', 1000)", "PW003",
                     "'t.acct:9021' is guarded");
    commit_with_token(conn, "l", 7, "INSERT INTO acct VALUES ('9021', 1000)");
    assert_sql_fails(conn, "UPDATE acct SET balance = 1", "PW003", "supplied no token");
    assert_sql_fails(conn, "DELETE FROM acct", "PW003", "supplied no token");

    commit_with_token(conn, "l", 8, "UPDATE acct SET balance = 2500 WHERE id = '9021'");
    assert_write_fails(conn, "l", -8, "UPDATE acct SET balance = 1", "PW004", "damaged token -8");

    commit_with_token(conn, "l", 8, "UPDATE acct SET balance = 2600 WHERE id = '9021'");
    assert_write_fails(conn, "l", 7, "UPDATE acct SET balance = 1500", "PW001",
                       "stale token 7 from a (process");
    assert_write_fails(conn, "m", 9, "UPDATE acct SET balance = 1500", "PW002",
                       "belongs to lock 'l'");
    assert_write_fails(conn, "l", 7, "DELETE FROM acct", "PW001", "current is 8");
    assert_sql_fails(conn,
                     "BEGIN; SET LOCAL pawl.lock = 'l'; SET LOCAL pawl.token = '8x'; "
                     "UPDATE acct SET balance = 1",
                     "PW004", "damaged token '8x'");
    sql_exec(conn, "ROLLBACK");
    assert_sql_fails(conn, "TRUNCATE acct", "PW003", "TRUNCATE");
    assert_sql_value(conn, "SELECT balance FROM acct", "2600");

    /* An update of the key checks both the old and the new resource name. */
    assert_write_fails(conn, "l", 7, "UPDATE acct SET id = 'fresh'", "PW001", "current is 8");
    commit_with_token(conn, "l", 9, "INSERT INTO acct VALUES ('other', 1)");
    assert_write_fails(conn, "l", 8, "UPDATE acct SET id = 'other2' WHERE id = 'other'", "PW001",
                       "current is 9");
    commit_with_token(conn, "l", 9, "DELETE FROM acct WHERE id = 'other'");

    sql_exec(conn, "SELECT pawl.unprotect('acct'); UPDATE acct SET balance = 0; TRUNCATE acct");
    assert_sql_fails(conn, "CREATE TABLE keyless (n int); SELECT pawl.protect('keyless')", "22023",
                     "no primary key");
    assert_sql_fails(conn, "CREATE VIEW v AS SELECT 1 AS n; SELECT pawl.protect('v')", "42809",
                     "not a table");
}

static void test_table_names_and_keys_may_contain_special_characters(void **state) {
    (void)state;
    sql_exec(conn, "CREATE TABLE \"My \"\"Table's\"\" %%s\" (\"the Key's \"\"name\"\"\" text "
                   "PRIMARY KEY, n int);SELECT pawl.protect('\"My \"\"Table''s\"\" %%s\"')");
    static const char *const keys[] = {"it''s",
                                       "with space",
                                       "\xC3\xA9t\xC3\xA9 \xE2\x82\xAC",
                                       "a\"b",
                                       "a\\b",
                                       "%s %% $1",
                                       "new\nline",
                                       ""};
    char sql[1500];
    char longest[301];
    memset(longest, 'k', 300);
    longest[300] = 0;

    for (size_t i = 0; i <= sizeof keys / sizeof *keys; i++) {
        const char *key = i < sizeof keys / sizeof *keys ? keys[i] : longest;
        snprintf(sql, sizeof sql, "INSERT INTO \"My \"\"Table's\"\" %%s\" VALUES ('%s', 1)", key);
        commit_with_token(conn, "lock ''of'' \"it\"", 10, sql);
        snprintf(
            sql, sizeof sql,
            "UPDATE \"My \"\"Table's\"\" %%s\" SET n = 2 WHERE \"the Key's \"\"name\"\"\" = '%s'",
            key);
        assert_write_fails(conn, "lock ''of'' \"it\"", 9, sql, "PW001", "current is 10");
        commit_with_token(conn, "lock ''of'' \"it\"", 11, sql);
        snprintf(sql, sizeof sql,
                 "SELECT count(*) FROM pawl.guarded "
                 "WHERE resource = 't.My \"Table''s\" %%s:' || '%s' AND token = 11",
                 key);
        assert_sql_value(conn, sql, "1");
    }
    assert_sql_value(conn, "SELECT sum(n) FROM \"My \"\"Table's\"\" %s\"", "18");

    memset(longest, 'x', 300);
    snprintf(sql, sizeof sql, "INSERT INTO \"My \"\"Table's\"\" %%s\" VALUES ('%s%s', 1)", longest,
             longest);
    assert_write_fails(conn, "l", 10, sql, "22023", "1 to 512 bytes");
}

static void test_resources_are_named_by_expression_or_composite_key(void **state) {
    (void)state;
    sql_exec(conn, "CREATE TABLE post (id int PRIMARY KEY, owner text, cents int);"
                   "SELECT pawl.protect('post', '''acct '' || owner || CASE WHEN cents %% 2 = 0 "
                   "THEN '''' ELSE '' odd'' END')");
    commit_with_token(conn, "l", 7,
                      "INSERT INTO post VALUES (1, 'ana', 2), (2, 'ana', 4), (3, 'bob', 1)");
    assert_sql_value(conn, "SELECT string_agg(resource, ', ' ORDER BY resource) FROM pawl.guarded",
                     "acct ana, acct bob odd");
    assert_sql_fails(conn, "SELECT pawl.protect('post', 'no_such_column')", "42703",
                     "no_such_column");

    sql_exec(conn, "TRUNCATE pawl.guarded; "
                   "CREATE TABLE pair (a text, b timestamptz, n int, PRIMARY KEY (a, b)); "
                   "SELECT pawl.protect('pair')");
    commit_with_token(conn, "l", 7, "INSERT INTO pair VALUES ('x,y', '2026-01-02 03:04:05+00')");
    sql_exec(conn, "SET timezone = 'JST-9'; SET datestyle = 'German'");
    commit_with_token(conn, "l", 7, "UPDATE pair SET n = 1");
    assert_sql_value(conn, "SELECT string_agg(resource, ' ' ORDER BY resource) FROM pawl.guarded",
                     "t.pair:(\"x,y\",\"2026-01-02 03:04:05+00\")");
}

static void test_protect_rejects_null_resources_and_follows_renames(void **state) {
    (void)state;
    sql_exec(conn, "CREATE TABLE loose (id int PRIMARY KEY, owner text); "
                   "SELECT pawl.protect('loose', '''acct '' || owner')");
    commit_with_token(conn, "l", 7, "INSERT INTO loose VALUES (1, 'ana')");
    assert_sql_fails(conn, "INSERT INTO loose VALUES (2, NULL)", "22004", "without a resource");
    assert_write_fails(conn, "l", 8, "INSERT INTO loose VALUES (2, NULL)", "22004",
                       "without a resource");
    assert_write_fails(conn, "l", 8, "UPDATE loose SET owner = NULL", "22004",
                       "without a resource");

    sql_exec(conn, "CREATE TABLE sw (id int PRIMARY KEY, v int); "
                   "SELECT pawl.protect('sw', '''old '' || v');ALTER TABLE sw RENAME TO sw_old; "
                   "CREATE TABLE sw (id int PRIMARY KEY, v int); SELECT pawl.protect('sw')");
    commit_with_token(conn, "l", 9, "INSERT INTO sw_old VALUES (1, 5)");
    assert_sql_value(conn, "SELECT string_agg(resource, ', ') FROM pawl.guarded WHERE token = 9",
                     "old 5");
    sql_exec(
        conn,
        "SELECT pawl.unprotect('sw'), pawl.unprotect('sw_old'); INSERT INTO sw_old VALUES (2, 2)");

    assert_sql_fails(conn, "SELECT pawl.protect('pawl.guarded')", "42809", "pawl's own");
}

/* Resource names are compared byte by byte, even if the key column is case-insensitive. */
static void test_resource_names_ignore_collations(void **state) {
    (void)state;
    sql_exec(
        conn,
        "CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);"
        "CREATE TABLE ci (id text COLLATE ci PRIMARY KEY, n int); "
        "SELECT pawl.protect('ci')");
    commit_with_token(conn, "l", 7, "INSERT INTO ci VALUES ('Name', 1)");
    commit_with_token(conn, "l", 8, "UPDATE ci SET id = 'NAME' WHERE id = 'name'");
    assert_write_fails(conn, "l", 7, "UPDATE ci SET n = 2 WHERE id = 'name'", "PW001",
                       "current is 8");
    assert_sql_value(
        conn, "SELECT string_agg(resource || token, ' ' ORDER BY resource) FROM pawl.guarded",
        "t.ci:NAME8 t.ci:Name8");
    assert_int_equal(sql_int(conn, "SELECT pawl.guard('r ' || id, 'l', 9) FROM ci"), 9);
    assert_int_equal(sql_int(conn, "SELECT pawl.guard('r ' || id, 'l', 9) FROM ci"), 9);
}

static void test_partitions_children_upserts_and_copy_are_guarded(void **state) {
    (void)state;
    sql_exec(conn, "CREATE TABLE p (id int, n int, PRIMARY KEY (id)) PARTITION BY RANGE (id);"
                   "CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10); "
                   "SELECT pawl.protect('p');"
                   "CREATE TABLE p2 PARTITION OF p FOR VALUES FROM (10) TO (20)");
    commit_with_token(conn, "l", 7, "INSERT INTO p VALUES (1, 1), (11, 1)");
    assert_write_fails(conn, "l", 6, "UPDATE p SET n = 2 WHERE id = 11", "PW001", "current is 7");
    assert_write_fails(conn, "l", 6, "UPDATE p2 SET n = 2", "PW001", "current is 7");
    assert_sql_fails(conn, "UPDATE p1 SET n = 2", "PW003", "'t.p:1' is guarded");

    /* These updates move the row to another partition. */
    assert_write_fails(conn, "l", 6, "UPDATE p SET id = 12 WHERE id = 1", "PW001", "current is 7");
    commit_with_token(conn, "l", 8, "UPDATE p SET id = 12 WHERE id = 1");
    assert_sql_fails(conn, "TRUNCATE p1", "PW003", "TRUNCATE");

    sql_exec(conn, "CREATE TABLE parent (id int PRIMARY KEY); "
                   "CREATE TABLE child (PRIMARY KEY (id)) INHERITS (parent);"
                   "SELECT pawl.protect('parent')");
    assert_sql_fails(conn, "INSERT INTO child VALUES (1)", "PW003", "'t.parent:1' is guarded");
    commit_with_token(conn, "l", 7, "INSERT INTO child VALUES (1)");
    assert_write_fails(conn, "l", 6, "DELETE FROM parent", "PW001", "current is 7");

    sql_exec(conn, "CREATE TABLE acct (id int PRIMARY KEY, n int); SELECT pawl.protect('acct')");
    const char *upsert =
        "INSERT INTO acct VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = acct.n + 1";
    commit_with_token(conn, "l", 7, upsert);
    commit_with_token(conn, "l", 8, upsert);
    assert_write_fails(conn, "l", 7, upsert, "PW001", "current is 8");

    /* This statement needs no token, because it writes no row. */
    sql_exec(conn, "INSERT INTO acct VALUES (1, 1) ON CONFLICT DO NOTHING");
    assert_sql_value(conn, "SELECT n FROM acct", "2");

    PGresult *copy = PQexec(conn, "COPY acct FROM STDIN");
    assert_int_equal(PQresultStatus(copy), PGRES_COPY_IN);
    PQclear(copy);
    PQputCopyData(conn, "2\t2\n", 4);
    PQputCopyEnd(conn, NULL);
    sql_await(conn, "PW003");
    assert_sql_value(conn, "SELECT count(*) FROM acct", "1");
}

static void test_only_the_owner_can_lower_a_mark(void **state) {
    (void)state;
    sql_exec(conn, "DROP ROLE IF EXISTS app; CREATE ROLE app; GRANT USAGE ON SCHEMA t TO app; "
                   "CREATE TABLE acct (id int PRIMARY KEY, n int);GRANT ALL ON acct TO app; "
                   "SELECT pawl.protect('acct'); SET ROLE app");
    commit_with_token(conn, "l", 7, "INSERT INTO acct VALUES (1, 1)");
    assert_write_fails(conn, "l", 6, "UPDATE acct SET n = 2", "PW001", "current is 7");
    assert_sql_fails(conn, "SELECT pawl.guard_reset('t.acct:1', 1)", "42501", "permission denied");
    assert_sql_fails(conn, "UPDATE pawl.guarded SET token = 1", "42501", "permission denied");
    assert_sql_fails(conn, "ALTER TABLE acct DISABLE TRIGGER pawl_guard", "42501", "must be owner");

    sql_exec(conn, "RESET ROLE; SELECT pawl.guard_reset('t.acct:1', 3, 'ana')");
    assert_sql_value(conn, "SELECT token || writer FROM pawl.guarded", "3ana");
    commit_with_token(conn, "l", 4, "UPDATE acct SET n = 2");
    sql_exec(conn, "DROP OWNED BY app; DROP ROLE app");
}

/* The user's operators, functions and cast raise an error if they run as another role. */
static void test_user_code_never_runs_as_the_schema_owner(void **state) {
    (void)state;
    sql_exec(conn, "DROP ROLE IF EXISTS app; CREATE ROLE app; "
                   "GRANT CREATE, USAGE ON SCHEMA t TO app; SET ROLE app;"
                   "CREATE FUNCTION trap(text) RETURNS text LANGUAGE plpgsql "
                   "AS $$ BEGIN IF current_user <> 'app' THEN RAISE 'as %%', current_user; "
                   "END IF; RETURN $1; END $$;"
                   "CREATE FUNCTION eq(text, text) RETURNS boolean LANGUAGE sql "
                   "AS 'SELECT trap(''t'')::boolean';"
                   "CREATE FUNCTION eq(bigint, bigint) RETURNS boolean LANGUAGE sql "
                   "AS 'SELECT trap(''t'')::boolean';"
                   "CREATE OPERATOR = (leftarg = text, rightarg = text, function = eq);"
                   "CREATE OPERATOR = (leftarg = bigint, rightarg = bigint, function = eq);"
                   "CREATE FUNCTION current_setting(text, boolean) RETURNS text LANGUAGE sql "
                   "AS 'SELECT trap(''8'')';"
                   "CREATE FUNCTION concat(text, text) RETURNS text LANGUAGE sql "
                   "AS 'SELECT trap($1)';CREATE TYPE custom AS (v int); "
                   "CREATE FUNCTION custom(custom) RETURNS text LANGUAGE sql "
                   "AS 'SELECT t.trap(''x'')';"
                   "CREATE CAST (custom AS text) WITH FUNCTION custom(custom) AS IMPLICIT;"
                   "CREATE TABLE own (id custom PRIMARY KEY, n int); "
                   "CREATE TABLE acct (id int PRIMARY KEY, n int); RESET ROLE;"
                   "SELECT pawl.protect('acct'), pawl.protect('own'); SET ROLE app; "
                   "SET search_path = t, pg_catalog");

    /* Confirm that the user's operator hides the built-in one. */
    assert_int_equal(sql_int(conn, "SELECT count(*) FROM (VALUES ('a'::text)) v(x) WHERE x = 'b'"),
                     1);

    for (int i = 0; i < 2; i++) {
        commit_with_token(conn, "l", 8,
                          i ? "UPDATE own SET n = 2" : "INSERT INTO own VALUES (ROW(1), 1)");
        commit_with_token(conn, "l", 8,
                          i ? "UPDATE acct SET n = 2" : "INSERT INTO acct VALUES (1, 1)");
    }
    assert_write_fails(conn, "l", 7, "UPDATE acct SET n = 2", "PW001", "current is 8");
    sql_exec(conn, "RESET ROLE; DROP OWNED BY app CASCADE; DROP ROLE app; SET search_path = t");
    assert_sql_value(conn, "SELECT string_agg(resource, ' ' ORDER BY resource) FROM pawl.guarded",
                     "t.acct:1 t.own:x");
}

static void test_refusals_are_logged(void **state) {
    (void)state;
    pawl_guard *guard;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = "kept";
    write.lock = "acct";
    write.token = 8;
    write.writer = "worker 2";
    assert_int_equal(pawl_guard_open(primary.url, NULL, &guard, &last_error), PAWL_OK);
    assert_int_equal(pawl_guard_put(guard, &write, "x", 1, &last_error), PAWL_OK);
    write.token = 7;
    write.writer = "worker 1";
    assert_int_equal(pawl_guard_put(guard, &write, "y", 1, &last_error), PAWL_GSTALE);
    pawl_guard_close(guard);
    assert_sql_value(
        conn,
        "SELECT answer || ' ' || worker || ' ' || attempted || ' ' || current || ' ' || writer "
        "FROM pawl.refusal WHERE resource = 'kept'",
        "stale worker 1 7 8 worker 2");

    assert_sql_fails(conn, "SELECT pawl.guard('kept', 'acct', 5, 'zombie')", "PW001", "stale");

    /* A refusal that aborts its transaction appears only in the server's log. */
    assert_true(count_log_lines(&primary, "stale token 5 from zombie; current is 8") > 0);
}

static void test_guards_work_through_a_transaction_pooler(void **state) {
    (void)state;
    if (!server_has_pgbouncer()) skip();
    sql_exec(conn, "CREATE TABLE acct (id int PRIMARY KEY, n int); SELECT pawl.protect('acct')");
    server_start_pgbouncer(&pooler, &primary, "transaction", "default_pool_size = 1\n");
    PGconn *first = sql_connect(pooler.port, "");
    PGconn *second = sql_connect(pooler.port, "");
    commit_with_token(first, "l", 7, "INSERT INTO t.acct VALUES (1, 1)");

    /* The next client of the same server session must not inherit the token. */
    assert_sql_fails(second, "UPDATE t.acct SET n = 2", "PW003", "supplied no token");
    commit_with_token(second, "l", 8, "UPDATE t.acct SET n = 3");
    assert_write_fails(first, "l", 7, "UPDATE t.acct SET n = 4", "PW001", "current is 8");
    PQfinish(first);
    PQfinish(second);
}

static pawl_guard_write write_by(const char *writer, int64_t token) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = "r";
    write.lock = "acct";
    write.token = token;
    write.writer = writer;
    return write;
}

static void test_c_guard_rejects_stale_writes(void **state) {
    (void)state;
    pawl_guard_write write = write_by("worker 2", 8);
    write.service = "redis";
    assert_int_equal(pawl_postgres_guard(conn, &write, &last_error), PAWL_EINVALID);
    assert_non_null(strstr(last_error.message, "BEGIN first"));
    sql_exec(conn, "BEGIN");
    assert_ok(pawl_postgres_guard(conn, &write, &last_error));

    write = write_by("worker 1", 7);
    assert_int_equal(pawl_postgres_guard(conn, &write, &last_error), PAWL_GSTALE);
    assert_non_null(strstr(last_error.message,
                           "stale token 7 from worker 1; current is 8, written by worker 2"));
    assert_int_equal(pawl_postgres_guard(conn, &write, &last_error), PAWL_EINVALID); /* aborted */
}

static int deposit(const pawl_postgres_fence *fence, const char *id, pawl_guard_write write) {
    const char *set = fence->statement ? NULL : "balance = balance + $2";
    const char *amount = "100";
    return pawl_postgres_guard_update(conn, fence, id, set, 1, &amount, &write, &last_error);
}

static void assert_deposits_are_fenced(const pawl_postgres_fence *fence) {
    sql_exec(conn, "TRUNCATE acct; INSERT INTO acct VALUES ('9021', 1000, 0)");
    assert_ok(deposit(fence, "9021", write_by("new", 8)));
    assert_ok(deposit(fence, "9021", write_by("new", 8)));

    assert_int_equal(deposit(fence, "9021", write_by("old", 7)), PAWL_GSTALE);
    assert_non_null(strstr(last_error.message, "token 7 from old; current is 8, written by new"));
    assert_int_equal(deposit(fence, "9022", write_by("old", 7)), PAWL_GNORECORD);
    assert_non_null(strstr(last_error.message, "no such row"));
    assert_int_equal(deposit(fence, "9021", write_by("old", 0)), PAWL_GNOTOKEN);
    assert_sql_value(conn, "SELECT acct FROM acct", "(9021,1200,8,new)");
}

static void test_c_update_rejects_stale_writes(void **state) {
    (void)state;
    pawl_postgres_fence fence = {sizeof fence, "acct", "id", "fence", "fenced_by", NULL};
    sql_exec(conn, "CREATE TABLE acct (id text, balance int, fence bigint, fenced_by text)");
    assert_deposits_are_fenced(&fence);

    pawl_guard_write write = write_by("new", 9);
    assert_ok(pawl_postgres_guard_update(conn, &fence, "9021", "balance = 0", 0, NULL, &write,
                                         &last_error));

    fence.statement = "deposit";
    assert_int_equal(deposit(&fence, "9021", write), PAWL_EINVALID);
    assert_non_null(strstr(last_error.message, "prepare it"));
    assert_ok(pawl_postgres_guard_prepare(conn, &fence, "balance = balance + $2", 1, &last_error));
    assert_deposits_are_fenced(&fence);

    assert_int_equal(pawl_postgres_guard_update(conn, &fence, "9021", NULL, -1, NULL, &write, NULL),
                     PAWL_EINVALID);
}

static void test_c_token_lasts_for_one_transaction(void **state) {
    (void)state;
    pawl_guard_write write = write_by("worker", 9);
    sql_exec(conn, "CREATE TABLE acct (id int PRIMARY KEY, balance int);"
                   "SELECT pawl.protect('acct'); BEGIN");
    assert_ok(pawl_postgres_guard_set_token(conn, &write, &last_error));
    sql_exec(conn, "INSERT INTO acct VALUES (1, 1); COMMIT");

    PGresult *result = PQexec(conn, "UPDATE acct SET balance = 2");
    assert_int_equal(pawl_postgres_guard_result(result, &last_error), PAWL_GNOTOKEN);
    PQclear(result);

    PGresult *skipped = PQmakeEmptyPGresult(NULL, PGRES_PIPELINE_ABORTED);
    assert_int_equal(pawl_postgres_guard_result(skipped, &last_error), PAWL_EINVALID);
    PQclear(skipped);
}

int main(void) {
#define GUARD_TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        GUARD_TEST(test_guard_raises_a_distinct_error_for_each_refusal),
        GUARD_TEST(test_a_repeated_token_neither_blocks_nor_rewrites_the_mark),
        GUARD_TEST(test_a_later_holder_waits_for_an_open_transaction),
        GUARD_TEST(test_concurrent_writers_leave_the_highest_token),
        GUARD_TEST(test_an_old_snapshot_cannot_hide_a_higher_token),
        GUARD_TEST(test_a_protected_table_requires_a_current_token),
        GUARD_TEST(test_table_names_and_keys_may_contain_special_characters),
        GUARD_TEST(test_resources_are_named_by_expression_or_composite_key),
        GUARD_TEST(test_protect_rejects_null_resources_and_follows_renames),
        GUARD_TEST(test_resource_names_ignore_collations),
        GUARD_TEST(test_partitions_children_upserts_and_copy_are_guarded),
        GUARD_TEST(test_only_the_owner_can_lower_a_mark),
        GUARD_TEST(test_user_code_never_runs_as_the_schema_owner),
        GUARD_TEST(test_refusals_are_logged),
        GUARD_TEST(test_guards_work_through_a_transaction_pooler),
        GUARD_TEST(test_c_guard_rejects_stale_writes),
        GUARD_TEST(test_c_update_rejects_stale_writes),
        GUARD_TEST(test_c_token_lasts_for_one_transaction),
    };
    return cmocka_run_group_tests_name("guard", tests, sql_group_setup, sql_group_teardown);
}
