"""Locking while instances are down, slow or misconfigured."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.redis.common import fails, serve
from faults.redis.probe import INDETERMINATE, OK, REJECTED, Probe
from faults.redlock.common import PATIENT, Client
from harness.command import pawl
from harness.libpawl import Busy, Invalid, Unreachable, Unsafe
from harness.process import BUILD, run
from harness.timing import PATIENCE, SLACK, Stopwatch, takes, wait_until


# Guarantees: redlock-18
def test_invalid_configurations_are_rejected(redlock):
    a, b, c = map(redlock.address, range(3))
    for rest, error, reason in [
        (f"//{a},{b}", Unsafe, "three independent"),
        (f"//{a},{b},{c},127.0.0.1:1", Unsafe, "even number"),
        (f"//{a},{b},{c}?quorum=1", Unsafe, "more than half"),
        (f"//{a},{b},{a}", Unsafe, "named twice"),
        (
            f"//{a},{b},localhost:{redlock.ports[0]}?instance-timeout=10000",
            Unsafe,
            "same Redis instance",
        ),
        (f"//{a},{b},{c}?instance-timeout=0", Invalid, "timeout"),
        ("a,b,c", Invalid, "expected redlock://HOST,HOST,HOST"),
        (f"redlock://{a}", Invalid, "another URL"),
        (f"//{a},{b},{c}?bogus=1", Invalid, "bogus"),
    ]:
        with fails(error, reason):
            Client(f"redlock:{rest}").connect()
    Client(f"{redlock.url},127.0.0.1:1?quorum=3").connect()

    redlock.nodes[2].demote()
    with fails(Unsafe, "is a replica"):
        redlock.client("instance-timeout=10000").connect()


# Guarantees: redlock-13
def test_missing_quorum_is_distinct_from_busy(redlock):
    """A caller that skips its job on "busy" must not skip it because of an outage."""
    lock, waiter = redlock.hold(redlock.client(PATIENT)), redlock.client(PATIENT)
    for fault in lambda: None, redlock.nodes[2].kill:
        fault()
        assert waiter.times_out("n", 0.5)
        with fails(Busy, "busy, held by"):
            waiter.acquire(wait=0)
    lock.release()
    waiter.must_cycle()

    # A wait can end before the healthy instance has replied to the last attempt.
    redlock.nodes[1].kill()
    for client, wait, reason in (redlock.client(), 0, "quorum: 1 of 3"), (waiter, 1, "no quorum"):
        with takes(at_most=5 + wait + SLACK):
            with fails(Unreachable, reason, redlock.address(1), redlock.address(2)):
                client.acquire(wait=wait)

    redlock.start()  # Both instances are now empty.
    with fails(Unsafe, "is empty and does not vote", "pawl init --floor"):
        waiter.acquire(wait=0)


# Guarantees: redlock-13
@pytest.mark.slow
def test_no_quorum_gives_a_reason_for_each_instance(redlock):
    redlock.nodes[1].pause()
    with fails(Unreachable, f"{redlock.address(1)}: timed out", "127.0.0.1:1: ", "refused"):
        Client(redlock.url_at([*redlock.ports[:2], 1])).acquire(wait=1.5)


def test_lock_is_valid_on_an_instance_with_a_higher_counter(redlock):
    """Failed attempts leave one counter ahead. That instance must still count for the next lock."""
    client = redlock.warm_up(redlock.client(ttl=10))
    for proxy in redlock.proxies[:2]:
        proxy.disconnect()
    for _ in range(3):
        with fails(Unreachable):
            client.acquire(wait=0)
    for proxy in redlock.proxies[:2]:
        proxy.heal()

    redlock.proxies[2].replies.delay = 0.03  # The other two reply first.
    lock = redlock.hold(redlock.client("instance-timeout=10000"))
    redlock.proxies[0].disconnect()
    lock.verify()
    lock.release()
    redlock.await_key("n", [2], exists=False)


# Guarantees: redlock-17
def test_failed_acquisition_releases_partial_grants(redlock):
    """They must be released even on an instance whose reply has not arrived."""
    client = redlock.warm_up(redlock.client())
    redlock.send([1, 2], "SET", "pawl:n", "foreign")
    redlock.proxies[0].replies.delay = 3

    for free, foreign in ([0], [1, 2]), ([0, 1], [2]):
        with fails(Busy):
            client.acquire(wait=0)
        with takes(at_most=1 + SLACK):
            redlock.await_key("n", free, exists=False)
        assert all(redlock.nodes[i]("GET", "pawl:n") == "foreign" for i in foreign)
        redlock.nodes[1]("DEL", "pawl:n")


def test_error_reply_does_not_end_the_wait_for_a_quorum(redlock):
    redlock.initialize()
    redlock.nodes[1]("CONFIG", "SET", "maxmemory", 1)
    redlock.proxies[2].replies.delay = 0.1
    redlock.client("instance-timeout=1").cycle()


@pytest.mark.slow
def test_first_start_waits_for_a_slow_instance(redlock):
    redlock.proxies[1].replies.delay = 0.2
    redlock.initialize()
    redlock.proxies[1].heal()
    redlock.flush(0, 1, 2)
    client = redlock.client(ttl=10)
    client.connect()

    # An instance that stops during the first start must not be reported as data loss.
    redlock.nodes[2].pause()
    with fails(Unreachable):
        client.acquire(wait=0)
    redlock.nodes[2].resume()
    client.must_cycle()


@pytest.mark.parametrize(
    "ttl, delay, wait",
    [
        (1, 1.02, 0),
        pytest.param(0.3, 0.5, 4, marks=pytest.mark.slow, id="the release times out too"),
    ],
)
def test_grant_that_arrives_after_its_ttl_is_rejected(redlock, ttl, delay, wait):
    """It may already belong to another client."""
    client = redlock.client(ttl=ttl)
    client.must_acquire().abandon(PATIENCE)

    redlock.delay_replies(delay)
    reasons = "granted too late", f"ttl is {round(1000 * ttl)} ms", "margin", "use a larger ttl"
    with fails(Unreachable, *reasons) as error:
        client.acquire(wait=wait)
    assert int(re.search(r"the reply took (\d+)", str(error.value))[1]) >= 1000 * delay


# Guarantees: redlock-17
@pytest.mark.slow
def test_late_grant_is_released_before_it_expires(redlock):
    redlock.initialize()
    client = redlock.client(ttl=8, margin=4)

    # The client measures the delay while it connects, and then waits for the grant.
    redlock.delay_replies(4.05)
    client.connect()
    with fails(Unreachable, "granted too late"):
        client.acquire(wait=0)
    redlock.await_key("n", exists=False)
    assert not any(node.expired_keys() for node in redlock.nodes)


def test_late_grant_does_not_start_the_command(redlock, directory):
    """The remaining lease is shorter than the time that is reserved for stopping the command."""
    redlock.initialize()
    redlock.delay_replies(0.2)
    arguments = "-n", "-t", "320ms", "--grace", "106ms", "-u", redlock.url, "n", "touch", "started"
    assert "granted too late" in pawl("run", *arguments, status=120)
    assert not (directory / "started").exists()


# Guarantees: redlock-3 redlock-12
def test_failed_minority_costs_one_timeout(redlock):
    def cycle_100_times():
        for _ in range(100):
            holder.must_cycle("other")

    holder, contender = [Client(f"{redlock.direct_url}?{PATIENT}") for _ in range(2)]
    lock = redlock.hold(holder)
    contender.must_cycle("other")
    with Stopwatch() as usual:
        cycle_100_times()

    for fault in redlock.nodes[1].pause, redlock.nodes[1].kill:
        fault()
        later = holder.must_acquire("later")
        with takes(at_most=2.5 + SLACK):
            assert all(map(contender.is_busy, ["n", "later"] * 10))
        later.release()

        with takes(at_most=2 * usual.active + 2.5 + SLACK):
            cycle_100_times()
        lock.verify()
    lock.release()


@pytest.mark.slow
def test_requests_keep_reaching_all_instances(redlock):
    """Two replies decide each request, but the third instance must keep receiving requests."""

    def all_have(token):
        return all(node("GET", "pawl:%c:n") == str(token) for node in redlock.nodes)

    client = Client(redlock.direct_url)
    for _ in range(1000):
        client.must_cycle()
    wait_until(lambda: all_have(client.must_cycle()))


# Guarantees: redlock-15
def test_uncontended_acquisition_needs_one_round_trip(redlock):
    """commit.lua must be rare, even if two clients with different hints alternate."""
    clients, cycles = [Client(f"{redlock.direct_url}?{PATIENT}") for _ in range(2)], 500
    for client in clients:
        client.must_cycle()

    for count, commits_per_cycle in (1, 0.01), (2, 0.2):
        before = redlock.calls()
        for i in range(cycles):
            clients[i % count].must_cycle()
        assert redlock.calls() - before <= 3 * cycles * (2 + commits_per_cycle)


def test_flushed_scripts_are_sent_again_to_a_slow_instance(redlock):
    """The client does not wait for that instance's replies, but must still read its errors."""
    client, slow = redlock.client(), redlock.nodes[2]
    for _ in range(2):  # Load the scripts on all instances.
        lock = client.must_acquire()
        lock.verify()
        lock.release()
    lock = redlock.hold(client)

    redlock.proxies[2].replies.delay = 1
    slow("SCRIPT", "FLUSH")
    slow("CONFIG", "RESETSTAT")
    wait_until(lambda: lock.verify() or slow.calls("eval") > slow.calls("evalsha"))

    slow("SCRIPT", "FLUSH")
    lock.release()
    redlock.await_key("n", exists=False)


def test_scripts_are_loaded_before_evalsha(redlock):
    client = redlock.client()
    client.inspect()
    client.inspect(None)
    lock = client.must_acquire()
    client.inspect()
    lock.verify()
    client.tokens()
    lock.release()
    assert not any(node.info("errorstat_NOSCRIPT") for node in redlock.nodes)


def test_example_program_prints_increasing_tokens(redlock):
    output = run(BUILD / "tests/package/examples/example_redlock", redlock.url, 100)
    first, second = map(int, re.findall(r"turn \d: token (\d+)", output))
    assert 0 < first < second


# Guarantees: redlock-13
@pytest.mark.slow
def test_loss_of_the_quorum_is_reported_before_the_lease_expires(redlock):
    lock = redlock.hold(redlock.client(ttl=12, margin=6))  # The margin leaves time for the checks.
    redlock.proxies[0].frozen = True
    redlock.proxies[1].disconnect()
    assert lock.lost_within(PATIENCE)
    assert all(node("EXISTS", "pawl:n") for node in redlock.nodes[:2])


def test_release_succeeds_when_its_replies_are_lost(redlock):
    """The repeated request finds no lock, which must not be reported as a loss."""
    lock = redlock.hold(redlock.client())
    for proxy in redlock.proxies:
        proxy.replies.drop = True

    with ThreadPoolExecutor() as pool:
        release = pool.submit(lock.release)
        redlock.await_key("n", exists=False)
        for proxy in redlock.proxies:
            proxy.heal()
            proxy.cut()
    release.result()
    lock.client.must_cycle()


def test_documented_permissions_are_sufficient(redlock):
    """They must allow a first start, a listing, a handover and a recovery."""

    def allow(node):
        node.allow(pawl("doctor", "--acl", redlock.url).partition(">PASSWORD")[2])

    for node in redlock.nodes:
        allow(node)
    holder, waiter = [Client(redlock.login_url("secret")) for _ in range(2)]
    lock = holder.must_acquire()
    pending = waiter.start()
    wait_until(lambda: len(holder.inspect(None)) == 2)
    lock.verify()
    lock.release()
    serve([pending], within=2 + SLACK)

    redlock.nodes[2].restart()
    allow(redlock.nodes[2])
    redlock.recover(2, holder)


@pytest.mark.parametrize(
    "status, result",
    [(b"S1", OK), (b"S0", REJECTED), (b"XX", INDETERMINATE)],
    ids=["held", "not held", "malformed"],
)
def test_different_proposals_are_granted_only_after_a_commit(redlock, status, result):
    """The core would hide a failed commit, because its next attempt starts with a higher hint."""
    redlock.initialize()
    probe = Probe(f"{redlock.url}?instance-timeout=10000", backend="redlock")
    token = probe.cycle("other")
    for number, (node, proxy) in enumerate(zip(redlock.nodes, redlock.proxies), 1):
        node("SET", "pawl:%c:n", token + 1000 * number)
        proxy.replies.rewrite = lambda data: data.replace(b"\nS1\r", b"\n%s\r" % status)

    lock = probe.attempt()
    assert probe.run("acquire", [lock]) == [result]
    if result == OK:
        assert lock.token > token + 2000
        assert sum(int(node("GET", "pawl:%c:n")) >= lock.token for node in redlock.nodes) >= 2
    else:
        redlock.await_key("n", exists=False)
