"""Failures of Redlock. A holds the lock on three of five nodes, and some of them lose it."""

import pytest
from harness.command import pawl
from harness.proxy import Proxy
from harness.servers import Redlock
from harness.timing import LONG_TTL, let_pass

from . import naive
from .stage import scenario

pytestmark = pytest.mark.full


class Nodes:
    """Five nodes, of which A holds the first three. Each client has a proxy for each node."""

    def __init__(self, stage, ttl, **settings):
        service = Redlock(count=5, query="?instance-timeout=500", **settings)
        if stage.has_pawl:
            pawl("init", service.url.partition("?")[0] + "?instance-timeout=10000")
        self.servers = service.nodes
        self.from_a, self.from_b = ([Proxy(port) for port in service.ports] for _ in "AB")

        def url(proxies):
            return service.url_at([proxy.ports[0] for proxy in proxies])

        self.a = stage.client("A", url(self.from_a), ttl)
        self.b = stage.client("B", url(self.from_b), max(ttl, 30))
        for proxy in self.from_a[3:]:
            proxy.disconnect()
        stage.fault("network of A", "A cannot reach nodes 4 and 5")
        self.a.acquire()


@scenario(naive.Majority, breaks=["plain"])
def test_redlock_clock(stage):
    """The clock of one of five nodes jumps 15 s ahead (TTL 30 s).

    A holds the lock on nodes 1, 2 and 3. The clock of node 3 jumps forward, and its key expires 15
    s early. B acquires nodes 3, 4 and 5, so both clients have counted a majority.

    Myth: Redlock's drift allowance covers clock errors.

    Fact: Redlock allows for slow drift, but not for jumps. pawl renews after a third of the TTL, so
    it survives this jump. Only a fence protects against a jump that exceeds the remaining lease.
    """
    nodes = Nodes(stage, ttl=30, skewed=True)
    nodes.servers[2].shift_clock(15)
    stage.fault("redis 3", "the clock of node 3 is set 15 s ahead")

    stage.take_over(nodes.b, nodes.a, wait=21)


@scenario(naive.Majority, breaks=["plain"])
def test_redlock_partition(stage):
    """Two of the holder's three nodes are partitioned until their keys expire.

    A holds the lock on nodes 1, 2 and 3. Nodes 1 and 2 become unreachable, and their keys expire.
    After the partition heals, B acquires a majority.

    Myth: A client that has acquired a majority keeps it.

    Fact: The holder must keep renewing its majority. If fewer than three nodes renew the lock, pawl
    reports the loss before B can acquire it.
    """
    nodes = Nodes(stage, ttl=2)
    nodes.a.write()
    for i in 0, 1:
        nodes.from_a[i].frozen = True
        nodes.from_b[i].disconnect()
    partition = stage.fault("redis 1, 2", "nodes 1 and 2 are partitioned from both clients")

    granted = nodes.b.acquires(0)  # only on a slow machine, if the key on node 3 has expired
    let_pass(2.5)
    for proxy in nodes.from_a[:2] + nodes.from_b[:2]:
        proxy.heal()
    stage.end(partition, "the partition heals after the keys on nodes 1 and 2 have expired")

    if granted:
        nodes.b.release()
    stage.take_over(nodes.b, nodes.a)


@scenario(naive.Majority, breaks=["plain"])
def test_redlock_restart(stage):
    """One of five nodes restarts empty.

    A holds the lock on nodes 1, 2 and 3. Node 3 crashes and restarts without its data. B acquires
    nodes 3, 4 and 5.

    Myth: Redlock survives the loss of a minority of nodes.

    Fact: Redlock tolerates unreachable nodes, but not nodes that lose data. pawl detects the data
    loss and restores the node's token counter. The node may vote again only after the longest TTL,
    when each lost lock has either expired or been renewed on other nodes.
    """
    nodes = Nodes(stage, ttl=LONG_TTL)
    crash = stage.fault("redis 3", "node 3 dies")
    nodes.servers[2].lose_data()
    stage.end(crash, "node 3 restarts without its data")

    stage.take_over(nodes.b, nodes.a, wait=3)
