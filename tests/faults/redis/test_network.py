"""Latency, duplicated requests, killed clients and clock steps.

test_outages.py and test_lost_replies.py have the faults that all backends must survive.
"""

import itertools
import signal
import time

import pytest
from faults.redis.common import fails, join_queue, queue_length, serve
from harness.libpawl import Client, Timeout, Unreachable
from harness.process import Child, defer
from harness.proxy import Proxy
from harness.servers import Redis
from harness.timing import PATIENCE, SLACK, TTL, let_pass, takes, wait_until


@pytest.fixture
def proxy(server):
    return Proxy(server)


def test_grant_whose_reply_is_lost_until_the_timeout_is_removed(server, proxy):
    client = Client(proxy.url)
    client.cycle()
    proxy.replies.drop = True
    with takes(at_most=4 + SLACK), fails(Unreachable):
        client.acquire(wait=1.5)
    wait_until(lambda: server("EXISTS", "pawl:n"))

    proxy.heal()
    Client(server.url).cycle()  # The lease is far longer than this wait.
    client.cycle()


def test_closed_socket_raises_no_sigpipe(server):
    signals = []
    previous = signal.signal(signal.SIGPIPE, lambda *_: signals.append(1))  # Python ignores it.
    defer(signal.signal, signal.SIGPIPE, previous)
    lock = Client(f"redis+unix://{server.socket}").acquire()
    for _ in range(50):
        server("CLIENT", "KILL", "TYPE", "normal")
        lock.verify()
    lock.release()
    assert not signals


@pytest.mark.slow
def test_ttl_below_the_round_trip_is_reported(server, proxy):
    """A grant that expires in transit must not look like contention, or leave the lock held."""
    client = Client(proxy.url, ttl=0.3)
    proxy.requests.delay = proxy.replies.delay = 0.2
    for wait in 0, 5:
        with fails(Unreachable, "granted too late: the reply took ", "use a larger ttl"):
            client.acquire(wait=wait)
    Client(server.url).cycle()

    proxy.replies.delay = 1.1
    with fails((Timeout, Unreachable)):
        Client(proxy.url, ttl=1).acquire(wait=6)


@pytest.mark.slow
def test_latency_is_deducted_from_the_lease(proxy):
    proxy.requests.delay = proxy.replies.delay = 0.1
    lock = Client(proxy.url, TTL, margin=0.02).acquire()
    assert 0.5 <= lock.remaining <= TTL - 0.2
    assert lock.stays_held(TTL + 1)
    lock.release()


# Guarantees: redis-11
def test_duplicate_release_spares_the_next_holder(server, proxy):
    Client(proxy.url).cycle()
    lock = Client(server.url).acquire()

    before = server.calls()
    assert proxy.replay()
    assert server.calls() > before
    lock.verify()
    lock.release()


def test_duplicate_request_queues_once(server, proxy):
    direct, client = Client(server.url), Client(proxy.url)
    holder = direct.acquire()
    waiter = join_queue(server, client.start)
    holder.release()
    serve([waiter])  # The client is now subscribed, so its next acquire queues immediately.

    holder, connections = direct.acquire(), proxy.connections
    proxy.replies.drop = True
    waiter = join_queue(server, client.start)
    proxy.cut()
    proxy.heal()
    wait_until(lambda: proxy.connections > connections)
    proxy.replay()
    wait_until(lambda: queue_length(server) == 1)

    holder.release()
    serve([waiter])
    direct.cycle()
    assert not server.records("n")


# Guarantees: redis-2
@pytest.mark.slow
def test_only_a_forward_clock_step_loses_the_lock():
    server = Redis(skewed=True)
    lock = Client(server.url, TTL).acquire()

    server.shift_clock(-3600)
    assert lock.client.tokens().clock_us / 1e6 == pytest.approx(time.time() - 3600, abs=PATIENCE)
    assert lock.stays_held(TTL + 1)
    assert 0 < server("PTTL", "pawl:n") <= 1000 * TTL  # A renewal has corrected the expiry time.

    server.shift_clock(3600)  # This expires every lock.
    successor = Client(server.url).acquire()
    assert successor.token > lock.token
    assert lock.lost_within(TTL / 3 + SLACK)
    successor.verify()
    successor.release()


# Guarantees: redis-7
@pytest.mark.slow
def test_killed_client_leaves_no_key_without_a_ttl(server):
    def cycle_until_killed():
        client = Client(server.url, ttl=3)
        for i in itertools.count():
            client.acquire(f"n{i % 1000}").abandon(1)

    def permanent_keys():
        """Skips the keys of the token counter, which are meant to be permanent."""
        keys = [key for key in server("KEYS", "*") if not key.startswith("pawl:%n")]
        return [key for key in keys if server("PTTL", key) == -1]

    server("SET", "pawl:mark", "x")
    assert permanent_keys() == ["pawl:mark"]
    server("DEL", "pawl:mark")

    for i in range(40):
        before = server.calls()
        children = [Child(cycle_until_killed) for _ in range(2)]
        wait_until(lambda: server.calls() > before)
        let_pass(0.005 + i * 0.00037)
        for child in children:
            child.stop()
        assert not permanent_keys()

    assert server("EXISTS", "pawl:%n")  # The children acquired at least one lock.
    wait_until(lambda: not server("KEYS", "pawl:n*"))
