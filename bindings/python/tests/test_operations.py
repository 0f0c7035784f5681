"""Logs, errors, metrics, passwords and elections, for both clients."""

import asyncio
import contextvars
import gc
import logging
import os
import pickle
import queue
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import prometheus_client
import pytest
import redis
from support import DEADLINE, POSTGRESQL, REDIS, in_event_loop, revoke, run_python, wait_until

import pawl
from pawl.testing import lose, set_reachable


@pytest.fixture
def mem(name):
    return "mem:" + name.replace(":", "")


def logged(caplog, name):
    events = [(record.levelname, getattr(record, "pawl", None)) for record in caplog.records]
    return [(level, event) for level, event in events if event and event.name == name]


def test_the_log_and_the_hook_receive_each_event_once(mem, name, caplog):
    caplog.set_level(logging.DEBUG, "pawl")
    events = []

    def failing_hook(event):
        events.append(event)
        raise ZeroDivisionError("division by zero")

    with pawl.Client(mem, ttl=3600, on_event=failing_hook) as client:
        client.acquire(name).release()
        with pytest.raises(pawl.LockLost), client.lock(name) as lock:
            lose(client, name)
            assert events[-1][:4] == ("lost", name, lock.token, "revoked")

    assert [event.type for event in events] == ["granted", "released", "granted", "lost"]
    assert logged(caplog, name) == list(zip(["DEBUG"] * 3 + ["WARNING"], events))
    assert all(event.message.startswith(f'lock "{name}": ') for event in events)
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("cause", ["max_hold", "revoked", "closed"])
@pytest.mark.parametrize("kind", [pawl.Client, pawl.AsyncClient])
@in_event_loop
async def test_a_loss_is_logged_before_the_release(kind, cause, name, caplog):
    async def result(value):
        return await value if kind is pawl.AsyncClient else value

    client = kind(REDIS, ttl=3600)
    lock = await result(client.acquire(name, max_hold=0.1 if cause == "max_hold" else None))
    if cause == "revoked":
        assert (await result(client.break_lock(name, immediate=True))).token == lock.token
        assert await result(client.break_lock(name)) is None
        with pytest.raises(pawl.LockLost):
            await result(lock.verify())
    if cause == "closed":
        await result(client.close())

    await asyncio.to_thread(wait_until, lambda: logged(caplog, name))
    for call in (lock.check, lock.release):
        with pytest.raises(pawl.LockLost) as lost:
            await result(call())
        assert (lost.value.name, lost.value.reason) == (name, cause)
    await result(client.close())
    assert [event.reason for _, event in logged(caplog, name) if event.type == "lost"] == [cause]


def test_a_faulty_log_handler_does_not_end_the_reports(client, name, monkeypatch):
    monkeypatch.setattr(logging.getLogger("pawl"), "filters", [lambda record: 1 / 0])
    lost = threading.Semaphore(0)
    for suffix in "ab":
        client.acquire(name + suffix, max_hold=0.05, on_lost=lost.release)
        assert lost.acquire(timeout=DEADLINE)


def test_a_loss_that_only_the_release_finds_is_logged(client, name, caplog):
    with pytest.raises(pawl.LockLost), client.lock(name):
        revoke(name)
    wait_until(lambda: [event.type for _, event in logged(caplog, name)] == ["lost"])


@pytest.mark.parametrize("ending", ["released", "lost"])
@in_event_loop
async def test_a_cancelled_release_is_reported(name, ending):
    async def work():
        async with client.lock(name):
            if ending == "lost":
                revoke(name)
            asyncio.current_task().cancel()

    events = []
    async with pawl.AsyncClient(REDIS, ttl=3600, on_event=events.append) as client:
        await asyncio.wait([asyncio.create_task(work())])
        await asyncio.to_thread(wait_until, lambda: ending in [event.type for event in events])
    assert [event.type for event in events if event.type in ("released", "lost")] == [ending]


def test_an_unconfirmed_release_is_logged(mem, name, caplog):
    with pawl.Client(mem, ttl=3600) as client, pytest.raises(KeyError), client.lock(name):
        set_reachable(client, False)
        raise KeyError
    assert "warning" in [event.type for _, event in logged(caplog, name)]


@in_event_loop
async def test_a_loss_is_not_attributed_to_the_first_request(mem, name):
    request = contextvars.ContextVar("request", default=None)
    seen = {}

    async def serve(name, **options):
        request.set(name)
        await client.acquire(name, **options)

    async with pawl.AsyncClient(
        mem, ttl=3600, on_event=lambda event: seen.setdefault(event.type, request.get())
    ) as client:
        await asyncio.create_task(serve("first"))
        await asyncio.create_task(serve(name, max_hold=0.1))
        await asyncio.to_thread(wait_until, lambda: "lost" in seen)
    assert seen["lost"] != "first"


def test_a_closed_client_is_freed_even_if_its_hook_refers_to_it(mem):
    class Service:
        def __init__(self):
            self.locks = pawl.Client(mem, on_event=lambda _: self)

    with Service().locks as client:
        client.acquire("a").release()
    client = weakref.ref(client)
    wait_until(lambda: gc.collect() >= 0 and client() is None)


def test_an_outage_and_its_end_are_logged(mem, name, caplog):
    caplog.set_level(logging.INFO, "pawl")
    with pawl.Client(mem, ttl=3600) as client, ThreadPoolExecutor(1) as pool:
        set_reachable(client, False)
        waiter = pool.submit(client.acquire, name, timeout=DEADLINE)
        wait_until(lambda: logged(caplog, name))
        set_reachable(client, True)
        waiter.result().release()
        wait_until(lambda: logged(caplog, name)[-1][0] == "INFO")
    events = [(level, event.type) for level, event in logged(caplog, name)]
    assert (events[0], events[-1]) == (("WARNING", "degraded"), ("INFO", "recovered"))


@in_event_loop
async def test_errors_have_fields_and_survive_pickling(client, name):
    async with pawl.AsyncClient(REDIS) as other:
        client.acquire(name)
        with pytest.raises(pawl.Busy) as blocking, pawl.Client(REDIS) as third:
            third.acquire(name, timeout=0)
        with pytest.raises(pawl.Busy) as asynchronous:
            await other.acquire(name, timeout=0)

    for error in (blocking.value, pickle.loads(pickle.dumps(asynchronous.value))):
        assert str(error).startswith(f'lock "{name}": ') and type(error).__module__ == "pawl"
        assert (error.name, error.reason) == (name, None) and f"pid {os.getpid()}" in error.holder


def test_the_collector_exports_metrics(mem):
    registry = prometheus_client.CollectorRegistry(auto_describe=True)
    registry.register(pawl.Collector())
    with pawl.Client(mem).lock("collected:1"):
        text = prometheus_client.generate_latest(registry).decode()
    assert 'pawl_locks_held{class="collected"} 1.0' in text


@pytest.fixture
def user(name):
    """A Redis user's URL, and a function that sets its password and ends its connections."""
    admin, user = redis.from_url(REDIS), name.replace(":", "")

    def rotate(password):
        admin.execute_command("ACL SETUSER", user, *f"reset on ~* &* +@all >{password}".split())
        admin.client_kill_filter(user=user)

    rotate("first")
    yield REDIS.replace("//", f"//{user}@"), rotate
    admin.acl_deluser(user)


def test_a_denied_call_is_repeated_with_the_new_password(user, name, caplog):
    url, rotate = user
    current = {"password": "first"}
    options = {"password": lambda: current["password"]}
    with pawl.Client(url, ttl=3600, **options) as client:
        lock = client.acquire(name)
        calls = [
            lock.verify,
            lambda: client.inspect(name),
            lambda: client.acquire(f"{name}:other"),
            lambda: asyncio.run(pawl.AsyncClient(url, **options).connect()),
            lock.release,
        ]
        for number, call in enumerate(calls):
            current["password"] = str(number)
            rotate(number)
            call()

        def change_password(*_):
            current["password"] = "x"
            rotate("x")

        assert client.once(name, 86400, change_password)
        assert not client.leader(name) and "cannot confirm" not in caplog.text
        assert "may not be recorded" not in caplog.text

        current.clear()
        rotate("unknown")
        with pytest.raises(pawl.Denied):
            client.connect()
        assert "KeyError" in caplog.text


def test_the_password_is_also_fetched_without_a_denial(mem, monkeypatch):
    monkeypatch.setattr(pawl._session, "_PASSWORD_INTERVAL", 0.01)
    calls = []

    def password():
        calls.append(1)
        return "secret"

    with pawl.Client(mem, password=password):
        wait_until(lambda: len(calls) > 2)


def test_finished_work_succeeds_without_a_confirmed_release_or_record(mem, name, caplog):
    def work(*_):
        set_reachable(client, False)
        return "done"

    async def work_async(*_):
        return work()

    async def run_async(form):
        async with pawl.AsyncClient(mem, ttl=3600) as locks:
            return await form(locks)

    forms = [
        lambda: client.lock("a")(work)(),
        lambda: client.once("b", 86400, work).value,
        lambda: client.lead("c", work),
        lambda: asyncio.run(run_async(lambda locks: locks.lock("d")(work_async)())),
        lambda: asyncio.run(run_async(lambda locks: locks.once("e", 86400, work_async))).value,
    ]
    with pawl.Client(mem, ttl=3600) as client:
        for form in forms:
            assert form() == "done"
            set_reachable(client, True)
    assert caplog.text.count("cannot confirm the release") == len(forms)
    assert caplog.text.count("may not be recorded") == 2


def test_a_try_returns_none_and_a_timeout_is_busy(mem, name):
    async def try_async():
        async with pawl.AsyncClient(mem) as locks:
            return bool(await locks.try_acquire(name))

    with pawl.Client(mem, ttl=3600) as client:
        with client.try_acquire(name):
            assert client.try_acquire(name) is None
            assert not asyncio.run(try_async())
        assert asyncio.run(try_async())

        client.acquire(name)
        assert client.try_acquire(name, timeout=0.01) is None
        with pytest.raises(pawl.Busy):
            client.acquire(name, timeout=0.01)


def test_a_ticket_hands_the_lock_over_once(mem, name):
    async def pass_on(ticket):
        async with pawl.AsyncClient(mem).lock(name, ticket=ticket) as lock:
            return await lock.detach(600)

    client = pawl.Client(mem)
    with client.lock(name) as first:
        with pytest.raises(pawl.InvalidArgument):
            first.detach(0)
        ticket = first.detach(600)
    assert not first.held and client.inspect(name)[0].detached

    with client.lock(name, ticket=asyncio.run(pass_on(ticket))) as last:
        assert last.token > first.token
        with pytest.raises(pawl.InvalidTicket):
            client.acquire(name, ticket=ticket)

    with client.lock(name, shared=True) as reader:
        with pytest.raises(pawl.Unsupported):
            reader.detach(600)
        reader.check()


def test_a_cancelled_detach_frees_the_lock(mem, name):
    async def main():
        locks = pawl.AsyncClient(mem)
        lock = await locks.acquire(name)
        detaching = asyncio.create_task(lock.detach(600))
        await asyncio.sleep(0)
        while lock.held:  # the event loop must not deliver the ticket
            pass
        if detaching.cancel():
            await (await locks.acquire(name, timeout=60)).release()

    asyncio.run(main())


@pytest.mark.parametrize("delay", [1, -1])
def test_a_refused_delay_still_releases_the_lock(mem, name, delay):
    async def release_async():
        await (await locks.acquire(name, timeout=0)).release_after(delay)

    client, locks = pawl.Client(mem), pawl.AsyncClient(mem)
    for release in (
        lambda: client.acquire(name).release_after(delay),
        lambda: asyncio.run(release_async()),
    ):
        with pytest.raises(pawl.InvalidArgument):
            release()
        assert client.inspect(name) == []


def test_opening_asks_for_the_password_once():
    callers = []

    def password():
        callers.append(threading.current_thread())
        return "x"

    with pawl.Client(POSTGRESQL, password=password):
        assert callers == [threading.current_thread()]


@pytest.mark.posix("fork")
def test_a_password_function_harms_neither_fork_nor_exit(user, client, name):
    source = """
        import redis, threading
        answering = threading.Event()
        answering.set()
        locks = pawl.Client(url, ttl=3600, password=lambda: answering.wait() and "first")
        locks.connect()
        if os.fork() == 0:
            locks.connect()
            sys.exit()
        assert os.wait()[1] == 0

        answering.clear()
        redis.from_url(admin).client_kill_filter(user=name.replace(":", ""))
        locks.acquire(name, timeout=60)
    """
    run_python(source, url=user[0], admin=REDIS, name=name)
    client.acquire(name, timeout=DEADLINE)


def test_a_leader_campaigns_again_after_a_loss_and_an_outage(mem, name, caplog):
    client = pawl.Client(mem, ttl=3600)
    leaders = client.watch_leader(name, 0.01)
    assert next(leaders) is None
    tokens = []

    def job(lock, ended):
        tokens.append(lock.token)
        assert next(leaders)[4:6] == (lock.token, "me")
        if len(tokens) == 3:
            return "done"
        lose(client, name)
        assert ended.is_set()
        if len(tokens) == 1:
            raise KeyError

    set_reachable(client, False)
    with ThreadPoolExecutor(1) as pool, client:
        leading = pool.submit(client.lead, name, job, label="me", timeout=0)
        wait_until(lambda: "campaigning again" in caplog.text)
        set_reachable(client, True)
        assert leading.result(DEADLINE) == "done" and client.leader(name) is None
    assert "KeyError" in caplog.text


def test_an_election_ends_on_a_failure_a_stop_or_a_close(mem, name):
    def job(lock, ended):
        terms.put(lock)
        return ended.wait()

    terms = queue.Queue()
    with ThreadPoolExecutor(3) as pool, pawl.Client(mem, ttl=3600) as client:
        with pytest.raises(pawl.Busy):  # the job's own
            client.lead(name, lambda *_: client.acquire(name, timeout=0))
        with pytest.raises(pawl.InvalidArgument):
            client.lead("", job)

        for leads in (True, False):
            stop = threading.Event()
            election = pool.submit(client.lead, name, job, stop=stop)
            wait_until(lambda: terms.qsize() if leads else len(client.inspect(name)) == 2)
            stop.set()
            assert election.result(DEADLINE) is (leads or None)
            if leads:
                assert not terms.get().held
                successor = pool.submit(client.lead, name, job)
                terms.get(timeout=DEADLINE)

        client.close()
        assert isinstance(successor.exception(DEADLINE), pawl.ClientClosed)


@in_event_loop
async def test_a_loss_cancels_an_asynchronous_leader(mem, name):
    steps = []

    async def job(lock):
        try:
            steps.append("start")
            await asyncio.Future()
        finally:
            await asyncio.sleep(0)
            steps.append("end")

    async with pawl.AsyncClient(mem, ttl=3600) as client:
        election = asyncio.create_task(client.lead(name, job, label="me"))
        async for leader in client.watch_leader(name, 0.01):
            if leader:
                await asyncio.to_thread(wait_until, lambda: steps[-1:] == ["start"])
                if len(steps) > 1:
                    break
                lose(client, name)

        election.cancel()
        await asyncio.wait([election])
        assert election.cancelled() and steps == ["start", "end"] * 2
        await client.acquire(name, timeout=DEADLINE)
