"""Failures of one Redis server, of Sentinel and of Redis Cluster."""

import pytest
from harness.servers import Redis, RedisCluster, Sentinel
from harness.timing import wait_until

from . import naive
from .stage import scenario


@scenario(naive.SetNx, breaks=["plain", "pawl"])
def test_redis_clock(stage):
    """The Redis server's clock jumps forward (TTL 5 min, jump 6 min).

    A acquires the lock for 5 minutes. An administrator, a hypervisor or NTP moves the server's
    clock forward by 6 minutes. The key expires immediately, and B acquires the lock.

    Myth: A TTL measures elapsed time.

    Fact: Redis stores the expiry as a wall-clock time. A cannot detect the loss before its next
    renewal, but a fence rejects its stale write.
    """
    redis = Redis(skewed=True)
    a, b = (stage.client(name, redis.url, ttl=300) for name in "AB")
    a.acquire()
    a.write()
    stage.linger()
    redis.shift_clock(360)
    stage.fault("clock of Redis", "the Redis server's clock jumps forward by 6 minutes")

    stage.take_over(b, a)


class LaggingReplicas:
    """Three sentinels, a primary, and two replicas that no longer receive its writes."""

    def __init__(self, stage):
        self.service = Sentinel(count=3)
        self.primary, self.first, self.second = self.service.primary, self.service.replica, Redis()
        self.second.follow(self.primary)
        self.service.await_discovery()
        wait_until(lambda: all(state["num-slaves"] == 2 for state in self._states()))

        self.first.pause()
        self.second.pause()
        self.primary("CLIENT", "KILL", "TYPE", "replica")  # or they would read the buffered writes
        self.lag = stage.fault("replicas", "the replicas start to lag")

    def _states(self):
        return [sentinel.client.sentinel_master("mymaster") for sentinel in self.service.sentinels]

    def fail_over(self, stage, crash, *survivors):
        for replica in survivors:
            replica.resume()
        stage.end(self.lag, "the surviving replicas resume")

        self.service.detect_failures(after=1)
        wait_until(
            lambda: all(state["port"] != self.primary.port for state in self._states()),
            Sentinel.FAILOVER,
        )
        stage.end(crash, "Sentinel has promoted a replica that does not have the lock")


@pytest.mark.full
@scenario(naive.SetNx, breaks=["plain", "pawl"])
def test_redis_failover(stage):
    """Sentinel promotes a replica that has not received the lock.

    A acquires the lock on the primary, which crashes before it replicates the key. Sentinel
    promotes a replica. B finds no key there and also acquires the lock.

    Myth: With Sentinel the lock is highly available.

    Fact: Replication is asynchronous, so a failover can lose a grant without the holder noticing.
    The new primary still issues higher tokens, so a fence rejects A's write.
    """
    redis = LaggingReplicas(stage)
    a, b = (stage.client(name, redis.service.url) for name in "AB")
    a.acquire()
    redis.primary.kill()
    crash = stage.fault("primary", "the primary crashes before it replicates A's lock")
    redis.fail_over(stage, crash, redis.first, redis.second)

    stage.take_over(b, a)


@pytest.mark.full
@scenario(naive.SetNxThenWait, breaks=["plain", "pawl"])
def test_redis_failover_wait(stage):
    """A failover loses the lock even though a replica acknowledged it.

    A treats the lock as held only after WAIT confirms that a replica has it. The primary and that
    replica then crash. Sentinel promotes the other replica, which does not have the lock.

    Myth: With WAIT, or min-replicas-to-write, replication is synchronous.

    Fact: WAIT and min-replicas-to-write make a loss less likely, but Sentinel can still promote a
    replica that does not have the key.
    """
    redis = LaggingReplicas(stage)
    a, b = (stage.client(name, redis.service.url) for name in "AB")
    if not stage.has_pawl:
        assert not a.acquires(0), "WAIT succeeded although no replica was connected"
    redis.first.resume()
    wait_until(lambda: redis.primary.info("connected_slaves"))
    stage.log("the first replica reconnects, while the second still lags")

    a.acquire()
    redis.primary.kill()
    redis.first.kill()
    crash = stage.fault("primary", "the primary and the only replica with A's lock crash")
    redis.fail_over(stage, crash, redis.second)

    # The new primary needs a replica for B's WAIT to succeed.
    redis.first.lose_data()
    redis.first.follow(redis.second)
    stage.log("the crashed replica restarts empty and follows the new primary")
    stage.take_over(b, a)


def key_of_lock(stage):
    return "{pawl}:" * stage.has_pawl + naive.NAME


@pytest.mark.full
@scenario(naive.SetNx, breaks=["plain", "pawl"])
def test_cluster_partition(stage):
    """An isolated Redis Cluster primary grants a lock before it is replaced.

    A primary is cut off from the other nodes, but A can still reach it and acquires the lock. The
    majority promotes its replica, where B also acquires the lock.

    Myth: A Redis Cluster needs a majority, so only one side of a partition grants locks.

    Fact: The majority only decides failovers. An isolated primary accepts writes until
    cluster-node-timeout has passed, and they are then lost. The new primary issues higher tokens,
    so a fence rejects A's write.
    """
    cluster, key = RedisCluster(partitionable=True), key_of_lock(stage)
    shard = cluster.locate(key)
    a, b = stage.client("A", shard.primary.url), stage.client("B", shard.replica.url)
    cluster.isolate(shard.primary)
    stage.fault("primary", "the lock's primary is cut off from the other nodes")
    a.acquire()

    cluster.configure_failover(1, automatic=True)
    wait_until(lambda: cluster.locate(key, shard.replica).primary is shard.replica)
    stage.log("the majority promotes a replica that does not have the lock")
    stage.take_over(b, a)


@pytest.mark.full
@scenario(naive.SetNxOnOneNode, breaks=["plain"])
def test_cluster_reshard(stage):
    """A held lock moves to another Redis Cluster node.

    A holds the lock while its slot is migrated. A then releases it on the old node, which replies
    MOVED. The lock stays held until its TTL expires.

    Myth: A lock is a single key, so a client for a single server is enough.

    Fact: Resharding can move any key at any time. pawl follows the redirection, and the token
    counter moves with the lock because it is in the same slot.
    """
    cluster, key = RedisCluster(), key_of_lock(stage)
    shard = cluster.locate(key)
    a, b = stage.client("A", shard.primary.url), stage.client("B", shard.other_primary.url)
    a.acquire()

    migration = stage.fault("slot", "the lock's slot starts to move to another primary")
    shard.begin_migration()
    shard.move_key(key)
    a.write()
    shard.finish_migration(cluster.nodes)
    stage.end(migration, "the slot has moved")
    if b.acquires(0):
        b.write()
    a.write()

    a.release()
    if b.acquires(stage.limit(2)):
        b.write()
    else:
        stage.violation("the lock is still held after A has released it")
