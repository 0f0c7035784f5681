"""Renewal, fixed leases and the detection of a loss, on a single member."""

import contextlib
import os
import resource
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.command import pawl, pawl_json
from harness.libpawl import WARNING, Client, Lost, Unreachable
from harness.servers import Etcd
from harness.timing import LONG_TTL, PATIENCE, TTL, let_pass, stays, wait_until


def await_watches(etcd, lock, count=1):
    """A holder starts to watch its key at the first renewal."""
    assert lock.stays_held(lock.remaining / 3)  # Polling the metrics meanwhile would be costly.
    wait_until(lambda: etcd.watchers() == count)


# Guarantees: etcd-18
@pytest.mark.slow
def test_lease_is_renewed_and_revoked_on_close(etcd):
    holder, other = Client(etcd.url, TTL), Client(etcd.url, TTL)
    lock = holder.acquire()
    assert lock.stays_held(TTL + 1)
    assert other.is_busy()
    lock.verify()
    lock.release()

    holder.close_patiently()
    other.close_patiently()
    assert not etcd.leases()


def test_lock_inherits_the_deadline_of_the_shared_lease(etcd):
    client = Client(etcd.url)
    first = client.acquire("first")
    let_pass(0.5)

    second = client.acquire("second")
    assert 0 < second.remaining <= LONG_TTL - 0.4
    assert first.remaining + 0.0015 >= second.remaining


@pytest.mark.slow
def test_reacquired_lock_reuses_its_key(etcd, proxy):
    """Deleted keys stay in etcd's index until compaction, so new names would slow the lock down."""
    client, other, token = Client(proxy.url), Client(etcd.url), 0
    for _ in range(3):
        lock = client.acquire()
        assert etcd.keys()[0].endswith("-1") and lock.token > token
        lock.release()
        token = other.cycle()

    proxy.replies.drop = True
    with pytest.raises(Unreachable):
        client.acquire(wait=0.3)
    proxy.heal()

    # A request of the failed attempt may still arrive, so this grant needs another key.
    assert client.acquire().token > token
    assert etcd.keys()[0].endswith("-2")


def acquire_with_warnings(url, ttl):
    events = []
    lock = Client(url, ttl, events.append).acquire(f"n{ttl}")
    return lock, " ".join(event.message for event in events if event.type == WARNING)


def test_short_ttl_causes_a_warning(etcd):
    assert "use 5 s or more" in acquire_with_warnings(etcd.url, 4)[1]
    assert not acquire_with_warnings(etcd.url, 5)[1]


@pytest.mark.slow
def test_ttl_is_raised_to_the_minimum_of_the_server():
    etcd = Etcd("--heartbeat-interval=200", "--election-timeout=4000")
    start = time.monotonic()
    lock, warnings = acquire_with_warnings(etcd.url, 5)
    assert "the server's minimum of 6 s" in warnings
    assert 6 >= lock.remaining > 5.1 - (time.monotonic() - start)
    assert not acquire_with_warnings(etcd.url, 15)[1]


# Guarantees: etcd-6
@pytest.mark.slow
def test_holder_notices_a_deleted_key(etcd):
    client = Client(etcd.url, TTL)
    lock = client.acquire()
    other = client.acquire("other")
    await_watches(etcd, lock, 2)

    etcd.delete()
    assert lock.lost_within(PATIENCE)
    with pytest.raises(Lost, match="removed from the service"):
        lock.release()
    assert other.stays_held(0.1)  # It shares the lease.

    # This key is deleted before it is watched.
    lock = client.acquire()
    etcd.delete()
    assert lock.lost_within(PATIENCE)
    other.release()


# Guarantees: etcd-6
@pytest.mark.slow
def test_holder_notices_a_key_deleted_while_it_was_disconnected(etcd, proxy):
    lock = Client(proxy.url, TTL).acquire()
    await_watches(etcd, lock)

    proxy.disconnect()
    etcd.delete()
    proxy.heal()
    assert lock.lost_within(PATIENCE)


# Guarantees: etcd-6
@pytest.mark.slow
def test_holder_notices_a_revoked_lease_before_its_next_renewal(etcd):
    client = Client(etcd.url, ttl=24)
    lock = client.acquire()
    await_watches(etcd, lock)

    etcd.revoke_only_lease()
    assert lock.lost_within(PATIENCE)
    assert etcd.messages("LeaseKeepAlive") <= 2  # Creating the first lease also sends one.
    lock.abandon(PATIENCE)
    client.cycle()


# Guarantees: etcd-6
@pytest.mark.slow
def test_break_frees_the_lock_and_notifies_the_holder(etcd):
    client, hint = Client(etcd.url, TTL), "the old holder is notified immediately, or"
    lock = client.acquire()
    [result] = pawl_json("break", "-u", etcd.url, "n")
    assert result["free_in_ms"] == 0 and result["hint"].startswith(hint)
    pawl("run", "-n", "-u", etcd.url, "n", "true")
    assert lock.lost_within(PATIENCE)

    client.acquire()
    assert f"free now; {hint} at its next renewal if" in pawl("break", "-u", etcd.url, "n")
    [result] = pawl_json("break", "-u", etcd.url, "n", status=None)
    assert result["broken"] is False and result["hint"] is None


@contextlib.contextmanager
def no_free_descriptors(proxy):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    os.close(lowest_free := os.dup(1))
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@contextlib.contextmanager
def refused_connections(proxy):
    proxy.refusing = True
    yield


# Guarantees: etcd-7
@pytest.mark.slow
@pytest.mark.parametrize("fault", [refused_connections, no_free_descriptors])
def test_holder_notices_a_break_without_a_watch(etcd, proxy, fault):
    """Renewals use the client's only connection. The fault prevents a second one for watches."""
    client, admin = Client(proxy.url, TTL), Client(etcd.url)
    locks = client.acquire("kept"), client.acquire("writer"), client.acquire("reader", shared=True)
    kept, writer, reader = locks
    admin.connect()
    assert all(lock.stays_held(0) for lock in locks)  # This opens their descriptors.

    with fault(proxy):
        assert admin.break_lock("writer").was_held
        assert admin.break_lock("reader").was_held
        assert writer.lost_within(TTL)
        assert reader.lost_within(TTL)
    assert kept.held


# Guarantees: etcd-7
@pytest.mark.slow
def test_fixed_holder_notices_a_break_without_a_watch(etcd, proxy):
    """Nothing renews a fixed lease, so its holder needs checks of its own."""
    client = Client(proxy.url, TTL)
    client.cycle()
    proxy.refusing = True
    lock = client.acquire(fixed=True)

    etcd.delete()
    assert lock.lost_within(TTL)
    with pytest.raises(Lost, match="removed from the service"):
        lock.release()


# Guarantees: etcd-6
def test_fixed_holder_notices_a_deleted_key(etcd):
    lock = Client(etcd.url).acquire(fixed=True)
    lock.extend(LONG_TTL)
    assert lock.stays_held(0.2)  # Moving the key to another lease is not a deletion.

    etcd.delete()
    assert lock.lost_within(20)  # Without a watch, it would take a third of the TTL.
    with pytest.raises(Lost):
        lock.release()


def test_former_waiter_watches_its_own_key(etcd):
    holder = Client(etcd.url).acquire()
    waiter = Client(etcd.url).start(fixed=True)
    wait_until(etcd.watchers)
    holder.release()
    waiter.await_grant()

    etcd.delete()
    assert waiter.lost_within(20)


# Guarantees: etcd-11
def test_release_cancels_the_watch(etcd):
    client = Client(etcd.url)
    first, *others = (client.acquire(name, fixed=True) for name in "abcdef")
    wait_until(lambda: etcd.watchers() == 6)

    first.release()
    for lock in others:
        lock.release_after(LONG_TTL)
    wait_until(lambda: not etcd.watchers())


@pytest.mark.slow
def test_dead_waiter_for_a_fixed_lease_expires_with_the_ttl_of_its_client(etcd, proxy):
    holder, waiter = Client(etcd.url), Client(proxy.url, TTL)
    lock = holder.acquire()
    waiter.start(fixed=True, ttl=100 * LONG_TTL)
    etcd.await_keys(2)

    proxy.disconnect()
    waiter.close()
    lock.release()
    holder.acquire()


@pytest.mark.slow
def test_retry_of_a_delayed_release_does_not_hide_a_loss(etcd, proxy):
    """The unanswered request only creates a lease, so it cannot have removed the key."""
    lock = Client(proxy.url).acquire(fixed=True)
    wait_until(etcd.watchers)

    proxy.half_open()
    etcd.delete()
    with pytest.raises(Lost):
        lock.release_after(0.001)


def test_running_client_ends_a_delayed_release(etcd):
    """The lease alone would keep the key for etcd's minimum TTL."""
    lock = Client(etcd.url).acquire(fixed=True)
    deletions = etcd.requests("DeleteRange")

    lock.release_after(0.1)
    wait_until(lambda: etcd.requests("DeleteRange") > deletions)
    etcd.await_keys(0)


# Guarantees: set-8
@pytest.mark.slow
def test_late_reply_to_an_extension_does_not_end_a_delayed_release(etcd, proxy):
    lock = Client(proxy.url).acquire(fixed=True)
    revision = etcd.revision()

    with ThreadPoolExecutor() as pool:
        proxy.replies.delay = 1
        pool.submit(lock.extend, LONG_TTL)
        wait_until(lambda: etcd.revision() > revision)

        # The release uses another connection, and overtakes the reply.
        proxy.heal()
        lock.release_after(LONG_TTL)
    assert stays(etcd.keys, 1.5)


def test_foreign_keys_are_listed(etcd):
    """Any key under the prefix of a lock blocks it. Listings skip keys that belong to no lock."""
    client = Client(etcd.url)

    def listing(name=None):
        return [(entry.name, entry.held) for entry in client.inspect(name)]

    etcd.put("/locks/")
    pawl("run", "-u", etcd.url, "--once-per", "1h", "recorded", "true")  # Its record is no lock.
    for rest in "", "k" * 3000:  # The second is longer than pawl's buffers.
        etcd.put(f"/locks/nightly/{rest}")
        assert client.is_busy("nightly")
        assert listing("nightly") == listing() == [("nightly", True)]
        etcd.delete("/locks/nightly/")
        assert not client.is_busy("nightly")

    for key in "n/sub/x", "n!a/x", "n/a", "!first/x":
        etcd.put(f"/locks/{key}")
    assert listing() == [("!first", True), ("n", True), ("n", False), ("n!a", True)]
