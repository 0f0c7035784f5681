"""Failovers with Sentinel, and errors in finding the primary."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.redis.common import enqueue, fails, serve
from faults.redis.probe import Indeterminate, Probe
from harness.libpawl import Client, Denied, Invalid, Unreachable
from harness.process import reserve_port
from harness.proxy import Proxy
from harness.servers.redis import Sentinel, start_sentinel
from harness.timing import SLACK, TTL, takes, wait_until


@pytest.fixture
def service():
    return Sentinel()


@pytest.mark.slow
def test_tokens_increase_after_the_primary_dies(service):
    def try_cycle():
        with takes(at_most=2.5 + SLACK), contextlib.suppress(Unreachable):
            return client.acquire(wait=1)

    client = Client(service.url)
    before = client.cycle("before")  # The replica may miss the release.
    service.detect_failures()
    service.primary.kill()

    lock = wait_until(try_cycle, service.FAILOVER)
    lock.release()
    assert before < lock.token < client.cycle()


@pytest.mark.slow
def test_waiters_follow_a_failover(service):
    holder = Client(service.url).acquire()
    waiters = enqueue(service.primary, 4, service.url)
    service.detect_failures()
    service.primary.kill()

    service.await_failover()
    holder.abandon(wait=60)  # The lock survives only if it was replicated.
    assert serve(waiters)[0].token > holder.token


@pytest.mark.slow
def test_resumed_old_primary_issues_lower_tokens(service):
    """It keeps accepting writes until a sentinel demotes it, which these are not allowed to do."""
    stale, client = Probe(service.primary.url), Client(service.url)
    service.primary("ACL", "SETUSER", "default", "-slaveof", "-replicaof")
    before = stale.cycle("old")
    service.detect_failures()
    service.primary.pause()

    service.await_failover()
    promoted = client.cycle()
    service.primary.resume()
    for _ in range(100):
        assert before < stale.cycle("old") < promoted < client.cycle()


@pytest.mark.slow
def test_request_and_connect_leave_a_hung_primary(service):
    """The deadlines are far away, so only a sentinel can end these waits in time."""
    connected, unconnected = Probe(service.url), Probe(service.url, connect=False)
    service.detect_failures()
    service.primary.pause()

    def connect():
        with contextlib.suppress(Unreachable):
            unconnected.connect(wait=2 * service.FAILOVER)

    with takes(at_most=service.FAILOVER), ThreadPoolExecutor() as pool:
        connecting = pool.submit(connect)
        with fails((Indeterminate, Unreachable)):
            connected.attempt().acquire(wait=2 * service.FAILOVER)
        connecting.result()

    for probe in connected, unconnected:
        probe.connect()
        probe.cycle()


@pytest.mark.slow
def test_holder_leaves_the_old_primary_after_a_failover(service):
    """The old primary stays writable, but the holder must stop renewing there."""
    service.primary("ACL", "SETUSER", "default", "-slaveof", "-replicaof")
    lock = Client(service.url, TTL).acquire()
    service.await_discovery()
    service.fail_over()

    if not lock.lost_within(TTL + 2):
        assert service.replica("GET", "pawl:n").startswith(str(lock.token))
    lock.abandon(wait=60)
    assert lock.client.cycle() > lock.token


def connect(*ports, path="mymaster", wait=60):
    addresses = ",".join(f"127.0.0.1:{port}" for port in ports)
    Client(f"redis+sentinel://{addresses}/{path}").connect(wait)


def test_discovery_errors_name_their_cause(server):
    sentinel, closed = start_sentinel(server).port, reserve_port()
    with fails(Invalid, "does not monitor a master named 'other'"):
        connect(sentinel, path="other")
    with fails(Invalid, "check that the server is a sentinel"):
        connect(server.port)
    with fails(Unreachable, "refused"):
        connect(closed)
    with fails(Denied, "sentinel"):
        connect(sentinel, path="mymaster?sentinel-password=x")
    connect(closed, sentinel)


@pytest.mark.slow
def test_hung_sentinel_is_skipped_and_hung_primary_is_named(service):
    service.sentinels[0].pause()
    connect(*service.ports, wait=10)

    service.primary.pause()
    with fails(Unreachable, f"reports that 'mymaster' is at 127.0.0.1:{service.primary.port}"):
        connect(service.ports[1], wait=10)


def test_sentinel_uses_its_own_password(server):
    port = start_sentinel(server, "requirepass sesame").port
    connect(port, path="mymaster?sentinel-password=sesame")
    with fails(Denied, "requires a password"):
        connect(port)
    with fails(Denied, "password is wrong") as error:
        connect(port, path="mymaster/2?sentinel-password=mistyped")
    assert "mistyped" not in str(error.value)


def test_map_translates_the_address_of_the_primary(server):
    """Behind NAT, a sentinel reports addresses that the client cannot reach."""
    proxy = Proxy(server)
    pairs = f"10.9.9.9:1>h:2,127.0.0.1:{server.port}>localhost:{proxy.ports[0]}"
    connect(start_sentinel(server).port, path=f"mymaster?map={pairs}")
    assert proxy.connections == 1
