"""The order of waiters and their cancellation, on every backend."""

import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.libpawl import HANDOVER, WAITING, Cancelled, Client
from harness.servers import BACKENDS
from harness.timing import FULL, PATIENCE, let_pass, readable, wait_until


def await_queue(client, length, name="n"):
    wait_until(lambda: sum(not entry.held for entry in client.inspect(name)) == length)


def start_waiter(url, name="n"):
    """Return the pending lock of a new client, once that has found the lock busy."""
    waiting = threading.Event()
    lock = Client(url, observe=lambda event: event.type == WAITING and waiting.set()).start(name)
    assert waiting.wait(PATIENCE)
    return lock


def serve(holder, waiters, hold=0.001):
    """Release each lock in turn, and return the waiters in the order of their grants."""
    pending, served = {lock.client.fileno(): lock for lock in waiters}, []
    while pending:
        assert not readable(pending, hold)
        holder.release()
        [descriptor] = readable(pending, HANDOVER)
        served.append(pending.pop(descriptor).await_grant())
        assert served[-1].token > holder.token
        holder = served[-1]
    holder.release()
    return served


# PostgreSQL keeps the order only during short waits, which a slow machine cannot ensure.
# Guarantees: redis-1 redis-8 etcd-19
@pytest.mark.backends("redis", "etcd")
@pytest.mark.parametrize("count, hold", [(40, 0.001), (5, 3)] if FULL else [(12, 0.001)])
def test_waiters_are_served_in_order(service, backend, count, hold):
    holder, waiters = Client(service.url).acquire(), []
    for _ in range(count):
        waiters.append(Client(service.url).start())
        await_queue(holder.client, len(waiters))

    # On Redis, a waiter that a stall keeps from its turn loses its position, and a key expires.
    missed_turns = service.expired_keys if backend == "redis" else lambda: 0
    before = missed_turns()
    served = serve(holder, waiters, hold)
    overtaken = [
        lock
        for i, lock in enumerate(waiters)
        if any(served.index(later) < served.index(lock) for later in waiters[i:])
    ]
    assert len(overtaken) <= missed_turns() - before
    wait_until(lambda: not service.records("n"))


# Guarantees: redis-10 pg-14 etcd-20
@pytest.mark.backends("redis", "postgresql", "etcd")
def test_later_readers_do_not_overtake_a_waiting_writer(service, backend):
    for url in [service.url] + [f"{service.url}?token=off&advisory-key=hashtext"] * (
        backend == "postgresql"
    ):
        reader, writer, late_reader = clients = [Client(url) for _ in range(3)]
        reading = reader.acquire(shared=True)
        writing = writer.start()
        await_queue(reader, 1)

        # On PostgreSQL this wait outlasts the writer's first statement. That server would also let
        # the first reader's session pass the queue.
        assert late_reader.times_out("n", 1.5, shared=True)
        assert reader.is_busy(shared=True)
        reading.release()
        writing.await_grant().release()

        # A writer that gives up admits readers again.
        late_reader.acquire(shared=True)
        assert writer.times_out("n", 0.3)
        reader.acquire(shared=True)
        for client in clients:
            client.close_patiently()


def url_for_polling(service, backend):
    """Return a URL whose waiters can get no notification, if the backend has such a mode."""
    if backend in ("redis", "redlock"):
        for node in getattr(service, "nodes", [service]):
            node("ACL", "SETUSER", "default", "-subscribe", "-publish")
    return service.url


# Guarantees: all-15 set-2
@pytest.mark.slow
@pytest.mark.backends("file", *BACKENDS)
def test_busy_client_does_not_starve_a_waiter(service, backend):
    url = url_for_polling(service, backend)
    busy, other = Client(url), Client(url)
    lock = busy.acquire()
    busy.acquire("n#2")  # Only the first slot of the semaphore changes hands.
    for slots in 1, 1, 1, 2, 2:
        waiter = other.start(slots=slots)
        for _ in range(12):
            # The successor is already waiting, so the lock is free for only one round trip.
            successor = busy.start(slots=slots)
            let_pass(0.6)
            lock.release()
            if other.fileno() in readable([busy, other], HANDOVER):
                break
            lock = successor.await_grant()
        waiter.await_grant(0).release()
        lock = successor.await_grant()


# Guarantees: etcd-9
@pytest.mark.slow
def test_cancel_that_races_with_a_grant_reports_the_true_outcome(service, backend):
    rounds = 1000 if FULL else 200 if backend == "redis" else 60 if backend == "etcd" else 20
    waiting = threading.Event()
    holder = Client(service.url)
    waiter = Client(service.url, observe=lambda event: event.type == WAITING and waiting.set())
    outcomes = set()

    with ThreadPoolExecutor(1) as pool:
        for i in range(rounds):
            lock = holder.acquire()
            lock.verify()
            waiting.clear()
            cancel_fd = os.eventfd(0)
            result = pool.submit(waiter.acquire, "n", cancel_fd=cancel_fd)
            if i % 5 != 4:  # Sometimes release before the waiter has queued.
                assert waiting.wait(PATIENCE)

            # The first two rounds force each outcome once.
            steps = [lock.abandon, lambda: os.eventfd_write(cancel_fd, 1)]
            delay = random.uniform(-0.0005, 0.002)
            if i == 0 or i > 1 and delay < 0:
                steps.reverse()
            steps[0]()
            if i < 2:
                result.exception()
            let_pass(abs(delay))
            steps[1]()

            try:
                result.result().verify()
                result.result().release()
                outcomes.add("granted")
            except Cancelled:
                outcomes.add("cancelled")
            os.close(cancel_fd)
            wait_until(lambda: not service.records("n"), HANDOVER)

    assert outcomes == {"granted", "cancelled"}
