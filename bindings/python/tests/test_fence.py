import asyncio
import functools
import os
import re
import sqlite3
import uuid
from contextlib import closing, nullcontext
from pathlib import Path

import alembic.autogenerate
import alembic.migration
import alembic.operations
import django.db.migrations
import django.test
import libraries
import pytest
import redis.asyncio
import sqlalchemy
from libraries import LIBRARIES, Database, Library, finish
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from support import REDIS

import pawl

CLUSTER = os.environ["PAWL_TEST_REDIS_CLUSTER"]
ODD_NAMES = ["it's", 'a"`', "b\\", "%s %(a)s", ":a ? $1 @b", "--;/*", "É é 锁🔒", "x" * 400]

COMBINATIONS = [(name, dialect) for name, entry in LIBRARIES.items() for dialect in entry[1]]
ON_POSTGRESQL = [combination for combination in COMBINATIONS if combination[1] == "postgresql"]


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """Return a function that gives the shared database of a dialect."""

    @functools.cache
    def create(dialect):
        database = Database(dialect, tmp_path_factory.mktemp(dialect))
        pawl.install(database.engine())
        return database

    return create


@pytest.fixture(params=COMBINATIONS, ids="-".join)
def library(request, installed):
    name, dialect = request.param
    return Library(name, installed(dialect))


def create_table(database):
    table = f"t{uuid.uuid4().hex}"
    database.query(f"CREATE TABLE {table} (n int PRIMARY KEY)")
    return table


# SQL


def test_every_line_of_the_readme_is_tested():
    assert set(libraries.README_LINES) == {entry[0] for entry in LIBRARIES.values()}


def test_only_the_latest_holder_can_write(library, stale_and_current):
    stale, current = stale_and_current
    table = create_table(library.database)
    library.transact(stale, f"INSERT INTO {table} VALUES (1)")
    library.transact(current, f"INSERT INTO {table} VALUES (2)")
    with pytest.raises(pawl.StaleToken):
        library.transact(stale, f"DELETE FROM {table}")

    library.transact(pawl.Grant(current.name, current.token), f"INSERT INTO {table} VALUES (3)")
    assert library.database.query(f"SELECT n FROM {table} ORDER BY n") == [1, 2, 3]


@pytest.mark.parametrize("autocommit", [False, True])
def test_a_seal_needs_no_commit(library, stale_and_current, autocommit):
    stale, current = stale_and_current
    library.call("seal", current, autocommit=autocommit)
    with pytest.raises(pawl.StaleToken):
        library.call("seal", stale, autocommit=autocommit)


def test_a_fence_needs_a_transaction(library, stale_and_current):
    with pytest.raises(pawl.InvalidArgument, match="no transaction"):
        library.call("fence", stale_and_current[1], autocommit=True)


def test_any_name_has_its_own_fence(library, name):
    # A name that shared a fence with an earlier one would be stale.
    for index, odd in enumerate(ODD_NAMES):
        library.transact(pawl.Grant(name + odd, 100 - index), "SELECT 1")
    with pytest.raises(pawl.StaleToken):
        library.transact(pawl.Grant(name + ODD_NAMES[3], 1), "SELECT 1")


@pytest.mark.parametrize("combination", COMBINATIONS, ids="-".join)
def test_a_fence_works_once_it_is_installed(combination, tmp_path, stale_and_current):
    library = Library(combination[0], Database(combination[1], tmp_path))
    with pytest.raises(pawl.Unsafe, match="install"):
        library.transact(stale_and_current[1], "SELECT 1")

    library.call("install")
    library.transact(stale_and_current[1], "SELECT 1")
    library.call("install")
    with pytest.raises(pawl.StaleToken):
        library.transact(stale_and_current[0], "SELECT 1")


@pytest.mark.parametrize("library", ON_POSTGRESQL, ids="-".join, indirect=True)
def test_the_refusal_of_a_protected_table_is_typed(library, name, stale_and_current):
    table = create_table(library.database)
    library.database.query(f"SELECT pawl.protect('{table}', '{name}')")
    library.transact(stale_and_current[1], f"INSERT INTO {table} VALUES (1)")

    with pytest.raises(pawl.BadToken, match="unfenced write"), pawl.refusals():
        library.transact(pawl.Grant(name + "other", 1), f"DELETE FROM {table}")
    assert library.database.query(f"SELECT n FROM {table}") == [1]

    with pytest.raises(Exception, match="duplicate key") as caught, pawl.refusals():
        library.transact(stale_and_current[1], f"INSERT INTO {table} VALUES (1)")
    assert pawl.classify(caught.value) is None


def test_a_seal_refuses_an_open_transaction_and_does_not_commit_it(library, stale_and_current):
    table = create_table(library.database)

    def insert_and_seal(db):
        finish(library.execute(db, f"INSERT INTO {table} VALUES (1)"))
        library.call_on(db, "seal", stale_and_current[1])

    with library.connect() as db, pytest.raises(pawl.InvalidArgument, match="transaction is open"):
        if library.row == "asyncpg":
            finish(db.execute("BEGIN"))
        with django.db.transaction.atomic() if library.row == "Django" else nullcontext():
            insert_and_seal(db)
    assert library.database.query(f"SELECT n FROM {table}") == []


@pytest.mark.parametrize("driver", ["psycopg", "pymysql", "mysql-connector", "session"])
def test_a_seal_refuses_a_transaction_that_has_only_read(driver, installed, stale_and_current):
    library = Library(driver, installed(LIBRARIES[driver][1][0]))
    table = create_table(library.database)
    with library.connect() as db, pytest.raises(pawl.InvalidArgument, match="transaction is open"):
        library.execute(db, f"SELECT n FROM {table}")
        pawl.seal(db, stale_and_current[1])


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_a_seal_outlasts_a_block_that_it_begins(dialect, installed, stale_and_current):
    stale, current = stale_and_current
    with orm.Session(installed(dialect).engine()) as session, session.begin() as transaction:
        pawl.seal(session, current)
        transaction.rollback()
    with pytest.raises(pawl.StaleToken):
        pawl.seal(installed(dialect).engine(), stale)


def test_a_seal_works_in_the_transaction_of_a_test(installed, stale_and_current):
    database = installed("postgresql")
    with Library("django", database).connect() as db:
        atomics = django.test.TestCase._enter_atomics()
        pawl.seal(db, stale_and_current[1])
        django.test.TestCase._rollback_atomics(atomics)

    with database.engine().connect() as outer, outer.begin():
        pawl.seal(orm.Session(outer, join_transaction_mode="create_savepoint"), stale_and_current[1])
        with pytest.raises(pawl.InvalidArgument, match="transaction is open"):
            pawl.seal(orm.Session(outer), stale_and_current[1])


def test_a_role_without_create_can_repeat_the_installation(tmp_path):
    database, user = Database("mysql", tmp_path), uuid.uuid4().hex
    database.query(f"CREATE USER '{user}'@'127.0.0.1'")
    database.query(f"GRANT SELECT, INSERT, UPDATE ON {database.url.database}.* TO '{user}'@'127.0.0.1'")
    url = database.url._replace(drivername="mysql+pymysql", username=user, password=None)
    application = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)

    with pytest.raises(sqlalchemy.exc.OperationalError, match="CREATE command denied"):
        pawl.install(application)
    pawl.install(database.engine())
    pawl.install(application)
    pawl.seal(application, pawl.Grant("a", 1))


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_each_name_of_a_lock_is_fenced(dialect, installed, client, name):
    library = Library("core", installed(dialect))
    with client.lock([name + "b", name + "a"]) as lock:
        library.transact(lock, "SELECT 1")
    for grant in lock.grants:
        with pytest.raises(pawl.StaleToken):
            library.transact(grant._replace(token=grant.token - 1), "SELECT 1")


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_a_local_lock_cannot_pass_the_fence_of_a_server(dialect, installed, client, name):
    library = Library("core", installed(dialect))
    library.call("seal", client.acquire(name))
    with pawl.Client("mem:") as local, local.lock(name) as lock, pytest.raises(pawl.WrongLock):
        library.transact(lock, "SELECT 1")


@pytest.mark.parametrize("token", [0, -1, 2**53, 2**64 + 1])
def test_a_token_out_of_range_is_refused(token):
    with pytest.raises(pawl.BadToken):
        pawl.fence(pawl.Adapter("sqlite", pytest.fail), pawl.Grant("a", token))


def test_an_adapter_connects_any_library():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        adapter = pawl.Adapter("sqlite", db.execute)
        pawl.install(adapter)
        with pytest.raises(pawl.InvalidArgument, match="no transaction"):
            pawl.fence(adapter, pawl.Grant("a", 2))

        db.execute("BEGIN")
        pawl.fence(adapter, pawl.Grant("a", 2))
        with pytest.raises(pawl.StaleToken):
            pawl.fence(adapter, pawl.Grant("a", 1))


def test_an_adapter_commits_a_seal_or_refuses_it():
    with closing(sqlite3.connect(":memory:")) as db:
        pawl.install(db)
        with pytest.raises(pawl.InvalidArgument, match="transaction is open"):
            pawl.seal(pawl.Adapter("sqlite", db.execute), pawl.Grant("d", 2))
        db.rollback()

        async def run(statement):
            db.execute(statement)

        async def commit():
            db.commit()

        pawl.seal(pawl.Adapter("sqlite", db.execute, db.commit), pawl.Grant("a", 2))
        db.rollback()
        finish(pawl.seal_async(pawl.Adapter("sqlite", run, commit), pawl.Grant("b", 2)))
        db.rollback()
        pawl.fence(pawl.Adapter("sqlite", db.execute, db.commit), pawl.Grant("c", 2))
        db.rollback()
        assert db.execute("SELECT name FROM pawl_fence ORDER BY 1").fetchall() == [("a",), ("b",)]


def test_what_would_not_fence_is_refused(installed):
    async def never_awaited(statement):
        pass

    database, grant = installed("postgresql"), pawl.Grant("a", 1)
    with Library("psycopg-async", database).connect() as asynchronous:
        for db in (asynchronous, database.engine(), pawl.Adapter("mysql", never_awaited), "url"):
            with pytest.raises(TypeError):
                pawl.fence(db, grant)

    with Library("psycopg", database).connect() as blocking:
        for db in (blocking, database.engine(create=create_async_engine)):
            with pytest.raises(TypeError):
                finish(pawl.fence_async(db, grant))


@pytest.mark.parametrize("dialect", [*libraries.ALL, "redis"])
def test_an_adapter_that_only_builds_a_query_is_refused(dialect):
    def generator(*arguments):
        yield

    async def builder(statement, *arguments):
        return sqlalchemy.text(statement)

    grant = pawl.Grant("a", 1)
    for function in ["seal"] + ["fence"] * (dialect != "redis"):
        for lazy in generator, lambda statement, *_: sqlalchemy.text(statement):
            with pytest.raises(TypeError, match="may not have run"):
                getattr(pawl, function)(pawl.Adapter(dialect, lazy), grant)
        with pytest.raises(TypeError, match="may not have run"):
            finish(getattr(pawl, function + "_async")(pawl.Adapter(dialect, builder), grant))


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("function", [pawl.fence_async, pawl.seal_async])
def test_a_task_that_forgets_await_does_not_commit(function, installed):
    database = installed("postgresql")
    table = create_table(database)

    async def write(db):
        async with db.transaction():
            function(db, pawl.Grant(table, 1))
            await db.execute(f"INSERT INTO {table} VALUES (1)")

    async def call_as_task(db):
        await asyncio.create_task(pawl.seal_async(db, pawl.Grant(table, 1)))
        asyncio.create_task(function(db, pawl.Grant(table, 1))).cancel()
        await asyncio.sleep(0.01)

    with Library("asyncpg", database).connect() as db:
        finish(call_as_task(db))
        with pytest.raises(asyncio.CancelledError, match="was not awaited"):
            finish(write(db))
    assert database.query(f"SELECT n FROM {table}") == []


def test_quoted_data_is_not_a_refusal(installed):
    with installed("sqlite").engine().connect() as db:
        with pytest.raises(sqlalchemy.exc.OperationalError), pawl.refusals():
            db.exec_driver_sql("INSERT INTO missing VALUES (?)", ("pawl: stale token 1",))


def test_a_transaction_lock_fences_its_transaction(installed, name):
    database = installed("postgresql")
    table = create_table(database)
    database.query(f"SELECT pawl.protect('{table}', '{name}')")
    with Library("psycopg", database).connect() as db, db.transaction():
        db.execute("SELECT pawl.lock(%s)", [name])
        db.execute(f"INSERT INTO {table} VALUES (1)")
    assert database.query(f"SELECT n FROM {table}") == [1]


# SQLAlchemy and Alembic


def create_model(database):
    class Base(orm.DeclarativeBase):
        pass

    class Model(Base):
        __tablename__ = create_table(database)
        n: orm.Mapped[int] = orm.mapped_column(primary_key=True)

    return Model


def test_the_fence_precedes_pending_writes_on_the_only_bind(installed, name, stale_and_current):
    database = installed("postgresql")
    model = create_model(database)
    database.query(f"SELECT pawl.protect('{model.__tablename__}', '{name}')")

    with orm.Session(binds={model: database.engine()}) as session, session.begin():
        session.add(model(n=1))
        pawl.fence(session, stale_and_current[1])
    assert database.query(f"SELECT n FROM {model.__tablename__}") == [1]


@pytest.mark.parametrize("function", ["fence", "seal"])
@pytest.mark.parametrize("has_changes", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_session_loads_its_objects_again(function, has_changes, is_async, installed, name):
    database = installed("sqlite")
    table = f"t{uuid.uuid4().hex}"
    database.query(f"CREATE TABLE {table} (id int PRIMARY KEY, n int, note text, parent_id int)")
    database.query(f"INSERT INTO {table} VALUES (1, 0, '', NULL), (2, 0, '', 1), (3, 0, '', NULL)")

    class Base(orm.DeclarativeBase):
        pass

    class Row(Base):
        __tablename__ = table
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        n: orm.Mapped[int]
        note: orm.Mapped[str]
        parent_id: orm.Mapped[int | None] = orm.mapped_column(sqlalchemy.ForeignKey(f"{table}.id"))
        children: orm.Mapped[list["Row"]] = orm.relationship(cascade="all", lazy="immediate")

    library = Library("scoped-async" if is_async else "session", database)
    with library.connect() as session:
        parent, child, deleted = (finish(session.get(Row, id)) for id in (1, 2, 3))
        if has_changes:
            child.note = "changed"
            session.add(Row(id=4, n=0, note="new"))
        database.query(f"UPDATE {table} SET n = 5")
        database.query(f"DELETE FROM {table} WHERE id = 3")

        library.call_on(session, function, pawl.Grant(name, 1))
        assert (parent.n, child.n, parent.children) == (5, 5, [child])
        if function == "fence" or not has_changes:
            assert finish(session.get(Row, 3)) is None
        finish(session.commit())

    notes = database.query(f"SELECT note FROM {table} ORDER BY id")
    assert notes == (["", "changed", "new"] if has_changes else ["", ""])


def test_a_fence_reloads_a_collection_with_a_pending_member(installed, name):
    database, table = installed("sqlite"), f"t{uuid.uuid4().hex}"
    database.query(f"CREATE TABLE {table} (id int PRIMARY KEY, parent_id int)")
    database.query(f"INSERT INTO {table} VALUES (1, NULL)")

    class Base(orm.DeclarativeBase):
        pass

    class Row(Base):
        __tablename__ = table
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        parent_id: orm.Mapped[int | None] = orm.mapped_column(sqlalchemy.ForeignKey(f"{table}.id"))
        children: orm.Mapped[list["Row"]] = orm.relationship()

    with orm.Session(database.engine()) as session:
        parent = session.get(Row, 1)
        parent.children.append(Row(id=2))
        database.query(f"INSERT INTO {table} VALUES (3, 1)")
        pawl.fence(session, pawl.Grant(name, 1))
        assert sorted(child.id for child in parent.children) == [2, 3]


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_shielded_commit_fails_if_await_is_forgotten(installed, name):
    database = installed("sqlite")
    model = create_model(database)
    sessions = async_sessionmaker(database.engine("aiosqlite", create=create_async_engine))

    async def write():
        async with sessions.begin() as session:
            pawl.fence_async(session, pawl.Grant(name, 1))
            session.add(model(n=1))

    async def write_and_finish():
        earlier = asyncio.all_tasks()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(write())
        await asyncio.gather(*asyncio.all_tasks() - earlier, return_exceptions=True)

    finish(write_and_finish())
    assert database.query(f"SELECT n FROM {model.__tablename__}") == []


def test_a_session_with_several_databases_must_choose_one(installed, stale_and_current):
    stale, current = stale_and_current
    model = create_model(installed("mysql"))
    engine = installed("mysql").engine()
    pawl.seal(engine, current)

    with orm.Session(installed("sqlite").engine(), binds={model: engine}) as session:
        with pytest.raises(pawl.InvalidArgument, match="several databases"):
            pawl.fence(session, stale)
        with pytest.raises(pawl.StaleToken):
            pawl.fence(session.connection(bind_arguments={"mapper": model}), stale)


def test_an_asynchronous_engine_installs_and_seals(tmp_path):
    engine = Database("postgresql", tmp_path).engine("asyncpg", create=create_async_engine)
    finish(pawl.install_async(engine))
    finish(pawl.seal_async(engine, pawl.Grant("a", 2)))
    with pytest.raises(pawl.StaleToken):
        finish(pawl.seal_async(engine, pawl.Grant("a", 1)))


def guide_for(tool):
    """Return the code in the tool's row of the guide."""
    guide = (Path(__file__).parents[3] / "docs/fencing.md").read_text(encoding="utf-8")
    return re.findall("`(.*?)`", re.search(rf"^\| {tool} \|.*", guide, re.MULTILINE)[0])


def assert_installed(database):
    pawl.seal(database.engine(), pawl.Grant("a", 2))
    with pytest.raises(pawl.StaleToken):
        Library("core", database).transact(pawl.Grant("a", 1), "SELECT 1")


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_alembic_installs_the_fence_and_leaves_it_alone(dialect, tmp_path):
    database = Database(dialect, tmp_path)
    install, setting, _ = guide_for("Alembic")
    with database.engine().begin() as connection:
        context = alembic.migration.MigrationContext.configure(connection, opts=eval(f"dict({setting})"))
        eval(install, {"pawl": pawl, "op": alembic.operations.Operations(context)})
        assert alembic.autogenerate.compare_metadata(context, sqlalchemy.MetaData()) == []
    assert_installed(database)


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_a_django_migration_installs_the_fence(dialect, tmp_path):
    database, migrations = Database(dialect, tmp_path), django.db.migrations
    migration = migrations.Migration("fence", "shop")
    migration.operations = [eval(guide_for("Django")[0], {"pawl": pawl, "migrations": migrations})]
    with Library("django", database).connect() as db, db.schema_editor() as editor:
        migration.apply(migrations.state.ProjectState(), editor)
    assert_installed(database)


# Redis

GET = "return redis.call('GET', KEYS[1])"
SET = "redis.call('SET', KEYS[1], ARGV[1]) return {#KEYS, #ARGV}"


class Redis:
    def __init__(self, kind):
        self.client = kind.from_url(CLUSTER if kind.__name__ == "RedisCluster" else REDIS)
        self.suffix = "_async" * ("asyncio" in kind.__module__)

    def call(self, function, *arguments):
        return finish(getattr(pawl, function + self.suffix)(self.client, *arguments))


@pytest.fixture(
    params=[redis.Redis, redis.RedisCluster, redis.asyncio.Redis, redis.asyncio.RedisCluster],
    ids=["blocking", "cluster", "asyncio", "asyncio-cluster"],
)
def cache(request):
    cache = Redis(request.param)
    yield cache
    finish(cache.client.aclose() if cache.suffix else cache.client.close())


def test_only_the_latest_holder_can_run_a_script(cache, name, stale_and_current):
    stale, current = stale_and_current
    key = f"{{{name}}}:data"
    assert cache.call("fenced_eval", stale, SET, [key], ["first"]) == [1, 1]
    cache.call("seal", current)
    with pytest.raises(pawl.StaleToken):
        cache.call("fenced_eval", stale, SET, [key], ["late"])
    assert cache.call("fenced_eval", current, GET, [key]) == b"first"

    with pytest.raises(redis.ResponseError, match="my own"):
        cache.call("fenced_eval", current, "return redis.error_reply('my own')")


def test_a_script_is_fenced_by_each_name_of_a_lock(cache, client, name):
    with client.lock([f"{{{name}}}{odd}" for odd in ODD_NAMES]) as lock:
        assert cache.call("fenced_eval", lock, SET, [f"{{{name}}}:data"], [1]) == [1, 1]
    for grant in lock.grants:
        with pytest.raises(pawl.StaleToken):
            cache.call("seal", grant._replace(token=grant.token - 1))


@pytest.mark.parametrize("cache", [redis.RedisCluster, redis.asyncio.RedisCluster], indirect=True)
def test_a_key_in_another_slot_is_explained(cache):
    with pytest.raises(pawl.InvalidArgument, match="hash tag"):
        cache.call("fenced_eval", pawl.Grant("a", 1), SET, ["b"], [1])


def test_what_would_not_fence_redis_is_refused(cache):
    grant = pawl.Grant("a", 1)
    with pytest.raises(TypeError, match="fenced_eval"):
        cache.call("fence", grant)
    with pytest.raises(TypeError, match="lists"):
        cache.call("fenced_eval", grant, SET, "key", [1])
    with pytest.raises(TypeError):
        finish(getattr(pawl, "fenced_eval" + cache.suffix)(cache.client.pipeline(), grant, ""))
