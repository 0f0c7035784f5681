"""Cancels each operation at each of its awaits, and then uses the lock and the connection again."""

import asyncio
import itertools
import os
import re
import sys
import time
from collections.abc import Coroutine
from contextlib import ExitStack
from types import SimpleNamespace

import asyncpg
import psycopg_pool
import pytest
import redis.asyncio
import sqlalchemy
import tortoise
from libraries import COMBINATIONS, Database, Library, closed_by, finish
from support import DEADLINE, FULL, README, REDIS, grant, in_event_loop

import pawl
import pawl.testing

# Before 3.12, asyncio.wait_for can ignore a cancellation. redis-py and psycopg's pool use it.
WAIT_FOR_SWALLOWS = sys.version_info < (3, 12)

ONLY_FULL = pytest.mark.skipif(not FULL, reason="needs --full")
DRIVERS = [("asyncpg", "postgresql"), ("psycopg-async", "postgresql")]
ON_ASYNC_LIBRARIES = pytest.mark.parametrize(
    "library",
    [
        pytest.param(each, id=each[0], marks=() if each in DRIVERS else ONLY_FULL)
        for each in COMBINATIONS
        if "async" in each[0]
    ],
    indirect=True,
)


class Watched(Coroutine):
    """Calls `on_await` whenever the coroutine suspends."""

    def __init__(self, coroutine, on_await):
        self._coroutine, self._on_await = coroutine, on_await

    def __await__(self):
        raise NotImplementedError("only a task runs this coroutine")

    def send(self, value):
        future = self._coroutine.send(value)
        self._on_await()
        return future

    def throw(self, *error):
        future = self._coroutine.throw(*error)
        self._on_await()
        return future


async def cancel_at(position, operation, repeats, may_swallow):
    """Return whether `operation` has reached that await, counting the tasks that it starts."""
    loop, awaits, was_reached = asyncio.get_running_loop(), itertools.count(), False

    def cancel():
        if task.cancel() and repeats:
            loop.call_soon(cancel)

    def on_await():
        nonlocal was_reached
        if next(awaits) == position and not task.done():
            was_reached = True
            cancel()

    loop.set_task_factory(lambda _, each, **rest: asyncio.Task(Watched(each, on_await), **rest))
    try:
        task = asyncio.create_task(operation())
        await asyncio.wait([task], timeout=DEADLINE)
    finally:
        loop.set_task_factory(None)

    if not task.cancelled():
        task.result()
        assert may_swallow or not was_reached, "the cancellation was swallowed"
    return was_reached


@pytest.fixture(params=[False, True], ids=["once", "repeatedly"])
def repeats(request):
    """A loss or a timeout cancels a task once. A cancel scope of anyio cancels every await."""
    return request.param


@pytest.fixture
def cancellations(repeats, monkeypatch):
    """Return a generator that yields after each cancelled run, and after a complete one."""
    monkeypatch.setattr(pawl._scheduler, "_GRACE_S", DEADLINE)

    def run(operation, may_swallow=False):
        for position in itertools.count():
            was_reached = finish(cancel_at(position, operation, repeats, may_swallow))
            yield position
            if not was_reached:
                assert position > 0
                return

    return run


@pytest.fixture
def locks(name):
    locks = pawl.AsyncClient("mem:" + name.replace(":", ""), ttl=3600)
    yield locks
    finish(locks.close())


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


class Ledger:
    """Writes pairs of rows, and counts them on a connection of its own."""

    def __init__(self, stack, library, locks, name, repeats):
        self._stack, self._library, self._repeats = stack, library, repeats
        self._wrap = sqlalchemy.text if library.family.startswith("SQLAlchemy") else str
        self._table, self._numbers = library.database.create_table(), itertools.count()
        self._reader = stack.enter_context(library.database.engine(autocommit=True).connect())
        self.db = stack.enter_context(library.connect())
        self.lock = lambda: locks.lock(name, seal=self.db, timeout=DEADLINE)

    async def write(self, lock, error=None):
        async with pawl.transaction(self.db, lock):
            rows = next(self._numbers), next(self._numbers)
            for row in rows:
                await self.db.execute(self._wrap(f"INSERT INTO {self._table} VALUES ({row})"))
            if error:
                raise error
        return rows

    async def deposit(self, error=None):
        async with self.lock() as lock:
            return await self.write(lock, error)

    def assert_usable(self):
        # psycopg closes a connection if it cannot await the end of a cancelled statement.
        if self._repeats and self._library.family == "psycopg with asyncio" and self.db.closed:
            self.db = self._stack.enter_context(self._library.connect())

        latest = finish(self.deposit())  # its seal refuses a transaction that is still open
        rows = self._reader.exec_driver_sql(f"SELECT n FROM {self._table}").scalars().all()
        assert set(latest) <= set(rows)
        assert len(rows) % 2 == 0


@pytest.fixture
def ledger(stack, library, locks, name, repeats):
    return Ledger(stack, library, locks, name, repeats)


@ON_ASYNC_LIBRARIES
def test_a_seal_and_a_block_end_their_transactions(ledger, cancellations):
    for _ in cancellations(ledger.deposit):
        ledger.assert_usable()


@ONLY_FULL
@ON_ASYNC_LIBRARIES
def test_a_failed_seal_or_block_is_rolled_back(ledger, name, cancellations):
    async def fail():
        with pytest.raises(KeyError):
            await ledger.deposit(KeyError)
        with pytest.raises(pawl.StaleToken):
            await pawl.seal_async(ledger.db, grant(name, 1))
        with pytest.raises(pawl.StaleToken):
            await ledger.write(grant(name, 1))

    for _ in cancellations(fail):
        ledger.assert_usable()


@ONLY_FULL
@ON_ASYNC_LIBRARIES
def test_an_installation_ends_its_transaction(ledger, cancellations):
    for _ in cancellations(lambda: pawl.install_async(ledger.db)):
        ledger.assert_usable()


@ONLY_FULL
@ON_ASYNC_LIBRARIES
def test_a_check_lets_its_caller_roll_back(library, ledger, name, cancellations):
    lock = grant(name + ":manual", 1)
    library.database.seal(lock)
    begin = "BEGIN" if library.family == "asyncpg" else "SELECT 1"

    library.execute(ledger.db, begin)
    for _ in cancellations(lambda: pawl.fence_async(ledger.db, lock)):
        if library.family == "asyncpg":
            library.execute(ledger.db, "ROLLBACK")
        elif not getattr(ledger.db, "closed", False):
            finish(ledger.db.rollback())
        ledger.assert_usable()
        library.execute(ledger.db, begin)


@ONLY_FULL
@ON_ASYNC_LIBRARIES
@pytest.mark.parametrize("repeats", [False])
def test_a_timeout_ends_a_seal_that_waits(library, ledger, locks, name):
    if library.database.dialect == "sqlite":
        pytest.skip("does not apply to SQLite, whose own timeout limits the wait")

    earlier = Library("core", library.database)
    with earlier.connect() as db:
        lock = finish(locks.acquire(name, seal=ledger.db))
        finish(lock.release())
        with pawl.transaction(db, lock), pytest.raises(asyncio.TimeoutError):
            finish(asyncio.wait_for(ledger.deposit(), 0.1))
    ledger.assert_usable()


@pytest.mark.parametrize("library", DRIVERS, ids="-".join, indirect=True)
@pytest.mark.parametrize("statement", ["BEGIN", "ROLLBACK"])
def test_a_silent_server_does_not_block_a_cancellation(library, statement, name, monkeypatch):
    async def write():
        if statement == "BEGIN":
            stop_and_cancel()
        async with pawl.transaction(db, grant(name, 1)):
            stop_and_cancel()
            await asyncio.Future()

    def send(signal):
        """The server sends it, because the test may be running under Wine."""
        library.database.query(f"COPY (SELECT LIMIT 0) TO PROGRAM 'kill -{signal} {server}'")

    def stop_and_cancel():
        send("STOP")
        asyncio.current_task().cancel()

    monkeypatch.setattr(pawl._scheduler, "_GRACE_S", 0.01)
    library.database.seal(grant(name, 1))
    with library.connect() as db:
        server = db.get_server_pid() if library.family == "asyncpg" else db.info.backend_pid
        try:
            with pytest.raises(asyncio.CancelledError):
                finish(asyncio.wait_for(write(), DEADLINE))
        finally:
            send("CONT")
        assert db.is_closed() if library.family == "asyncpg" else db.closed


async def open_asyncpg_pool(url):
    pool = await asyncpg.create_pool(url, min_size=1, max_size=1)
    return pool, pool


async def open_psycopg_pool(url):
    pool = psycopg_pool.AsyncConnectionPool(url, min_size=1, open=False)
    await pool.open(wait=True)
    return pool, pool


async def open_adapter(url):
    db = await asyncpg.connect(url)
    return db, pawl.Adapter("postgresql", db.execute)


@ONLY_FULL
@pytest.mark.parametrize("open_store", [open_asyncpg_pool, open_psycopg_pool, open_adapter])
def test_a_seal_returns_its_connection(open_store, installed, stack, locks, name, cancellations):
    database = installed("postgresql")
    owner, store = finish(open_store(str(database)))
    closed_by(stack, owner)

    async def seal():
        async with locks.lock(name, seal=store, timeout=DEADLINE) as lock:
            return lock

    for _ in cancellations(seal, WAIT_FOR_SWALLOWS):
        Library("psycopg", database).transact(
            finish(asyncio.wait_for(seal(), DEADLINE)), "SELECT 1"
        )


@ONLY_FULL
@pytest.mark.parametrize("kind", [redis.asyncio.Redis, redis.asyncio.RedisCluster])
def test_redis_does_not_mix_up_replies(kind, stack, locks, name, cancellations):
    cache = kind.from_url(
        REDIS if kind is redis.asyncio.Redis else os.environ["PAWL_TEST_REDIS_CLUSTER"]
    )
    stack.callback(lambda: finish(cache.aclose()))

    async def echo(text="cancelled"):
        async with locks.lock(name, seal=cache, timeout=DEADLINE) as lock:
            return await pawl.fenced_eval_async(cache, lock, "return ARGV[1]", [], [text])

    finish(echo())
    for position in cancellations(echo, WAIT_FOR_SWALLOWS):
        assert finish(echo(position)) == b"%d" % position


@pytest.mark.posix("directory fences")
@ONLY_FULL
@pytest.mark.parametrize(
    "form", ["block", "try_acquire", "once", "lead", "release_after", "detach", "close"]
)
def test_the_lock_is_released(form, client, stack, name, tmp_path, cancellations, at_noon):
    locks = closed_by(stack, pawl.AsyncClient(REDIS, ttl=3600))
    file, finished = tmp_path / "file", []

    async def job(lock, period=None):
        await lock.verify()
        await locks.leader(lock.name)
        await pawl.fenced_replace_async([b"n", b"ew"], file, lock)
        finished.append(lock.name)

    async def block():
        await locks.connect()
        await locks.break_lock(key)
        await locks.lock(key, seal=tmp_path)(lambda: job(pawl.current_lock()))()

    async def try_acquire():
        own = SimpleNamespace(seal=lambda lock: None)
        await (await locks.try_acquire(key, seal=[tmp_path, own])).release()

    async def once():
        await locks.once(key, 86400, job, seal=tmp_path)

    async def lead():
        await locks.lead(key, job, seal=tmp_path)

    async def release_after():
        async with locks.lock(key, fixed=True) as lock:
            await lock.extend(600)
            await lock.release_after(0.001)

    async def detach():
        async with locks.lock(key) as lock:
            await lock.detach(0.2)

    async def close():
        async with pawl.AsyncClient(REDIS, ttl=3600) as other:
            await other.acquire(key)

    key = name
    file.write_bytes(b"old")
    for position in cancellations(locals()[form]):
        client.acquire(key, timeout=DEADLINE).release()
        assert file.read_bytes() in (b"old", b"new")
        if form == "once" and key in finished:
            assert not client.once(key, 86400, lambda lock, period: None)
        key = f"{name}:{position}"


class Invoice(tortoise.Model):
    number = tortoise.fields.IntField()


@pytest.mark.parametrize("dialect", ["postgresql", pytest.param("sqlite", marks=ONLY_FULL)])
@pytest.mark.parametrize("form", ["bill_now", "bill_as_leader"])
@in_event_loop
async def test_tortoise_commits_after_a_loss_with_the_readmes_form(dialect, form, tmp_path, locks):
    (source,) = re.findall(r"```python\n# invoices.py\n(.*?)```", README, re.DOTALL)
    module = {"Invoice": Invoice}
    exec(source.replace("postgresql", dialect), module)
    begin, database = module["in_transaction"], Database(dialect, tmp_path)

    def pause_and_begin():
        module["in_transaction"] = begin
        pawl.testing.lose(locks, "invoices")
        time.sleep(0.05)  # the event loop sees the loss at the next await
        return begin()

    async def end_the_second_term(_):
        if pawl.current_lock().held:
            raise KeyError

    module.update(
        in_transaction=pause_and_begin, asyncio=SimpleNamespace(sleep=end_the_second_term)
    )
    url = str(database).replace("postgresql:", "asyncpg:").replace("sqlite:///", "sqlite://")
    await tortoise.Tortoise.init(db_url=url, modules={"shop": [__name__]})
    try:
        await tortoise.Tortoise.generate_schemas()
        await pawl.install_async(module["store"])
        with pytest.raises(pawl.LockLost if form == "bill_now" else KeyError):
            await module[form](locks)
        if form == "bill_now":
            await module[form](locks)
        assert database.query("SELECT number FROM invoice ORDER BY 1") == [1, 2]

        with pytest.raises(pawl.StaleToken):
            await module["add_invoice"](grant("invoices", 1))
    finally:
        await tortoise.Tortoise.close_connections()
        tortoise.backends.base.executor.EXECUTOR_CACHE.clear()  # It ignores the dialect.
