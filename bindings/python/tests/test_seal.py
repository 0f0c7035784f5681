"""The lock option `seal` on each form of locking, and grants."""

import asyncio
import os
import subprocess
import sys
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import asyncpg
import psycopg
import psycopg_pool
import pytest
from libraries import Library, enter, finish
from support import DEADLINE, REDIS, grant, in_event_loop

import pawl
from pawl.testing import lose

DAY = 24 * 3600
FORMS = ["acquire", "try_acquire", "block", "decorator", "once", "lead"]


@pytest.fixture(params=[pawl.Client, pawl.AsyncClient])
def locks(request, name, at_noon):
    locks = request.param("mem:" + name.replace(":", ""), ttl=3600)
    yield locks
    finish(locks.close())


def suit(locks, function):
    """Return the function in the form that the client needs."""

    async def asynchronous(*arguments):
        return function(*arguments)

    return asynchronous if isinstance(locks, pawl.AsyncClient) else function


def hold(locks, form, name, work, **options):
    """Call work(lock) under the lock."""

    async def block():
        async with locks.lock(name, **options) as lock:
            work(lock)

    job = suit(locks, lambda *_: work(pawl.current_lock()))
    if form == "decorator":
        finish(locks.lock(name, **options)(job)())
    elif form == "once":
        finish(locks.once(name, DAY, job, skip_if_busy=True, **options))
    elif form == "lead":
        finish(locks.lead(name, job, **options))
    elif form != "block":
        lock = finish(getattr(locks, form)(name, **options))
        work(lock)
        finish(lock.release())
    elif isinstance(locks, pawl.AsyncClient):
        finish(block())
    else:
        with locks.lock(name, **options) as lock:
            work(lock)


def scripted(locks, effect):
    """Return a store whose seals have the `side_effect` of a Mock."""
    return pawl.Adapter("redis", suit(locks, Mock(side_effect=effect)))


def never(*_):
    pytest.fail("this must not run")


@pytest.mark.posix("directory fences")
@pytest.mark.parametrize("form", FORMS)
def test_each_form_seals_its_stores(locks, form, name, tmp_path):
    stores = [tmp_path / "inner", str(tmp_path)]  # both seals raise the outer fence
    stores[0].mkdir()
    pawl.seal(tmp_path, grant(name, 1))
    file = stores[0] / "file"
    hold(locks, form, name, lambda lock: pawl.fenced_replace(b"new", file, lock), seal=stores)
    assert file.read_bytes() == b"new"


@pytest.mark.parametrize("form", FORMS)
def test_each_form_seals_a_store_of_your_own(locks, form, name):
    def work(lock):
        assert sealed == lock.grants * 2

    sealed = []
    stores = [SimpleNamespace(seal=seal) for seal in (sealed.append, suit(locks, sealed.append))]
    hold(locks, form, name, work, seal=stores)
    assert len(sealed) == 2


def test_a_store_of_your_own_seals_each_name_in_order(locks):
    sealed = []
    store = SimpleNamespace(seal=lambda lock: sealed.append(lock.name))
    finish(locks.acquire(["b", "a"], seal=store))
    assert sealed == ["a", "b"]


@in_event_loop
async def test_a_blocking_seal_does_not_block_the_event_loop(name):
    threads = []
    store = SimpleNamespace(seal=lambda lock: threads.append(threading.current_thread()))
    async with pawl.AsyncClient("mem:") as locks, locks.lock(name, seal=store):
        assert threads[0] is not threading.current_thread()


@in_event_loop
async def test_a_cancellation_waits_for_a_blocking_seal(name):
    def seal(lock):
        started.set()
        resume.wait()

    started, resume = threading.Event(), threading.Event()
    task = asyncio.create_task(pawl.seal_async(SimpleNamespace(seal=seal), grant(name, 1)))
    await asyncio.to_thread(started.wait)
    task.cancel()
    done, _ = await asyncio.wait([task], timeout=0.1)
    resume.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not done


def test_a_seal_that_has_not_run_is_refused(locks, name):
    def generator(lock):
        yield

    async def forgets_await(lock):
        return asyncio.sleep(0)

    for seal in generator, forgets_await:
        with pytest.raises(TypeError):
            hold(locks, "block", name, never, seal=SimpleNamespace(seal=seal))
        assert finish(locks.inspect(name)) == []


@pytest.mark.parametrize("result", [False, 0])
def test_a_seal_that_returns_a_refusal_does_not_pass(locks, result, name):
    for seal in (lambda lock: result), suit(locks, lambda lock: result):
        with pytest.raises(TypeError, match="must raise pawl.StaleToken"):
            hold(locks, "block", name, never, seal=SimpleNamespace(seal=seal))
        assert finish(locks.inspect(name)) == []


def test_a_database_of_pymongo_is_not_a_store(locks, name):
    class Database:
        __module__, __call__ = "pymongo.synchronous.database", never

        def __getattr__(self, name):
            return self

    with pytest.raises(TypeError, match="MongoDB, pass an object with a method seal"):
        hold(locks, "block", name, never, seal=Database())


@pytest.mark.posix("directory fences")
def test_a_manual_seal_through_a_store_of_your_own_is_repeatable(locks, name, tmp_path):
    store = SimpleNamespace(seal=lambda lock: pawl.seal(tmp_path, pawl.Grant(*lock)))
    hold(locks, "block", name, lambda lock: pawl.seal(store, lock), seal=store)


def test_djangos_connection_names_the_form_for_asyncio(installed, name):
    with Library("django", installed("sqlite")).connect() as db:
        with pytest.raises(TypeError, match="@sync_to_async"):
            finish(pawl.seal_async(db, grant(name, 1)))


@pytest.mark.posix("directory fences")
@pytest.mark.parametrize("option", ["slots", "fixed", "ticket"])
def test_each_kind_of_lock_seals(option, client, name, tmp_path):
    value = client.acquire(name, seal=tmp_path).detach(600) if option == "ticket" else 2
    with client.lock(name, seal=tmp_path, **{option: value}) as lock:
        pawl.fenced_replace(b"new", tmp_path / "file", lock)
    assert (tmp_path / "file").exists()


@pytest.mark.parametrize("form", FORMS)
def test_each_form_refuses_a_mistake_before_it_waits(locks, form, name, tmp_path):
    finish(locks.acquire(name))
    with pytest.raises(TypeError, match="that pawl knows"):
        hold(locks, form, name, never, seal=object(), timeout=0)
    with pytest.raises(pawl.InvalidArgument, match="shared"):
        hold(locks, form, name, never, seal=tmp_path, shared=True, timeout=0)


@pytest.mark.parametrize("form", FORMS[:-1])
@pytest.mark.parametrize("error", [OSError, pawl.Timeout])
def test_a_failed_seal_releases_the_lock(locks, form, error, name):
    with pytest.raises(error):
        hold(locks, form, name, never, seal=scripted(locks, error), fixed=True)
    assert finish(locks.inspect(name)) == []

    work = Mock(return_value=None)
    hold(locks, form, name, work)
    work.assert_called_once()


@pytest.mark.parametrize("form", FORMS[:-1])
def test_nothing_runs_after_a_loss_during_the_seal(locks, form, name):
    with pytest.raises(pawl.LockLost):
        hold(locks, form, name, never, seal=scripted(locks, lambda *_: lose(locks, name)))


@pytest.mark.parametrize("driver", ["psycopg-async", "asyncpg", "session-asyncpg"])
def test_a_cancelled_seal_frees_the_lock_and_the_connection(driver, installed, client, name):
    database = installed("postgresql")
    library = Library(driver, database)
    waiters = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database()"
    waiters += " AND wait_event_type = 'Lock'"

    async def cancel(locks, db):
        task = asyncio.create_task(locks.acquire(name, seal=db))
        while not database.query(waiters):
            await asyncio.sleep(0.01)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    database.seal(grant(name, 1))
    with library.connect() as db, enter(library.client(), True) as locks:
        with database.engine().connect() as old, pawl.transaction(old, grant(name, 1)):
            finish(asyncio.wait_for(cancel(locks, db), DEADLINE))
            assert client.inspect(name) == []
        library.acquire(name, seal=db)


def test_a_database_that_is_named_twice_refuses_its_own_token(library, name):
    with library.connect() as db:
        with pytest.raises(pawl.StaleToken):
            library.acquire(name, seal=[db, db])
        library.acquire(name, seal=db)


@pytest.mark.parametrize("conflicts, attempts", [(2, 3), (99, 10)])
def test_a_seal_is_repeated_after_a_serialization_failure(conflicts, attempts, client, name):
    def run(statement):
        if "probe" not in statement:
            seal()

    conflict = psycopg.errors.SerializationFailure
    seal = Mock(side_effect=[conflict] * conflicts + [OSError])
    with pytest.raises(OSError if conflicts < attempts else conflict):
        client.acquire(name, seal=pawl.Adapter("postgresql", run))
    assert seal.call_count == attempts


def test_once_seals_only_if_the_job_is_due(locks, name):
    hold(locks, "once", name, lambda lock: None)
    hold(locks, "once", name, never, seal=scripted(locks, never))


def test_a_leader_campaigns_again_after_a_failed_seal(locks, name, caplog):
    work = Mock(return_value=None)
    store = scripted(locks, [psycopg.OperationalError, pawl.StaleToken, 1])
    hold(locks, "lead", name, work, seal=store)
    work.assert_called_once()
    assert caplog.text.count("campaigning again") == 2


@pytest.mark.parametrize(
    "error", [pawl.StaleToken, pawl.Unsafe, NameError, psycopg.errors.InsufficientPrivilege]
)
def test_a_lasting_mistake_ends_a_campaign(locks, error, name):
    with pytest.raises(error):
        hold(locks, "lead", name, never, seal=scripted(locks, [error] * 3 + [1]))


@pytest.mark.parametrize("driver", ["django", "core", "session"])
@pytest.mark.parametrize("disconnects", [False, True])
def test_a_leader_recovers_from_what_its_last_term_left(driver, disconnects, installed, name):
    library, terms = Library(driver, installed("postgresql")), []

    def job(lock, ended):
        terms.append(lock.token)
        if len(terms) == 1:
            lose(locks, name)
            library.execute(db, "SELECT " + "pg_terminate_backend(pg_backend_pid())" * disconnects)

    with library.connect() as db, pawl.Client("mem:") as locks:
        locks.lead(name, job, seal=db)
    assert len(terms) == 2


def test_a_leader_needs_a_pool_instead_of_a_connection(installed, client, name):
    url = str(installed("postgresql"))
    with psycopg.connect(url) as db, psycopg_pool.ConnectionPool(url, min_size=1) as pool:
        with pytest.raises(pawl.InvalidArgument, match="pass a pool"):
            client.lead(name, never, seal=db)
        client.lead(name, lambda lock, ended: pawl.fence(db, lock), seal=pool)


@pytest.mark.parametrize("create", [asyncpg.create_pool, psycopg_pool.AsyncConnectionPool])
def test_a_pool_seals_but_cannot_fence(create, installed, name):
    async def main():
        async with create(str(installed("postgresql")), min_size=1) as pool:
            async with pawl.AsyncClient("mem:") as locks, locks.lock(name, seal=pool) as lock:
                with pytest.raises(pawl.InvalidArgument, match="no transaction"):
                    await pawl.fence_async(pool, lock)
                with pytest.raises(TypeError, match="needs a connection"):
                    async with pawl.transaction(pool, lock):
                        never()

    finish(asyncio.wait_for(main(), DEADLINE))


def test_a_shared_lock_cannot_use_a_fence(client, name, tmp_path):
    lock = client.acquire(name, shared=True)
    for use in (
        lambda: pawl.seal(tmp_path, lock),
        lambda: pawl.fence(pawl.Adapter("sqlite", never), lock),
        lambda: pawl.fenced_eval(pawl.Adapter("redis", never), lock, ""),
        lambda: pawl.fenced_replace(b"", tmp_path / "file", lock),
    ):
        with pytest.raises(pawl.InvalidArgument, match="a shared lock"):
            use()


@pytest.mark.posix("directory fences")
@pytest.mark.parametrize("service", [None, ""])
def test_a_grant_needs_its_service(service, tmp_path):
    with pytest.raises(pawl.InvalidArgument, match="unknown"):
        pawl.seal(tmp_path, pawl.Grant("a", 1, service))


@pytest.mark.posix("pawl run")
def test_a_job_of_the_command_finds_its_grants(tmp_path):
    with pytest.raises(pawl.InvalidArgument, match="pawl run"):
        pawl.Grant.from_env()

    job = """import pawl
for name in None, "b", "c":
    grant = pawl.Grant.from_env(name)
    pawl.fenced_replace(grant.backend.encode(), grant.name + ".txt", grant)
"""
    run = [os.environ["PAWL_BIN"], "run", "-u", REDIS, "--seal", ".", "--also", "b", "a", "--"]
    result = subprocess.run([*run, sys.executable, "-c", job], cwd=tmp_path, capture_output=True)
    assert b'do not describe the lock "c"' in result.stderr
    assert [(tmp_path / file).read_text() for file in ("a.txt", "b.txt")] == ["redis", "redis"]


@pytest.mark.posix("path locks")
def test_a_set_seals_a_repeated_name_once(tmp_path):
    names = [f"{tmp_path}/a", f"{tmp_path}/a", f"{tmp_path}/./a"]
    with pawl.Client("file:") as locks, locks.lock(names, seal=tmp_path) as lock:
        pawl.fenced_replace(b"new", tmp_path / "file", lock)
    assert (tmp_path / "file").read_bytes() == b"new"
