import functools
import os
import sqlite3
import uuid
from contextlib import closing

import alembic.migration
import alembic.operations
import libraries
import pytest
import redis.asyncio
import sqlalchemy
from libraries import LIBRARIES, Database, Library, finish
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import create_async_engine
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


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "pymysql", "sqlite3", "session"])
def test_a_seal_does_not_commit_the_callers_transaction(driver, installed, stale_and_current):
    stale, current = stale_and_current
    library = Library(driver, installed(LIBRARIES[driver][1][0]))
    with library.connect() as db:
        pawl.fence(db, stale)
        pawl.seal(db, current)
    library.transact(stale, "SELECT 1")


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
        with pytest.raises(TypeError, match="commit="):
            pawl.seal(pawl.Adapter("sqlite", db.execute), pawl.Grant("a", 2))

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


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_an_alembic_migration_installs_the_fence(dialect, tmp_path):
    database = Database(dialect, tmp_path)
    with database.engine().begin() as connection:
        op = alembic.operations.Operations(alembic.migration.MigrationContext.configure(connection))
        for statement in pawl.install_sql(dialect):
            op.execute(statement)

    pawl.seal(database.engine(), pawl.Grant("a", 2))
    with pytest.raises(pawl.StaleToken):
        Library("core", database).transact(pawl.Grant("a", 1), "SELECT 1")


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
