"""A release succeeds only if a quorum still had the lock."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.redis.common import fails
from faults.redis.probe import OK, REJECTED, Indeterminate, Probe
from faults.redlock.common import PATIENT, metadata
from harness.libpawl import Busy, Lost, Unreachable
from harness.timing import wait_until


def hold(redlock, query="", expired_on=(), **options):
    lock = redlock.hold(redlock.warm_up(redlock.client(query)), **options)
    redlock.send(expired_on, "DEL", "pawl:n")
    return lock


def disconnect_last_instance(redlock, client):
    redlock.proxies[2].disconnect()
    client.must_cycle("other")  # The client notices the reset.


def test_try_succeeds_when_a_competitor_releases_its_vote(redlock):
    """Each of two clients gets one of the two reachable instances, and releases it again."""
    client = redlock.warm_up(redlock.client(PATIENT))
    redlock.proxies[2].disconnect()
    redlock.nodes[0]("SET", "pawl:n", "competitor", "PX", 600000)
    with fails(Busy):
        client.acquire(wait=0)
    redlock.await_key("n", [1], exists=False)

    redlock.delay_replies(0.3)
    with ThreadPoolExecutor() as pool:
        attempt = pool.submit(client.acquire, wait=0)
        redlock.await_key("n", [1])
        redlock.nodes[0]("DEL", "pawl:n")
    assert attempt.result().held


def tie_without_a_rollback(redlock):
    """Return an attempt whose vote stays on instance 1, which is then disconnected.

    Together with an abandoned key on instance 0, that vote blocks the lock.
    """
    redlock.initialize()
    probe = Probe(f"{redlock.url}?{PATIENT}", backend="redlock")
    probe.hold("other")
    redlock.await_key("other")
    redlock.nodes[0]("SET", "pawl:n", "abandoned", "PX", 600000)
    redlock.proxies[1].replies.drop = True

    attempt = probe.attempt()
    with ThreadPoolExecutor() as pool:
        granted = pool.submit(attempt.acquire)
        redlock.await_key("n", [1])
        redlock.proxies[1].requests.drop = True
    assert not granted.result()
    redlock.proxies[1].disconnect()
    return attempt


def test_waiter_removes_its_own_vote_of_an_earlier_tie(redlock):
    attempt = tie_without_a_rollback(redlock)
    for _ in range(10):
        assert not attempt.acquire()

    redlock.proxies[1].heal()
    wait_until(attempt.acquire)
    assert attempt.verify()
    assert not attempt.probe.attempt().acquire()
    assert attempt.verify()


def test_cancel_after_a_tie_must_reach_the_instances_that_may_have_voted(redlock):
    attempt = tie_without_a_rollback(redlock)
    with pytest.raises(Indeterminate):
        attempt.cancel()

    redlock.proxies[1].heal()
    wait_until(lambda: attempt.probe.run("cancel", [attempt])[0] in (OK, REJECTED))
    assert not redlock.nodes[1]("EXISTS", "pawl:n")


# Guarantees: redlock-16
@pytest.mark.parametrize("recovered", [False, True], ids=["before recovery", "after recovery"])
def test_lock_from_a_snapshot_is_lost(redlock, recovered):
    lock, restored = hold(redlock), redlock.nodes[1]
    restored("SAVE")
    redlock.send([1, 2], "DEL", "pawl:n")
    restored.restart()

    if recovered:

        def votes_at_after_cycle():
            lock.client.must_cycle("other")
            return int(metadata(restored)["votes_at"])

        wait_until(votes_at_after_cycle)
    with fails(Lost):
        lock.release()
    redlock.await_key("n", [1], exists=False)


def test_lock_on_a_promoted_instance_is_lost(redlock):
    lock = hold(redlock, "durable=on", expired_on=[2])
    redlock.nodes[1].demote()
    redlock.nodes[1].promote()
    with fails(Lost):
        lock.release()


@pytest.mark.parametrize("durable", [False, True], ids=["empty", "durable"])
def test_restart_of_a_majority_loses_the_lock_only_without_data(redlock, durable):
    lock = hold(redlock, "durable=on" * durable)
    for node in redlock.nodes[1:]:
        if durable:
            node("SAVE")
        node.restart()
    with contextlib.nullcontext() if durable else fails(Lost):
        lock.release()


# Guarantees: redlock-16
def test_unreachable_instance_does_not_hide_a_loss(redlock):
    lock = hold(redlock, expired_on=[1, 2])
    redlock.proxies[2].disconnect()
    with fails(Unreachable):
        lock.release(wait=1.5)


# Guarantees: redlock-16
def test_slow_instance_does_not_hide_a_loss(redlock):
    lock = hold(redlock, "instance-timeout=1", expired_on=[1, 2])
    redlock.proxies[2].replies.delay = 0.2
    with fails(Lost):
        lock.release()


# Guarantees: redlock-16
def test_error_reply_does_not_hide_a_loss(redlock):
    lock = hold(redlock, expired_on=[1, 2])
    redlock.nodes[1]("ACL", "SETUSER", "default", "-mget")
    redlock.proxies[2].replies.delay = 0.1
    with fails(Unreachable):
        lock.release(wait=2)


@pytest.mark.parametrize("lost", [False, True], ids=["confirms", "reveals a loss"])
def test_returning_instance_decides_the_release(redlock, lost):
    lock = hold(redlock, expired_on=[2] * lost)
    disconnect_last_instance(redlock, lock.client)
    redlock.nodes[1]("DEL", "pawl:n")

    with ThreadPoolExecutor() as pool:
        release = pool.submit(lock.release)
        redlock.await_key("n", [0], exists=False)
        redlock.proxies[2].heal()
    with fails(Lost) if lost else contextlib.nullcontext():
        release.result()


# Guarantees: redlock-16
def test_retry_of_a_delayed_release_does_not_hide_a_loss(redlock):
    """It arrives after the delay, when a successful request would have left no lock either."""
    lock = hold(redlock, fixed=True)
    disconnect_last_instance(redlock, lock.client)
    redlock.send([1, 2], "DEL", "pawl:n")
    with fails(Lost):
        lock.release_after(0.001)
