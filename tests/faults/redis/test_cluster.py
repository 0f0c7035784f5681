"""Locks on a Redis Cluster with three primaries and three replicas.

Each test runs with the default prefix, which keeps all locks in one slot, and with spread locks.
The tests of a layout share one cluster.
"""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from faults.redis.common import fails
from faults.redis.probe import OK, REJECTED, Indeterminate, Probe, library
from harness import process
from harness.libpawl import Client, Error, Invalid, Lost
from harness.proxy import Proxy
from harness.servers import Redis, RedisCluster
from harness.timing import FULL, LONG_TTL, let_pass, stays, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.early]


class Cluster(RedisCluster):
    """`shard` has the nodes that store the lock "n", whose key is `key`."""

    def __init__(self, spread):
        self.spread, self.key = spread, "pawl:n" if spread else "{pawl}:n"
        super().__init__(partitionable=True)

    def url_at(self, ports):
        return self.with_prefix(super().url_at(ports))

    def with_prefix(self, url):
        return url + ("&" if "?" in url else "?") + "prefix=pawl:" if self.spread else url

    def settle(self):
        super().settle()
        self.shard = self.locate(self.key)

    def everywhere(self, *command):
        for node in self.nodes:
            with contextlib.suppress(redis.ReadOnlyError):
                node(*command)

    def begin_migration(self):
        """Leave the lock's main key on the target, and all other keys on the source."""
        self.shard.begin_migration()
        self.shard.move_key(self.key)

    def finish_migration(self):
        self.shard.finish_migration(self.nodes)
        self.settle()

    def migrate(self):
        self.shard.begin_migration()
        self.finish_migration()

    def abandon_migration(self, node):
        def is_accepted():
            with contextlib.suppress(redis.RedisError):
                return node("CLUSTER", "SETSLOT", self.shard.slot, "STABLE")

        wait_until(is_accepted)

    def await_replication(self):
        primary, replica, offset = self.shard.primary, self.shard.replica, "master_repl_offset"
        wait_until(lambda: 0 < primary.info(offset) <= replica.info(offset))

    def replica_is_promoted(self):
        return self.locate(self.key, self.shard.other_primary).primary is self.shard.replica

    def promote_replica(self):
        self.shard.replica("CLUSTER", "FAILOVER", "TAKEOVER")
        wait_until(self.replica_is_promoted)

    def fail_over_as_planned(self):
        """This loses no writes. Redis abandons an attempt after five seconds."""
        while not self.replica_is_promoted():
            with contextlib.suppress(redis.ResponseError):
                self.shard.replica("CLUSTER", "FAILOVER")
            stays(lambda: not self.replica_is_promoted(), 10)
        self.settle()


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(name, marks=pytest.mark.xdist_group(f"redis-{name}"))
        for name in ["slot", "spread"]
    ],
)
def shared_cluster(request):
    with process.scope():
        yield Cluster(spread=request.param == "spread")


@pytest.fixture
def cluster(shared_cluster):
    shared_cluster.start()  # The previous test may have paused or killed a node.
    shared_cluster.settle()
    shared_cluster.everywhere("FLUSHALL")
    shared_cluster.everywhere("CONFIG", "RESETSTAT")
    return shared_cluster


@pytest.fixture
def client(cluster):
    return Client(cluster.url)


@pytest.fixture
def other(cluster):
    return Client(cluster.url)


def hold_batch(cluster):
    probe = Probe(cluster.url)
    return [probe.hold(f"n{i or ''}") for i in range(30)]


def renew_batch(locks):
    """Return the number of renewed locks. None may be reported as lost."""
    results = locks[0].probe.run("renew", locks)
    assert REJECTED not in results
    return results.count(OK)


def await_revocation(lock):
    def is_revoked():
        try:
            lock.verify()
        except Error as error:
            return isinstance(error, Lost)

    wait_until(is_revoked)


def test_slots_match_the_server(cluster):
    for key in b"a 123456789 {a}b b{a}{c} {}a {}{a} {{a}} }{a \xc3\xa9\xff".split():
        assert library.key_slot(key) == cluster.nodes[0]("CLUSTER", "KEYSLOT", key)
    for slot in range(cluster.SLOTS):
        assert library.key_slot(b"{%d}" % library.slot_tag(slot)) == slot


def test_every_node_leads_to_the_same_lock(cluster, client):
    client.acquire()
    assert not cluster.shard.primary("SETNX", cluster.key, "foreign")
    for node in cluster.nodes:
        through_node = Client(cluster.with_prefix(node.url))
        through_node.connect()
        assert through_node.is_busy()


def test_load_follows_the_layout_with_two_requests_per_cycle(cluster):
    """The latency makes the client check the server's identity, so no acquire is repeated."""
    cycles, proxy = 300, Proxy(cluster)
    proxy.replies.delay = 0.001
    probe = Probe(proxy.url)
    for i in range(cycles):
        probe.cycle(f"n{i}")

    calls = [node.calls() for node in cluster.nodes]
    assert sum(calls) == 2 * cycles
    assert sum(each > 0.3 * 2 * cycles for each in calls) == (3 if cluster.spread else 1)
    assert not any(node.info("errorstat_MOVED") for node in cluster.nodes)

    # The client reaches each node through its address in the map.
    proxy.disconnect()
    assert OK not in probe.run("acquire", [probe.attempt(f"n{i}") for i in range(30)], wait=1)


def test_link_that_was_closed_as_idle_reopens_at_once(cluster):
    """A link is idle while its node has no slots, as with a replica before its promotion."""
    probe = Probe(cluster.url)
    probe.close_idle_link(cluster.shard.slot)
    probe.hold()


def test_settings_that_cannot_apply_are_refused(cluster):
    for suffix, reason in [
        ("?prefix={}a", "hash tag"),
        ("?prefix={a", "hash tag"),
        ("/1", "no such database"),
    ]:
        with fails(Invalid, reason):
            Probe(cluster.nodes[0].url + suffix)


def test_node_without_slots_does_not_hide_the_cluster(cluster):
    empty = Redis("--cluster-enabled", "yes", "--cluster-port", process.reserve_port())
    Client(f"{empty.url},127.0.0.1:{cluster.ports[0]}").connect()


# Guarantees: redis-13
def test_locks_stay_held_in_every_phase_of_a_migration(cluster, other):
    locks = hold_batch(cluster)
    for step in (
        cluster.shard.begin_migration,
        lambda: cluster.shard.move_key(cluster.key),
        cluster.finish_migration,
    ):
        step()
        cluster.everywhere("SCRIPT", "FLUSH")
        assert renew_batch(locks) == len(locks[0].probe.list()) == len(locks)
        assert len(locks[0].probe.list("n")) == 1
        with fails(Error):
            other.acquire(wait=0.1)

    assert locks[0].release()
    assert other.cycle() > locks[0].token


# Guarantees: redis-13
def test_stalled_migration_allows_a_release_but_no_acquire(cluster, client, other):
    lock = client.acquire()
    cluster.begin_migration()
    lock.verify()
    lock.release()
    with fails(Error, "is being migrated"):
        Probe(cluster.url).hold(ttl=0.4)

    cluster.finish_migration()
    assert other.cycle() > lock.token


# Guarantees: redis-10
def test_readers_keep_their_lock_across_a_migration(cluster, other):
    leaving, staying = [Probe(cluster.url).hold(shared=True) for _ in range(2)]
    cluster.shard.begin_migration()
    assert leaving.release()
    assert staying.renew()

    cluster.shard.move_key(cluster.key)  # The three keys are now on different nodes.
    staying.set_ttl(3 * LONG_TTL)
    assert staying.renew()
    assert not leaving.renew()
    cluster.finish_migration()

    [record], node = staying.probe.list("n"), cluster.shard.primary
    assert record["remaining_ms"] > 2000 * LONG_TTL
    assert sum(node("PTTL", key) > 2000 * LONG_TTL for key in node("KEYS", "*[:}]n")) == 3
    assert staying.release()
    assert other.cycle() > staying.token


def test_renewal_in_steps_is_indeterminate_once_a_step_has_run(cluster):
    """The first step runs on the target of the migration, and the second on its source."""
    reader = Probe(cluster.url).hold(shared=True)
    cluster.begin_migration()
    process.defer(cluster.finish_migration)
    for node, outcome in [
        (cluster.shard.other_primary, Error),
        (cluster.shard.primary, Indeterminate),
    ]:
        node("ACL", "SETUSER", "default", "-pttl")
        try:
            with pytest.raises(outcome):
                reader.renew()
        finally:
            node("ACL", "SETUSER", "default", "+pttl")


def test_delayed_release_does_not_wait_for_a_migration(cluster, client):
    lock = client.acquire(fixed=True)
    cluster.begin_migration()
    process.defer(cluster.finish_migration)
    lock.release_after(60)

    refusals = [node.info("errorstat_TRYAGAIN") for node in cluster.nodes]
    assert [each for each in refusals if each] == ["count=1"]


def test_migration_does_not_revive_a_reader(cluster, client):
    reader = Probe(cluster.url).hold(shared=True)
    assert cluster.shard.primary("DEL", cluster.key)
    writer = client.acquire()

    cluster.begin_migration()
    renewed = reader.renew()
    cluster.finish_migration()
    assert not renewed
    writer.release()


def test_notifications_follow_the_lock(cluster, client):
    def is_unsubscribed():
        waiter.probe.run("acquire", [waiter])
        return not waiter.probe.is_subscribed()

    lock, waiter = client.acquire(), Probe(cluster.url).subscribe().attempt()
    assert not waiter.acquire_or_queue()
    cluster.migrate()
    lock.release()
    wait_until(waiter.probe.is_woken)

    cluster.fail_over_as_planned()
    wait_until(is_unsubscribed)


# Guarantees: redis-13
def test_planned_changes_under_load_keep_mutual_exclusion(cluster, client, other):
    tokens, inside, done = [], threading.Lock(), threading.Event()

    def contend(owner):
        while not done.is_set():
            lock = owner.acquire()
            assert inside.acquire(blocking=False)
            tokens.append(lock.token)
            lock.verify()
            let_pass(0.01)
            inside.release()
            lock.abandon(wait=60)

    with ThreadPoolExecutor(4) as pool, contextlib.ExitStack() as stack:
        stack.callback(done.set)
        threads = [pool.submit(contend, owner) for owner in [client, other] * 2]

        # Redis votes on a shard only once in two node timeouts, so fail over only once.
        migrations = [cluster.migrate] * (20 if FULL else 2)
        for change in *migrations, cluster.fail_over_as_planned, *migrations:
            change()
            goal = len(tokens) + 10
            wait_until(lambda: len(tokens) > goal or any(thread.done() for thread in threads))

    for thread in threads:
        thread.result()
    assert tokens == sorted(set(tokens))


# Guarantees: redis-15
def test_renewals_leave_a_hung_primary(cluster):
    locks = hold_batch(cluster)
    cluster.await_replication()
    cluster.shard.primary.pause()

    def reports_other_nodes_in_time():
        expiry = time.monotonic() + 2
        return 0 < renew_batch(locks) < len(locks) and time.monotonic() < expiry

    if cluster.spread:  # The other nodes' results are reported after an eighth of the shortest TTL.
        locks[0].set_ttl(2)
        wait_until(reports_other_nodes_in_time, within=20)  # Later, other timeouts end the call.
    locks[0].set_ttl(30)

    cluster.promote_replica()
    wait_until(lambda: renew_batch(locks) == len(locks))


# Guarantees: redis-15
def test_client_outlives_the_node_in_its_url(cluster):
    lock = Client(cluster.with_prefix(cluster.shard.primary.url)).acquire()
    cluster.await_replication()
    cluster.shard.primary.kill()
    cluster.promote_replica()

    lock.verify()
    lock.release()
    assert lock.client.cycle() > lock.token


# Guarantees: redis-14
def test_tokens_rise_after_a_partition_loses_grants(cluster, client, other):
    other.cycle()
    cluster.isolate(cluster.shard.primary)
    process.defer(cluster.isolate, cluster.shard.primary, False)
    for _ in range(50):
        client.cycle()
    lost = client.acquire()

    cluster.promote_replica()
    cluster.shard.primary("CONFIG", "SET", "cluster-node-timeout", 500)
    await_revocation(lost)
    assert other.acquire().token > lost.token


# Guarantees: redis-14
def test_tokens_rise_after_the_target_of_a_migration_dies(cluster, client, other):
    """The target restarts without the lock and the token counter."""
    lost, shard = client.acquire(), cluster.shard
    cluster.begin_migration()
    shard.move_key(*shard.primary("KEYS", "*%n:*"))
    shard.other_primary.kill()
    with fails(Error):
        other.acquire(wait=0.1)

    shard.other_primary.start()
    cluster.abandon_migration(shard.other_primary)
    cluster.abandon_migration(shard.primary)
    await_revocation(lost)
    assert other.cycle() > lost.token


# Guarantees: redis-14
def test_tokens_rise_after_a_primary_dies_during_a_migration(cluster, client, other):
    """The migration is abandoned, so the lock stays behind on a node that does not own its slot."""
    lost, shard = client.acquire(), cluster.shard
    cluster.begin_migration()
    cluster.await_replication()

    shard.primary.kill()
    cluster.abandon_migration(shard.other_primary)
    cluster.promote_replica()
    cluster.abandon_migration(shard.replica)
    await_revocation(lost)
    assert other.cycle() > lost.token
