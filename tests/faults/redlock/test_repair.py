"""A held lock reaches every healthy instance, and then survives the loss of another."""

import contextlib
import time

import pytest
from faults.redis.common import now_us
from faults.redis.probe import Probe
from faults.redlock.common import PATIENT, Client, metadata
from harness.libpawl import Unreachable
from harness.proxy import Proxy
from harness.timing import FULL, TTL, wait_until


@pytest.fixture(autouse=True)
def initialized(redlock):
    redlock.client().init()


def await_renewal(node):
    """Only a renewal that the instance confirms can increase the remaining time of a key."""
    samples = [-1]

    def has_increased():
        samples.append(node("PTTL", "pawl:n"))
        return 0 < samples[-2] < samples[-1]

    wait_until(has_increased)


def await_ceiling(redlock):
    """Wait until the first two instances have raised their counters to the third's proposal."""
    redlock.await_key("n", [2])
    proposal = int(redlock.nodes[2]("GET", "pawl:%c:n"))
    wait_until(lambda: all(int(node("GET", "pawl:%c:n")) >= proposal for node in redlock.nodes))


def assert_held_without_first_instance(redlock, lock):
    def is_confirmed():
        with contextlib.suppress(Unreachable):
            return lock.verify(wait=10) is None

    redlock.nodes[0].kill()
    wait_until(is_confirmed)
    assert [entry.token for entry in lock.client.inspect()] == [lock.token]
    lock.release()
    redlock.await_key("n", [2], exists=False)


# Guarantees: redlock-10
def test_lock_reaches_an_instance_that_connects_late(redlock):
    redlock.proxies[2].frozen = True
    lock = redlock.client().must_acquire()
    redlock.proxies[2].heal()
    await_ceiling(redlock)
    assert_held_without_first_instance(redlock, lock)


# Guarantees: redlock-10
def test_lock_reaches_a_contended_instance(redlock):
    """The key and the counter stand for a competitor that won only the third instance."""
    contended, counter = redlock.nodes[2], now_us() + 600 * 10**6
    contended.client.mset({"pawl:n": "competitor", "pawl:%c:n": counter})
    lock = redlock.client().must_acquire()

    wait_until(lambda: contended.calls("pttl") >= 2)  # The second script is a repair.
    assert contended("GET", "pawl:n") == "competitor"

    contended("DEL", "pawl:n")
    await_ceiling(redlock)
    assert lock.token < counter
    assert_held_without_first_instance(redlock, lock)


def test_lock_reaches_an_instance_after_its_voting_delay(redlock):
    """A probe sends no renewal, which would start another repair."""
    node = redlock.nodes[2]
    probe = Probe(f"{redlock.url}?{PATIENT}", backend="redlock")
    fields = metadata(node) | {"votes_at": f"{now_us() // 1000 + 1000:013}"}
    node("SET", "pawl:%r", " ".join(fields.values()))

    lock = probe.hold()
    wait_until(lambda: lock.verify() and node("EXISTS", "pawl:n"))


# Guarantees: redlock-4
@pytest.mark.slow
def test_lock_survives_a_rolling_restart(redlock):
    """The holder is the only client, so its renewals must also recover the instances."""
    lock = redlock.hold(redlock.client(ttl=TTL))
    for node in redlock.nodes if FULL else redlock.nodes[2:]:
        node.restart()
        await_renewal(node)
    assert_held_without_first_instance(redlock, lock)


# Guarantees: redlock-11
@pytest.mark.slow
def test_dead_connection_to_one_instance_is_replaced(redlock):
    """Renewals keep succeeding on the other instances, so only the backend can notice the fault."""
    lock = redlock.hold(redlock.client(ttl=TTL))
    await_renewal(redlock.nodes[2])
    redlock.proxies[2].half_open()
    await_renewal(redlock.nodes[2])
    assert_held_without_first_instance(redlock, lock)


# Guarantees: redlock-11
@pytest.mark.slow
def test_lock_survives_the_death_of_all_connections(redlock):
    lock = redlock.hold(redlock.client(ttl=2 * TTL))
    for proxy in redlock.proxies:
        proxy.half_open()
    await_renewal(redlock.nodes[2])
    assert lock.held


def test_close_delivers_releases_to_a_lagging_instance(redlock):
    client = Client(redlock.url_at([node.port for node in redlock.nodes[:2]] + redlock.ports[2:]))
    for name in (names := [f"{i:0150}" for i in range(500)]):
        client.must_acquire(name)
    redlock.await_key(names[-1])

    redlock.proxies[2].requests.delay = 0.3
    start = time.monotonic()
    client.close()
    gave_up = time.monotonic() - start >= 1  # It may on a busy machine, but not within a second.
    assert gave_up or not redlock.nodes[2]("KEYS", "pawl:0*")


# Guarantees: redlock-14
@pytest.mark.parametrize("lead", [0, 10**8], ids=["proposed", "committed"])
def test_listing_ignores_the_proposal_of_a_late_instance(redlock, lead):
    """The holder never gets the third reply, so it cannot repair that instance."""
    client = redlock.warm_up(redlock.client(PATIENT))
    counter = now_us() + 10**8
    for node, value in zip(redlock.nodes, [counter, counter + lead, counter + 10**9]):
        node("SET", "pawl:%c:n", value)
    redlock.proxies[2].replies.drop = True
    lock = redlock.hold(client)

    proxies = [Proxy(node.port) for node in redlock.nodes]
    proxies[1].replies.delay = 0.02  # The first quorum of replies includes the late instance.
    url = redlock.url_at([proxy.ports[0] for proxy in proxies])
    observer = Client(f"{url}?{PATIENT}")
    [entry] = wait_until(lambda: [entry for entry in observer.inspect() if entry.token])
    assert entry.token == lock.token


def test_holder_is_not_listed_as_a_waiter(redlock):
    """A request stays in the queue of an instance that was busy."""
    lock, node = redlock.hold(redlock.client(PATIENT)), redlock.nodes[0]
    owner = node("GET", "pawl:n").partition(":")[2][:48]
    node("ZADD", "pawl:%l:n", 1, owner)
    assert len(lock.client.inspect()) == 1
