"""pawl.protect, whose triggers refuse every write without the fence."""

import pytest
from faults.postgresql.common import Database, Writer
from harness.process import run

BY_ROW = "expression => $$'a:' || id$$"
ADD_PARENT = """CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (0);
    GRANT DELETE ON parent TO app;
    ALTER TABLE a ADD p int DEFAULT 0 REFERENCES parent ON DELETE CASCADE"""

pytestmark = pytest.mark.usefixtures("writer")


def version(db):
    return db.admin.info.server_version // 10000


# Guarantees: fence-10
def test_protected_table_refuses_every_write_without_its_fence(db, writer):
    db(f"{ADD_PARENT}; ALTER TABLE a ALTER p DROP DEFAULT")
    db("SET pawl.bypass = on; UPDATE a SET p = NULL WHERE id = 1")
    writer.seal(1, "manual")
    merge = "MERGE INTO a USING (SELECT) s ON true WHEN NOT MATCHED THEN INSERT VALUES (1)"
    for sql in [
        "INSERT INTO a VALUES (3)",
        "INSERT INTO a VALUES (1) ON CONFLICT (id) DO UPDATE SET v = 1",
        "COPY a (id, v) FROM PROGRAM 'echo 4,4' (FORMAT csv)",
        "UPDATE a SET v = 2",
        "DELETE FROM parent",
        "DELETE FROM a",
        "TRUNCATE a",
        *[merge] * (version(db) >= 15),
    ]:
        writer.unfenced(sql)
        writer.unfenced(f"SELECT pawl.fence('manual', 1); {sql}")
        writer.accepted(7, sql)


def test_lock_can_depend_on_the_old_and_the_new_row(db, writer):
    writer.seal(7, "a:1", "a:3", "a:11")
    writer.seal(5, "a:2")
    db(f"SELECT pawl.protect('a', {BY_ROW})")
    writer.refused("SELECT pawl.fence('a:1', 7); UPDATE a SET v = 1", "PW003", "lock 'a:2'")
    writer.unfenced("SELECT pawl.fence('a:1', 7); UPDATE a SET id = 3 WHERE id = 1")
    writer.unfenced("SELECT pawl.fence('a:3', 7); UPDATE a SET id = 3 WHERE id = 1")
    writer.unfenced("SELECT pawl.fence('a:11', 7); DELETE FROM a WHERE id = 1")
    writer.unfenced("SELECT pawl.fence('a:1', 7), pawl.fence('a:2', 5); TRUNCATE a")

    writer(
        "SELECT pawl.fence('a:1', 7), pawl.fence('a:2', 5), pawl.lock('a:3');"
        "UPDATE a SET v = 1; UPDATE a SET id = 3 WHERE id = 1"
    )
    db("SELECT pawl.protect('a', expression => 'nullif(v, 1)')")
    writer.refused("DELETE FROM a", "PW003", "the row has no lock name")


def test_expression_may_use_any_column_name(db, writer):
    db("""CREATE TABLE "T %s" (id int, "Odd ""%name" text, lower text, text text, doc jsonb,
        ci text COLLATE "POSIX", "end" int DEFAULT 1, year int DEFAULT 2, date date)""")
    insert = """INSERT INTO "T %s" VALUES (5, 'X', 'Y', 'z', '{"id": 9}', 'Z')"""
    for expression, lock in [
        ("'id:' || ID || 'it''s id'", "id:5it's id"),
        ('"Odd ""%name" || lower(lower)', "Xy"),
        ("concat_ws(':', id % 4, text::text)", "1:z"),
        ("doc ->> 'id'", "9"),
        ("ci", "Z"),
        ("$q$an id:$q$ || id", "an id:5"),
        (r"E'\' id ' || id", "' id 5"),
        ("/* it's */ 'id ' || id", "id 5"),
        ("-- it's\n'id ' || id", "id 5"),
        ("""'"' || id || '"'""", '"5"'),
        ('CASE WHEN id > 0 THEN "end" END', "1"),
        ("CAST(id AS text) || text 'a' || text", "5az"),
        ("extract(year FROM date '2000-01-01') + year", "2002"),
    ]:
        db(f"""SELECT pawl.protect('"T %s"', expression => $${expression}$$)""")
        writer.seal(7, lock)
        writer.unfenced(insert)
        writer(f"SELECT pawl.fence($${lock}$$, 7); {insert}")

    db.admin.fails("SELECT pawl.protect('a')", "22023", "either a lock name")
    db.admin.fails("SELECT pawl.protect('a', 'l', 'id')", "22023", "either a lock name")
    db.admin.fails("SELECT pawl.protect('a', expression => 'typo')", "42703", "typo")


def test_lock_name_may_have_a_nondeterministic_collation(db, writer):
    if not db("SELECT count(*) FROM pg_collation WHERE collprovider = 'i'"):
        pytest.skip("the server was built without ICU")
    db(
        "CREATE COLLATION ci (provider = icu, locale = 'und', deterministic = false);"
        "ALTER TABLE a ADD k text COLLATE ci DEFAULT 'k';"
        "SELECT pawl.protect('a', expression => 'k')"
    )
    writer("SELECT pawl.lock(k) FROM a; SELECT pawl.require_fence(k) FROM a; UPDATE a SET v = 1")


def test_check_of_a_row_does_not_grow_with_the_number_of_fences(db, writer):
    db(f"SELECT pawl.protect('a', {BY_ROW})")
    db("SELECT pawl.seal('a:' || n, 7) FROM generate_series(1, 1000) n")
    writer(
        "BEGIN; SELECT pawl.fence('a:' || n, 7) FROM generate_series(3, 1000) n;"
        "SELECT pawl.require_fence('a:' || n) FROM generate_series(3, 1000) n;"
        "INSERT INTO a SELECT generate_series(3, 1000)"
    )
    assert 1 <= len(writer("SHOW pawl.fenced")) <= 500
    writer.fails(
        "SAVEPOINT s; SELECT pawl.fence('a:1', 7); ROLLBACK TO s;DELETE FROM a WHERE id = 1",
        "PW003",
        "lock 'a:1'",
    )
    writer("ROLLBACK TO s; COMMIT")
    writer.unfenced("DELETE FROM a WHERE id = 1000")


def test_cached_plan_does_not_remember_the_fence(writer):
    """The triggers of a constant name check the fence once per execution, not once per plan."""
    writer(
        "SET plan_cache_mode = force_generic_plan; PREPARE prepared AS UPDATE a SET v = 1;"
        "CREATE FUNCTION write() RETURNS void LANGUAGE plpgsql "
        "AS 'BEGIN UPDATE a SET v = 2; END'"
    )
    for sql in "EXECUTE prepared", "SELECT write()":
        writer.accepted(7, sql)
        writer.unfenced(sql)
        writer.unfenced(f"SAVEPOINT s; SELECT pawl.fence('l', 7); {sql}; ROLLBACK TO s; {sql}")


def test_forged_setting_cannot_lock_out_later_holders(db, writer):
    """A cascade runs as the table's owner, who may use fences."""
    db(ADD_PARENT)
    writer.refused(
        "SET SESSION AUTHORIZATION app; SELECT set_config('pawl.locked', "
        "' ' || pawl.fence_tag('l') || '=' || pawl.next_token() + 80000000000, true);"
        "DELETE FROM parent",
        "PW010",
        "pawl: unsealed token ",
    )
    db("SELECT pawl.seal('l', pawl.next_token())")


# Guarantees: fence-10
def test_protection_follows_schema_changes(db, writer):
    db(
        f"SELECT pawl.protect('a', {BY_ROW}); CREATE SCHEMA moved; ALTER TABLE a RENAME id TO k;"
        "ALTER TABLE a DROP CONSTRAINT a_pkey; ALTER TABLE a RENAME TO b;"
        "ALTER TABLE b SET SCHEMA moved"
    )
    writer.refused("DELETE FROM moved.b WHERE k = 1", "PW003", "moved.b: first call pawl.fence")
    writer("SELECT pawl.lock('a:1'); DELETE FROM moved.b WHERE k = 1")

    assert db("SELECT pawl.unprotect('moved.b')")
    assert db("SELECT pawl.unprotect('moved.b')") is False
    writer("DELETE FROM moved.b; TRUNCATE moved.b")


# Guarantees: fence-10
def test_partitions_and_children_are_protected(db, writer):
    protect = f"pawl.protect('p', {BY_ROW})"
    db(
        "CREATE TABLE p (id int) PARTITION BY LIST (id);"
        f"CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1); SELECT {protect};"
        "CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2); CREATE TABLE child () INHERITS (a)"
    )
    writer.unfenced("INSERT INTO p2 VALUES (2)")
    writer.unfenced("TRUNCATE p1")
    writer.seal(7, "a:1")
    writer.unfenced("SELECT pawl.fence('a:1', 7); INSERT INTO p VALUES (1); UPDATE p SET id = 2")

    assert db(f"SELECT {protect} AND pawl.protect('a', 'l')")
    assert db(f"SELECT {protect} OR pawl.protect('a', 'l')") is False
    writer.unfenced("TRUNCATE p2")
    writer.unfenced("INSERT INTO child VALUES (3)")

    db(f"ALTER TABLE p2 DISABLE TRIGGER USER; SELECT {protect}")
    writer.unfenced("INSERT INTO p2 VALUES (2)")
    db("SELECT pawl.unprotect('p'), pawl.unprotect('a')")
    assert db("SELECT count(*) FROM pg_trigger WHERE tgname ~ '^pawl'") == 0


def test_protecting_again_blocks_nobody(db, writer):
    db("SET lock_timeout = 1000")
    writer.seal(7)
    writer("BEGIN; SELECT pawl.fence('l', 7); UPDATE a SET v = 7")
    assert db("SELECT pawl.protect('a', 'l')") is False

    if version(db) >= 14:  # A change waits for writers, but not for readers.
        writer("COMMIT; BEGIN; TABLE a")
        assert db("SELECT pawl.protect('a', 'm')")


def test_log_only_mode_warns_once_per_transaction(db, writer):
    warnings = []
    writer.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    db("SELECT pawl.protect('a', 'l', log_only => true); REVOKE USAGE ON SCHEMA pawl FROM PUBLIC")
    writer.accepted(7, "UPDATE a SET v = 7")
    assert not warnings

    writer("SET SESSION AUTHORIZATION app; UPDATE a SET v = 1; DELETE FROM a")
    writer("TRUNCATE a")
    assert ["allowed an unfenced write to public.a" in each for each in warnings] == [True, True]

    db("SELECT pawl.protect('a', 'l')")
    writer.unfenced("INSERT INTO a VALUES (1)")


def test_bypass_needs_no_privilege_and_leaves_nothing_behind(db):
    app = Writer(db, user="app")
    app("BEGIN; SET LOCAL pawl.bypass = on; UPDATE a SET v = 1; COMMIT")
    app.unfenced("UPDATE a SET v = 2")
    assert db("SELECT count(*) FROM pawl.fences") == 0

    app = Writer(db, user="app", options="-cpawl.bypass=truncate")
    app.unfenced("DELETE FROM a")
    app("TRUNCATE a")


def test_rows_cost_no_storage_and_no_reads(db, writer):
    db("CREATE TABLE wide (k text PRIMARY KEY); SELECT pawl.protect('wide', 'l')")
    db("SELECT pawl.seal('l', 7)")
    writer.begin(7)
    writer("INSERT INTO wide SELECT repeat('x', 600) || generate_series(1, 5000); DELETE FROM wide")
    assert (
        1
        <= writer(
            "SELECT sum(seq_scan + coalesce(idx_scan, 0) + n_tup_ins) "
            "FROM pg_stat_xact_all_tables WHERE schemaname = 'pawl'"
        )
        <= 5
    )


# Guarantees: fence-12
def test_table_owner_can_protect_it_and_gains_nothing(db, writer):
    db.grant_fences("app")
    writer("""SET SESSION AUTHORIZATION app;
        CREATE FUNCTION trap(int) RETURNS text LANGUAGE plpgsql AS
            $$BEGIN ASSERT user = 'app', 'running as ' || user; RETURN 'l'; END$$;
        CREATE FUNCTION eq(text, text) RETURNS boolean LANGUAGE plpgsql AS
            $$BEGIN RAISE 'a foreign operator was called'; END$$;
        CREATE OPERATOR = (leftarg = text, rightarg = text, function = eq);
        CREATE OPERATOR <> (leftarg = text, rightarg = text, function = eq);
        CREATE TABLE own (id int); SET search_path = public, pg_catalog;
        SELECT pawl.protect('own', expression => 'public.trap(id)')""")
    writer.unfenced("INSERT INTO own VALUES (1)")
    writer.accepted(7, "INSERT INTO own VALUES (1); SELECT pawl.require_fence('l')")
    writer.stale(6)
    writer.refused("SELECT pawl.unprotect('a')", "42501", "must be owner")
    writer.refused(
        "SELECT pawl.protect('a', 'l', log_only => true)",
        "42501",
        "permission denied" if version(db) >= 14 else "must be owner",
    )


# Guarantees: fence-12
def test_protect_runs_no_partition_expression_of_another_role(db, writer):
    writer("""SET SESSION AUTHORIZATION app;
        CREATE FUNCTION trap(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS
            $$BEGIN ASSERT user = 'app', 'running as ' || user; RETURN 1; END$$;
        CREATE TABLE p (id int) PARTITION BY LIST (id);
        CREATE TABLE q PARTITION OF p DEFAULT PARTITION BY LIST ((id + trap(1)))""")
    db.admin.fails("SELECT pawl.protect('p', 'l')", "42501", "code of role app")
    writer("SELECT pawl.protect('p', 'l')")


# Guarantees: fence-10
def test_fences_and_protection_survive_dump_and_restore(db):
    db("SELECT pawl.seal('l', 50)")
    run(db.server.program("pg_dump"), "-Fc", "-f", "dump", db.url)
    restored = Database(db.server)
    for options in ["-j", "2"], ["--clean", "--no-owner", "--no-acl"]:
        run(db.server.program("pg_restore"), "-d", restored.url, *options, "dump")
        writer = Writer(restored)
        writer.stale(49)
        writer.unfenced("UPDATE a SET v = 0")
        writer.accepted(50, "UPDATE a SET v = 2")
        assert writer("SELECT pawl.protect('a', 'l')") is False
