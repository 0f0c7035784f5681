import asyncio
import os
import re
import sqlite3
import sys
import uuid
from contextlib import ExitStack, closing, nullcontext, suppress
from pathlib import Path

import alembic.autogenerate
import alembic.migration
import alembic.operations
import django.db.migrations
import django.test
import flask
import flask_sqlalchemy
import libraries
import psycopg
import pytest
import redis.asyncio
import sqlalchemy
from libraries import COMBINATIONS, LIBRARIES, Database, Library, finish
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from support import README, REDIS, WINDOWS, grant

import pawl

CLUSTER = os.environ["PAWL_TEST_REDIS_CLUSTER"]
ODD_NAMES = ["it's", 'a"`', "b\\", "%s %(a)s", ":a ? $1 @b", "--;/*", "É é 锁🔒", "x" * 400]

ON_POSTGRESQL = [combination for combination in COMBINATIONS if combination[1] == "postgresql"]
WITH_COMMIT = [each for each in COMBINATIONS if not each[0].startswith("asyncpg")]


# SQL


@pytest.mark.parametrize("autocommit", [False, True])
def test_only_the_latest_holder_can_write(library, name, autocommit):
    table = library.database.create_table()
    with library.connect(autocommit) as db:
        stale = library.acquire(name, seal=db)
        library.transact(stale, f"INSERT INTO {table} VALUES (1)")
        current = library.acquire(name, seal=db)

    with pytest.raises(pawl.StaleToken):
        library.transact(stale, f"DELETE FROM {table}")
    library.transact(current, f"INSERT INTO {table} VALUES (2)")
    library.transact(grant(current.name, current.token), f"INSERT INTO {table} VALUES (3)")
    assert library.database.query(f"SELECT n FROM {table} ORDER BY n") == [1, 2, 3]


def test_a_forgotten_seal_is_refused(library, stale_and_current):
    for lock in stale_and_current:  # first without a fence, then with a lower one
        with pytest.raises(pawl.InvalidArgument, match="^unsealed token.*seal="):
            library.transact(lock, "SELECT 1")
        library.call("seal", lock)


@pytest.mark.parametrize("dialect", ["postgresql", "mysql"])
def test_a_snapshot_from_before_the_seal_is_refused(dialect, installed, client, name):
    database = installed(dialect)
    table = database.create_table()
    engine = database.engine().execution_options(isolation_level="REPEATABLE READ")
    with engine.connect() as db, engine.connect() as other:
        client.acquire(name, seal=other).release()
        db.exec_driver_sql(f"SELECT n FROM {table}")
        lock = client.acquire(name, seal=other)
        with pytest.raises(pawl.InvalidArgument), pawl.transaction(db, lock):
            pytest.fail("the block ran")

        with pawl.transaction(db, lock):
            db.exec_driver_sql(f"INSERT INTO {table} VALUES (1)")


@pytest.fixture
def sealed(library, name):
    library.database.seal(grant(name, 1))
    return grant(name, 1)


@pytest.mark.parametrize("autocommit", [False, True])
def test_a_block_commits_or_rolls_back_after_a_read(library, sealed, autocommit):
    table = library.database.create_table()
    with library.connect(autocommit) as db:
        if autocommit and library.family.startswith("SQLAlchemy"):
            with pytest.raises(pawl.InvalidArgument, match="no transaction"):
                with library.transaction(db, sealed):
                    pytest.fail("the block ran")
            return

        library.execute(db, f"SELECT n FROM {table}")
        with pytest.raises(KeyError), library.transaction(db, sealed):
            library.execute(db, f"INSERT INTO {table} VALUES (1)")
            raise KeyError

        library.execute(db, f"SELECT n FROM {table}")
        with library.transaction(db, sealed):
            library.execute(db, f"INSERT INTO {table} VALUES (2)")
        assert library.database.query(f"SELECT n FROM {table}") == [2]

        if autocommit:
            library.execute(db, f"DELETE FROM {table}")
            assert library.database.query(f"SELECT n FROM {table}") == []


@pytest.mark.parametrize("statement", ["COMMIT", "ROLLBACK"])
def test_a_block_notices_that_its_transaction_has_ended(library, sealed, statement):
    with pytest.raises(pawl.InvalidArgument, match="ended inside"):
        library.transact(sealed, statement)


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("library", WITH_COMMIT, ids="-".join, indirect=True)
def test_a_write_after_an_inner_commit_is_not_stored(library, sealed, autocommit):
    table = library.database.create_table()
    errors = pawl.InvalidArgument, psycopg.ProgrammingError, django.db.ProgrammingError
    with library.connect(autocommit) as db, pytest.raises(errors):
        with library.transaction(db, sealed):
            finish(db.commit())
            library.execute(db, f"INSERT INTO {table} VALUES (1)")
    assert library.database.query(f"SELECT n FROM {table}") == []


@pytest.mark.parametrize("library", ON_POSTGRESQL, ids="-".join, indirect=True)
def test_a_block_that_ignores_an_error_does_not_appear_to_commit(library, sealed):
    with library.connect() as db, pytest.raises(Exception, match="transaction is aborted"):
        with library.transaction(db, sealed), suppress(Exception):
            library.execute(db, "SELECT 1 / 0")


@pytest.mark.parametrize(
    "library", [("psycopg", "postgresql"), ("psycopg-async", "postgresql")], indirect=True
)
def test_psycopgs_rollback_also_undoes_what_a_block_has_adopted(library, sealed):
    table = library.database.create_table()
    with library.connect() as db:
        library.execute(db, f"INSERT INTO {table} VALUES (1)")
        with library.transaction(db, sealed):
            raise psycopg.Rollback
        finish(db.commit())
    assert library.database.query(f"SELECT n FROM {table}") == []


@pytest.mark.parametrize("library", [("django", each) for each in libraries.ALL], indirect=True)
def test_djangos_set_rollback_needs_an_inner_block(library, sealed):
    def write_and_undo():
        library.execute(db, f"INSERT INTO {table} VALUES (1)")
        django.db.transaction.set_rollback(True)

    table = library.database.create_table()
    with library.connect() as db:
        with pytest.raises(pawl.InvalidArgument, match="inner atomic"):
            with pawl.transaction(db, sealed):
                write_and_undo()
        with pawl.transaction(db, sealed), django.db.transaction.atomic():
            write_and_undo()
    assert library.database.query(f"SELECT n FROM {table}") == []


def test_a_block_that_is_never_entered_warns():
    with closing(sqlite3.connect(":memory:")) as db:
        with pytest.warns(RuntimeWarning, match="never entered") as caught:
            pawl.transaction(db, grant("a", 1))
    assert caught.pop(RuntimeWarning).filename == __file__


def test_a_lock_that_is_never_entered_is_refused(client, name):
    with closing(sqlite3.connect(":memory:")) as db:
        with pytest.raises(TypeError, match="acquired lock"):
            with pawl.transaction(db, client.lock(name)):
                pytest.fail("the block ran")


def test_a_block_cannot_be_nested(library, sealed):
    with library.connect() as db, library.transaction(db, sealed):
        with pytest.raises(pawl.InvalidArgument, match="inside another"):
            with library.transaction(db, sealed):
                pytest.fail("the block ran")


@pytest.mark.parametrize(
    "library, begin",
    [
        (("psycopg", "postgresql"), lambda db: db.transaction()),
        (("asyncpg", "postgresql"), lambda db: db.transaction()),
        (("django", "mysql"), lambda db: django.db.transaction.atomic()),
        (("core", "mysql"), lambda db: db.begin()),
        (("session-asyncpg", "postgresql"), lambda db: db.begin()),
    ],
    indirect=["library"],
)
def test_a_library_block_takes_a_fence_but_no_block(library, begin, sealed):
    with library.connect() as db, libraries.enter(begin(db), library.is_async):
        with pytest.raises(pawl.InvalidArgument, match="inside another"):
            with library.transaction(db, sealed):
                pytest.fail("the block ran")
        library.call_on(db, "fence", sealed)


@pytest.mark.parametrize(
    "library, attribute",
    [
        (("psycopg", "postgresql"), "_num_transactions"),
        (("django", "sqlite"), "_from_testcase"),
        (("core", "sqlite"), "_trans_context_manager"),
        (("core", "sqlite"), "_connections"),
        (("core", "sqlite"), "binds"),
    ],
    indirect=["library"],
)
def test_a_library_that_has_renamed_an_attribute_is_refused(library, attribute, sealed):
    with library.connect() as db, ExitStack() as stack:
        owner = db
        if attribute == "_from_testcase":
            stack.enter_context(django.db.transaction.atomic())
            owner = db.atomic_blocks[0]
        elif attribute == "_trans_context_manager":
            owner = type(db)
        elif attribute == "_connections":
            db = orm.Session(db)
            owner = db.begin()
        elif attribute == "binds":
            owner = db = orm.Session(db)
            (attribute,) = (name for name in vars(db) if name.endswith("binds"))

        stack.enter_context(pytest.MonkeyPatch.context()).delattr(owner, attribute)
        with pytest.raises(pawl.Unsafe, match=f"{attribute}; upgrade pawl"):
            with pawl.transaction(db, sealed):
                pytest.fail("the block ran")


@pytest.mark.parametrize("autocommit", [False, True])
def test_a_manual_seal_commits_and_can_be_repeated(library, stale_and_current, autocommit):
    stale, current = stale_and_current
    library.call("seal", current, autocommit=autocommit)
    library.call("seal", current, autocommit=autocommit)
    with pytest.raises(pawl.StaleToken):
        library.call("seal", stale, autocommit=autocommit)


def test_a_fence_needs_a_transaction(library, sealed):
    with pytest.raises(pawl.InvalidArgument, match="no transaction"):
        library.call("fence", sealed, autocommit=True)


def test_any_name_has_its_own_fence(library, name):
    # A name that shared a fence with an earlier one would be stale.
    for index, odd in enumerate(ODD_NAMES):
        library.call("seal", grant(name + odd, 100 - index))
        library.transact(grant(name + odd, 100 - index), "SELECT 1")
    with pytest.raises(pawl.StaleToken):
        library.transact(grant(name + ODD_NAMES[3], 1), "SELECT 1")


@pytest.mark.parametrize("combination", COMBINATIONS, ids="-".join)
def test_a_fence_works_once_it_is_installed(combination, tmp_path, stale_and_current):
    library = Library(combination[0], Database(combination[1], tmp_path))
    with pytest.raises(pawl.Unsafe, match="install"):
        library.transact(stale_and_current[1], "SELECT 1")

    library.call("install")
    library.call("seal", stale_and_current[1])
    library.transact(stale_and_current[1], "SELECT 1")
    library.call("install")
    with pytest.raises(pawl.StaleToken):
        library.transact(stale_and_current[0], "SELECT 1")


@pytest.mark.parametrize("library", ON_POSTGRESQL, ids="-".join, indirect=True)
def test_the_refusal_of_a_protected_table_is_typed(library, name, stale_and_current):
    table = library.database.create_table()
    library.database.query(f"SELECT pawl.protect('{table}', '{name}')")
    library.call("seal", stale_and_current[1])
    library.call("seal", grant(name + "other", 1))
    library.transact(stale_and_current[1], f"INSERT INTO {table} VALUES (1)")

    with pytest.raises(pawl.BadToken, match="unfenced write"), pawl.refusals():
        library.transact(grant(name + "other", 1), f"DELETE FROM {table}")
    assert library.database.query(f"SELECT n FROM {table}") == [1]

    with pytest.raises(Exception, match="duplicate key") as caught, pawl.refusals():
        library.transact(stale_and_current[1], f"INSERT INTO {table} VALUES (1)")
    assert pawl.classify(caught.value) is None


def test_a_seal_refuses_an_open_transaction_and_does_not_commit_it(library, stale_and_current):
    table = library.database.create_table()

    current = stale_and_current[1]
    with library.connect() as db:
        if library.family == "asyncpg":
            library.execute(db, "BEGIN")
        with suppress(KeyError):
            with django.db.transaction.atomic() if library.family == "Django" else nullcontext():
                library.execute(db, f"INSERT INTO {table} VALUES (1)")
                with pytest.raises(pawl.InvalidArgument, match="transaction is open"):
                    library.call_on(db, "seal", current)
                with pytest.raises(pawl.InvalidArgument, match="transaction is open"):
                    library.acquire(current.name, seal=db, timeout=0)  # Busy would come later
                raise KeyError
    assert library.database.query(f"SELECT n FROM {table}") == []


@pytest.mark.parametrize("driver", ["psycopg", "pymysql", "mysql-connector", "session"])
def test_a_seal_refuses_a_transaction_that_has_only_read(driver, installed, stale_and_current):
    library = Library(driver, installed(LIBRARIES[driver][1][0]))
    table = library.database.create_table()
    with library.connect() as db, pytest.raises(pawl.InvalidArgument, match="transaction is open"):
        library.execute(db, f"SELECT n FROM {table}")
        pawl.seal(db, stale_and_current[1])


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_a_fence_works_in_the_transaction_of_a_django_test(dialect, installed, client, name):
    library = Library("django", installed(dialect))
    table = library.database.create_table()
    with library.connect() as db:
        atomics = django.test.TestCase._enter_atomics()
        library.execute(db, f"SELECT n FROM {table}")
        for n in 1, 2:
            with client.lock(name, seal=db) as lock, pawl.transaction(db, lock):
                library.execute(db, f"INSERT INTO {table} VALUES ({n})")
        django.test.TestCase._rollback_atomics(atomics)
    assert library.database.query(f"SELECT n FROM {table}") == []


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_a_fence_works_in_the_transaction_of_a_sqlalchemy_test(dialect, installed, client, name):
    database = installed(dialect)
    model = create_model(database)
    with database.engine().connect() as outer:
        outer.execute(sqlalchemy.insert(model).values(n=0))
        with pytest.raises(pawl.InvalidArgument, match="create_savepoint"):
            client.acquire(name, seal=orm.Session(outer))

        session = orm.Session(outer, join_transaction_mode="create_savepoint")
        with client.lock(name, seal=session) as lock:
            session.rollback()
            with pawl.transaction(session, lock):
                session.add(model(n=1))
    assert database.query(f"SELECT n FROM {model.__tablename__}") == []


def test_a_role_without_create_can_repeat_the_installation(tmp_path):
    database, user = Database("mysql", tmp_path), uuid.uuid4().hex
    database.query(f"CREATE USER '{user}'@'127.0.0.1'")
    database.query(
        f"GRANT SELECT, INSERT, UPDATE ON {database.url.database}.* TO '{user}'@'127.0.0.1'"
    )
    url = database.url._replace(drivername="mysql+pymysql", username=user, password=None)
    application = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)

    with pytest.raises(sqlalchemy.exc.OperationalError, match="CREATE command denied"):
        pawl.install(application)
    pawl.install(database.engine())
    pawl.install(application)
    with application.connect() as db:
        pawl.seal(db, grant("a", 1))

    database.query("DROP TABLE pawl_lease")
    with pytest.raises(sqlalchemy.exc.OperationalError, match="CREATE command denied"):
        pawl.install(application)


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_each_name_of_a_lock_is_fenced(dialect, installed, client, name):
    library = Library("core", installed(dialect))
    with library.connect() as db, client.lock([name + "b", name + "a"], seal=db) as lock:
        library.transact(lock, "SELECT 1")
    for each in lock.grants:
        with pytest.raises(pawl.StaleToken):
            library.transact(each._replace(token=each.token - 1), "SELECT 1")


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_a_local_lock_cannot_pass_the_fence_of_a_server(dialect, installed, client, name):
    library = Library("core", installed(dialect))
    library.call("seal", client.acquire(name))
    with pawl.Client("mem:") as local, local.lock(name) as lock, pytest.raises(pawl.WrongLock):
        library.call("seal", lock)


@pytest.mark.parametrize("token", [0, -1, 2**53, 2**64 + 1])
def test_a_token_out_of_range_is_refused(token):
    with pytest.raises(pawl.BadToken):
        pawl.fence(pawl.Adapter("sqlite", pytest.fail), grant("a", token))


def test_an_adapter_connects_any_library():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        adapter = pawl.Adapter("sqlite", db.execute)
        pawl.install(adapter)
        pawl.seal(adapter, grant("a", 2))
        with pytest.raises(pawl.InvalidArgument, match="no transaction"):
            pawl.fence(adapter, grant("a", 2))

        db.execute("BEGIN")
        pawl.fence(adapter, grant("a", 2))
        with pytest.raises(pawl.StaleToken):
            pawl.fence(adapter, grant("a", 1))


def test_an_adapter_commits_a_seal_or_refuses_it():
    with closing(sqlite3.connect(":memory:")) as db:
        pawl.install(db)
        with pytest.raises(pawl.InvalidArgument, match="transaction is open"):
            pawl.seal(pawl.Adapter("sqlite", db.execute), grant("d", 2))
        db.rollback()

        async def run(statement):
            db.execute(statement)

        async def commit():
            db.commit()

        pawl.seal(pawl.Adapter("sqlite", db.execute, db.commit), grant("a", 2))
        db.rollback()
        finish(pawl.seal_async(pawl.Adapter("sqlite", run, commit), grant("b", 2)))
        db.rollback()
        db.execute("DELETE FROM pawl_fence")
        with pytest.raises(pawl.InvalidArgument, match="transaction is open"):
            pawl.seal(pawl.Adapter("sqlite", db.execute, db.commit), grant("c", 2))
        db.rollback()
        assert db.execute("SELECT name FROM pawl_fence ORDER BY 1").fetchall() == [("a",), ("b",)]


@pytest.mark.parametrize(
    "library", [("psycopg2", "postgresql"), ("pymysql", "mysql")], indirect=True
)
def test_an_adapter_is_usable_after_a_refused_seal(library, name):
    with library.connect() as db:
        adapter = pawl.Adapter(library.database.dialect, db.cursor().execute, db.commit)
        with pytest.raises(pawl.StaleToken):
            library.acquire(name, seal=[adapter, adapter])
        library.transact(library.acquire(name, seal=adapter), "SELECT 1")


def test_what_would_not_fence_is_refused(installed):
    async def never_awaited(statement):
        pass

    database, lock = installed("postgresql"), grant("a", 1)
    with Library("psycopg-async", database).connect() as asynchronous:
        for db in (asynchronous, database.engine(), pawl.Adapter("mysql", never_awaited), "url"):
            with pytest.raises(TypeError):
                pawl.fence(db, lock)

    with Library("psycopg", database).connect() as blocking:
        for db in (blocking, database.engine(create=create_async_engine)):
            with pytest.raises(TypeError):
                finish(pawl.fence_async(db, lock))


@pytest.mark.parametrize("dialect", [*libraries.ALL, "redis"])
def test_an_adapter_that_only_builds_a_query_is_refused(dialect):
    def generator(*arguments):
        yield

    async def builder(statement, *arguments):
        return sqlalchemy.text(statement)

    lock = grant("a", 1)
    for function in ["seal"] + ["fence"] * (dialect != "redis"):
        for lazy in generator, lambda statement, *_: sqlalchemy.text(statement):
            with pytest.raises(TypeError, match="may not have run"):
                getattr(pawl, function)(pawl.Adapter(dialect, lazy), lock)
        with pytest.raises(TypeError, match="may not have run"):
            finish(getattr(pawl, function + "_async")(pawl.Adapter(dialect, builder), lock))


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("function", [pawl.fence_async, pawl.seal_async])
def test_a_task_that_forgets_await_does_not_commit(function, installed):
    database = installed("postgresql")
    table = database.create_table()

    async def write(db):
        async with db.transaction():
            function(db, grant(table, 1))
            await db.execute(f"INSERT INTO {table} VALUES (1)")

    async def call_as_task(db):
        await asyncio.create_task(pawl.seal_async(db, grant(table, 1)))
        asyncio.create_task(function(db, grant(table, 1))).cancel()
        await asyncio.sleep(0.01)

    with Library("asyncpg", database).connect() as db:
        finish(call_as_task(db))
        message = "was not awaited" if sys.version_info >= (3, 11) else None  # 3.10 drops it
        with pytest.raises(asyncio.CancelledError, match=message):
            finish(write(db))
    assert database.query(f"SELECT n FROM {table}") == []


def test_quoted_data_is_not_a_refusal(installed):
    with installed("sqlite").engine().connect() as db:
        with pytest.raises(sqlalchemy.exc.OperationalError), pawl.refusals():
            db.exec_driver_sql("INSERT INTO missing VALUES (?)", ("pawl: stale token 1",))


def test_a_transaction_lock_fences_its_transaction(installed, name):
    database = installed("postgresql")
    table = database.create_table()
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
        __tablename__ = database.create_table()
        n: orm.Mapped[int] = orm.mapped_column(primary_key=True)

    return Model


def test_the_fence_precedes_pending_writes_on_the_only_bind(installed, name, stale_and_current):
    database = installed("postgresql")
    model = create_model(database)
    database.query(f"SELECT pawl.protect('{model.__tablename__}', '{name}')")
    database.seal(stale_and_current[1])

    with orm.Session(binds={model: database.engine()}) as session, session.begin():
        session.add(model(n=1))
        pawl.fence(session, stale_and_current[1])
    assert database.query(f"SELECT n FROM {model.__tablename__}") == [1]


@pytest.fixture
def Row(installed):
    """A model in SQLite. Row 1 is the parent of rows 2 and 3."""
    database, table = installed("sqlite"), f"t{uuid.uuid4().hex}"
    database.query(f"CREATE TABLE {table} (id int PRIMARY KEY, balance int, parent_id int)")
    database.query(f"INSERT INTO {table} VALUES (1, 0, NULL), (2, 0, 1), (3, 0, 1)")

    class Base(orm.DeclarativeBase):
        pass

    class Row(Base):
        __tablename__ = table
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        balance: orm.Mapped[int]
        parent_id: orm.Mapped[int | None] = orm.mapped_column(sqlalchemy.ForeignKey(f"{table}.id"))
        children: orm.Mapped[list["Row"]] = orm.relationship(cascade="all", lazy="immediate")

    return Row


ON_SESSIONS = pytest.mark.parametrize(
    "library", [("scoped", "sqlite"), ("scoped-async", "sqlite")], ids="-".join, indirect=True
)


@ON_SESSIONS
@pytest.mark.parametrize("expires", [False, True])
def test_a_seal_loads_the_objects_of_a_session_again(library, Row, name, expires):
    with library.connect() as session:
        settings = getattr(session(), "sync_session", session())
        settings.expire_on_commit = expires
        parent, child, _deleted = (finish(session.get(Row, id)) for id in (1, 2, 3))
        finish(session.commit())
        library.database.query(f"UPDATE {Row.__tablename__} SET balance = 5")
        library.database.query(f"DELETE FROM {Row.__tablename__} WHERE id = 3")

        library.acquire(name, seal=session)
        assert not session().in_transaction()
        assert (parent.balance, child.balance, parent.children) == (5, 5, [child])
        assert finish(session.get(Row, 3)) is None
        assert settings.expire_on_commit == expires


@pytest.mark.parametrize("library", [("session-asyncpg", "postgresql")], indirect=True)
@pytest.mark.parametrize("expires", [False, True])
def test_a_seal_loads_many_objects_with_few_queries(library, name, expires):
    model, queries = create_model(library.database), []
    library.database.query(f"INSERT INTO {model.__tablename__} SELECT generate_series(1, 600)")
    with library.connect() as session:
        session.sync_session.expire_on_commit = expires
        rows = finish(session.scalars(sqlalchemy.select(model))).all()
        finish(session.commit())

        sqlalchemy.event.listen(session.sync_session, "do_orm_execute", queries.append)
        library.acquire(name, seal=session)
        assert {row.n for row in rows} == set(range(1, 601))
        assert len(queries) == 2


@ON_SESSIONS
def test_a_session_keeps_its_changes_and_filters(library, Row, name):
    with library.connect() as session:
        lock = library.acquire(name, seal=session)
        only_one = orm.selectinload(Row.children.and_(Row.id == 2))
        parent = finish(session.get(Row, 1, options=[only_one]))
        parent.balance = 10
        with pytest.raises(pawl.InvalidArgument, match="transaction is open"):
            library.acquire(name, seal=session)

        with library.transaction(session, lock):
            with libraries.enter(session.begin_nested(), library.is_async):
                parent.balance += len(parent.children)
            with pytest.raises(pawl.InvalidArgument, match="flush"):
                finish(session.commit())
            with pytest.raises(pawl.InvalidArgument, match="acquire all locks before"):
                library.acquire(name + ":inner", seal=session)
    assert library.database.query(f"SELECT balance FROM {Row.__tablename__} WHERE id = 1") == [11]


def test_a_session_on_a_connection_must_own_the_transaction(installed, Row, client, name):
    with installed("sqlite").engine().connect() as db, orm.Session(db) as session:
        lock = client.acquire(name, seal=session)
        row = session.get(Row, 1)
        with pawl.transaction(session, lock):
            row.balance = 7

        db.begin()
        assert row.balance == 7
        with pytest.raises(pawl.InvalidArgument, match="inside another"):
            with pawl.transaction(session, lock):
                pytest.fail("the block ran")


def test_the_session_in_the_readme_loses_no_update(installed, Row, client):
    (source,) = re.findall(r"```python\n# deposits.py\n(.*?)```", README, re.DOTALL)
    module = {"pawl": pawl, "locks": client}
    exec(source, module)

    sessions = orm.sessionmaker(installed("sqlite").engine(), expire_on_commit=False)
    with sessions() as first, sessions() as second:
        user = first.get(Row, 1)
        module["deposit"](second, second.get(Row, 1), 100)
        module["deposit"](first, user, 1)
        assert user.balance == 101


@pytest.mark.parametrize("has_binds", [False, True])
def test_a_flask_session_must_have_one_database(has_binds, installed, Row, client, name):
    app, database = flask.Flask("test"), installed("sqlite")
    app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://" if has_binds else str(database)
    app.config["SQLALCHEMY_BINDS"] = {"bank": str(database)} if has_binds else {}
    db = flask_sqlalchemy.SQLAlchemy(app)
    session = (
        orm.scoped_session(lambda: orm.Session(db.engines["bank"])) if has_binds else db.session
    )

    @client.lock(name, seal=session)
    def view():
        with pawl.transaction(session, pawl.current_lock()):
            session.get(Row, 1).balance = 7

    with app.app_context():
        if has_binds:
            with pytest.raises(pawl.InvalidArgument, match="several databases"):
                client.acquire(name, seal=db.session)
        view()
    assert database.query(f"SELECT balance FROM {Row.__tablename__} WHERE id = 1") == [7]


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_shielded_commit_fails_if_await_is_forgotten(installed, name):
    database = installed("sqlite")
    model = create_model(database)
    sessions = async_sessionmaker(database.engine("aiosqlite", create=create_async_engine))

    async def write():
        async with sessions.begin() as session:
            pawl.fence_async(session, grant(name, 1))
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
    installed("mysql").seal(current)

    with orm.Session(installed("sqlite").engine(), binds={model: engine}) as session:
        with pytest.raises(pawl.InvalidArgument, match="several databases"):
            pawl.fence(session, stale)
        with pytest.raises(pawl.StaleToken):
            pawl.fence(session.connection(bind_arguments={"mapper": model}), stale)


def test_an_engine_installs_but_does_not_seal(tmp_path, client, name):
    database = Database("postgresql", tmp_path)
    engine = database.engine("asyncpg", create=create_async_engine)
    finish(pawl.install_async(engine))
    assert_installed(database)

    with pytest.raises(TypeError, match="seal=session"):
        finish(pawl.seal_async(engine, grant("a", 2)))
    with client.lock(name), pytest.raises(TypeError, match="seal=session"):
        client.acquire(name, seal=database.engine())


def guide_for(tool):
    """Return the code in the tool's row of the guide."""
    guide = (Path(__file__).parents[3] / "docs/fencing.md").read_text(encoding="utf-8")
    return re.findall("`(.*?)`", re.search(rf"^\| {tool} \|.*", guide, re.MULTILINE)[0])


def assert_installed(database):
    if database.dialect == "postgresql" or (database.dialect == "mysql" and not WINDOWS):
        with pawl.Client(str(database)) as locks:
            assert locks.once("a", 3600, lambda lock, period: None)

    database.seal(grant("a", 2))
    with pytest.raises(pawl.StaleToken):
        Library("core", database).transact(grant("a", 1), "SELECT 1")


@pytest.mark.parametrize("dialect", libraries.ALL)
def test_alembic_installs_the_fence_and_leaves_it_alone(dialect, tmp_path):
    database = Database(dialect, tmp_path)
    install, setting, _ = guide_for("Alembic")
    with database.engine().begin() as connection:
        context = alembic.migration.MigrationContext.configure(
            connection, opts=eval(f"dict({setting}, include_schemas={dialect == 'postgresql'})")
        )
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
    with pytest.raises(pawl.InvalidArgument, match="^unsealed token"):
        cache.call("fenced_eval", stale, SET, [key], ["unsealed"])

    cache.call("seal", stale)
    assert cache.call("fenced_eval", stale, SET, [key], ["first"]) == [1, 1]
    cache.call("seal", current)
    with pytest.raises(pawl.StaleToken):
        cache.call("fenced_eval", stale, SET, [key], ["late"])
    assert cache.call("fenced_eval", current, GET, [key]) == b"first"

    with pytest.raises(redis.ResponseError, match="my own"):
        cache.call("fenced_eval", current, "return redis.error_reply('my own')")


def test_a_script_is_fenced_by_each_name_of_a_lock(cache, client, name):
    with client.lock([f"{{{name}}}{odd}" for odd in ODD_NAMES]) as lock:
        cache.call("seal", lock)
        assert cache.call("fenced_eval", lock, SET, [f"{{{name}}}:data"], [1]) == [1, 1]
    for each in lock.grants:
        with pytest.raises(pawl.StaleToken):
            cache.call("seal", each._replace(token=each.token - 1))


@pytest.mark.parametrize("cache", [redis.RedisCluster, redis.asyncio.RedisCluster], indirect=True)
def test_a_key_in_another_slot_is_explained(cache):
    with pytest.raises(pawl.InvalidArgument, match="hash tag"):
        cache.call("fenced_eval", grant("a", 1), SET, ["b"], [1])


def test_what_would_not_fence_redis_is_refused(cache):
    lock = grant("a", 1)
    with pytest.raises(TypeError, match="fenced_eval"):
        cache.call("fence", lock)
    with pytest.raises(TypeError, match="lists"):
        cache.call("fenced_eval", lock, SET, "key", [1])
    with pytest.raises(TypeError):
        finish(getattr(pawl, "fenced_eval" + cache.suffix)(cache.client.pipeline(), lock, ""))
