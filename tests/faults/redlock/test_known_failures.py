"""The well-known objections to Redlock: a clock jump, a partition and a paused holder.

Two clients may then hold the lock at once. The later one must have the higher token, so that a
fence rejects the earlier one.
"""

import pytest
from faults.redis.probe import OK, Probe
from faults.redlock.common import PATIENT, Client, Instances
from harness.timing import LONG_TTL, TTL, wait_until

A, B, C, D, E = range(5)


def reach_only(redlock, *indexes):
    for index, proxy in enumerate(redlock.proxies):
        if index in indexes:
            proxy.heal()
        else:
            proxy.disconnect()


def probe(url):
    """Its locks are never renewed."""
    return Probe(f"{url}?{PATIENT}", backend="redlock")


# Guarantees: redlock-2
def test_later_holder_has_the_higher_token_after_a_clock_jump():
    """One client locks A, B and C. The clock of C jumps ahead, and another locks C, D and E."""

    def naive_acquire(*indexes):
        """This is Redlock without tokens."""
        nodes = [redlock.nodes[index] for index in indexes]
        granted = [node for node in nodes if node("SET", "naive", "x", "NX", "EX", LONG_TTL)]
        for node in granted if len(granted) < 3 else []:
            node("DEL", "naive")
        return len(granted) >= 3

    redlock = Instances(5, skewed=True)
    redlock.initialize()
    reach_only(redlock, A, B, C)
    earlier = probe(redlock.url).hold()
    renewed = redlock.client(PATIENT).must_acquire("renewed", fixed=True)
    assert naive_acquire(A, B, C)

    redlock.nodes[C].shift_clock(LONG_TTL / 2)
    renewed.extend(LONG_TTL)
    reach_only(redlock, C, D, E)
    later = probe(redlock.url)
    assert not later.attempt().acquire()
    assert not naive_acquire(C, D, E)

    redlock.nodes[C].shift_clock(LONG_TTL + 10)
    assert naive_acquire(C, D, E)

    def try_for_token():
        attempt = later.attempt()
        if not attempt.acquire():
            return None
        return attempt.token

    token = wait_until(try_for_token)
    assert token > earlier.token

    reach_only(redlock, A, B, C, D, E)
    assert earlier.probe.run("renew", [earlier]) != [OK]
    assert Client(f"{redlock.direct_url}?{PATIENT}").is_busy("renewed") and renewed.held


# Guarantees: redlock-1
@pytest.mark.slow
def test_holder_keeps_its_lock_when_a_minority_rejoins():
    redlock = Instances(5)
    lock = redlock.hold(redlock.client(PATIENT, TTL))
    reach_only(redlock, A, B, C)
    redlock.await_key("n", [D, E], exists=False)

    reach_only(redlock, A, B, C, D, E)
    other = Client(f"{redlock.direct_url}?{PATIENT}")
    assert lock.held and other.is_busy()
    lock.verify()
    lock.release()
    assert other.cycle() > lock.token


# Guarantees: redlock-2
def test_later_holder_has_the_higher_token_after_a_pause(redlock):
    earlier = probe(redlock.url).hold()
    redlock.await_key("n")
    redlock.send(range(3), "PEXPIRE", "pawl:n", 1)  # The holder is paused beyond its TTL.
    redlock.await_key("n", exists=False)

    later = probe(redlock.url).hold()
    assert later.token > earlier.token
    assert not earlier.renew()
    assert not earlier.release()
    assert later.release()
