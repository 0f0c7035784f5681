"""Stops each operation before each of its requests in turn, and changes the lock meanwhile.

An operation that reads and then writes has a gap, which clients that race freely almost never hit.
Here a proxy holds one segment back while a rival acts, so every gap is tried on every run.
"""

import contextlib
import itertools
from concurrent.futures import Future

import pytest
from harness.libpawl import WAITING, Busy, Client, InvalidTicket, Lost, Timeout, Unreachable
from harness.proxy import Proxy
from harness.servers import BACKENDS, Redlock
from harness.timing import LONG_TTL, PATIENCE, TTL, readable, wait_until

REFUSALS = Busy, Timeout, Lost, InvalidTicket, Unreachable
WITH_TICKETS = "redis", "postgresql-leases", "mysql", "etcd", "kubernetes"
WITH_READERS = "redis", "postgresql", "postgresql-leases", "etcd"
WITH_LEASES = *WITH_TICKETS, "redlock"
WITH_BREAK = WITH_PERIODS = [backend for backend in BACKENDS if backend != "redlock"]

pytestmark = pytest.mark.slow


# --- operations ---
#
# Each prepares, yields, and then makes the call under test. It adds its locks to `race.locks`.


def try_lock(race):
    yield
    race.locks.append(race.actor.acquire(wait=0))


def try_shared(race):
    yield
    race.locks.append(race.actor.acquire(wait=0, shared=True))


def wait(race):
    yield
    race.locks.append(race.actor.acquire(wait=0.2))


def verify(race):
    race.locks.append(race.actor.acquire())
    yield
    race.locks[0].verify()


def renew(race):
    lock = race.actor.acquire(ttl=TTL)
    race.locks.append(lock)
    yield
    previous = lock.remaining

    def has_ended():
        nonlocal previous
        earlier, previous = previous, lock.remaining
        return previous > earlier or not lock.held

    wait_until(has_ended)


def extend(race):
    race.locks.append(race.actor.acquire(ttl=LONG_TTL / 3, fixed=True))
    yield
    race.locks[0].extend(LONG_TTL / 2)


def release(race):
    lock = race.actor.acquire()
    yield
    lock.release()


def release_after(race):
    lock = race.actor.acquire(ttl=LONG_TTL, fixed=True)
    yield
    lock.release_after(LONG_TTL / 2)


def detach(race):
    lock = race.actor.acquire()
    yield
    lock.detach()


def adopt(race):
    ticket = race.actor.acquire().detach()
    yield
    race.locks.append(race.actor.acquire(ticket=ticket))


def release_shared(race):
    lock = race.actor.acquire(shared=True)
    yield
    lock.release()


def hand_over(race):
    lock = race.actor.acquire()
    waiter = race.start_waiter(race.peer)
    race.locks.append(waiter)
    yield
    lock.abandon(PATIENCE)
    race.await_successor(waiter)


def wait_for_grant(race):
    lock = race.peer.acquire()
    yield
    waiter = race.start_waiter(race.actor)
    race.locks.append(waiter)
    lock.abandon(PATIENCE)
    race.await_successor(waiter)


def cancel(race):
    race.locks.append(race.peer.acquire())
    yield
    waiter = race.start_waiter(race.actor)
    waiter.abandon(PATIENCE)
    wait_until(lambda: all(entry.label != "actor" for entry in race.peer.inspect()))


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
    release_shared: WITH_READERS,
    hand_over: BACKENDS,
    wait_for_grant: BACKENDS,
    cancel: BACKENDS,
}


# --- changes ---


def compete(race):
    with contextlib.suppress(Busy):
        race.rivals_lock = race.rival.acquire(wait=0)


def revoke(race):
    if isinstance(race.service, Redlock):  # It cannot break locks, so this emulates an expiry.
        for node in race.service.nodes:
            node("DEL", "pawl:n")
    else:
        race.rival.break_lock(immediate=True)


def take_over(race):
    revoke(race)
    compete(race)


# --- stepping ---


class Race:
    """The actor makes the call under test, and the rival makes the change.

    The peer holds or awaits the lock for the operations that need another client.
    """

    def __init__(self, service):
        self.service, self.proxy = service, Proxy(service)
        self.locks, self.rivals_lock, self.events = [], None, []
        self.actor = Client(self.proxy.url, label=b"actor", observe=self.events.append)
        self.peer = Client(service.url, label=b"peer", observe=self.events.append)
        self.rival = Client(service.url, label=b"rival")
        self.labels = {self.actor: "actor", self.peer: "peer", self.rival: "rival"}
        self.rival.cycle()
        self.actor.cycle()

    def start_waiter(self, client):
        """Return a lock that is waiting, unless the change has already ended its wait."""
        self.events.clear()
        waiter = client.start()
        wait_until(lambda: readable([client], 0) or any(e.type == WAITING for e in self.events))
        return waiter

    def await_successor(self, waiter):
        wait_until(lambda: self.rivals_lock or readable([waiter.client], 0))
        readable([waiter.client], 0.1)  # The delayed request could still cause a wrong grant.

    def run(self, operation, change, step):
        """Make the change before segment `step` of the call. Return False if the call has fewer."""
        changed, segments = Future(), itertools.count()

        def hold_back(segment):
            if next(segments) == step and changed.set_running_or_notify_cancel():
                try:
                    changed.set_result(change(self))
                except Exception as error:
                    changed.set_exception(error)
            return segment

        call = operation(self)
        next(call)
        self.proxy.requests.rewrite = hold_back
        try:
            next(call, None)
        except REFUSALS:
            if changed.cancel():  # Nothing has disturbed the call.
                raise
        finally:
            self.proxy.requests.rewrite = bytes

        if changed.cancel():
            return False
        changed.result(PATIENCE)
        return True

    def assert_at_most_one_holder(self):
        holders = [lock for lock in [*self.locks, self.rivals_lock] if lock and is_confirmed(lock)]
        assert len(holders) <= 1
        for lock in holders:
            assert_server_agrees(self.rival, lock, self.labels[lock.client])

    def close(self):
        self.actor.close()
        self.peer.close()
        self.proxy.stop()
        revoke(self)
        self.rival.close()


def is_confirmed(lock):
    if not lock.held:
        return False
    with contextlib.suppress(Lost):
        lock.verify()
        return True
    return False


def assert_server_agrees(observer, lock, label):
    # A renewal could move the deadline between two reads, so the client's comes before and after.
    before = lock.remaining
    [entry] = [entry for entry in observer.inspect() if entry.held]
    assert entry.label == label
    assert entry.token in (lock.token, 0)  # 0 means unknown
    if entry.remaining_ms > 0:
        assert min(before, lock.remaining) <= entry.remaining_ms / 1000 + 1  # etcd rounds down


def races(service, operation, changes=(compete, revoke, take_over)):
    """Yield a finished race for each change before each segment of the operation."""
    for change in changes:
        for step in itertools.count():
            print(f"{change.__name__} before segment {step}")
            race = Race(service)
            changed = race.run(operation, change, step)
            yield race
            race.close()
            if not changed:
                assert step > 0, "the operation has sent no request"
                break


# --- tests ---


@pytest.mark.parametrize(
    "operation, backend",
    [(operation, backend) for operation, backends in OPERATIONS.items() for backend in backends],
)
def test_operation_leaves_one_holder_whenever_the_lock_changes(service, operation):
    for race in races(service, operation):
        race.assert_at_most_one_holder()
        if race.rivals_lock:
            race.rivals_lock.verify()


@pytest.mark.backends(*WITH_BREAK)
@pytest.mark.parametrize("immediate", [False, True])
def test_break_revokes_only_the_holder_that_it_reports(service, immediate):
    def break_lock(race):
        race.locks.append(race.peer.acquire())
        yield
        race.broken = race.actor.break_lock(immediate=immediate)

    for race in races(service, break_lock):
        race.assert_at_most_one_holder()
        assert not is_confirmed(race.locks[0])
        is_anonymous = race.broken.was_held and not race.broken.token
        if race.rivals_lock and not is_anonymous:
            is_reported = race.broken.token == race.rivals_lock.token
            assert is_confirmed(race.rivals_lock) != is_reported


@pytest.mark.backends(*WITH_PERIODS)
def test_earlier_holder_cannot_commit_a_period_that_its_successor_has_checked(service):
    # Each length has its own record.
    lengths = (length for length in range(86400, 0, -1) if 86400 % length == 0)

    def run_once(race):
        race.period = race.actor.period(next(lengths))
        lock = race.actor.acquire()
        race.locks.append(lock)
        yield
        assert not lock.is_done(race.period)
        lock.commit(race.period)

    def take_over_and_check(race):
        revoke(race)
        race.rivals_lock = race.rival.acquire()
        race.was_done = race.rivals_lock.is_done(race.period)

    for race in races(service, run_once, [take_over_and_check]):
        race.assert_at_most_one_holder()
        if successor := race.rivals_lock:
            assert successor.is_done(race.period) == race.was_done
            successor.commit(race.period)
            assert successor.is_done(race.period)
