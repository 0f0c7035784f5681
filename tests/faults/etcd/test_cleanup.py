"""Interrupted acquires and releases leave no keys or leases on the server."""

import signal

import pytest
from harness.libpawl import Client, Unreachable
from harness.process import Child
from harness.timing import FULL, PATIENCE, TTL, let_pass, wait_until


def test_failed_try_leaves_no_key_or_lease(etcd):
    Client(etcd.url).acquire()
    for _ in range(5):
        other = Client(etcd.url)
        assert other.is_busy()
        other.close_patiently()
    assert len(etcd.keys("/locks/")) == len(etcd.leases()) == 1


# Guarantees: etcd-9
@pytest.mark.parametrize("release_wait", [0.5, PATIENCE], ids=["pending", "retried"])
def test_delayed_release_does_not_end_the_next_grant(etcd, proxy, release_wait):
    """A release gets no reply and is retried, and the first request arrives after the next grant.

    Both endpoints use the proxy, because a slow reply can make the client switch at any time.
    """
    client = Client(f"etcd://127.0.0.1:{proxy.ports[0]},localhost:{proxy.ports[0]}/locks/")
    lock = client.acquire()
    [key] = etcd.keys()

    proxy.half_open()
    if release_wait == PATIENCE:
        lock.release()
        etcd.await_keys(0)
    else:
        lock.abandon(release_wait)

    for _ in range(3):
        lock = client.acquire()
        etcd.call("kv/deleterange", key=key)  # the effect of the delayed request
        lock.verify()
        lock.release()


# Guarantees: etcd-10
def test_cancel_during_the_creation_of_a_lease_leaves_no_lease(etcd, proxy):
    client = Client(proxy.url)
    client.connect()
    proxy.replies.drop = True
    lock = client.start()
    wait_until(etcd.leases)
    lock.abandon()

    proxy.heal()
    client.close_patiently()
    wait_until(lambda: not etcd.leases())


def test_cancelled_acquire_is_cleaned_up_on_a_connection_that_lost_replies(etcd, proxy):
    client = Client(proxy.url)
    other = client.acquire("other")
    proxy.replies.drop = True
    lock = client.start()
    etcd.await_keys(1)
    assert not client.next_event()
    lock.abandon()

    proxy.heal()
    other.release()
    etcd.await_keys(0, "/locks/")
    client.close_patiently()
    assert not etcd.leases()


@pytest.mark.slow
def test_unconfirmed_lease_needs_no_cleanup_of_keys(etcd, proxy):
    """The client cannot have created a key, so closing it only tries once to revoke the lease."""
    proxy.frozen = True
    client = Client(proxy.url)
    with pytest.raises(Unreachable):
        client.acquire(wait=0)
    connections = wait_until(lambda: proxy.connections)

    client.close()
    assert proxy.connections <= connections + 1


# Guarantees: etcd-10 etcd-18
@pytest.mark.slow
def test_kill_during_an_acquire_leaves_no_permanent_key(etcd):
    def hold(name):
        Client(etcd.url, ttl=3).acquire(name)
        signal.pause()

    first = Client(etcd.url, ttl=3)
    first.cycle()  # This creates the token base.
    first.close()

    for i in range(200 if FULL else 30):
        child = Child(hold, f"n{i}")
        if i % 10 == 9:
            etcd.await_keys(1, f"/locks/n{i}/")
        let_pass(i % 20 * 0.0008)
        child.stop()
        assert all("lease" in pair for pair in etcd.get("/locks/n"))

    wait_until(lambda: not etcd.leases())
    etcd.await_keys(0, "/locks/")


# Guarantees: etcd-11
@pytest.mark.slow
def test_key_of_a_wait_that_ended_in_an_outage_is_deleted(etcd):
    """etcd is down until the client has given up on cancelling its wait for "job".

    The restart revives the lease, which the wait for "n" keeps in use.
    """
    ttl = 4
    holder, standby = Client(etcd.url), Client(etcd.url, ttl)
    job = holder.acquire("job")
    _ = holder.acquire("n")
    cancelled = standby.start("job")
    _ = standby.start("n")
    etcd.await_keys(4, "/locks/")

    etcd.kill()
    let_pass(ttl)
    cancelled.abandon()
    let_pass(0.5)
    etcd.start()

    job.release()
    holder.acquire("job")
    etcd.await_keys(2)


# Guarantees: etcd-11
@pytest.mark.slow
def test_key_that_appears_after_its_release_is_deleted(etcd):
    """An acquire can arrive at any time after its release. A restore has the same effect."""
    client = Client(etcd.url, TTL)
    leader = client.acquire("leader")
    lock = client.acquire()
    [key], [lease] = etcd.keys(), etcd.leases()
    lock.release()

    for each in "/locks/foreign/key", key, key.replace("/n/", "/job/~"):
        etcd.put(each, lease=lease)
    etcd.await_keys(0, "/locks/job/")
    etcd.await_keys(0)
    assert etcd.keys("/locks/foreign/")
    leader.verify()
