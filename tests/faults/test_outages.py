"""Hangs, partitions and restarts, on every backend.

A lock is never wrongly reported as held or lost, and every call respects its timeout.
"""

import ctypes
import time

import pytest
from harness.libpawl import WAITING, Client, Lost, Unreachable, library
from harness.process import PAWL, background
from harness.proxy import Proxy
from harness.timing import PATIENCE, SLACK, TTL, Stopwatch, let_pass, takes, wait_until

with_leases = pytest.mark.backends(
    "redis", "redlock", "postgresql-leases", "mysql", "etcd", "kubernetes"
)


# Guarantees: redis-2 redlock-13 pg-4 mysql-2 etcd-3 k8s-3
@pytest.mark.slow
def test_holder_and_command_stop_in_time_if_the_server_hangs(service, backend, directory):
    """The command ignores SIGTERM, so pawl must use SIGKILL before the lease can expire."""
    log = directory / "times"
    script = f"trap '' TERM; while :; do date +%s.%N >>{log}; sleep 0.1; done"
    command = background(
        PAWL,
        "run",
        "-t",
        f"{TTL}s",
        "-w",
        "60s",
        "-u",
        service.url,
        "command",
        "--",
        "sh",
        "-c",
        script,
    )
    wait_until(log.exists)
    lock = Client(service.url, TTL).acquire()
    assert lock.stays_held(1)  # Pause the server between two renewals.

    with Stopwatch() as watch:
        service.pause()
        paused_at = time.time()
        newcomer = Client(service.url)
        with takes(at_most=2 + SLACK), pytest.raises(Unreachable, match="127.0.0.1") as error:
            newcomer.acquire("late", wait=0.5, ttl=3 if service.has_leases else 0)
        lock.lost_within(max(0, paused_at + TTL - time.time()))
        assert not lock.held or not service.has_leases and lock.lost_within(watch.stalled)
        assert command.wait(PATIENCE) == 122
    assert paused_at - watch.stalled - 1 < float(log.read_text().split()[-1])
    assert float(log.read_text().split()[-1]) <= paused_at + TTL + watch.stalled
    if backend == "redis":
        error.match(r"did not reply in time \(")

    # The server now runs the request that timed out. That grant is cancelled or expires.
    service.resume()
    assert not lock.held
    lock.abandon()
    for each in "n", "command", "late":
        newcomer.cycle(each)


# Guarantees: redis-2 redis-7 redlock-2 redlock-17 mysql-2 etcd-3 etcd-18 k8s-3 k8s-5
@pytest.mark.slow
@with_leases
def test_partitioned_holder_stops_before_its_successor_starts(service):
    proxy = Proxy(service)
    client = Client(proxy.url, TTL)
    old = client.acquire()

    proxy.disconnect()
    successor = Client(service.url).acquire()
    assert not old.held
    assert old.lost_within(PATIENCE)
    assert successor.token > old.token

    proxy.heal()
    with pytest.raises(Lost):
        old.release()
    successor.verify()
    successor.release()

    # The loss does not keep the client from renewing its next grant.
    lock = client.acquire()
    assert lock.token > successor.token
    assert lock.stays_held(TTL + 0.5)
    lock.release()


# Guarantees: all-7 redlock-11
@pytest.mark.slow
@pytest.mark.early
@with_leases
def test_lock_survives_short_outages(service):
    """Three holders suffer one fault each. An outage lasts until a renewal is overdue."""
    ttl = 15
    silent, frozen, reset = proxies = [Proxy(service) for _ in range(3)]
    locks = [Client(proxy.url, ttl).acquire(f"n{i}") for i, proxy in enumerate(proxies)]
    silent.half_open()
    first_expiry = time.monotonic() + ttl

    def await_renewal(lock):
        wait_until(lambda: lock.remaining > ttl * 5 / 6 or not lock.held)
        assert lock.held

    for _ in range(2):
        await_renewal(locks[2])
        reset.disconnect()
        await_renewal(locks[1])
        frozen.frozen = True
        thaw = time.monotonic() + ttl / 2
        wait_until(lambda: locks[2].remaining < ttl * 0.6)
        reset.heal()
        let_pass(thaw - time.monotonic())
        frozen.heal()
        await_renewal(locks[1])

    assert locks[0].stays_held(max(0, first_expiry - time.monotonic()))
    for proxy, lock in zip(proxies, locks):
        lock.verify()
        proxy.cut()
        lock.release()


# Guarantees: all-8
@pytest.mark.slow
def test_slow_reply_is_awaited(service):
    proxy = Proxy(service)
    client = Client(proxy.url)
    client.cycle()

    proxy.replies.delay = 3.5  # longer than the silence that makes a connection suspect
    lock = client.acquire()
    proxy.heal()
    lock.verify()


@with_leases
def test_reconnect_respects_the_timeout(service):
    proxy = Proxy(service)
    lock = Client(proxy.url).acquire()

    proxy.frozen = True
    proxy.cut()
    for _ in range(3):
        with takes(at_most=2 + SLACK), pytest.raises(Unreachable):
            lock.verify(wait=0.5)

    proxy.heal()
    lock.verify()
    lock.release()


# Guarantees: all-2
@pytest.mark.slow
def test_outage_during_a_wait_is_not_reported_as_busy(service):
    proxy = Proxy(service)
    waiter = Client(proxy.url, observe=lambda event: event.type == WAITING and proxy.disconnect())
    waiter.cycle()  # Connecting must not use up the wait.
    lock = Client(service.url).acquire()

    with takes(at_least=2.9, at_most=5 + SLACK), pytest.raises(Unreachable, match="127.0.0.1"):
        waiter.acquire(wait=3)
    proxy.heal()
    lock.release()


# Guarantees: redlock-9 mysql-1 k8s-2
@with_leases
def test_lock_and_waiters_survive_a_restart_with_data(service):
    lock = Client(service.url).acquire()
    events = []
    waiter = Client(service.url, observe=events.append).start()
    wait_until(lambda: any(event.type == WAITING for event in events))

    service.restart()
    lock.verify()
    assert Client(service.url).is_busy()
    assert not waiter.client.next_event()
    lock.release()
    assert waiter.await_grant(PATIENCE).token > lock.token


@pytest.mark.slow
@pytest.mark.backends("redis", "mysql", "etcd")
@pytest.mark.parametrize("also", [[], ["other"]])
def test_renewal_that_the_mirror_refuses_loses_and_releases_the_lock(service, also):
    """Go refuses a renewal if it has already reported the expiry."""
    deadlines = []

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int64)
    def mirror(user, deadline_ns):
        deadlines.append(deadline_ns)
        return deadline_ns <= deadlines[0]

    client = Client(service.url, ttl=30)
    library.pawl_mirror_deadlines(client.handle, mirror)
    lock = client.acquire(also=also)
    assert lock.lost_within(PATIENCE)

    # The service has just renewed the lease, so an expiry would come too late.
    Client(service.url).cycle(wait=20)
    client.close()
    assert deadlines[0] < deadlines[-2] and deadlines[-1] == -(2**63)
