"""A holder detects a broken connection within the TTL. Pauses and clock jumps cause no loss."""

import contextlib
import fcntl
import multiprocessing
import os
import resource
import signal
import sys
import termios
import time

import pytest
from faults.postgresql.common import (
    Database,
    drop_incoming_packets,
    isolate_backend,
    needs_socket_filters,
)
from harness.libpawl import Client, Error, Lost, Unreachable
from harness.process import BUILD, Child, is_paused, pause, resume
from harness.proxy import Proxy
from harness.servers import PostgreSQL
from harness.timing import PATIENCE, Stopwatch, let_pass, readable, takes, wait_until


def pause_self():
    signal.raise_signal(signal.SIGSTOP)


def paused_child(function):
    """Run a function in a child process until it calls pause_self."""
    child = Child(function)
    wait_until(lambda: is_paused(child.pid))
    return child


# Guarantees: pg-6
@needs_socket_filters
def test_holder_detects_a_partition_before_the_lock_is_freed(db):
    """Both ends stop receiving packets, and neither gets a FIN or RST."""

    def loss_comes_first():
        lock, successor = Client(db.url, ttl=3).acquire(), Client(db.url).start()
        with Stopwatch() as watch:
            isolate_backend(db.backend())
            partitioned = any(map(drop_incoming_packets, lock.holding_fds))
            first = readable([lock.lost_fd, successor.client], PATIENCE)
            assert lock.lost_within(PATIENCE)
            successor.await_grant()
        assert watch.active <= 3 + 2
        successor.release()

        # A stall can hide the order, or end the lock before the partition is complete.
        assert first == [lock.lost_fd] or watch.stalled >= 0.4
        return partitioned and first == [lock.lost_fd]

    wait_until(loss_comes_first, 30)


# Guarantees: pg-5
@pytest.mark.slow
@needs_socket_filters
def test_one_way_partition_frees_no_lock_early(db):
    """If the client's kernel gave up first, it would answer a retransmission with a reset."""
    lock = Client(db.url, ttl=3.9).acquire()
    assured_until = time.monotonic() + lock.assured
    assert drop_incoming_packets(*lock.holding_fds)
    with pytest.raises(Error):
        lock.verify(wait=0.1)

    Client(db.url).acquire()
    assert time.monotonic() >= assured_until


@needs_socket_filters
def test_resumed_holder_detects_a_partition_without_a_ping(db):
    """The server would free the lock while the holder waits for the ping's reply."""
    if BUILD.name.endswith("portable"):
        pytest.skip("does not apply to the portable layer, which cannot see failed keepalives")

    def hold():
        def unacknowledged_bytes():
            return int.from_bytes(fcntl.ioctl(end, termios.TIOCOUTQ, bytes(4)), sys.byteorder)

        lock = Client(db.url, ttl=4).acquire()
        end = os.dup(*lock.holding_fds)
        assert drop_incoming_packets(end)
        before = unacknowledged_bytes()
        pause_self()
        assert lock.lost_within(PATIENCE)
        assert unacknowledged_bytes() <= before

    holder = paused_child(hold)
    let_pass(3)
    assert holder.succeeds()
    db.await_holders(0)


# Guarantees: pg-2
@pytest.mark.slow
def test_paused_holder_keeps_its_lock(db):
    def hold():
        lock = Client(db.url, ttl=3).acquire()
        pause_self()
        assert lock.held
        lock.verify()

    holder, contender = paused_child(hold), Client(db.url)
    assert contender.times_out("n", 6)  # longer than TTL + 2 s
    assert holder.succeeds()
    contender.cycle()


# Guarantees: pg-6
def test_killing_the_holder_frees_the_lock(db):
    def hold():
        assert Client(db.url).acquire()
        pause_self()

    holder = paused_child(hold)
    contender = Client(db.url)
    assert contender.is_busy()
    holder.stop()
    contender.cycle()


def test_unread_grant_of_a_terminated_session_is_discarded(db):
    """A paused waiter is granted the lock and loses it. It must not trust the old reply later."""

    def wait():
        lock = Client(db.url).acquire()
        lock.verify()
        token.value = lock.token

    def pause_while_queued():
        """The signal can also arrive between two waiting statements."""
        pause(waiter.pid)
        return db.backend(granted=False) or resume(waiter.pid)

    token = multiprocessing.RawValue("q")
    lock = Client(db.url).acquire()
    waiter = Child(wait)
    backend = wait_until(pause_while_queued)
    lock.release()

    # An idle backend has sent its reply.
    wait_until(lambda: db(f"SELECT state = 'idle' FROM pg_stat_activity WHERE pid = {backend}"))
    db(f"SELECT pg_terminate_backend({backend})")
    later = lock.client.cycle()
    assert waiter.succeeds()
    assert token.value > later


# Guarantees: pg-4
def test_half_open_connection_is_detected_within_the_ttl(db):
    proxy = Proxy(db)
    lock = Client(proxy.url, ttl=6).acquire()
    with takes(at_most=6):
        proxy.half_open()
        Client(db.url).acquire()
        assert lock.lost_within(PATIENCE)
    with pytest.raises(Lost):
        lock.release()


# Guarantees: pg-4 pg-6
@pytest.mark.slow
def test_dropped_traffic_is_detected_within_the_ttl(db):
    """The proxy keeps both connections open, so the server still holds the lock."""
    proxy, contender = Proxy(db), Client(db.url)
    lock = Client(proxy.url, ttl=6).acquire()
    with takes(at_most=6):
        proxy.requests.drop = proxy.replies.drop = True
        assert lock.lost_within(PATIENCE)
    assert contender.is_busy()

    lock.abandon()
    lock.client.close()
    contender.cycle()


def test_holder_at_the_descriptor_limit_frees_no_lock_early(db):
    """After giving up on a connection, the client must leave its session open until the release."""

    def hold():
        lock = Client(proxy.url, ttl=3).acquire()
        assert lock.lost_fd >= 0
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
        with contextlib.suppress(OSError):
            while True:
                os.dup(2)
        pause_self()

        assert lock.lost_within(PATIENCE)
        let_pass(0.2)  # A wrong client disconnects meanwhile.
        pause_self()

    proxy = Proxy(db)
    holder = paused_child(hold)
    proxy.replies.drop = True
    resume(holder.pid)
    wait_until(lambda: is_paused(holder.pid))
    assert Client(db.url).is_busy()
    assert holder.succeeds()


# Guarantees: pg-4
def test_reconnecting_does_not_restore_a_lost_lock(db):
    proxy = Proxy(db)
    lock = Client(proxy.url).acquire()
    proxy.cut()
    assert lock.lost_within(PATIENCE)

    other = lock.client.acquire("other")
    assert not lock.held
    with pytest.raises(Lost):
        lock.verify()
    Client(db.url).cycle()
    with pytest.raises(Lost):
        lock.release()
    other.release()


# Guarantees: pg-7
@pytest.mark.slow
@pytest.mark.parametrize("mode", ["hashtextextended", "int4x2"])
def test_timed_out_request_does_not_affect_other_locks(db, mode):
    proxy = Proxy(db)
    holder, contender = (
        Client(f"{proxy.url}?advisory-key={mode}"),
        Client(f"{db.url}?advisory-key={mode}"),
    )
    spared = holder.acquire("1/spared")

    proxy.frozen = True
    with pytest.raises(Unreachable):
        holder.acquire("1/late", 0.2)
    assert spared.held

    # The server grants the delayed request, and the client releases that lock.
    proxy.heal()
    spared.verify()
    contender.cycle("1/late")

    proxy.frozen = True
    with pytest.raises(Unreachable):
        spared.release(wait=0.2)
    proxy.heal()
    successor = contender.acquire("1/spared")
    assert holder.is_busy("1/spared")  # The repeated release has spared the new holder.
    successor.release()
    assert not holder.is_busy("1/spared")


# Guarantees: pg-2
@pytest.mark.slow
def test_server_clock_jumps_do_not_affect_locks_tokens_or_waiters():
    server = PostgreSQL(skewed=True)
    db = Database(server).init()
    holder, contender = Client(db.url, ttl=4), Client(db.url)
    lock = holder.acquire()
    for offset in 3600, -3600, 0:
        server.shift_clock(offset)
        assert abs(db("SELECT clock_timestamp()").timestamp() - time.time() - offset) < 600
        assert contender.times_out("n", 1.5)
        lock.verify()
        lock.release()
        previous, between, lock = lock.token, contender.cycle(), holder.acquire()
        assert previous < between < lock.token

    # This jump delays the lock_timeout of the waiting statement by an hour.
    db.await_waiters(0)
    waiter = Client(db.url, ttl=3).start()
    db.await_waiters(1)
    server.shift_clock(-3600)
    lock.release()
    waiter.await_grant().release()
    server.shift_clock(0)
