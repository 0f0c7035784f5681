/* Tests pawl.protect. */
#include "tests/c/system/postgresql/fenced.h"
#include <stdio.h>
#include <string.h>

#define BY_ROW "expression => $$'a:' || id$$"

/* Guarantees: fence-10 */
static void test_a_protected_table_refuses_every_write_without_its_fence(void **state) {
    (void)state;
    static const char *const writes[] = {
        "INSERT INTO a VALUES (3)",
        "INSERT INTO a VALUES (1) ON CONFLICT (id) DO UPDATE SET v = 1",
        "COPY a (id, v) FROM PROGRAM 'echo 4,4' (FORMAT csv)",
        "UPDATE a SET v = 2",
        "DELETE FROM parent",
        "DELETE FROM a",
        "TRUNCATE a",
    };
    sql_exec(admin, "CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (0);"
                    "ALTER TABLE a ADD p int REFERENCES parent ON DELETE CASCADE");
    sql_exec(admin, "SET pawl.bypass = on; UPDATE a SET p = 0 WHERE id = 2");

    for (size_t i = 0; i < sizeof writes / sizeof *writes; i++) {
        char sql[128];
        assert_unfenced(writes[i]);
        snprintf(sql, sizeof sql, "SELECT pawl.fence('manual', 1); %s", writes[i]);
        assert_unfenced(sql);
        assert_accepted(7, writes[i]);
    }
    if (PQserverVersion(admin) >= 150000)
        assert_unfenced("MERGE INTO a USING (SELECT) s ON true "
                        "WHEN NOT MATCHED THEN INSERT VALUES (1)");
}

static void test_the_lock_can_depend_on_the_old_and_the_new_row(void **state) {
    (void)state;
    sql_exec(admin, "SELECT pawl.protect('a', " BY_ROW ")");
    assert_refused("SELECT pawl.fence('a:1', 7); UPDATE a SET v = 1", "PW003", "lock 'a:2'");
    assert_unfenced("SELECT pawl.fence('a:1', 7); UPDATE a SET id = 3 WHERE id = 1");
    assert_unfenced("SELECT pawl.fence('a:3', 7); UPDATE a SET id = 3 WHERE id = 1");
    assert_unfenced("SELECT pawl.fence('a:11', 7); DELETE FROM a WHERE id = 1");
    assert_unfenced("SELECT pawl.fence('a:1', 7), pawl.fence('a:2', 7); TRUNCATE a");

    sql_exec(writer, "SELECT pawl.fence('a:1', 7), pawl.fence('a:2', 5), pawl.lock('a:3');"
                     "UPDATE a SET v = 1; UPDATE a SET id = 3 WHERE id = 1");
    sql_exec(admin, "SELECT pawl.protect('a', expression => 'nullif(v, 1)')");
    assert_refused("DELETE FROM a", "PW003", "the row has no lock name");
}

static void test_an_expression_may_use_any_column_name(void **state) {
    (void)state;
    static const char *const cases[][2] = {
        {"'id:' || ID || 'it''s id'", "id:5it''s id"},
        {"\"Odd \"\"%name\" || lower(lower)", "Xy"},
        {"concat_ws(':', id % 4, text::text)", "1:z"},
        {"doc ->> 'id'", "9"},
        {"ci", "Z"},
        {"$q$an id:$q$ || id", "an id:5"},
        {"E'\\' id ' || id", "'' id 5"},
        {"/* it's */ 'id ' || id", "id 5"},
        {"-- it's\n'id ' || id", "id 5"},
        {"'\"' || id || '\"'", "\"5\""},
        {"CASE WHEN id > 0 THEN \"end\" END", "1"},
        {"CAST(id AS text) || text 'a' || text", "5az"},
        {"extract(year FROM date '2000-01-01') + year", "2002"},
    };
    sql_exec(admin,
             "CREATE TABLE \"T %%s\" (id int, \"Odd \"\"%%name\" text, lower text, text text,"
             "doc jsonb, ci text COLLATE \"POSIX\", \"end\" int DEFAULT 1, year int DEFAULT 2, "
             "date date)");

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        const char *insert = "INSERT INTO \"T %s\" VALUES (5, 'X', 'Y', 'z', '{\"id\": 9}', 'Z')";
        sql_exec(admin, "SELECT pawl.protect('\"T %%s\"', expression => $$%s$$)", cases[i][0]);
        assert_unfenced(insert);
        sql_exec(writer, "SELECT pawl.fence('%s', 7); %s", cases[i][1], insert);
    }

    assert_sql_fails(admin, "SELECT pawl.protect('a')", "22023", "either a lock name");
    assert_sql_fails(admin, "SELECT pawl.protect('a', 'l', 'id')", "22023", "either a lock name");
    assert_sql_fails(admin, "SELECT pawl.protect('a', expression => 'typo')", "42703", "typo");
}

static void test_a_lock_name_may_have_a_nondeterministic_collation(void **state) {
    (void)state;
    if (!sql_int(admin, "SELECT count(*) FROM pg_collation WHERE collprovider = 'i'")) skip();
    sql_exec(admin, "CREATE COLLATION ci (provider = icu, locale = 'und', deterministic = false);"
                    "ALTER TABLE a ADD k text COLLATE ci DEFAULT 'k';"
                    "SELECT pawl.protect('a', expression => 'k')");
    sql_exec(writer, "SELECT pawl.lock(k) FROM a; SELECT pawl.require_fence(k) FROM a;"
                     "UPDATE a SET v = 1");
}

static void test_the_check_of_a_row_does_not_grow_with_the_number_of_fences(void **state) {
    (void)state;
    sql_exec(admin, "SELECT pawl.protect('a', " BY_ROW ")");
    sql_exec(writer, "BEGIN; SELECT pawl.fence('a:' || n, 7) FROM generate_series(3, 1000) n;"
                     "SELECT pawl.require_fence('a:' || n) FROM generate_series(3, 1000) n;"
                     "INSERT INTO a SELECT generate_series(3, 1000)");
    assert_in_range(sql_int(writer, "SELECT length(current_setting('pawl.fenced'))"), 1, 500);
    assert_sql_fails(writer,
                     "SAVEPOINT s; SELECT pawl.fence('a:1', 7); ROLLBACK TO s;"
                     "DELETE FROM a WHERE id = 1",
                     "PW003", "lock 'a:1'");
    sql_exec(writer, "ROLLBACK TO s; COMMIT");
    assert_unfenced("DELETE FROM a WHERE id = 1000");
}

/* The triggers of a constant name check the fence once per execution, not once per plan. */
static void test_a_cached_plan_does_not_remember_the_fence(void **state) {
    (void)state;
    static const char *const writes[] = {"EXECUTE prepared", "SELECT write()"};
    sql_exec(writer, "SET plan_cache_mode = force_generic_plan;"
                     "PREPARE prepared AS UPDATE a SET v = 1;"
                     "CREATE FUNCTION write() RETURNS void LANGUAGE plpgsql AS "
                     "  'BEGIN UPDATE a SET v = 2; END'");
    for (int i = 0; i < 2; i++) {
        char sql[128];
        assert_accepted(7, writes[i]);
        assert_unfenced(writes[i]);
        snprintf(sql, sizeof sql, "SAVEPOINT s; SELECT pawl.fence('l', 7); %s; ROLLBACK TO s; %s",
                 writes[i], writes[i]);
        assert_unfenced(sql);
    }
}

/* A cascade runs as the table's owner, who may use fences. */
static void test_a_forged_setting_cannot_lock_out_later_holders(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (0);"
                    "ALTER TABLE a ADD p int DEFAULT 0 REFERENCES parent ON DELETE CASCADE;"
                    "GRANT DELETE ON parent TO app");
    sql_exec(writer, "SET SESSION AUTHORIZATION app; SELECT set_config('pawl.locked', "
                     "  pawl.fence_tag('l') || '=' || pawl.next_token() + 80000000000, true);"
                     "DELETE FROM parent");
    sql_exec(admin, "SELECT pawl.seal('l', pawl.next_token())");
}

/* Guarantees: fence-10 */
static void test_protection_follows_schema_changes(void **state) {
    (void)state;
    sql_exec(admin, "SELECT pawl.protect('a', " BY_ROW "); CREATE SCHEMA moved;"
                    "ALTER TABLE a RENAME id TO k; ALTER TABLE a DROP CONSTRAINT a_pkey;"
                    "ALTER TABLE a RENAME TO b; ALTER TABLE b SET SCHEMA moved");
    assert_refused("DELETE FROM moved.b WHERE k = 1", "PW003", "moved.b: first call pawl.fence");
    sql_exec(writer, "SELECT pawl.lock('a:1'); DELETE FROM moved.b WHERE k = 1");

    assert_sql_value(admin, "SELECT pawl.unprotect('moved.b')", "t");
    assert_sql_value(admin, "SELECT pawl.unprotect('moved.b')", "f");
    sql_exec(writer, "DELETE FROM moved.b; TRUNCATE moved.b");
}

/* Guarantees: fence-10 */
static void test_partitions_and_children_are_protected(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE p (id int) PARTITION BY LIST (id);"
                    "CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1);"
                    "SELECT pawl.protect('p', " BY_ROW ");"
                    "CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2);"
                    "CREATE TABLE child () INHERITS (a)");
    assert_unfenced("INSERT INTO p2 VALUES (2)");
    assert_unfenced("TRUNCATE p1");
    assert_unfenced("SELECT pawl.fence('a:1', 7); INSERT INTO p VALUES (1); UPDATE p SET id = 2");

    assert_sql_value(admin, "SELECT pawl.protect('p', " BY_ROW ") AND pawl.protect('a', 'l')", "t");
    assert_sql_value(admin, "SELECT pawl.protect('p', " BY_ROW ") OR pawl.protect('a', 'l')", "f");
    assert_unfenced("TRUNCATE p2");
    assert_unfenced("INSERT INTO child VALUES (3)");

    sql_exec(admin, "ALTER TABLE p2 DISABLE TRIGGER USER; SELECT pawl.protect('p', " BY_ROW ")");
    assert_unfenced("INSERT INTO p2 VALUES (2)");

    sql_exec(admin, "SELECT pawl.unprotect('p'), pawl.unprotect('a')");
    assert_int_equal(sql_int(admin, "SELECT count(*) FROM pg_trigger WHERE tgname ~ '^pawl'"), 0);
}

static void test_protecting_again_blocks_nobody(void **state) {
    (void)state;
    sql_exec(admin, "SET lock_timeout = 1000");
    begin_with(writer, 7);
    sql_exec(writer, "UPDATE a SET v = 7");
    assert_sql_value(admin, "SELECT pawl.protect('a', 'l')", "f");
    sql_exec(writer, "COMMIT");

    /* A change waits for writers, but not for readers. */
    if (PQserverVersion(admin) < 140000) skip();
    sql_exec(writer, "BEGIN; TABLE a");
    assert_sql_value(admin, "SELECT pawl.protect('a', 'm')", "t");
}

static void count_warning(void *count, const char *message) {
    *(int *)count += strstr(message, "allowed an unfenced write to public.a") != NULL;
}

static void test_log_only_mode_warns_once_per_transaction(void **state) {
    (void)state;
    static int warnings;
    PQsetNoticeProcessor(writer, count_warning, &warnings);
    sql_exec(admin, "SELECT pawl.protect('a', 'l', log_only => true);"
                    "REVOKE USAGE ON SCHEMA pawl FROM PUBLIC");
    assert_accepted(7, "UPDATE a SET v = 7");
    assert_int_equal(warnings, 0);

    sql_exec(writer, "SET SESSION AUTHORIZATION app; UPDATE a SET v = 1; DELETE FROM a");
    sql_exec(writer, "TRUNCATE a");
    assert_int_equal(warnings, 2);

    sql_exec(admin, "SELECT pawl.protect('a', 'l')");
    assert_unfenced("INSERT INTO a VALUES (1)");
}

static void test_a_bypass_needs_no_privilege_and_leaves_nothing_behind(void **state) {
    (void)state;
    sql_exec(writer, "SET SESSION AUTHORIZATION app");
    sql_exec(writer, "BEGIN; SET LOCAL pawl.bypass = on; UPDATE a SET v = 1; COMMIT");
    assert_unfenced("UPDATE a SET v = 2");
    assert_int_equal(sql_int(admin, "SELECT count(*) FROM pawl.fences"), 0);

    PQfinish(writer);
    writer = sql_connect(primary.port, "user=app options=-cpawl.bypass=truncate");
    assert_unfenced("DELETE FROM a");
    sql_exec(writer, "TRUNCATE a");
}

static void test_rows_cost_no_storage_and_no_reads(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE wide (k text PRIMARY KEY); SELECT pawl.protect('wide', 'l')");
    begin_with(writer, 7);
    sql_exec(writer, "INSERT INTO wide SELECT repeat('x', 600) || generate_series(1, 5000);"
                     "DELETE FROM wide");
    assert_in_range(sql_int(writer, "SELECT sum(seq_scan + coalesce(idx_scan, 0) + n_tup_ins) "
                                    "FROM pg_stat_xact_all_tables WHERE schemaname = 'pawl'"),
                    1, 5);
}

/* Guarantees: fence-12 */
static void test_a_table_owner_can_protect_it_and_gains_nothing(void **state) {
    (void)state;
    sql_exec(admin, "SELECT pawl.grant_guard('app')");
    sql_exec(writer, "SET SESSION AUTHORIZATION app;"
                     "CREATE FUNCTION trap(int) RETURNS text LANGUAGE plpgsql AS "
                     "  $$BEGIN ASSERT user = 'app', 'running as ' || user; RETURN 'l'; END$$;"
                     "CREATE FUNCTION eq(text, text) RETURNS boolean LANGUAGE plpgsql AS "
                     "  $$BEGIN RAISE 'a foreign operator was called'; END$$;"
                     "CREATE OPERATOR = (leftarg = text, rightarg = text, function = eq);"
                     "CREATE OPERATOR <> (leftarg = text, rightarg = text, function = eq);"
                     "CREATE TABLE own (id int); SET search_path = public, pg_catalog;"
                     "SELECT pawl.protect('own', expression => 'public.trap(id)')");
    assert_unfenced("INSERT INTO own VALUES (1)");
    assert_accepted(7, "INSERT INTO own VALUES (1); SELECT pawl.require_fence('l')");
    assert_stale(6);
    assert_refused("SELECT pawl.unprotect('a')", "42501", "must be owner");
    assert_refused("SELECT pawl.protect('a', 'l', log_only => true)", "42501",
                   PQserverVersion(admin) < 140000 ? "must be owner" : "permission denied");
}

/* Guarantees: fence-12 */
static void test_protect_runs_no_partition_expression_of_another_role(void **state) {
    (void)state;
    sql_exec(writer, "SET SESSION AUTHORIZATION app;"
                     "CREATE FUNCTION trap(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS "
                     "  $$BEGIN ASSERT user = 'app', 'running as ' || user; RETURN 1; END$$;"
                     "CREATE TABLE p (id int) PARTITION BY LIST (id);"
                     "CREATE TABLE q PARTITION OF p DEFAULT PARTITION BY LIST ((id + trap(1)))");
    assert_sql_fails(admin, "SELECT pawl.protect('p', 'l')", "42501", "code of role app");
    sql_exec(writer, "SELECT pawl.protect('p', 'l')");
    sql_exec(writer, "DROP TABLE p"); /* version 12 would run the trap in the next setup */
}

/* Guarantees: fence-10 */
static void test_fences_and_protection_survive_dump_and_restore(void **state) {
    (void)state;
    static const char *const options[] = {"-j 2", "--clean --no-owner --no-acl"};
    seal(50);
    sql_exec(admin, "CREATE DATABASE restored");
    shell("pg_dump -Fc -f %s/dump '%s'", primary.dir, primary.url);

    for (int i = 0; i < 2; i++) {
        shell("pg_restore -h 127.0.0.1 -p %d -U postgres -d restored %s %s/dump", primary.port,
              options[i], primary.dir);
        PQfinish(writer);
        writer = sql_connect(primary.port, "dbname=restored");
        assert_stale(49);
        assert_unfenced("UPDATE a SET v = 0");
        assert_accepted(50, "UPDATE a SET v = 2");
        assert_sql_value(writer, "SELECT pawl.protect('a', 'l')", "f");
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        FENCED_TEST(test_a_protected_table_refuses_every_write_without_its_fence),
        FENCED_TEST(test_the_lock_can_depend_on_the_old_and_the_new_row),
        FENCED_TEST(test_an_expression_may_use_any_column_name),
        FENCED_TEST(test_a_lock_name_may_have_a_nondeterministic_collation),
        FENCED_TEST(test_the_check_of_a_row_does_not_grow_with_the_number_of_fences),
        FENCED_TEST(test_a_cached_plan_does_not_remember_the_fence),
        FENCED_TEST(test_a_forged_setting_cannot_lock_out_later_holders),
        FENCED_TEST(test_protection_follows_schema_changes),
        FENCED_TEST(test_partitions_and_children_are_protected),
        FENCED_TEST(test_protecting_again_blocks_nobody),
        FENCED_TEST(test_log_only_mode_warns_once_per_transaction),
        FENCED_TEST(test_a_bypass_needs_no_privilege_and_leaves_nothing_behind),
        FENCED_TEST(test_rows_cost_no_storage_and_no_reads),
        FENCED_TEST(test_a_table_owner_can_protect_it_and_gains_nothing),
        FENCED_TEST(test_protect_runs_no_partition_expression_of_another_role),
        FENCED_TEST(test_fences_and_protection_survive_dump_and_restore),
    };
    return cmocka_run_group_tests_name("protect", tests, sql_group_setup, sql_group_teardown);
}
