"""Stops each operation before each of its requests in turn, and changes the lock meanwhile.

An operation that reads and then writes has a gap, which clients that race freely almost never hit.
Here a proxy holds one segment back while a rival acts, so every gap is tried on every run.
"""

import contextlib
import itertools
from concurrent.futures import Future

import pytest
from harness.libpawl import Busy, Client, InvalidTicket, Lost, Timeout, Unreachable
from harness.proxy import Proxy
from harness.servers import BACKENDS, Redlock
from harness.timing import LONG_TTL, PATIENCE, TTL, wait_until

REFUSALS = Busy, Timeout, Lost, InvalidTicket, Unreachable
WITH_TICKETS = "redis", "mysql", "etcd", "kubernetes"
WITH_READERS = "redis", "postgresql", "etcd"
WITH_LEASES = *WITH_TICKETS, "redlock"


# --- operations ---
#
# Each prepares, yields, and then makes the call under test. It adds its locks to `locks`.


def try_lock(client, locks):
    yield
    locks.append(client.acquire(wait=0))


def try_shared(client, locks):
    yield
    locks.append(client.acquire(wait=0, shared=True))


def wait(client, locks):
    yield
    locks.append(client.acquire(wait=0.2))


def verify(client, locks):
    locks.append(client.acquire())
    yield
    locks[0].verify()


def renew(client, locks):
    lock = client.acquire(ttl=TTL)
    locks.append(lock)
    yield
    previous = lock.remaining

    def has_ended():
        nonlocal previous
        earlier, previous = previous, lock.remaining
        return previous > earlier or not lock.held

    wait_until(has_ended)


def extend(client, locks):
    locks.append(client.acquire(ttl=LONG_TTL / 3, fixed=True))
    yield
    locks[0].extend(LONG_TTL / 2)


def release(client, locks):
    lock = client.acquire()
    yield
    lock.release()


def release_after(client, locks):
    lock = client.acquire(ttl=LONG_TTL, fixed=True)
    yield
    lock.release_after(LONG_TTL / 2)


def detach(client, locks):
    lock = client.acquire()
    yield
    lock.detach()


def adopt(client, locks):
    ticket = client.acquire().detach()
    yield
    locks.append(client.acquire(ticket=ticket))


OPERATIONS = {
    try_lock: BACKENDS,
    try_shared: WITH_READERS,
    wait: BACKENDS,
    verify: BACKENDS,
    renew: WITH_LEASES,
    extend: WITH_LEASES,
    release: BACKENDS,
    release_after: WITH_LEASES,
    detach: WITH_TICKETS,
    adopt: WITH_TICKETS,
}


# --- changes ---
#
# Each returns the rival's lock, if it gets one.


def compete(service, rival):
    with contextlib.suppress(Busy):
        return rival.acquire(wait=0)


def revoke(service, rival):
    if isinstance(service, Redlock):  # It cannot break locks, so this emulates an early expiry.
        for node in service.nodes:
            node("DEL", "pawl:n")
    else:
        rival.break_lock(immediate=True)


def take_over(service, rival):
    revoke(service, rival)
    return compete(service, rival)


# --- the test ---


def run_with_change(proxy, call, step, change):
    """Make the change before segment `step` of the call. Return its future, or None if too late."""
    changed, segments = Future(), itertools.count()

    def hold_back(segment):
        if next(segments) == step and changed.set_running_or_notify_cancel():
            try:
                changed.set_result(change())
            except Exception as error:
                changed.set_exception(error)
        return segment

    proxy.requests.rewrite = hold_back
    try:
        next(call, None)
    except REFUSALS:
        if changed.cancel():  # Nothing has disturbed the call.
            raise
    finally:
        proxy.requests.rewrite = bytes
    return None if changed.cancel() else changed


def is_confirmed(lock):
    with contextlib.suppress(Lost):
        lock.verify()
        return True
    return False


def assert_server_agrees(observer, lock, label):
    # A renewal could move the deadline between two reads, so the client's comes before and after.
    before = lock.remaining
    [entry] = [entry for entry in observer.inspect() if entry.held]
    assert entry.label == label
    if entry.remaining_ms > 0:
        assert min(before, lock.remaining) <= entry.remaining_ms / 1000 + 1  # etcd rounds down


@pytest.mark.slow
@pytest.mark.parametrize(
    "operation, backend",
    [(operation, backend) for operation, backends in OPERATIONS.items() for backend in backends],
)
def test_operation_leaves_one_holder_whenever_the_lock_changes(service, operation):
    for change in compete, revoke, take_over:
        for step in itertools.count():
            print(f"{change.__name__} before segment {step}")
            proxy, locks = Proxy(service), []
            actor, rival = Client(proxy.url, label=b"actor"), Client(service.url, label=b"rival")
            rival.cycle()
            actor.cycle()
            call = operation(actor, locks)
            next(call)

            changed = run_with_change(proxy, call, step, lambda: change(service, rival))
            rivals_lock = changed and changed.result(PATIENCE)
            confirmed = list(filter(is_confirmed, locks))
            if rivals_lock:
                rivals_lock.verify()
                assert not confirmed
                assert_server_agrees(rival, rivals_lock, "rival")
            elif confirmed:
                assert_server_agrees(rival, confirmed[0], "actor")

            actor.close()
            proxy.stop()
            revoke(service, rival)
            rival.close()
            if not changed:
                assert step > 0, "the operation has sent no request"
                break
