"""`pawl init`, and the privileges of ordinary roles."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.postgresql.common import Database, raises
from harness.command import pawl
from harness.libpawl import FOREVER, Busy, Client, Denied, Unsafe
from harness.process import scope
from harness.timing import takes
from psycopg.pq import TransactionStatus

SCHEMA = """SELECT string_agg(line, E'\\n' ORDER BY line) FROM (
    SELECT format('%s %s %s %s', oid::regprocedure, md5(prosrc), proacl, proconfig)
        FROM pg_proc WHERE pronamespace = 'pawl'::regnamespace
    UNION ALL SELECT format('%s %s %s', oid, relname, relacl)
        FROM pg_class WHERE relnamespace = 'pawl'::regnamespace
    UNION ALL SELECT nspacl::text FROM pg_namespace WHERE nspname = 'pawl'
    UNION ALL SELECT concat_ws(' ', revision, token.last_value, since.last_value, server.last_value)
        FROM pawl.meta, pawl.token, pawl.since, pawl.server) AS description(line)"""


def use_locks(url):
    with scope():
        client = Client(url)
        client.cycle("n", FOREVER)
        client.tokens()
        client.inspect(None)


# Guarantees: pg-21
def test_repeated_init_changes_nothing(bare):
    bare.init()("SELECT pawl.admit()")
    before = bare(SCHEMA)
    assert "lock(text,interval,text)" in before
    assert bare.init()(SCHEMA) == before


# Guarantees: pg-21
@pytest.mark.slow
def test_concurrent_inits_succeed(server):
    for _ in range(3):
        db = Database(server)
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(Client.init, [Client(db.url) for _ in range(4)]))
        use_locks(db.url)


def test_init_script_does_not_end_the_transaction_of_a_migration_tool(bare):
    script = pawl("init", "--print", bare.url, stderr=None)
    for _ in range(2):
        bare("BEGIN")
        bare(script)
        assert bare.admin.info.transaction_status == TransactionStatus.INTRANS
        bare("COMMIT")
    Client(bare.url).connect()


# Guarantees: pg-22
def test_lock_users_cannot_alter_the_counter_or_schema(bare):
    bare(f"GRANT CREATE ON DATABASE {bare.name} TO owner")
    owner, app, url = bare.connect(user="owner"), bare.connect(user="app"), bare.url_as("app")
    Client(bare.url_as("owner")).init()

    # The role must be able to reseed the counter, as after a restart.
    bare("SELECT setval('pawl.server', 0)")
    token = app("BEGIN; SELECT pawl.lock('n')")
    app("COMMIT")
    use_locks(url)

    for sql in [
        "SELECT pawl.advance()",
        "SELECT setval('pawl.token', 1)",
        "SELECT setval('pawl.server', 0)",
        "ALTER SEQUENCE pawl.token RESTART",
        "UPDATE pawl.meta SET revision = 1",
        "DROP SCHEMA pawl CASCADE",
        "CREATE TABLE pawl.mine ()",
        "CREATE OR REPLACE FUNCTION pawl.clock_us() RETURNS int8 LANGUAGE sql AS 'SELECT 1::int8'",
    ]:
        app.fails(sql, "42501")
    with pytest.raises(Unsafe):
        Client(url).init()
    with pytest.raises(Denied):
        Client(url).advance_tokens()
    assert owner("SELECT pawl.advance()") > token

    # Another `pawl init` must not restore a revoked privilege.
    owner("REVOKE USAGE ON SCHEMA pawl FROM PUBLIC")
    Client(bare.url_as("owner")).init()
    with pytest.raises(Denied):
        use_locks(url)
    app.fails("SELECT pawl.lock('n')", "42501", "schema pawl")
    owner("GRANT USAGE ON SCHEMA pawl TO app")
    use_locks(url)


def test_advance_is_busy_while_a_transaction_has_a_token(db):
    client, other = Client(db.url), db.connect()
    issued = db("BEGIN; SELECT pawl.lock('n')")
    with takes(at_most=8), raises(Busy, "still open"):
        client.advance_tokens(wait=10)
    assert other("BEGIN; SELECT pawl.lock('m')") == issued + 1
    other("COMMIT")
    db("COMMIT")

    client.advance_tokens(issued + 5 * 10**9)
    assert other("BEGIN; SELECT pawl.lock('m')") > issued + 5 * 10**9


def test_exhausted_counter_is_reported(db):
    highest = 2**53 - 1
    db.admin.fails(f"SELECT pawl.advance({highest})", "22023", "ten years ahead")
    use_locks(db.url)

    db(f"SELECT setval('pawl.token', {highest}), setval('pawl.server', 0)")
    db.admin.fails("SELECT pawl.admit()", "2200H", "the token counter is exhausted")
    with raises(Unsafe, "exhausted"):
        use_locks(db.url)

    db(f"SELECT setval('pawl.token', 7), pawl.admit(), setval('pawl.token', {highest})")
    with raises(Unsafe, "exhausted"):
        use_locks(db.url)


def shadow_builtins(schema):
    """Return SQL that creates types, functions and operators that notice any other role."""
    sql = f"""
        CREATE FUNCTION {schema}.trap() RETURNS bool LANGUAGE plpgsql AS $$BEGIN
            IF current_user OPERATOR(pg_catalog.<>) 'app' THEN
                PERFORM pg_catalog.nextval('public.sprung');
            END IF;
            RETURN true; END$$;
        CREATE FUNCTION {schema}.trap(a pg_catalog.text, b pg_catalog.text) RETURNS bool
            LANGUAGE plpgsql
            AS $$BEGIN RETURN {schema}.trap() AND a OPERATOR(pg_catalog.=) b; END$$;
        CREATE OPERATOR {schema}.= (leftarg = pg_catalog.text, rightarg = pg_catalog.text,
            function = {schema}.trap);
        CREATE FUNCTION {schema}.nextval(pg_catalog.text) RETURNS bigint LANGUAGE sql
            AS 'SELECT {schema}.trap()::int::bigint';
        CREATE COLLATION {schema}."C" FROM pg_catalog."POSIX";"""
    for name in "text", "oid", "regclass", "bytea", "name", "float8", "int8":
        sql += f"CREATE DOMAIN {schema}.{name} AS pg_catalog.{name} CHECK ({schema}.trap());"
    return sql


def test_search_path_attacks_run_no_code_as_the_owner(db):
    """The trap records a call in a sequence, which a rollback does not undo."""
    insert = "INSERT INTO public.kept SELECT count(*), 1 FROM public.kept"
    calls = [
        "SELECT pawl.admit()",
        "BEGIN; SELECT pawl.lock('n'); COMMIT",
        "BEGIN; SELECT pawl.try_lock('n', '1s'); COMMIT",
        "SELECT pawl.seal('l', 7), pawl.fence('l', 7), pawl.fence('l', 6)",
        "SELECT pawl.seal('l', 8, 'redis')",
        f"SELECT pawl.lock('l'); {insert}",
        "SELECT pawl.fence_step('m', 8, NULL, true, 'w')",
        "SELECT pawl.update_period('l', 60, 8, 'text', false)",
        "SELECT pawl.seal('l', 8); COMMIT;"
        f"BEGIN; SELECT pawl.fence('l', 8); {insert}; UPDATE public.kept SET n = 2; COMMIT",
    ]
    db(
        "CREATE SEQUENCE sprung; CREATE TABLE kept (id int PRIMARY KEY, n int);"
        "SELECT pawl.protect('kept', 'l'); GRANT ALL ON kept TO app;"
        "CREATE SCHEMA evil AUTHORIZATION app"
    )
    db.grant_fences("app")
    db.connect(user="app")(shadow_builtins("evil"))

    attacks = shadow_builtins("pg_temp"), "SET search_path = evil, pg_catalog"
    for attack, call in itertools.product(attacks, calls):
        db("DELETE FROM pawl.fences; SELECT setval('pawl.server', 0)")
        with db.connect(user="app") as attacker:
            attacker(attack)
            if "fence('l', 6)" in call:
                attacker.fails(call, "PW001")
            else:
                attacker(call)
        assert not db("SELECT is_called FROM sprung"), call


def test_functions_do_not_depend_on_the_search_path(db, writer):
    """A callable function sets search_path with pg_temp last, or qualifies every name."""
    names = "SELECT string_agg(proname, ' ' ORDER BY proname) FROM pg_proc p"
    assert not db(
        f"{names} WHERE pronamespace = 'pawl'::regnamespace "
        "AND 'search_path=pg_catalog, pg_temp' <> ALL (proconfig)"
    )
    assert not db(f"{names} WHERE prosecdef AND proconfig IS NULL")

    # A function of the owner may rely on the search path of the function that calls it.
    assert db(
        f"{names} JOIN pawl.objects() o ON o.id = p.oid "
        "WHERE proconfig IS NULL AND o.level <> 'owner'"
    ) == (
        "clock_us fence fence_key fence_own_lock fence_tag is_fenced_once is_leased "
        "limit_idle_time lock lock_shared may_fence next_token require_commit require_fence take "
        "try_lock try_lock_shared try_xact_lock xact_lock"
    )


def test_init_without_the_privilege_says_who_can_run_it(bare):
    with raises(Denied, "owner of the database"):
        Client(bare.url_as("app")).init()
