"""The revisions of the SQL schemas. See docs/internals/schemas.md."""

import contextlib
import hashlib
import itertools
import re
import shutil
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pymysql
import pytest

from faults.fencing.binding import pawl
from faults.postgresql.common import raises
from harness import command, servers
from harness.refusals import assert_keeps_failing
from harness.libpawl import Client, Unsafe
from harness.process import SOURCE, defer, run, scope, temporary_directory
from harness.timing import FULL, SLACK, TTL, takes, wait_until

SCHEMAS = Path(__file__).with_name("schemas")
RELEASES = sorted(each.name for each in SCHEMAS.iterdir() if each.is_dir())
DIALECTS = "postgresql", "mysql", "sqlite"
HEADER = (SOURCE / "src/base/revision.h").read_text()
numbers = itertools.count()


def revision_of(dialect):
    return int(re.search(rf'{dialect.upper()}_REVISION "?(\d+)', HEADER)[1])


def grant(token):
    return pawl.Grant("l", token, "redis")


class Database:
    """A new, empty database. Call it to run a statement and get its rows."""

    def __call__(self, statement):
        cursor = self.db.cursor()
        cursor.execute(statement)
        return list(cursor.fetchall()) if cursor.description else []

    def load(self, release):
        """Install the schema of a release."""
        for statement in self.split((SCHEMAS / release / f"{self.dialect}.sql").read_text()):
            self(statement)
        return self

    def split(self, script):
        return script.split(";\n")[:-1]

    def install(self):
        pawl.install(self.db)
        return self

    def write(self, token):
        with pawl.transaction(self.db, grant(token)):
            pass

    def set_revision(self, revision, oldest_client):
        self("DELETE FROM pawl_schema")
        self(f"INSERT INTO pawl_schema VALUES ({revision}, {oldest_client})")

    def data(self):
        return [self(f"SELECT {part}") for part in self.contents]


class SQLite(Database):
    dialect, url = "sqlite", None
    start = staticmethod(temporary_directory)
    contents = ["name, token, backend, used_at FROM pawl_fence", "* FROM pragma_user_version"]

    def __init__(self, directory):
        self.file = directory / f"{next(numbers)}.db"
        self.db = self.connect()

    def connect(self):
        db = sqlite3.connect(self.file, 60, isolation_level=None, check_same_thread=False)
        defer(db.close)
        db.execute("PRAGMA synchronous = off")
        return db

    def fill(self):
        self("INSERT INTO pawl_fence VALUES ('l', 7, 'redis', 1)")
        self("PRAGMA user_version = 42")

    def describe(self):
        return self("SELECT sql FROM sqlite_master ORDER BY name") + self.revision()

    def revision(self):
        return self("SELECT MAX(revision), MAX(oldest_client) FROM pawl_schema")


class MySQL(Database):
    dialect, start, revision = "mysql", servers.MySQL, SQLite.revision
    contents = [
        "name, token, backend, used_at FROM pawl_fence",
        "name, token, holder, owner, expires FROM pawl_lease",
        "name, seconds, token, record, expires FROM pawl_period",
    ]

    def __init__(self, server):
        self.server, self.name = server, f"test{next(numbers)}"
        self.url = server.url.removesuffix("test") + self.name
        server(f"CREATE DATABASE {self.name}")
        self.db = self.connect()

    def connect(self, autocommit=True):
        login = {"user": "pawl", "password": "secret", "database": self.name}
        db = pymysql.connect(
            host="127.0.0.1", port=self.server.port, autocommit=autocommit, **login
        )
        defer(db.close)
        return db

    def fill(self):
        self("INSERT INTO pawl_fence VALUES ('l', 7, 'redis', 1)")
        self("INSERT INTO pawl_period VALUES ('l', 60, 7, 'done', 9000000000000000)")
        self(
            "INSERT INTO pawl_lease (name, token, holder, owner, expires) "
            "VALUES ('held', 7, 'pid=1', 'owner', '2999-01-01')"
        )

    def describe(self):
        tables = self("SHOW TABLES")
        return [self(f"SHOW CREATE TABLE {table}") for (table,) in tables] + self.revision()


class PostgreSQL(Database):
    dialect = "postgresql"
    contents = [
        "lock, token, backend, writer, raised_at FROM pawl.fences",
        "name, token, holder, owner, expires FROM pawl.held_leases ORDER BY name",
        "lock, seconds, token, record FROM pawl.periods",
        "last_value FROM pawl.token",
        "pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = 'kept'::regclass ORDER BY 1",
    ]

    @staticmethod
    def start():
        server = servers.PostgreSQL()
        server("CREATE USER app")
        return server

    def __init__(self, server):
        self.server, self.name = server, f"test{next(numbers)}"
        self.address = f"127.0.0.1:{server.port}/{self.name}"
        self.url = f"postgresql://postgres@{self.address}?lease=on"
        server(f"CREATE DATABASE {self.name}")
        self.db = self.connect()

    def connect(self, **options):
        return self.server.connect(self.name, **options)

    def split(self, script):
        return [script]

    def fill(self):
        self("CREATE TABLE kept (id int); SELECT pawl.protect('kept', 'l')")
        self("SELECT pawl.grant_fence('app'); REVOKE ALL ON FUNCTION pawl.lock_shared FROM PUBLIC")
        self("SELECT pawl.advance(pawl.clock_us() + 3600000000)")
        self("SELECT pawl.seal('l', 7, 'redis'), pawl.update_period('l', 60, 7, 'done', false)")
        for name, shared in ("held", "false"), ("read", "true"):
            request = f"('{name}', 'pid=1', 'owner', NULL, 0, '1h', '0', {shared})"
            self(f"SELECT pawl.lease('acquire', ARRAY[{request}::pawl.lease_request], true, 0)")

    def describe(self):
        """Return the definitions and privileges of all objects."""
        dump = run(self.server.program("pg_dump"), "-s", "-npawl", self.url.partition("?")[0])
        lines = [line for line in dump.splitlines() if "restrict " not in line]  # a random key
        return lines + self.revision()

    def revision(self):
        return self("SELECT revision, oldest_client FROM pawl.meta")

    def set_revision(self, revision, oldest_client):
        self(f"UPDATE pawl.meta SET revision = {revision}, oldest_client = {oldest_client}")
        self(f"COMMENT ON SCHEMA pawl IS 'pawl, revision {revision}'")

    def psql(self, script, *options):
        """Return the errors of psql, which continues after each."""
        arguments = ["psql", "-qX", *options, "-f-", self.url.partition("?")[0]]
        return subprocess.run(arguments, input=script, capture_output=True, text=True).stderr


def on(*kinds):
    """The tests of one server share a worker, which starts it once."""

    def marks(kind):
        group = pytest.mark.xdist_group(f"upgrades-{kind.dialect}")
        return [group, pytest.mark.slow] if kind is MySQL else [group]

    cases = [pytest.param(kind, id=kind.dialect, marks=marks(kind)) for kind in kinds]
    return pytest.mark.parametrize("new", cases, indirect=True)


everywhere = on(PostgreSQL, MySQL, SQLite)


@pytest.fixture(scope="module")
def server_of():
    started = {}

    def server_of(kind):
        if kind not in started:
            with scope() as cleanup:
                started[kind] = kind.start()
                later.enter_context(cleanup.pop_all())
        return started[kind]

    with contextlib.ExitStack() as later:
        yield server_of


@pytest.fixture
def new(request, server_of):
    """A function that creates a database."""
    return lambda: request.param(server_of(request.param))


@pytest.fixture(scope="module")
def next_script(tmp_path_factory):
    """The script of a later PostgreSQL revision, which alters the table of leases."""
    source = shutil.copytree(SOURCE / "src", tmp_path_factory.mktemp("next") / "src")
    backend, revision = source / "backends/postgresql", revision_of("postgresql") + 1
    header = re.sub(r"(POSTGRESQL_REVISION) \d+", rf"\1 {revision}", HEADER)
    (source / "base/revision.h").write_text(header)
    with open(backend / "sql/steps.sql", "a") as file:
        file.write(f"IF step = {revision} THEN ALTER TABLE pawl.leases ADD x int; END IF;\n")

    inputs = re.search(r"input: files\((.*?)\)", (backend / "meson.build").read_text(), re.S)[1]
    parts = [backend / name for name in re.findall(r"'(.*)'", inputs)]
    run(sys.executable, backend / "embed.py", "sql", source / "out.sql", source / "out.c", *parts)
    return (source / "out.sql").read_text()


def threads():
    executor = ThreadPoolExecutor(4)
    defer(executor.shutdown)
    return executor


# --- a revision cannot be forgotten ---


# Guarantees: schema-4
@pytest.mark.parametrize("dialect", DIALECTS)
def test_changed_sql_has_a_new_revision(dialect):
    sql = re.sub(r"^ *--.*", "", "\n".join(pawl.install_sql(dialect)), flags=re.M)
    digest = hashlib.sha256(" ".join(sql.split()).encode()).hexdigest()[:16]
    lines = re.findall(rf"^{dialect} .*", (SCHEMAS / "revisions.txt").read_text(), flags=re.M)

    revision = revision_of(dialect)
    assert [int(line.split()[1]) for line in lines] == list(range(2, revision + 1)), (
        f"add this line to revisions.txt: {dialect} {revision} {digest}"
    )
    assert lines[-1] == f"{dialect} {revision} {digest}", (
        "the SQL has changed, so add a revision as docs/internals/schemas.md describes"
    )


def test_each_earlier_release_has_its_schemas():
    versions = re.findall(r"^## (\d+)\.(\d+)", (SOURCE / "CHANGELOG.md").read_text(), flags=re.M)
    for major, minor in versions:
        if (major, minor) != versions[0] and (int(major), int(minor)) >= (0, 5):
            assert f"{major}.{minor}" in RELEASES, "see docs/internals/schemas.md"


# --- upgrades ---


# Guarantees: schema-1
@everywhere
@pytest.mark.parametrize("release", RELEASES)
def test_upgrade_keeps_the_data_and_equals_a_new_installation(new, release):
    old, fresh = new().load(release), new().install()
    old.fill()
    fresh.fill()
    before = old.data()

    if old.url:
        command.pawl("init", old.url)
    else:
        old.install()
    assert old.data() == before
    assert old.describe() == fresh.describe()
    assert old.revision()[0][0] == revision_of(old.dialect)

    old.write(7)
    with pytest.raises(pawl.StaleToken):
        old.write(6)
    assert not old.url or Client(old.url).is_busy("held")


@on(PostgreSQL)
def test_upgrade_from_the_earlier_form_of_revision_1_keeps_fences_and_grants(new):
    db, script = new(), (SCHEMAS / "0.5/postgresql.sql").read_text()
    db(re.sub(r"(?<!pg_)(?<!terminate_)backend", "service", script))
    db.fill()
    db("ALTER TABLE pawl.leases DROP waiter_since")
    db.install()

    db.db = db.connect(user="app")
    db.write(7)
    assert Client(f"postgresql://app@{db.address}?lease=on").is_busy("held")


@on(PostgreSQL)
def test_schema_from_before_the_first_revision_is_refused(new):
    db = new().load("0.5")
    db("UPDATE pawl.meta SET layout = 8")
    assert "older than pawl 0.5" in command.pawl("init", db.url, status=119)


# --- mixed versions ---


def assert_refused(db, advice):
    with raises(pawl.Unsafe, advice):
        pawl.seal(db.db, grant(8))
    with raises(pawl.Unsafe, advice):
        db.write(7)
    if db.url:
        with scope():
            assert_keeps_failing(Unsafe, re.escape(advice), Client(db.url).cycle)
        assert advice in command.pawl("doctor", db.url, status=119)
        assert advice in command.pawl("fence", "show", db.url, status=119)


# Guarantees: schema-2
@everywhere
def test_client_that_needs_a_newer_schema_names_the_command(new):
    db = new().load("0.5")
    db.fill()
    assert_refused(db, "pawl init")

    db.install().set_revision(revision_of(db.dialect) - 1, 1)
    assert_refused(db, "pawl init")


# Guarantees: schema-2
@everywhere
def test_older_client_changes_nothing_and_works_until_it_is_excluded(new):
    db = new().install()
    revision = revision_of(db.dialect)
    db.fill()
    if db.dialect == "postgresql":
        db("ALTER FUNCTION pawl.has_fence COST 7")  # which an installation would undo
        db.set_revision(revision + 1, revision)
        pawl.install(db.connect(user="app"))
    else:
        db(f"INSERT INTO pawl_schema VALUES ({revision + 1}, {revision})")

    before = db.describe(), db.data()
    db.install()
    if db.url:
        command.pawl("init", db.url)
    assert (db.describe(), db.data()) == before
    db.write(7)
    assert not db.url or Client(db.url).cycle()

    db.set_revision(revision + 1, revision + 1)
    assert_refused(db, "upgrade pawl")


@on(PostgreSQL)
def test_only_the_owner_upgrades(new):
    db = new().load("0.5")
    db.fill()
    with raises(psycopg.Error, "Only its owner can install or upgrade it"):
        pawl.install(db.connect(user="app"))

    db(f"ALTER DATABASE {db.name} SET default_transaction_isolation = serializable")
    command.pawl("init", db.url)
    pawl.install(db.connect(user="app"))


@on(MySQL)
def test_user_without_create_cannot_mistake_an_old_schema_for_a_current_one(new):
    db = new().install()
    db("CREATE USER limited IDENTIFIED BY 'secret'")
    db(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {db.name}.* TO limited")
    url = db.url.replace("pawl:", "limited:")
    command.pawl("init", url)

    db.set_revision(revision_of("mysql") - 1, 1)
    assert "CREATE command denied" in command.pawl("init", url, status=125)


# --- beside a working application ---


# Guarantees: schema-3
@everywhere
def test_several_installers_upgrade_at_once(new):
    db = new().load("0.5")
    list(threads().map(pawl.install, [db.connect() for _ in range(4)]))
    assert db.describe() == new().install().describe()


# Guarantees: schema-3
@on(MySQL, SQLite)
def test_upgrade_that_stops_after_any_statement_can_be_repeated(new):
    expected = new().install()
    statements = pawl.install_sql(expected.dialect)
    for count in range(1, len(statements)):
        db = new().load("0.5")
        db.fill()
        before = db.data()
        with scope():
            cursor = db.connect().cursor()
            for statement in "BEGIN", *statements[:count]:
                cursor.execute(statement)
        assert db.install().describe() == expected.describe()
        assert db.data() == before


# Guarantees: schema-3
@on(PostgreSQL)
def test_upgrade_that_is_killed_can_be_repeated(new):
    """The script is one transaction. An event trigger ends its session at the Nth DDL command."""
    db = new().load("0.5")
    db.fill()
    db(
        "CREATE SEQUENCE commands; CREATE FUNCTION die() RETURNS event_trigger LANGUAGE plpgsql "
        "AS $$BEGIN IF nextval('public.commands') = current_setting('test.last', true)::int THEN "
        "PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60); END IF; END$$;"
        "CREATE EVENT TRIGGER die ON ddl_command_end EXECUTE FUNCTION die()"
    )
    objects = "SELECT oid, xmin FROM pg_proc WHERE pronamespace = 'pawl'::regnamespace ORDER BY 1"
    before = db(objects), db.data()
    for last in itertools.count(1, 1 if FULL else 13):
        db("SELECT setval('commands', 1, false)")
        with scope(), contextlib.suppress(psycopg.OperationalError):
            pawl.install(db.connect(options=f"-c test.last={last}"))
            break
        assert (db(objects), db.data()) == before
    assert last > 50
    db.write(7)


# Guarantees: schema-3
@on(MySQL, SQLite)
def test_repeated_installation_waits_for_no_fenced_transaction(new):
    db = new().install()
    db.fill()
    if db.dialect == "mysql":
        db("SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE")
    with pawl.transaction(db.db, grant(7)):
        pawl.install(db.connect())


# Guarantees: schema-3
@on(MySQL)
def test_upgrade_passes_an_open_transaction_and_commits(new):
    db = new().load("0.5")
    db.fill()
    db("BEGIN")
    db("SELECT * FROM pawl_fence, pawl_lease LOCK IN SHARE MODE")
    cursor = db.connect(autocommit=False).cursor()
    for statement in pawl.install_sql("mysql"):
        cursor.execute(statement)
    db("COMMIT")
    assert db.revision()[0][0] == revision_of("mysql")


# Guarantees: schema-3
@on(MySQL)
def test_installation_gives_up_behind_mysqldump(new):
    db = new().install()
    db("LOCK TABLES pawl_fence READ, pawl_lease READ, pawl_period READ, pawl_schema READ")
    with takes(at_most=SLACK):
        assert "backup" in command.pawl("init", db.url, status=120)
    with takes(at_most=SLACK), raises(pymysql.Error, "Lock wait timeout"):
        pawl.install(db.connect())


def await_upgrade(db):
    wait_until(lambda: db("SELECT 1 FROM pg_locks WHERE relation IS NOT NULL AND NOT granted"))


# Guarantees: schema-3
@on(PostgreSQL)
def test_upgrade_keeps_holders_and_their_open_transactions(new, next_script):
    db = new().install()
    db.fill()
    lease = Client(db.url, TTL).acquire("lease")
    advisory = Client(db.url.partition("?")[0]).acquire("advisory")
    fenced, reader = db.connect(), db.connect()
    fenced("BEGIN; SELECT pawl.fence('l', 7)")
    reader("BEGIN; LOCK pawl.leases IN ACCESS SHARE MODE")

    installers = [threads().submit(db.psql, next_script, *mode) for mode in ([], ["-1"], [])]
    await_upgrade(db)
    Client(db.url).cycle("other")
    reader("COMMIT")
    assert [each.result() for each in installers] == [""] * 3

    assert db.revision()[0][0] == revision_of("postgresql") + 1
    fenced("INSERT INTO kept VALUES (1); COMMIT")
    lease.verify()
    advisory.verify()


# Guarantees: schema-3
@pytest.mark.slow
@on(PostgreSQL)
def test_upgrade_gives_up_behind_pg_dump_and_names_it(new, next_script):
    db = new().install()
    lease, before = Client(db.url, TTL).acquire(), db.describe()
    dump = db.connect(application_name="pg_dump")
    dump("BEGIN; LOCK pawl.meta, pawl.leases, pawl.fences IN ACCESS SHARE MODE")

    installer = threads().submit(db.psql, next_script)
    await_upgrade(db)
    Client(db.url).cycle("other")
    assert f"in use by process {dump.pid} (pg_dump)\n" in installer.result()
    assert len(installer.result()) < 1000
    assert db.describe() == before

    command.pawl("init", db.url)  # A current schema needs no such lock.
    dump("COMMIT")
    assert db.psql(next_script) == ""
    assert lease.held


# Guarantees: schema-3
@on(PostgreSQL)
@pytest.mark.parametrize(
    "setting", ["CONSTRAINTS ALL IMMEDIATE", "session_replication_role = replica"]
)
def test_migration_that_has_not_committed_delays_no_lease(new, next_script, setting):
    """Alembic, for example, runs all pending migrations in one transaction."""
    db, expected = new().load("0.5"), new().install()
    expected(next_script)
    db.fill()
    migration = db.connect()
    for statement in "BEGIN", f"SET {setting}", *pawl.install_sql("postgresql"), next_script:
        migration(statement)

    request = "('held', 'pid=1', 'owner', NULL, 0, '1h', '0', false)::pawl.lease_request"
    assert db(f"SELECT outcome FROM pawl.lease('renew', ARRAY[{request}], true, 0)") == [("ok",)]
    assert db("SELECT count(*) FROM pawl.held_leases") == [(2,)]
    migration("COMMIT")
    expected.fill()
    assert db.describe() == expected.describe()


@on(PostgreSQL)
def test_migration_that_checks_its_constraints_early_cannot_keep_the_tables_locked(
    new, next_script
):
    db = new().install()
    migration = db.connect()
    migration(f"BEGIN; {next_script}; SET CONSTRAINTS ALL IMMEDIATE")
    migration.send("SELECT pg_sleep(600)")
    wait_until(lambda: not db("SELECT 1 FROM pg_locks WHERE mode = 'AccessExclusiveLock'"))
    assert db.revision()[0][0] == revision_of("postgresql")


@on(PostgreSQL)
def test_upgrade_needs_neither_the_old_data_nor_its_role_at_the_commit(new):
    db = new().load("0.5")
    db("DELETE FROM pawl.meta")  # as after pg_dump --schema-only
    for statement in "BEGIN", *pawl.install_sql("postgresql"), "SET LOCAL ROLE app", "COMMIT":
        db(statement)
    assert db.describe() == new().install().describe()


@on(PostgreSQL)
def test_installation_leaves_the_timeouts_of_a_migration_alone(new):
    db = new()
    timeouts = "SELECT name, setting FROM pg_settings WHERE name LIKE '%timeout'"
    for _ in "new", "current":
        db("BEGIN; SET LOCAL lock_timeout = '7s'")
        before = db(timeouts)
        assert db.install()(timeouts) == before
        db("COMMIT")
