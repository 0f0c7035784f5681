import asyncio
import contextlib
import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import DEADLINE, REDIS, WINDOWS, in_event_loop, revoke, wait_for_waiters, wait_until

import pawl


@pytest.fixture
def locks():
    locks = pawl.AsyncClient(REDIS, ttl=3600)
    yield locks
    asyncio.run(locks.close())


@in_event_loop
async def test_decorated_tasks_exclude_each_other(url, name):
    count = 0
    async with pawl.AsyncClient(url) as locks:

        @locks.lock(name)
        async def increment():
            nonlocal count
            before = count
            await asyncio.sleep(0.001)
            count = before + 1

        await locks.connect()
        await asyncio.gather(*(increment() for _ in range(10)))
    assert count == 10


@in_event_loop
async def test_many_locks_need_only_one_thread(locks, name):
    threads = threading.active_count()
    held = await asyncio.gather(*(locks.acquire(f"{name}:{i}") for i in range(1000)))
    await asyncio.gather(*(lock.release() for lock in held + held))
    assert threading.active_count() <= threads + 1


@in_event_loop
async def test_a_cancelled_waiter_leaves_the_queue(locks, client, name):
    with client.lock(name):
        waiter = asyncio.create_task(locks.acquire(name))
        await asyncio.to_thread(wait_for_waiters, client, name, 1)
        waiter.cancel()
        await asyncio.to_thread(wait_for_waiters, client, name, 0)
        assert waiter.cancelled()


@pytest.mark.parametrize("steps_after_grant", range(6))
@in_event_loop
async def test_cancellation_at_any_step_releases_the_lock(locks, client, name, steps_after_grant):
    task = asyncio.create_task(locks.lock(name)(asyncio.sleep)(0))
    await asyncio.sleep(0)
    wait_until(lambda: client.inspect(name))

    for _ in range(steps_after_grant):
        await asyncio.sleep(0)
    task.cancel()
    await locks.acquire(name)


@in_event_loop
async def test_a_loss_cancels_the_block(locks, name):
    with pytest.raises(pawl.LockLost):
        async with locks.lock(name, max_hold=0.1):
            await asyncio.Future()
    assert sys.version_info < (3, 11) or not asyncio.current_task().cancelling()


@in_event_loop
async def test_losing_nested_locks_raises_one_error(locks, name):
    with pytest.raises(pawl.LockLost):
        async with locks.lock(name), locks.lock(name + "b"):
            await locks.close()
            await asyncio.Future()
    assert sys.version_info < (3, 11) or not asyncio.current_task().cancelling()


@in_event_loop
async def test_a_loss_does_not_swallow_another_cancellation(locks, name):
    @locks.lock(name)
    async def work():
        try:
            await locks.close()
            await asyncio.Future()
        finally:
            task.cancel()
            await asyncio.Future()

    task = asyncio.create_task(work())
    await asyncio.wait([task])
    assert task.cancelled()


@in_event_loop
async def test_a_callback_replaces_the_cancellation(locks, name):
    lost = asyncio.Event()
    finished = False
    with pytest.raises(pawl.LockLost):
        async with locks.lock(name, on_lost=lost.set) as lock:
            revoke(name)
            with pytest.raises(pawl.LockLost):
                await lock.verify()
            finished = await lost.wait()
    assert finished


@in_event_loop
async def test_an_earlier_release_does_not_hide_a_loss(locks, name):
    async with locks.lock(name) as lock:
        await lock.release()

    with pytest.raises(pawl.LockLost):
        async with locks.lock(name) as lock:
            revoke(name)
            await asyncio.gather(lock.release(), return_exceptions=True)


@pytest.mark.parametrize("cancel", [False, True])
@in_event_loop
async def test_an_unfinished_release_does_not_hide_a_loss(locks, name, cancel):
    with pytest.raises(pawl.LockLost):
        async with locks.lock(name) as lock:
            revoke(name)
            release = asyncio.create_task(lock.release())
            await asyncio.sleep(0)
            if cancel:
                release.cancel()
    await asyncio.gather(release, return_exceptions=True)


@in_event_loop
async def test_closing_ends_waiters_and_later_calls(locks, client, name):
    client.acquire(name)
    waiter = asyncio.create_task(locks.acquire(name))
    await locks.close()
    for call in (waiter, locks.acquire(name)):
        with pytest.raises(pawl.ClientClosed):
            await call


@in_event_loop
async def test_a_job_runs_once_per_period(locks, name, at_noon):
    async def job(lock, period):
        assert (await locks.inspect(name))[0].token == lock.token

    ran = await asyncio.gather(*(locks.once(name, 86400, job) for _ in range(3)))
    assert sorted(map(bool, ran)) == [False, False, True]


@in_event_loop
async def test_a_block_cannot_wait_for_its_own_task_but_a_new_task_can(locks, client, name):
    @locks.lock(lambda suffix: name + suffix)
    async def token(suffix):
        return pawl.current_lock().token

    async with await locks.acquire(name) as lock:
        with pytest.raises(pawl.Deadlock):
            await token("")
        with pytest.raises(pawl.Deadlock):
            client.acquire(name)
        task = asyncio.create_task(token(""))
        await asyncio.to_thread(wait_for_waiters, client, name, 1)
    assert await task > lock.token


@in_event_loop
async def test_a_blocking_client_cannot_wait_for_another_coroutine(client, name):
    async def hold():
        with client.lock(name):
            await asyncio.sleep(0)

    first, second = await asyncio.gather(hold(), hold(), return_exceptions=True)
    assert first is None and isinstance(second, pawl.Deadlock)


@pytest.mark.parametrize("form", ["finite", "waiting", "context manager"])
@in_event_loop
async def test_a_loss_in_a_generator_reaches_the_consumer(locks, name, form):
    async def rows():
        async with locks.lock(name) as lock:
            yield lock
            if form == "waiting":
                await asyncio.Future()

    async def consume(lock):
        revoke(name)
        with contextlib.suppress(pawl.LockLost):
            await lock.verify()
        await (asyncio.Future() if form == "context manager" else asyncio.sleep(0.05))

    with pytest.raises(pawl.LockLost):
        if form == "context manager":
            async with contextlib.asynccontextmanager(rows)() as lock:
                await consume(lock)
        else:
            async for lock in rows():
                await consume(lock)


@pytest.mark.parametrize("shared", [False, True])
@in_event_loop
async def test_an_abandoned_generator_releases_its_lock(locks, name, shared):
    locked = locks.lock(name)

    async def rows():
        async with locked if shared else locks.lock(name):
            yield

    async def consume(generator):
        async for _ in generator:
            raise KeyError

    await asyncio.gather(consume(rows()), return_exceptions=True)
    while await locks.inspect(name):
        gc.collect()


@in_event_loop
async def test_no_call_needs_the_default_executor(locks, name, at_noon, tmp_path):
    async def job(lock, period):
        await lock.verify()
        if not WINDOWS:
            await pawl.seal_async(tmp_path, lock)
        return await locks.leader(name)

    with ThreadPoolExecutor(1) as closed:
        asyncio.get_running_loop().set_default_executor(closed)
    async with locks:
        assert (await locks.once(name, 86400, job)).value.held


@in_event_loop
async def test_repeated_cancellation_does_not_shorten_a_delayed_release(
    locks, name, monkeypatch, caplog
):
    """A cancel scope of anyio cancels every await."""
    started, ended = threading.Event(), threading.Event()
    release_after = pawl._native.release_after

    def late(*args):
        started.set()
        ended.wait(DEADLINE)
        release_after(*args)

    monkeypatch.setattr(pawl._native, "release_after", late)

    @locks.lock(name, fixed=True)
    async def work():
        await pawl.current_lock().release_after(600)

    task = asyncio.create_task(work())
    await asyncio.to_thread(started.wait, DEADLINE)
    while task.cancel():
        await asyncio.sleep(0)
    caplog.set_level("DEBUG", "pawl")
    ended.set()
    await asyncio.to_thread(wait_until, lambda: f'"{name}": released' in caplog.text)
    assert 0 < (await locks.leader(name)).remaining <= 600


def test_event_loops_share_a_client(locks, name):
    tokens = []

    @in_event_loop
    async def work():
        async with locks.lock(name) as lock:
            tokens.append(lock.token)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: work(), range(40)))
    assert tokens == sorted(set(tokens))


def test_a_lock_that_outlives_its_event_loop_reports_its_loss(locks, name, caplog):
    lock = asyncio.run(locks.acquire(name, max_hold=0.5))
    wait_until(lambda: any(record.pawl.type == "lost" for record in caplog.records))
    assert not lock.held
