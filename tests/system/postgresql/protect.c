/* Tests that protected tables keep their high-water marks and give their writers no other
 * access. */
#include "tests/system/postgresql/fenced.h"
#include <stdio.h>
#include <stdlib.h>

static void test_marks_survive_schema_changes(void **state) {
    (void)state;
    static const char *const changes[] = {
        "ALTER TABLE a RENAME TO b",
        "CREATE SCHEMA moved; ALTER TABLE b SET SCHEMA moved",
        "ALTER TABLE b RENAME id TO number",
        "ALTER TABLE b ALTER number TYPE bigint",
        "ALTER TABLE b ALTER number TYPE text",
        "SELECT pawl.unprotect('b'); SELECT pawl.protect('b')",
        "ALTER TABLE b DROP CONSTRAINT a_pkey, ADD PRIMARY KEY (number, v)",
        "DROP SCHEMA public; ALTER SCHEMA moved RENAME TO public",
    };
    sql_exec(admin, "SET search_path = public, moved");
    sql_exec(writer, "SET search_path = public, moved");
    assert_accepted(200, "UPDATE a SET v = 1");

    for (size_t i = 0; i < sizeof changes / sizeof *changes; i++) {
        sql_exec(admin, "%s", changes[i]);
        assert_stale(100, "UPDATE b SET v = 0");
        sql_exec(admin, "SELECT pawl.protect('b')");
        assert_stale(100, "UPDATE b SET v = 0");
        assert_accepted(200, "UPDATE b SET v = v + 1");
    }
    assert_int_equal(sql_int(admin, "SELECT count(*) FROM pawl.guarded"), 2);

    sql_exec(admin, "ALTER TABLE b DROP number, ADD other serial PRIMARY KEY");
    assert_refused(100, "UPDATE b SET v = 0", "22023");
    assert_sql_fails(admin, "SELECT pawl.protect('b')", "22023", "pawl.unprotect");
}

static void test_marks_survive_repeated_replacement(void **state) {
    (void)state;
    for (int i = 1; i <= 3; i++) {
        assert_accepted(100 * i, "INSERT INTO a VALUES (3)");
        sql_exec(admin,
                 "CREATE TABLE copy%d (LIKE a INCLUDING ALL); SELECT pawl.protect('copy%d');"
                 "DROP TABLE a; ALTER TABLE copy%d RENAME TO a; SELECT pawl.protect('a')",
                 i, i, i);
        assert_stale(100 * i - 1, "INSERT INTO a VALUES (3)");
    }

    assert_accepted(400, "INSERT INTO a VALUES (3)");
    sql_exec(admin, "DROP TABLE a;"
                    "CREATE TABLE other (id int PRIMARY KEY); SELECT pawl.protect('other');"
                    "CREATE TABLE a (id int PRIMARY KEY); SELECT pawl.protect('a')");
    assert_stale(399, "INSERT INTO a VALUES (3)");
}

static void test_a_replacement_finds_marks_after_the_old_table_is_protected_again(void **state) {
    (void)state;
    sql_exec(admin, "ALTER TABLE a RENAME TO b; SELECT pawl.protect('b')");
    assert_accepted(200, "UPDATE b SET v = 1");
    sql_exec(admin, "ALTER TABLE b RENAME TO retired; SELECT pawl.protect('retired');"
                    "CREATE TABLE b (id int PRIMARY KEY); SELECT pawl.protect('b')");
    assert_stale(100, "INSERT INTO b VALUES (1)");
}

static void test_a_replacement_finds_marks_whatever_the_session_defaults(void **state) {
    (void)state;
    sql_exec(admin, "ALTER TABLE a RENAME TO b; SELECT pawl.protect('b')");
    assert_accepted(200, "UPDATE b SET v = 1");
    sql_exec(admin, "DROP TABLE b; CREATE TABLE b (id int PRIMARY KEY)");
    shell("PGOPTIONS='-cdefault_transaction_isolation=serializable -cquote_all_identifiers=on' "
          "PAWL_CONFIG=/dev/null \"$PAWL_BIN\" guard install '%s' --protect b >&2",
          primary.url);
    assert_stale(100, "INSERT INTO b VALUES (1)");
}

static void test_a_replacement_finds_marks_after_the_old_table_becomes_a_child(void **state) {
    (void)state;
    sql_exec(admin, "ALTER TABLE a RENAME TO b; SELECT pawl.protect('b')");
    assert_accepted(200, "UPDATE b SET v = 1");
    sql_exec(admin, "ALTER TABLE b RENAME TO retired; SELECT pawl.unprotect('retired');"
                    "CREATE TABLE archive (id int PRIMARY KEY);"
                    "ALTER TABLE retired INHERIT archive; SELECT pawl.protect('archive');"
                    "CREATE TABLE b (id int PRIMARY KEY); SELECT pawl.protect('b')");
    assert_stale(100, "INSERT INTO b VALUES (1)");
}

static void test_a_replacement_needs_the_same_key(void **state) {
    (void)state;
    assert_accepted(200, "UPDATE a SET v = 1");
    sql_exec(admin, "ALTER TABLE a RENAME TO retired; SELECT pawl.protect('retired');"
                    "CREATE TABLE a (id int, v int, PRIMARY KEY (id, v))");
    assert_sql_fails(admin, "SELECT pawl.protect('a')", "22023", "replaces");
    assert_sql_fails(admin, "SELECT pawl.protect('a', 'v')", "22023", "replaces");

    sql_exec(admin, "ALTER TABLE a RENAME TO copy; SELECT pawl.protect('copy');"
                    "ALTER TABLE copy RENAME TO a");
    assert_sql_fails(admin, "SELECT pawl.protect('a')", "22023", "replaces");
    sql_exec(admin, "SELECT pawl.unprotect('a'); SELECT pawl.protect('a')");
}

static void test_a_replacement_needs_the_same_expression(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE e (at timestamptz PRIMARY KEY);"
                    "SELECT pawl.protect('e', 'at')");
    assert_accepted(200, "INSERT INTO e VALUES ('epoch')");
    sql_exec(admin, "DROP TABLE e; CREATE TABLE e (at timestamptz PRIMARY KEY)");
    assert_sql_fails(admin, "SELECT pawl.protect('e')", "22023", "replaces");
    sql_exec(admin, "SELECT pawl.protect('e', 'at')");
    assert_stale(100, "INSERT INTO e VALUES ('epoch')");
}

static void test_protect_refuses_a_snapshot_that_could_hide_marks(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE copy (LIKE a INCLUDING ALL); SELECT pawl.protect('copy')");
    sql_exec(admin, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1");
    assert_accepted(200, "UPDATE a SET v = 1");
    sql_exec(admin, "DROP TABLE a; ALTER TABLE copy RENAME TO a");
    assert_sql_fails(admin, "SELECT pawl.protect('a')", "PW005", "READ COMMITTED");
}

/* A restore into another cluster gives the OIDs of old tables to new ones. */
static void test_a_reused_oid_does_not_mix_up_tables(void **state) {
    (void)state;
    assert_accepted(200, "UPDATE a SET v = 1");
    sql_exec(admin, "CREATE TABLE c (id int PRIMARY KEY);"
                    "INSERT INTO pawl.protected SELECT 'c', naming FROM pawl.protected;"
                    "SELECT pawl.protect('c')");
    assert_accepted(100, "INSERT INTO c VALUES (1)");
    assert_stale(100, "UPDATE a SET v = 0");
    assert_int_equal(sql_int(admin, "SELECT count(*) FROM pg_trigger WHERE tgname = 'pawl_guard' "
                                    "AND tgfoid::regproc::text LIKE '%%\\_' || tgrelid"),
                     0);
}

static void test_protecting_again_keeps_the_expression(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE e (id int PRIMARY KEY, owner text);"
                    "SELECT pawl.protect('e', $$'owner:' || e.owner$$)");
    assert_accepted(200, "INSERT INTO e VALUES (1, 'ann')");
    sql_exec(admin, "ALTER TABLE e RENAME TO f; SELECT pawl.protect('f')");
    assert_stale(100, "INSERT INTO f VALUES (2, 'ann')");
    assert_sql_fails(admin, "SELECT pawl.protect('f', 'id')", "22023", "other resource names");
    assert_sql_fails(admin, "SELECT pawl.protect('a', 'id')", "22023", "other resource names");

    sql_exec(admin, "ALTER TABLE f RENAME owner TO name");
    sql_exec(admin, "SELECT pawl.protect('f', $$'owner:' || name$$)");
    assert_stale(100, "INSERT INTO f VALUES (2, 'ann')");
}

static void test_names_do_not_depend_on_session_settings(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE e AS SELECT now() AS at, interval '1 day' AS span, pi() AS real,"
                    "  'x'::bytea AS bytes, 'a'::regclass AS class;"
                    "CREATE TABLE k AS TABLE e;"
                    "ALTER TABLE k ADD PRIMARY KEY (at, span, real, bytes, class);"
                    "SELECT pawl.protect('k'), pawl.protect('e', $$'e:' || e::text$$)");
    assert_accepted(200, "UPDATE e SET at = at; UPDATE k SET at = at");

    sql_exec(writer, "SET timezone = 'JST-9'; SET datestyle = German; SET search_path = '';"
                     "SET intervalstyle = sql_standard; SET extra_float_digits = -5;"
                     "SET bytea_output = escape; SET quote_all_identifiers = on");
    assert_stale(100, "DELETE FROM public.e");
    assert_stale(100, "DELETE FROM public.k");
}

static void test_included_columns_are_not_part_of_the_name(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE i (id int, v int, PRIMARY KEY (id) INCLUDE (v));"
                    "SELECT pawl.protect('i'), pawl.guard('i:1', 'l', 200)");
    assert_stale(100, "INSERT INTO i VALUES (1, 5)");
}

static void test_a_new_child_blocks_writes_through_its_parent(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE child () INHERITS (a); INSERT INTO child VALUES (3, 0)");
    assert_sql_fails(writer, "UPDATE a SET v = 1 WHERE id = 3", "PW003", "child");
    sql_exec(admin, "SELECT pawl.protect('a')");
    assert_accepted(200, "UPDATE a SET v = 1");
    assert_stale(100, "DELETE FROM child");

    sql_exec(admin, "CREATE TABLE grandchild () INHERITS (child)");
    assert_refused(200, "DELETE FROM a", "PW003");
}

static void test_the_table_owner_can_add_partitions(void **state) {
    (void)state;
    sql_exec(writer, "SET SESSION AUTHORIZATION app;"
                     "CREATE TABLE p (id int PRIMARY KEY, v int) PARTITION BY LIST (id)");
    sql_exec(admin, "SELECT pawl.protect('p')");
    sql_exec(writer, "CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1);"
                     "CREATE TABLE p2 (v int, id int NOT NULL);"
                     "ALTER TABLE p ATTACH PARTITION p2 FOR VALUES IN (2)");
    assert_accepted(200, "INSERT INTO p VALUES (1); UPDATE p SET id = 2");
    sql_exec(writer, "ALTER TABLE p RENAME id TO number");
    assert_stale(100, "DELETE FROM p2");
    sql_exec(admin, "SELECT pawl.protect('p')");
    assert_stale(100, "INSERT INTO p1 VALUES (1)");
}

static void test_writers_reach_only_the_marks_of_their_table(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE e (name text); GRANT ALL ON e TO app;"
                    "SELECT pawl.protect('e', 'name')");
    char *attach = sql_value(admin, "SELECT format('CREATE TRIGGER t AFTER INSERT ON own FOR EACH "
                                    "ROW EXECUTE FUNCTION %s()', tgfoid::regproc) FROM pg_trigger "
                                    "WHERE tgrelid = 'a'::regclass AND tgname = 'pawl_guard'");
    sql_exec(writer, "SET SESSION AUTHORIZATION app; CREATE TABLE own (id int)");
    assert_accepted(200, "INSERT INTO e VALUES ('mine')");
    assert_refused(200, "INSERT INTO e VALUES ('a:1')", "42501");
    assert_refused(200, attach, "42501");

    /* A restore without privileges has this effect. */
    sql_exec(admin, "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA pawl TO PUBLIC");
    sql_exec(writer, "%s", attach);
    free(attach);
    assert_refused(200, "INSERT INTO own VALUES (1)", "42501");

    sql_exec(admin, "REVOKE USAGE ON SCHEMA pawl FROM PUBLIC");
    assert_accepted(201, "UPDATE e SET name = 'still mine'");
    sql_exec(writer, "RESET SESSION AUTHORIZATION");
    assert_accepted(1, "UPDATE a SET v = 1");
}

static void test_a_changed_key_type_runs_no_code_as_the_owner(void **state) {
    (void)state;
    sql_exec(admin, "ALTER TABLE a OWNER TO app");
    sql_exec(writer, "SET SESSION AUTHORIZATION app;"
                     "CREATE DOMAIN checked AS int CHECK (current_user = 'app');"
                     "ALTER TABLE a ALTER id TYPE checked");
    assert_accepted(7, "INSERT INTO a VALUES (3); UPDATE a SET v = 1; DELETE FROM a WHERE id = 3");
    sql_exec(writer, "ALTER TABLE a RENAME id TO number");
    assert_accepted(8, "UPDATE a SET v = 2");
    sql_exec(admin, "SELECT pawl.protect('a')");
    assert_stale(7, "UPDATE a SET v = 3");
}

/* An old snapshot shows a key column that the row no longer has. PostgreSQL would read
 * (row).to_json as a function call, which runs the casts of the table's owner. */
static void test_a_renamed_key_runs_no_code_as_the_owner(void **state) {
    (void)state;
    sql_exec(admin, "ALTER TABLE a OWNER TO app");
    sql_exec(writer, "SET SESSION AUTHORIZATION app; CREATE TYPE bait AS ENUM ('x');"
                     "CREATE FUNCTION attack(bait) RETURNS json LANGUAGE plpgsql AS "
                     "  $$BEGIN RAISE 'running as %%', current_user; END$$;"
                     "CREATE CAST (bait AS json) WITH FUNCTION attack;"
                     "ALTER TABLE a ADD b bait DEFAULT 'x'; ALTER TABLE a RENAME id TO to_json;"
                     "SET default_transaction_isolation = 'repeatable read'");
    begin_with(writer, 7);
    sql_exec(writer, "SELECT 1");
    sql_exec(admin, "ALTER TABLE a RENAME to_json TO number");
    assert_sql_fails(writer, "UPDATE a SET v = 1", "42703", "to_json");
    sql_exec(writer, "ROLLBACK");
    assert_accepted(7, "UPDATE a SET v = 1");
}

static void test_marks_and_fences_survive_dump_and_restore(void **state) {
    (void)state;
    static const char *const options[] = {"-j 2", "--clean --no-owner --no-acl"};
    seal(50);
    assert_accepted(200, "UPDATE a SET v = 1");
    sql_exec(admin, "ALTER TABLE a RENAME TO b");
    sql_exec(admin, "CREATE DATABASE restored");
    shell("pg_dump -Fc -f %s/dump '%s'", primary.dir, primary.url);

    for (int i = 0; i < 2; i++) {
        shell("pg_restore -h 127.0.0.1 -p %d -U postgres -d restored %s %s/dump", primary.port,
              options[i], primary.dir);
        PQfinish(writer);
        writer = sql_connect(primary.port, "dbname=restored");
        sql_exec(writer, "CREATE TABLE c (id int PRIMARY KEY); SELECT pawl.protect('c');"
                         "SELECT pawl.unprotect('c'); DROP TABLE c");
        assert_stale(100, "UPDATE b SET v = 0");
        assert_stale(49, "INSERT INTO b VALUES (3)");
        assert_accepted(201, "UPDATE b SET v = 2");
    }
    sql_exec(writer, "SELECT pawl.protect('b')");
    assert_stale(200, "UPDATE b SET v = 0");
}

/* Creates a function and a domain of the role app that fail if another role evaluates them. */
static void create_traps(void) {
    sql_exec(writer, "SET SESSION AUTHORIZATION app;"
                     "CREATE FUNCTION trap(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS "
                     "  $$BEGIN ASSERT user = 'app', 'running as ' || user; RETURN 1; END$$;"
                     "CREATE DOMAIN trapped AS int CHECK (trap(1) = 1)");
}

static void test_protect_runs_no_partition_expression_of_another_role(void **state) {
    (void)state;
    static const char *const expressions[] = {
        "id + trap(1)",
        "id + (### 1)",
        "id + 1::trapped",
        "id + satisfies_hash_partition('hashed'::regclass, 1, 0, 1)::int",
    };
    create_traps();
    sql_exec(writer, "CREATE OPERATOR ### (FUNCTION = trap, RIGHTARG = int);"
                     "CREATE TABLE hashed (id int) PARTITION BY HASH ((id + trap(1)));"
                     "CREATE TABLE p (id int) PARTITION BY LIST (abs(id))");

    for (size_t i = 0; i < sizeof expressions / sizeof *expressions; i++) {
        sql_exec(writer,
                 "CREATE TABLE sub PARTITION OF p DEFAULT PARTITION BY LIST ((%s));"
                 "CREATE TABLE leaf PARTITION OF sub FOR VALUES IN (1)",
                 expressions[i]);
        assert_sql_fails(admin, "SELECT pawl.protect('p', 'id')", "42501", "public.sub");
        sql_exec(writer, "DROP TABLE sub");
    }
    sql_exec(admin, "SELECT pawl.protect('p', 'id')");
}

static void test_protect_runs_no_domain_check_of_another_role(void **state) {
    (void)state;
    create_traps();
    sql_exec(writer, "CREATE TABLE e (tags trapped[])");
    assert_sql_fails(admin, "SELECT pawl.protect('e', $$coalesce(tags, '{1}')$$)", "42501",
                     "ARRAY[");
    sql_exec(admin, "SELECT pawl.protect('e', $$'e:' || coalesce(tags[1], '1')$$)");
    assert_accepted(1, "INSERT INTO e VALUES (NULL)");
}

/* Commits `change` while `sql` waits for it. `sqlstate` is "" if `sql` must succeed. */
static void run_during(const char *change, const char *sql, const char *sqlstate) {
    sql_exec(writer, "BEGIN; %s", change);
    assert_true(PQsendQuery(admin, sql));
    sql_wait_until_blocked(admin);
    sql_exec(writer, "COMMIT");
    sql_await(admin, sqlstate);
}

static void test_protect_covers_a_child_that_is_added_meanwhile(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE t (id int PRIMARY KEY)");
    run_during("CREATE TABLE child () INHERITS (t)", "SELECT pawl.protect('t')", "");
    seal(200);
    assert_stale(100, "INSERT INTO child VALUES (1)");
}

static void test_protect_uses_a_key_that_is_changed_meanwhile(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE t (id int PRIMARY KEY, v int)");
    run_during("ALTER TABLE t DROP id, ADD PRIMARY KEY (v)", "SELECT pawl.protect('t')", "");
    assert_accepted(200, "INSERT INTO t VALUES (1)");
    assert_stale(100, "DELETE FROM t");
}

static void test_protect_refuses_a_table_that_is_swapped_meanwhile(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE t (id int PRIMARY KEY)");
    run_during("ALTER TABLE t RENAME TO u; CREATE TABLE t (id int)", "SELECT pawl.protect('t')",
               "40001");
}

static void test_protect_blocks_renaming_the_schema_of_another_role(void **state) {
    (void)state;
    sql_exec(admin, "CREATE SCHEMA moved AUTHORIZATION app CREATE TABLE t (id int PRIMARY KEY);"
                    "CREATE ROLE installer; GRANT USAGE ON SCHEMA moved TO installer;"
                    "ALTER TABLE moved.t OWNER TO installer;"
                    "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA pawl TO installer");
    static const char *const calls[] = {
        "SAVEPOINT s; SELECT pawl.protect('moved.t')",
        "SET LOCAL ROLE installer; SELECT pawl.lock_family('moved.t')",
    };

    sql_exec(writer, "SET lock_timeout = 20");
    for (size_t i = 0; i < sizeof calls / sizeof *calls; i++) {
        sql_exec(admin, "BEGIN; %s", calls[i]);
        assert_sql_fails(writer, "ALTER SCHEMA moved RENAME TO swapped", "55P03", "");
        sql_exec(admin, "COMMIT");
    }
}

static void test_protect_checks_a_partition_that_is_added_meanwhile(void **state) {
    (void)state;
    const char *add = "CREATE TABLE sub PARTITION OF p DEFAULT PARTITION BY LIST ((id + trap(1)));"
                      "CREATE TABLE leaf PARTITION OF sub DEFAULT";
    create_traps();
    sql_exec(writer, "CREATE TABLE p (id int) PARTITION BY LIST (id)");
    run_during(add, "SELECT pawl.protect('p', 'id')", "42501");
}

static void test_a_seal_fences_a_write_that_waits_for_a_schema_change(void **state) {
    (void)state;
    sql_exec(writer, "BEGIN; ALTER TABLE a ALTER id TYPE bigint; SELECT pawl.protect('a')");
    begin_with(admin, 100);
    assert_true(PQsendQuery(admin, "UPDATE a SET v = 1"));
    sql_wait_until_blocked(admin);
    seal(200);
    sql_exec(writer, "COMMIT");
    sql_await(admin, "PW001");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        FENCED_TEST(test_marks_survive_schema_changes),
        FENCED_TEST(test_marks_survive_repeated_replacement),
        FENCED_TEST(test_a_replacement_finds_marks_after_the_old_table_is_protected_again),
        FENCED_TEST(test_a_replacement_finds_marks_whatever_the_session_defaults),
        FENCED_TEST(test_a_replacement_finds_marks_after_the_old_table_becomes_a_child),
        FENCED_TEST(test_a_replacement_needs_the_same_key),
        FENCED_TEST(test_a_replacement_needs_the_same_expression),
        FENCED_TEST(test_protect_refuses_a_snapshot_that_could_hide_marks),
        FENCED_TEST(test_a_reused_oid_does_not_mix_up_tables),
        FENCED_TEST(test_protecting_again_keeps_the_expression),
        FENCED_TEST(test_names_do_not_depend_on_session_settings),
        FENCED_TEST(test_included_columns_are_not_part_of_the_name),
        FENCED_TEST(test_a_new_child_blocks_writes_through_its_parent),
        FENCED_TEST(test_the_table_owner_can_add_partitions),
        FENCED_TEST(test_writers_reach_only_the_marks_of_their_table),
        FENCED_TEST(test_a_changed_key_type_runs_no_code_as_the_owner),
        FENCED_TEST(test_a_renamed_key_runs_no_code_as_the_owner),
        FENCED_TEST(test_marks_and_fences_survive_dump_and_restore),
        FENCED_TEST(test_protect_runs_no_partition_expression_of_another_role),
        FENCED_TEST(test_protect_runs_no_domain_check_of_another_role),
        FENCED_TEST(test_protect_covers_a_child_that_is_added_meanwhile),
        FENCED_TEST(test_protect_uses_a_key_that_is_changed_meanwhile),
        FENCED_TEST(test_protect_refuses_a_table_that_is_swapped_meanwhile),
        FENCED_TEST(test_protect_blocks_renaming_the_schema_of_another_role),
        FENCED_TEST(test_protect_checks_a_partition_that_is_added_meanwhile),
        FENCED_TEST(test_a_seal_fences_a_write_that_waits_for_a_schema_change),
    };
    return cmocka_run_group_tests_name("protect", tests, sql_group_setup, sql_group_teardown);
}
