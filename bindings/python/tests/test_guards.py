import asyncio
from contextlib import closing
from types import SimpleNamespace

import psycopg
import psycopg2.extras
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, create_async_engine
from sqlalchemy.orm import Session
from support import DEADLINE, POSTGRESQL, in_event_loop

import pawl

SQLALCHEMY_URL = sqlalchemy.make_url(POSTGRESQL).set(drivername="postgresql+psycopg")

each_driver = pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "core", "orm"])


def engine_options(autocommit):
    level = "AUTOCOMMIT" if autocommit else "READ COMMITTED"
    return {"isolation_level": level, "poolclass": sqlalchemy.NullPool}


def connect(driver, autocommit=False):
    if driver == "psycopg":
        db = psycopg.connect(POSTGRESQL, autocommit=autocommit)
        db.row_factory = psycopg.rows.class_row(SimpleNamespace)
    elif driver == "psycopg2":
        db = psycopg2.connect(POSTGRESQL, cursor_factory=psycopg2.extras.RealDictCursor)
        db.autocommit = autocommit
    else:
        engine = sqlalchemy.create_engine(SQLALCHEMY_URL, **engine_options(autocommit))
        db = engine.connect() if driver == "core" else Session(engine)
    return closing(db)


async def connect_async(driver, autocommit=False):
    if driver == "psycopg":
        return await psycopg.AsyncConnection.connect(POSTGRESQL, autocommit=autocommit)

    engine = create_async_engine(SQLALCHEMY_URL, **engine_options(autocommit))
    return engine.connect() if driver == "core" else AsyncSession(engine)


def execute(db, sql):
    if hasattr(db, "cursor"):
        db.cursor().execute(sql)
    else:
        db.execute(sqlalchemy.text(sql))


@each_driver
def test_a_transaction_with_a_stale_token_is_refused(driver, name, stale_and_current):
    stale, current = stale_and_current
    with connect(driver) as db:
        pawl.postgres.guard(db, name, current)
        db.commit()
        with pytest.raises(pawl.StaleToken):
            pawl.postgres.guard(db, name, stale)

        db.rollback()
        with pytest.raises(pawl.WrongLock):
            pawl.postgres.guard(db, name, pawl.Grant("other", current.token))


@each_driver
def test_a_protected_table_receives_the_token(driver, name, stale_and_current):
    stale, current = stale_and_current
    table = name.replace(":", "_")
    with connect(driver) as db:
        execute(db, f"CREATE TABLE {table} (id int PRIMARY KEY); SELECT pawl.protect('{table}')")
        pawl.postgres.guard(db, f"{table}:1", current)
        execute(db, f"INSERT INTO {table} VALUES (1)")
        db.commit()

        with pytest.raises(pawl.BadToken), pawl.postgres.refusals():
            execute(db, f"DELETE FROM {table}")
        db.rollback()

        pawl.postgres.set_token(db, stale)
        with pytest.raises(pawl.StaleToken), pawl.postgres.refusals():
            execute(db, f"DELETE FROM {table}")


@each_driver
def test_a_transaction_lock_lasts_until_the_commit(driver, name):
    with connect(driver) as first, connect(driver) as second, pawl.Client(POSTGRESQL) as client:
        grant = pawl.postgres.lock(first, name)
        with pytest.raises(pawl.Busy):
            client.acquire(name, timeout=0)
        with pytest.raises(pawl.Busy):
            pawl.postgres.lock(second, name, timeout=0)
        with pytest.raises(pawl.Timeout):
            pawl.postgres.lock(second, name, timeout=0.01)

        first.commit()
        for db in (first, second):
            assert pawl.postgres.lock(db, name, shared=True, timeout=DEADLINE).token > grant.token


@each_driver
def test_autocommit_is_refused(driver, client, name):
    with connect(driver, autocommit=True) as db, client.lock(name) as lock:
        with pytest.raises(pawl.InvalidArgument, match="autocommit"):
            pawl.postgres.guard(db, name, lock)
        with pytest.raises(pawl.InvalidArgument, match="autocommit"):
            pawl.postgres.lock(db, name)


def test_an_autocommit_connection_can_begin_a_transaction(name):
    with connect("psycopg", autocommit=True) as db, db.transaction():
        pawl.postgres.guard(db, name, pawl.postgres.lock(db, name))


def test_a_transaction_lock_refuses_an_old_snapshot(name):
    with connect("psycopg") as db, pytest.raises(pawl.Unsafe):
        db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        pawl.postgres.lock(db, name)


@pytest.mark.parametrize("bad", ["", "a\0b", "\ud800"])
def test_a_transaction_lock_refuses_invalid_names(bad):
    with connect("psycopg") as db, pytest.raises(pawl.InvalidArgument):
        pawl.postgres.lock(db, bad)


@pytest.mark.parametrize("driver", ["psycopg", "core", "orm"])
@in_event_loop
async def test_asynchronous_connections_lock_and_guard(driver, name):
    async with await connect_async(driver) as db:
        grant = await pawl.postgres.lock_async(db, name)
        await pawl.postgres.set_token_async(db, grant)
        await pawl.postgres.guard_async(db, name, grant)
        with pytest.raises(pawl.StaleToken):
            await pawl.postgres.guard_async(db, name, pawl.Grant(name, grant.token - 1))
        with pytest.raises(TypeError):
            pawl.postgres.guard(db, name, grant)

    async with await connect_async(driver, autocommit=True) as db:
        with pytest.raises(pawl.InvalidArgument, match="autocommit"):
            await pawl.postgres.guard_async(db, name, grant)


@in_event_loop
async def test_a_scoped_session_holds_a_lock(name):
    async with await connect_async("orm") as db:
        await pawl.postgres.lock_async(async_scoped_session(lambda: db, asyncio.current_task), name)
        with connect("psycopg") as other, pytest.raises(pawl.Busy):
            pawl.postgres.lock(other, name, timeout=0)


@pytest.mark.parametrize("url", ["dir", "redis", "postgresql", "etcd"], indirect=True)
def test_a_store_refuses_a_stale_token(url, name, stale_and_current):
    stale, current = stale_and_current
    with pawl.Guard(url, writer="tester") as store:
        store.seal(name, current)
        with pytest.raises(pawl.StaleToken):
            store.put(name, stale, b"old")
        assert store.get(name).data is None
        assert store.get(name + "missing") is None

        for data in (b"", b"\0\xff"):
            store.put(name, current, data)
            assert store.get(name) == pawl.Record(data, name, current.token, "tester")

    with pytest.raises(pawl.ClientClosed):
        store.get(name)


def test_entering_a_resource_blocks_other_writers(tmp_path, name, stale_and_current):
    stale, current = stale_and_current
    url = f"dir:{tmp_path}"
    with pawl.Guard(url) as store, pawl.Guard(url, timeout=0.05) as impatient:
        with store.enter(name, stale):
            assert store.get(name).token == stale.token  # needs a second handle
            with pytest.raises(pawl.Timeout):
                impatient.seal(name, current)
        store.seal(name, current)


def test_enter_is_refused_as_a_decorator(tmp_path, name, stale_and_current):
    async def write():
        pass

    with pawl.Guard(f"dir:{tmp_path}") as store, pytest.raises(TypeError):
        store.enter(name, stale_and_current[1])(write)
