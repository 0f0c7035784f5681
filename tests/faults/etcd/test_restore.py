"""A store that is restored from a backup, compacted or full."""

import shutil
import time

import pytest
from faults.test_waiters import serve
from harness.libpawl import Client, Lost, Unreachable, Unsafe
from harness.process import run
from harness.proxy import Proxy
from harness.servers import Etcd, etcd_cluster, etcd_url
from harness.servers.base import start_together
from harness.timing import LONG_TTL, PATIENCE, TTL, wait_until


def now_us():
    return time.time_ns() // 1000


def token_of_new_client(url):
    client = Client(url)
    token = client.cycle()
    client.close()
    return token


def test_base_is_written_only_at_first_use_and_after_a_start(etcd):
    for _ in range(2):
        etcd.kill()
        start = now_us()
        etcd.start()
        assert start < token_of_new_client(etcd.url) <= now_us()

        base = etcd.get("/locks/%token")
        for _ in range(5):
            token_of_new_client(etcd.url)
        assert etcd.get("/locks/%token") == base


def test_tokens_stay_behind_the_clock_on_a_busy_member(etcd):
    """The carry in lease IDs moves the start time, but it must not pass the clock."""
    token_of_new_client(etcd.url)
    etcd.restart()
    first = token_of_new_client(etcd.url)
    client = Client(etcd.url)
    for _ in range(256):
        client.cycle()

    # The 512 writes alone would add less than the two milliseconds of the carry.
    assert first + 1500 <= token_of_new_client(etcd.url) <= now_us()


# Guarantees: etcd-12
@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
def test_tokens_increase_on_each_member_after_a_fast_restore(count):
    """Renaming a prepared copy is as fast as a restart, and leaves no trace of the restore.

    The members start at different times, and the first client may reach any of them. In the last
    round, that client was already connected before the restore.
    """
    members = etcd_cluster([Etcd(start=False) for _ in range(count)])
    client = Client(etcd_url(members))
    client.cycle()
    for member in members:
        member.kill()
    for member in members:
        run("cp", "-a", member.data, member.directory / "backup")
    start_together(members)

    for first_client in [*(Client(member.url) for member in members), client]:
        for member in members:
            run("cp", "-a", member.directory / "backup", member.directory / "next")
        client.cycle("reconnect")
        client.advance_tokens()  # The last token is now as high as a token can be.
        last = client.cycle()

        for member in members:
            member.kill()
            member.data.rename(member.directory / "lost")
            (member.directory / "next").rename(member.data)
        start_together(members)
        assert first_client.cycle() > last
        first_client.close()
        for member in members:
            shutil.rmtree(member.directory / "lost")


# Guarantees: etcd-8 etcd-12
@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--initial-cluster-token=new"]], ids=["same", "new"])
def test_restore_ends_only_the_locks_that_the_snapshot_lacks(etcd, proxy, options):
    """The cluster ID is the same or new. A later lock is lost even if its lease is restored."""
    ttl = 18  # A lease must outlast the restore.
    holder, contender = Client(proxy.url, ttl), Client(etcd.url, ttl)
    kept = holder.acquire("kept")
    etcd.save_snapshot()
    for _ in range(3):
        holder.advance_tokens()
    later = holder.acquire("later")
    gone = contender.acquire("gone")
    assert gone.token > kept.token

    # The revision passes its old value, so it does not reveal the restore to the holder.
    proxy.disconnect()
    etcd.restore_snapshot(*options)
    for _ in range(6):
        contender.cycle("other")
    proxy.heal()

    assert later.lost_within(ttl)
    assert gone.lost_within(ttl)
    later.abandon(PATIENCE)
    gone.abandon(PATIENCE)
    assert kept.stays_held(0.1)
    assert contender.is_busy("kept")
    assert contender.cycle("later", wait=0) > gone.token
    kept.release()


# Guarantees: etcd-8
def test_restored_key_does_not_grant_a_later_request(etcd, proxy):
    """The second holder is a waiter in the snapshot.

    Its key survives, so it would never learn that the first client has had the lock again.
    """
    first = Client(etcd.url)
    lock = first.acquire()
    second = Client(proxy.url).start()
    etcd.await_keys(2)
    etcd.save_snapshot()
    lock.release()
    second.await_grant()

    proxy.disconnect()
    etcd.restore_snapshot()
    first.cycle("reconnect")
    assert first.is_busy()
    proxy.heal()


# Guarantees: etcd-8
def test_restored_key_without_its_extension_is_lost(etcd):
    """The key is back on its previous lease, which ends before the holder's deadline."""
    lock = Client(etcd.url).acquire(fixed=True)
    etcd.save_snapshot()
    lock.extend(10 * LONG_TTL)
    lock.verify()

    etcd.restore_snapshot()
    assert lock.lost_within(PATIENCE)
    with pytest.raises(Lost):
        lock.verify()


def test_advance_applies_to_a_queued_waiter(etcd):
    lock = Client(etcd.url).acquire()
    waiter = Client(etcd.url).start()
    etcd.await_keys(2)
    etcd.put("elsewhere")
    lock.client.advance_tokens(to := lock.token + 3600 * 10**6)
    lock.release()
    assert waiter.await_grant().token > to


# Guarantees: etcd-3
@pytest.mark.slow
def test_url_with_two_clusters_is_refused(etcd):
    """Both could grant a lock, so a client that has used one must refuse the other."""
    other = Etcd(start=False)  # A slow first reply must not cause a failover.
    client = Client(etcd_url([etcd, other]), TTL)
    client.cycle()
    other.start()

    def reaches_other_cluster():
        with pytest.raises(Unreachable) as error:
            client.acquire(wait=0)
        return "another cluster" in str(error.value)

    etcd.pause()
    wait_until(reaches_other_cluster)
    etcd.resume()
    with pytest.raises(Unsafe, match="two clusters"):
        client.acquire(wait=0)


def write_and_compact(etcd):
    for _ in range(5):
        etcd.put("x")
    etcd.call("kv/compaction", revision=etcd.revision(), physical=True)


# Guarantees: etcd-15
def test_waiters_survive_a_compaction(etcd, proxy):
    lock = Client(etcd.url).acquire()
    waiters = [Client(url).start() for url in (proxy.url, etcd.url)]
    etcd.await_keys(3)

    for step in proxy.disconnect, proxy.heal:  # The watch stream reconnects after a compaction.
        write_and_compact(etcd)
        step()
    write_and_compact(etcd)
    serve(lock, waiters)


# Guarantees: etcd-15
@pytest.mark.slow
def test_watch_of_a_holder_survives_the_compaction_of_its_grant(etcd):
    lock = Client(etcd.url, TTL).acquire()
    write_and_compact(etcd)
    assert lock.stays_held(TTL / 3 + 0.5)
    etcd.delete()
    assert lock.lost_within(PATIENCE)


# Guarantees: etcd-15
@pytest.mark.slow
def test_full_store_refuses_new_locks_but_keeps_held_ones():
    etcd = Etcd("--quota-backend-bytes=400000")
    proxy = Proxy(etcd)
    lock, other = Client(proxy.url, TTL).acquire("held"), Client(etcd.url, TTL)
    other.cycle()

    etcd.fill()
    with pytest.raises(Unreachable, match="database space exceeded.*alarm disarm"):
        other.acquire(wait=0)
    proxy.cut()  # Renewal must also work on a new connection.
    assert lock.stays_held(TTL + 0.5)
    lock.release()
