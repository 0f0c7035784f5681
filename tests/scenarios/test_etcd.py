"""Failures with etcd. The cluster stays consistent in all of them, but a naive client can fail."""

from urllib.parse import urlsplit

import pytest
from harness.process import is_paused
from harness.proxy import Proxy
from harness.servers import Etcd, etcd_cluster
from harness.servers.base import addresses
from harness.timing import PATIENCE, TTL, let_pass, wait_until

from . import naive
from .stage import scenario

pytestmark = pytest.mark.full


class Cluster:
    """Three members. A prefers the leader, and B the other members."""

    def __init__(self, partitionable=False):
        members = [Etcd(start=False) for _ in range(3)]
        self._peer_proxies = {}
        for member in members if partitionable else []:
            proxy = self._peer_proxies[member] = Proxy(urlsplit(member.peer_url).port)
            member.peer_url = f"http://127.0.0.1:{proxy.ports[0]}"
            member.command.append(f"--initial-advertise-peer-urls={member.peer_url}")
        etcd_cluster(members)

        self.leader = wait_until(lambda: next(filter(Etcd.is_leader, members), None))
        self.followers = [member for member in members if member is not self.leader]
        self.ports = [member.port for member in [self.leader, *self.followers]]

    def url_at(self, ports):
        return f"etcd://{addresses(ports)}"

    def clients(self, stage, ttl=3, url_of_a=None):
        """Return A, which holds the lock and has written, and B."""
        a = stage.client("A", url_of_a or self.url_at(self.ports), ttl)
        b = stage.client("B", self.url_at(self.ports[::-1]))
        a.acquire()
        a.write()
        return a, b

    def isolate_leader(self):
        """A member names itself in the HTTP headers of each connection to a peer."""
        id = int(self.leader.call("maintenance/status")["header"]["member_id"])
        self._peer_proxies[self.leader].frozen = True
        for member in self.followers:
            self._peer_proxies[member].frozen_header = b"X-Server-From: %x\r\n" % id

    def heal(self):
        for proxy in self._peer_proxies.values():
            proxy.heal()


def patience_of_b(stage):
    """A naive holder eventually loses the lock. pawl keeps it, which more than two TTLs show."""
    return 8 if stage.has_pawl else PATIENCE


@scenario(naive.EtcdLease, breaks=["plain"])
def test_etcd_leader_killed(stage):
    """The etcd leader crashes while the holder is connected to it.

    A renews its lease through one endpoint, which crashes. The cluster elects a new leader. A
    ignores its keep-alive errors, its lease expires, and B acquires the lock.

    Myth: etcd is highly available, so the lock is too.

    Fact: The cluster survives, but the client must switch to another endpoint. It must also treat
    the lock as lost if it cannot renew in time.
    """
    a, b = (cluster := Cluster()).clients(stage)
    cluster.leader.kill()
    stage.fault("etcd leader", "the leader is killed")

    stage.take_over(b, a, patience_of_b(stage))


@scenario(naive.EtcdLease, breaks=["plain"])
def test_etcd_leader_frozen(stage):
    """The etcd leader freezes without closing its connections.

    A renews its lease through the leader, which freezes. The connection stays open, but no reply
    arrives. A's lease expires, and B acquires the lock.

    Myth: A failed server causes a connection error.

    Fact: A frozen server causes no error. Each request needs a timeout that is much shorter than
    the lease.
    """
    a, b = (cluster := Cluster()).clients(stage)
    cluster.leader.pause()
    freeze = stage.fault("etcd leader", "the leader freezes with its connections open")

    if b.acquires(patience_of_b(stage)):
        b.write()
    cluster.leader.resume()
    stage.end(freeze, "the old leader resumes")
    a.write()


@scenario(naive.EtcdLease, breaks=["plain"])
def test_etcd_leader_cut(stage):
    """The etcd leader is partitioned from the other members, but not from its clients.

    A renews its lease through the leader, which loses contact with the other members. They elect a
    new leader. The old leader still replies but cannot renew leases. A ignores the errors, its
    lease expires, and B acquires the lock.

    Myth: The lock is safe as long as the endpoint replies.

    Fact: A member without a quorum cannot renew leases. The client must switch to another endpoint
    well before its lease expires.
    """
    a, b = (cluster := Cluster(partitionable=True)).clients(stage)
    cluster.isolate_leader()
    partition = stage.fault(
        "etcd leader", "the leader is partitioned from the other members, but not from the clients"
    )

    stage.take_over(b, a, patience_of_b(stage))
    cluster.heal()
    stage.end(partition, "the partition heals")


@scenario(naive.EtcdLease, breaks=["plain"])
def test_etcd_partition(stage):
    """The holder is partitioned from all etcd members.

    A loses its connection to etcd but can still reach the resource. Its lease expires. B acquires
    the lock and writes, and then A writes.

    Myth: etcd is linearizable, so two holders are impossible.

    Fact: etcd records only one holder, but it cannot notify A. pawl keeps a local deadline that
    expires before the lease does.
    """
    proxy = Proxy(cluster := Cluster())
    a, b = cluster.clients(stage, url_of_a=proxy.url)
    proxy.frozen = True
    partition = stage.fault("network of A", "A is partitioned from etcd")

    stage.take_over(b, a)
    proxy.heal()
    stage.end(partition, "the partition heals")


@scenario(naive.EtcdLease, breaks=[])
def test_etcd_quorum_lost(stage):
    """The etcd cluster temporarily loses its quorum.

    Two of three members crash, so renewals fail for longer than the TTL. The members restart, and B
    requests the lock.

    Myth: A holder that cannot renew for a whole TTL has lost the lock.

    Fact: Leases cannot expire without a quorum, and a new leader resets each lease to its full TTL.
    The naive holder therefore happens to keep its lock. pawl cannot distinguish this outage from a
    partition and gives up at its deadline. B acquires the lock one TTL later.
    """
    a, b = (cluster := Cluster()).clients(stage, TTL)
    for member in cluster.followers:
        member.kill()
    outage = stage.fault("etcd", "two of three members crash, so no lease can be renewed")

    let_pass(TTL + 1)
    for member in cluster.followers:
        member.start()
    stage.end(outage, "the members restart")
    stage.take_over(b, a, stage.limit(2 * TTL))


@scenario(naive.EtcdLease, breaks=["plain", "pawl"], naive_is_fenced=True)
def test_etcd_late_token(stage):
    """A token that is read after the grant lets a stale holder write.

    The naive lock creates its key and then reads the current revision as its token. A is paused
    between these steps, and its lease expires. B acquires the lock and writes. A resumes and reads
    a revision that is at least as high as B's, so the fence accepts A's write.

    Myth: Any revision of etcd is a fencing token.

    Fact: The token must belong to the grant. pawl uses the key's create revision, from the
    transaction that confirms the grant.
    """
    etcd = Etcd()
    a = stage.client("A", etcd.url, ttl=2, recipe=naive.EtcdLeaseWithPause)
    b = stage.client("B", etcd.url)
    if stage.has_pawl:
        a.acquire()
    else:
        a.request()
        wait_until(lambda: is_paused(a.child.pid))
        stage.log("A's transaction has committed, but A has not read its token yet")

    a.pause()
    b.acquire()
    b.write()
    stage.linger()
    a.resume()
    assert stage.has_pawl or a.is_granted(), a.error
    if a.write_unchecked() and not stage.has_pawl:
        stage.violation("the fence accepted A's write because A read its token after B's grant")
