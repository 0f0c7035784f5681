"""Many locks and waiters, and servers that run out of connections or lock table entries."""

import contextlib
import math
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from faults.postgresql.common import Database, raises
from harness.libpawl import Client, Unreachable
from harness.servers import PostgreSQL
from harness.timing import FULL, PATIENCE, wait_until

CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'pawl%'"
pytestmark = pytest.mark.slow


@pytest.fixture
def small():
    """No other session may free a connection or an entry of the lock table during the test."""
    server = PostgreSQL(max_locks_per_transaction=10, max_connections=20, autovacuum="off")
    db = Database(server).init()
    wait_until(lambda: db("SELECT count(client_port) FROM pg_stat_activity") == 1)
    return db


# Guarantees: pg-17
def test_thousands_of_locks_share_few_connections(db):
    client, count = Client(db.url), 10000 if FULL else 2560
    locks = [client.acquire(f"n{i}", 0) for i in range(count)]
    assert db.holders() == count
    assert db(CONNECTIONS) <= math.ceil(count / 1500)

    for lock in locks[::999]:
        lock.verify()
    for lock in locks:
        lock.release()
    assert db.holders() == 0


# Guarantees: pg-17
def test_waiting_threads_use_a_bounded_number_of_connections(db):
    blocker, count = Client(db.url), 1000 if FULL else 400
    locks = [blocker.acquire(f"n{i}") for i in range(50)]
    clients = [Client(f"{db.url}?max-waiters=5") for _ in range(4)]

    with ThreadPoolExecutor(count) as pool:
        results = pool.map(
            lambda i: clients[i % 4].cycle(f"n{i // 4 % 50}", 2 * PATIENCE), range(count)
        )
        db.await_waiters(4 * 5)

        # Each client has up to 9 connections for other requests, and the blocker has one. The
        # server can list a closed connection for a moment.
        wait_until(lambda: db(CONNECTIONS) <= 4 * (5 + 9) + 1, 10)
        for lock in locks:
            lock.release()
        assert all(results)
    assert db.holders() == db.waiters() == 0


# Guarantees: pg-7
def test_full_lock_table_does_not_affect_held_locks(small):
    client, filler = Client(small.url), small.connect()
    locks = [Client(small.url).acquire("other")] + [client.acquire(f"n{i}") for i in range(100)]
    assert small.holders() == len(locks)

    filler.fails("SELECT count(pg_advisory_lock(i)) FROM generate_series(1, 100000) i", "53200")
    filled = small.holders() - len(locks)
    with raises(Unreachable, "53200") as error:
        for i in range(10000):
            locks.append(client.acquire(f"more{i}", 0))
    error.match("max_locks_per_transaction")
    with pytest.raises(Unreachable):
        client.acquire("waiting", 1.5)

    # The failed requests have neither leaked nor lost a lock.
    assert small.holders() == filled + len(locks)
    assert all(lock.held for lock in locks)

    filler.close()
    client.cycle("recovered")
    for lock in locks:
        lock.verify()
        lock.release()
    small.await_holders(0)


# Guarantees: pg-7
def test_connection_limit_does_not_affect_connected_clients(small):
    small("CREATE USER app")
    client, late = Client(small.url_as("app")), Client(small.url_as("app"))
    held, other = client.acquire("held"), Client(small.url).acquire("other")
    fillers = []
    with contextlib.suppress(psycopg.OperationalError):
        while len(fillers) < 20:
            fillers.append(small.connect(user="app"))
    assert 5 < len(fillers) < 20

    with raises(Unreachable, "53300") as error:
        late.connect(wait=2)
    error.match("max_connections")
    with pytest.raises(Unreachable):
        late.acquire("free", 0.5)

    # A connected client can acquire and even wait, although it cannot open another connection.
    client.cycle("free", 0)
    assert client.times_out("other", 1.5)
    waiter = client.start("other")
    assert not client.next_event(1.2)
    other.release()
    waiter.await_grant().release()

    other.client.acquire("other", 0).verify()
    held.verify()
    assert small.holders() == 2
    for filler in fillers:
        filler.close()
    late.cycle("free")
