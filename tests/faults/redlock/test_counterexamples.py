"""Replays the counterexamples that the model checker found for broken variants of the protocol.

The real scripts must refuse the step that caused each violation, or return a higher token. The
names of the models are those in models/results.txt.
"""

import time
from types import SimpleNamespace

import pytest
from faults.redlock.common import metadata
from faults.redlock.steps import (
    ADVANCE,
    BUMP_EPOCH,
    BUSY,
    COUNTER,
    EMPTY,
    FORCE,
    LEASES,
    PREPARE,
    RESTARTED,
    RESTORE,
    TRUST,
    WAITING,
    WRONG_EPOCH,
    Instance,
)

FAR_FUTURE_MS = 9 * 10**12
FIXED_MAX_MS = 366 * 86400 * 1000
EPOCH2, EPOCH3 = "0000000000000002." + "b" * 16, "0000000000000003." + "d" * 16
COMPETING_EPOCH2 = "0000000000000002." + "c" * 16


@pytest.fixture
def args():
    """The arguments of the requests to all instances."""
    return SimpleNamespace(epoch="0000000000000001." + "a" * 16, ttl_ms=60000)


@pytest.fixture
def i1(args):
    return Instance(args)


@pytest.fixture
def i2(args):
    return Instance(args)


@pytest.fixture
def i3(args):
    return Instance(args)


def recover(lost, *others):
    assert lost.recover(PREPARE, EPOCH2)
    assert all(other.recover(BUMP_EPOCH, EPOCH2) for other in others)
    assert lost.recover(
        RESTORE,
        EPOCH2,
        lost.marker,
        max(other.floor for other in others),
        max(other.delay_ms for other in others),
    )


def test_commit_raises_counter_to_token(i1, i2):
    """Model b1."""
    assert i1.acquire("A") == 1
    assert i2.acquire("B") == 1

    i1.expire()
    assert i1.acquire("B") == 2
    assert i2.commit("B", 2)  # B has token 2.

    i2.expire()

    # Without the commit, I2 would propose token 2 a second time.
    assert i2.acquire("A") == 3
    assert not i1.commit("A", 3)


# Guarantees: redlock-10
def test_repair_excludes_tokens_up_to_the_ceiling(i1, i2, i3):
    """Model p1."""
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1
    assert i3.acquire("B", 2) == 2
    assert i3.repair("A", 1) == BUSY

    i3.expire()
    assert i3.repair("A", 1) == 3
    assert not i3.renew("A", 1)
    assert not i3.raise_ceiling("A", 1, 3)  # I3 cannot vouch for its own repair.
    assert i1.raise_ceiling("A", 1, 3)
    assert i2.raise_ceiling("A", 1, 3)
    assert i3.renew("A", 3)

    # With token 2, B would complete its quorum while A can still renew on I1 and I3.
    i2.expire()
    assert i2.acquire("B", 2) == 4
    assert not i2.commit("B", 2)

    # A ceiling cannot rise across a recovery (p3).
    assert i1.recover(BUMP_EPOCH, EPOCH2)
    assert not i1.raise_ceiling("A", 3, 5)


def test_commit_requires_ownership(i1, i2, i3):
    """Model b2."""
    assert i1.acquire("A") == 1
    assert i2.acquire("B") == 1

    i1.expire()
    assert i1.acquire("B") == 2
    assert not i3.commit("B", 2)  # I3 never granted the lock to B.
    assert i3.acquire("A") == 1
    assert not i1.commit("A", 2)  # B owns the lock on I1.


def test_commit_rejects_grant_from_delayed_request(i1, i2, i3):
    """Model b3."""
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1
    assert i3.acquire("B") == 1

    i1.expire()
    assert i1.acquire("B") == 2  # B chooses token 2.
    assert i1.commit("B", 2)

    i3.expire()
    assert i3.acquire("A") == 2  # A chooses token 2.
    assert i2.commit("A", 2)
    assert i3.commit("A", 2)  # A has token 2.

    i2.expire()
    assert i2.acquire("B") == 3  # B's delayed request arrives.
    assert not i2.commit("B", 2)  # Accepting this would issue token 2 twice.


# Guarantees: redlock-5
def test_commit_rejects_grant_from_duplicated_request(i1, i2, i3):
    """Model b4."""
    assert i1.acquire("A") == 1
    i1.expire()
    assert i1.acquire("A") == 2  # A's request is duplicated.
    assert i2.acquire("A") == 1
    assert i1.commit("A", 2)  # A chooses token 2.

    i2.expire()
    assert i2.acquire("B") == 2
    assert i3.acquire("B") == 1
    assert i2.commit("B", 2)
    assert i3.commit("B", 2)  # B has token 2.

    i2.expire()
    assert i2.acquire("A") == 3  # A duplicate of A's first request arrives.
    assert not i2.commit("A", 2)


def test_token_exceeds_counter_despite_hint(i1, i2, i3):
    """Model b5."""
    assert i1.acquire("A", 1) == 1
    assert i2.acquire("A", 1) == 1  # A has token 1.

    i1.expire()
    assert i1.acquire("B", 1) == 2
    assert i3.acquire("B", 1) == 1
    assert i3.commit("B", 2)


def test_overlapping_attempts_may_finish_out_of_token_order(i1, i2, i3):
    """Model b6."""
    assert i1.acquire("A") == 1

    # A has a quorum but has not read this reply yet.
    assert i2.acquire("A") == 1
    i1.expire()
    assert i1.acquire("B") == 2
    assert i3.acquire("B") == 1

    # B succeeds with token 2 before A learns that it has token 1.
    assert i3.commit("B", 2)
    assert not i1.commit("A", 1)


def test_renewal_rejects_grant_with_higher_token(i1, i2, i3):
    """Model b7."""
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1

    i1.expire()
    assert i1.acquire("B") == 2
    assert i3.acquire("B", 2) == 2  # B has token 2.

    i1.expire()
    assert i1.acquire("A") == 3  # A duplicate of A's first request arrives.
    assert not i1.renew("A", 1)
    assert i2.renew("A", 1)  # One instance is not a quorum.


def test_commit_does_not_recreate_expired_lock(i1):
    """Model b8."""
    assert i1.acquire("A") == 1
    i1.expire()
    assert not i1.commit("A", 1)
    assert not i1.owner()


# Guarantees: redlock-6
def test_emptied_instance_does_not_vote(i1, i2):
    """Model b9."""
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1

    i1.flush()
    assert i1.acquire("B") == EMPTY
    assert i1.commit("A", 1) == EMPTY


# Guarantees: redlock-6
def test_rolled_back_instance_does_not_vote(i1, i2):
    """Model b10."""
    assert i1.acquire("A") == 1
    i1("SAVE")
    assert i2.acquire("A") == 1
    i1.release("A")
    assert i1.acquire("B") == 2

    i1.restart()  # The snapshot restores A's lock and a counter of 1.
    assert i1.owner() == "A"
    assert i1.acquire("C") == RESTARTED
    assert i1.commit("A", 1) == RESTARTED


# Guarantees: redlock-6
def test_acquire_in_old_epoch_is_rejected(i1, i2, i3):
    """Model s1."""
    assert i1.acquire("A") == 1
    i1.flush()
    assert i1.recover(PREPARE, EPOCH2)
    assert i2.recover(BUMP_EPOCH, EPOCH2)

    # Without the new epoch, A would complete a quorum of I1 and I2 here.
    assert i2.acquire("A") == WRONG_EPOCH
    assert i3.recover(BUMP_EPOCH, EPOCH2)
    assert i1.recover(RESTORE, EPOCH2, i1.marker, max(i2.floor, i3.floor))


def test_commit_in_old_epoch_is_rejected(i1, i2, i3):
    """Model s1b."""
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1
    assert i1.commit("A", 1)

    i1.flush()
    recover(i1, i2, i3)
    assert i2.commit("A", 1) == WRONG_EPOCH


def test_recovered_instance_issues_higher_tokens(i1, i2, i3, args):
    """Model s2."""
    args.ttl_ms = 50
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1  # A has token 1.

    i1.flush()
    recover(i1, i2, i3)
    args.epoch = EPOCH2
    assert i1.acquire_after_delay("B") > 1


# Guarantees: redlock-3
def test_recovered_instance_waits_for_lost_locks_to_expire(i1, i2, i3, args):
    """Model h1. If I1 voted right after losing its data, B could form a second quorum with I3."""
    args.ttl_ms, expiry = 1500, time.monotonic() + 1.5
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1

    i1.flush()
    recover(i1, i2, i3)
    args.epoch = EPOCH2
    assert i1.acquire("B") == WAITING or time.monotonic() >= expiry

    assert i3.acquire("B") > 0  # One instance is not a quorum.
    assert i2.renew("A", 1) or time.monotonic() >= expiry
    assert i1.acquire_after_delay("B") > 1
    assert time.monotonic() >= expiry


# Guarantees: redlock-6
def test_longest_ttl_survives_consecutive_recoveries(i1, i2, i3, args):
    """Model h2. Both instances that saw the long TTL lose their data, one after the other."""
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1
    args.ttl_ms = 100
    assert i3.acquire("B") == 1  # I3 has seen only the short TTL.

    i1.flush()
    recover(i1, i2, i3)
    assert i1.delay_ms == 60000

    i2.flush()
    assert i2.recover(PREPARE, EPOCH3)

    # I1 reports the TTL although it does not vote yet.
    assert i1.recover(BUMP_EPOCH, EPOCH3)
    assert i1.delay_ms == 60000
    assert i3.recover(BUMP_EPOCH, EPOCH3)
    assert i3.delay_ms == 100


def test_long_lease_delays_voting_only_until_it_ends(i1, i2, i3, args):
    args.ttl_ms = 3600000
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1
    args.ttl_ms = FIXED_MAX_MS
    assert i2.commit("A", 1)
    assert i2("PTTL", LEASES) > FIXED_MAX_MS - 200000

    # A recovered instance passes the lease on to the next recovery.
    i1.flush()
    recover(i1, i2, i3)
    assert FIXED_MAX_MS - 200000 <= i1.required_delay_ms() <= FIXED_MAX_MS

    i2.release("B")
    assert FIXED_MAX_MS - 200000 <= i2.required_delay_ms() <= FIXED_MAX_MS
    i2.release("A")
    assert i2.required_delay_ms() == 0

    # Leases that expired without a release do not count, and do not accumulate.
    i3("ZADD", LEASES, 1, "pawl:x", 2, "pawl:y")
    assert i3.required_delay_ms() == 0
    args.epoch = EPOCH2
    assert i3.acquire("C") > 0
    assert i3("ZCARD", LEASES) == 1


def test_renewal_is_valid_in_any_epoch(i1, i2, i3):
    """Model h3."""
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1
    assert i3.acquire("A") == 1

    i1.flush()
    recover(i1, i2, i3)
    assert i2.commit("A", 1) == WRONG_EPOCH
    assert i2.renew("A", 1)
    assert i3.renew("A", 1)
    assert i1.renew("A", 1) == WAITING


# Guarantees: redlock-4
def test_lock_from_old_snapshot_is_not_renewed(i1, i2, i3, args):
    """Model h4."""
    assert i1.acquire("A") == 1
    assert i2.acquire("A") == 1
    assert i3.acquire("A") == 1

    i1("SAVE")
    i1.expire()
    i2.expire()
    assert i1.acquire("B") == 2
    assert i2.acquire("B") == 2  # B has token 2.

    i1.restart()  # The snapshot restores A's lock, which I3 also still has.
    assert i1.owner() == "A"
    assert i1.renew("A", 1) == RESTARTED
    recover(i1, i2, i3)

    i1.set_time("votes_at", 0)  # Skip the voting delay.
    assert i1.owner() == "A"
    assert i1.renew("A", 1) is False  # A renewal would give A a quorum after B's grant.
    assert i3.renew("A", 1)

    # A repeated acquisition must not find the old token either.
    args.epoch = EPOCH2
    assert i1.acquire("A") > 2


def test_longest_ttl_is_kept_for_two_periods(i1, args):
    def longest_ttls():
        return int(metadata(i1)["ttl"]), int(metadata(i1)["previous_ttl"])

    assert i1.acquire("A") == 1
    assert longest_ttls()[0] == 60000
    for args.ttl_ms, previous in (50000, 60000), (20000, 50000):
        i1.expire()
        i1.set_time("period", 0)
        assert i1.acquire("B") > 0
        assert longest_ttls() == (args.ttl_ms, previous)

    i1.expire()
    args.ttl_ms = 35000
    assert i1.acquire("B") > 0
    assert longest_ttls() == (35000, 50000)

    # A renewal also starts a new period. Setting the clock back keeps the previous TTL.
    for period, args.ttl_ms, previous in [
        (None, 40000, 50000),
        (0, 30000, 40000),
        (FAR_FUTURE_MS, 30000, 40000),
        (0, 30000, 30000),
    ]:
        if period is not None:
            i1.set_time("period", period)
        assert i1.renew("B", 1000000)
        assert longest_ttls() == (args.ttl_ms, previous)


def test_clock_set_back_does_not_extend_voting_delay(i1, i2, i3, args):
    args.ttl_ms = 1000
    assert i2.acquire("A") == 1

    i1.flush()
    recover(i1, i2, i3)
    args.epoch = EPOCH2
    i1.set_time("period", FAR_FUTURE_MS)
    i1.set_time("votes_at", FAR_FUTURE_MS + 1001)

    start = time.monotonic()
    assert i1.acquire("B") == WAITING
    assert i1.acquire_after_delay("B") > 1
    assert time.monotonic() >= start + 1


def test_late_restore_is_rejected_after_second_loss(i1, i2, i3):
    """Model s2c."""
    i1.flush()
    recover(i1, i2, i3)

    i1.flush()
    assert not i1.recover(RESTORE, EPOCH2, i1.marker)
    assert i1.recover(PREPARE, EPOCH3)
    assert not i1.recover(RESTORE, EPOCH2, "an old mark")


# Guarantees: redlock-8
def test_forced_floor_requires_matching_epoch(i1, i2, i3, args):
    i1.flush()
    assert i2.acquire("A") == 1
    recover(i1, i2, i3)
    args.epoch = EPOCH2
    assert i1.acquire("B") == WAITING
    assert not i1.recover(FORCE, EPOCH3, floor=5000000)
    assert i1.acquire("B") == WAITING
    assert i1.recover(FORCE, EPOCH2, floor=5000000)
    assert i1.acquire("B") > 5000000


def test_epoch_number_cannot_be_reused(i2):
    """Model s2d."""
    assert i2.recover(BUMP_EPOCH, EPOCH2)
    assert not i2.recover(BUMP_EPOCH, COMPETING_EPOCH2)
    assert not i2.recover(BUMP_EPOCH, EPOCH2)


def test_restarted_instance_needs_recovery_to_vote(i1):
    """Model s3."""
    assert i1.acquire("A") == 1
    i1.restart()
    assert i1.acquire("B") in (EMPTY, RESTARTED)


# Guarantees: redlock-9
def test_trust_accepts_restart_but_not_promotion(i1, i2):
    assert i1.acquire("A") == 1
    i1("SAVE")
    i1.restart()
    assert i1.acquire("B") == RESTARTED
    assert i1.recover(TRUST, "")
    assert i1.acquire("B") == BUSY  # I1 votes and still has A's lock.

    i2.follow(i1)
    i2.promote()
    assert i1.acquire("A") == 1
    assert i2.acquire("B") == RESTARTED
    assert not i2.recover(TRUST, "")
    assert i2.acquire("B") == RESTARTED


def test_recovery_does_not_change_intact_instance(i1):
    assert i1.acquire("A") == 1
    assert not i1.recover(PREPARE, EPOCH2)
    assert not i1.recover(RESTORE, EPOCH2)
    assert i1.commit("A", 1)


def test_tokens_increase_after_counter_expires(i1, args):
    assert i1.acquire("A") == 1
    i1.expire()
    i1("DEL", COUNTER)
    assert i1.acquire("B") > 1

    i1.expire()

    # An advanced base overrides an existing counter.
    assert i1.recover(ADVANCE, args.epoch, floor=5000000)
    assert i1.acquire("C") > 5000000


def test_acquire_is_idempotent_and_ignores_excessive_hint(i1):
    assert i1.acquire("A", 7) == 7
    assert i1.acquire("A", 9) == 7
    assert i1.acquire("B", 9) == BUSY

    i1.expire()
    assert i1.acquire("B", 3 * 10**15) == 8


def test_advance_in_old_epoch_is_rejected(i1, args):
    """Another instance may have confirmed it, and then been recovered with the old floor."""
    assert i1.recover(BUMP_EPOCH, EPOCH2)
    assert not i1.recover(ADVANCE, args.epoch, floor=5000000)
