"""One client holds 10,000 locks."""

import os
import resource
import time

import pytest
from harness.libpawl import DEGRADED, FAILED, GRANTED, LOST, RECOVERED, Client, Unreachable
from harness.process import defer
from harness.servers import Etcd, PostgreSQL, Redis, Redlock
from harness.timing import LONG_TTL, PATIENCE, SLACK, TTL, let_pass

LOCKS = 10000
NAMES = [f"n{i}" for i in range(LOCKS)]


def next_result(client):
    while (event := client.next_event(PATIENCE)) and event.type in (DEGRADED, RECOVERED):
        pass
    assert event, "no event arrived"
    return event


def acquire_all(client, pending=200, **options):
    """Return the locks by their handles. Up to 100 acquisitions may find the service overloaded."""
    names, started, locks, failures = NAMES[::-1], {}, {}, 0
    while len(locks) < LOCKS:
        while names and len(started) < pending:
            lock = client.start(name := names.pop(), **options)
            started[lock.handle.value] = name, lock

        event = next_result(client)
        name, lock = started.pop(event.lock)
        if event.type == FAILED and event.code == Unreachable.code and failures < 100:
            failures += 1
            lock.abandon(PATIENCE)
            names.append(name)
        else:
            assert (event.type, event.token) == (GRANTED, lock.token) and event.token > 0, event
            locks[event.lock] = lock
    return locks


def assert_each_loss_is_reported_once(client, locks):
    unreported = dict(locks)
    while unreported:
        event = next_result(client)
        lock = unreported.pop(event.lock)
        assert (event.type, event.token, lock.held) == (LOST, lock.token, False)
    assert not client.next_event(within=0.3)

    for lock in locks.values():
        lock.abandon()
    assert not client.next_event()


@pytest.fixture
def few_descriptors():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    defer(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, limits[1]))


# Guarantees: all-1
def test_mass_expiry_reports_each_loss_once(few_descriptors):
    client = Client("mem:")
    pending = [client.start(name, max_hold_ms=2000) for name in NAMES]
    events = {lock.handle.value: [] for lock in pending}
    for _ in range(2 * LOCKS):
        event = next_result(client)
        events[event.lock].append((event.type, event.token))

    for lock in pending:
        assert events[lock.handle.value] == [(GRANTED, lock.token), (LOST, lock.token)]
        assert lock.token > 0 and not lock.held
        lock.abandon()
    assert not client.next_event(within=0.3)


# Guarantees: all-1
@pytest.mark.slow
def test_hang_of_redis_blocks_no_call_and_reports_each_loss_once(few_descriptors):
    server = Redis()
    client = Client(server.url, 2 * TTL)
    locks = acquire_all(client)

    server.pause()
    client.start("another").abandon()
    assert_each_loss_is_reported_once(client, locks)


@pytest.mark.slow
def test_redis_renews_in_batches_on_few_connections(few_descriptors):
    server = Redis()
    locks = acquire_all(Client(server.url, 2 * TTL))
    start, before = time.monotonic(), server.calls()
    let_pass(2 * TTL + 1)
    assert all(lock.held for lock in locks.values())

    # Locks that were acquired slowly form smaller batches. Each is renewed three times per TTL.
    assert server.calls() - before <= LOCKS / 10 * 3 * (time.monotonic() - start) / (2 * TTL)
    assert server.info("connected_clients") <= 10
    assert Client(server.url).is_busy("n77")


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["file", "redis", "redlock", "postgresql", "etcd"])
def test_all_locks_are_listed(backend, directory):
    if backend == "file" and resource.getrlimit(resource.RLIMIT_NOFILE)[0] < LOCKS + 1000:
        pytest.skip("needs more descriptors")
    url = (
        f"file:{directory}"
        if backend == "file"
        else {
            "redis": Redis,
            "redlock": Redlock,
            "etcd": Etcd,
            "postgresql": lambda: PostgreSQL(max_locks_per_transaction=256),
        }[backend]()
        .init()
        .url
    )
    acquire_all(Client(url, 2 * LONG_TTL, label=b"one of many"))

    start = time.process_time()
    entries = Client(url).inspect(None, wait=2 * PATIENCE)
    assert time.process_time() - start <= 2 + SLACK
    assert [(entry.held, entry.pid, entry.label) for entry in entries] == [
        (True, os.getpid(), "one of many")
    ] * LOCKS
    if backend != "postgresql":  # It identifies locks by numbers.
        assert {entry.name for entry in entries} == set(NAMES)
