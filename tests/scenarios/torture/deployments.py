"""The lock services that can be tortured, their faults, and the overlaps that those permit.

A fault is a generator. It injects the fault, yields each time for which it wants to wait, and then
repairs the damage. If it returns before it has yielded, the fault did not apply and is not counted.

Faults kill only processes, so written data survives without fsync.
"""

import collections
import contextlib
import os
import time

import psycopg
import redis.crc
from harness import servers
from harness.libpawl import Client, Unreachable, Unsafe
from harness.process import scope, temporary_directory
from harness.proxy import Proxy
from harness.servers.base import Server, addresses
from harness.servers.redis import start_sentinel
from harness.timing import PATIENCE, wait_until

from .schedule import CLIENT_FAULTS, CLUSTER_FAULTS, NETWORK_FAULTS

PERSISTENT = "--appendonly", "yes", "--appendfsync", "no"


def initialize(url):
    def succeeds():
        with scope(), contextlib.suppress(Unreachable, Unsafe):
            Client(url).init()
            return True

    wait_until(succeeds)


class Deployment:
    """A subclass defines `start`, which returns the servers."""

    size = 1  # the number of servers
    ttl = 2
    faults = *CLIENT_FAULTS, *NETWORK_FAULTS, "stop", "restart"
    permitted = ()  # the faults after which docs/guarantees.md permits an overlap
    restartable = None  # limits restarts and data loss to this many servers
    restart_gap = 0  # the least time between restarts, for servers that start slowly
    has_shared_mode = True
    has_tickets = True
    has_leases = True
    needs_init = False
    dialect = None  # of a fence on the service; None if it has none, or a failover can lose it

    def __init__(self, init=True):
        self.servers = self.start()
        self.ports = [server.port for server in self.servers]
        self.url = self.url_at(self.ports)
        self.injected = []  # the faults that have begun
        self.counts = {}  # for the report
        self._down = set()  # the servers that a fault has stopped or killed
        self._network_faults = collections.Counter()  # by proxy and kind
        if init and self.needs_init:
            initialize(self.url)

    def url_at(self, ports):
        return self.servers[0].url_at(ports)

    def url_for_client(self, index, ports):
        return self.url_at(ports)

    def fence_port(self, ports):
        return ports[0]

    def make_proxies(self, rtt):
        proxies = [Proxy(port) for port in self.ports]
        for proxy in proxies:
            proxy.requests.delay = rtt
        return proxies

    def supervise(self):
        """Restart the servers that have exited, as a service manager would.

        PostgreSQL exits at startup while processes of its previous instance are still running.
        """
        for server in self.servers:
            if server.has_exited and server not in self._down:
                server.spawn()

    def finish(self):
        """Called after the last fault has ended."""

    def can_have_lost(self, hold, before):
        """Return whether a fault can have destroyed the grant of `hold`; see history.check."""
        # A lease was valid on arrival, so the service had the grant less than one TTL before. A
        # session's grant has no such limit, and a paused client can read it after any time.
        granted = max(hold.requested, hold.start - self.ttl) if self.has_leases else hold.requested

        # A cluster replica starts its election up to a second after the primary is marked as
        # failed, even if that has returned. The primary acknowledges writes until it learns that.
        return any(
            fault.began < before
            and granted <= fault.ended + 3 * fault.caused_failover
            and self.loses_grants(fault, hold.lock)
            for fault in self.injected
        )

    def loses_grants(self, fault, lock):
        return fault.kind in self.permitted

    def can_be_outdated(self, hold):
        """Return whether a replaced primary that still ran can have granted `hold`."""
        return any(
            fault.kind in ("hang", "isolate")
            and self.loses_grants(fault, hold.lock)
            and fault.began < hold.start
            and hold.requested <= fault.ended + 3
            for fault in self.injected
        )

    # --- faults of the network; the run sets `proxies` ---

    def silence(self, fault):
        return self._disturb(fault, lambda proxy, on: setattr(proxy, "frozen", on))

    def cut(self, fault):
        return self._disturb(fault, lambda proxy, on: proxy.cut(refuse=on))

    def delay(self, fault):
        return self._disturb(
            fault, lambda proxy, on: setattr(proxy.replies, "delay", on * fault.duration)
        )

    def _disturb(self, fault, switch):
        proxies = self.proxies[fault.index : fault.index + 1] or self.proxies
        for proxy in proxies:
            self._network_faults[proxy, fault.kind] += 1
            switch(proxy, True)
        yield fault.duration
        for proxy in proxies:
            self._network_faults[proxy, fault.kind] -= 1
            if not self._network_faults[proxy, fault.kind]:
                switch(proxy, False)

    # --- faults of a server ---

    def stop(self, fault):
        server = self.servers[fault.index]
        if server not in self._down:
            can_resume = self.can_resume(server)
            server.pause()
            yield from self._stay_down(server, fault.duration)
            if can_resume:
                server.resume()
            else:
                self._kill(server)
                server.spawn()

    def can_resume(self, server):
        return True

    def restart(self, fault):
        server = self.servers[fault.index]
        if server not in self._down:
            self._kill(server)
            yield from self._stay_down(server, fault.duration)
            server.spawn()

    def forget(self, fault):
        server = self.servers[fault.index]
        if server not in self._down:
            with contextlib.suppress(redis.ConnectionError):  # It is still starting.
                server("FLUSHDB")
                yield 0

    def _stay_down(self, server, duration):
        self._down.add(server)
        yield duration
        self._down.remove(server)

    @staticmethod
    def _kill(server):
        """Kill only this process, and do not let it run again first if it is paused."""
        with contextlib.suppress(ProcessLookupError):
            os.kill(server.pid, server.kill_signal)
        Server.kill(server)


class File(Deployment):
    size, faults, has_tickets = 0, CLIENT_FAULTS, False

    def start(self):
        self.directory = temporary_directory()
        return []

    def url_at(self, ports):
        return f"file:{self.directory}"


class Redis(Deployment):
    ttl, dialect = 1, "redis"
    faults, permitted = (*Deployment.faults, "forget"), ("forget",)

    def start(self):
        return [servers.Redis(*PERSISTENT) for _ in range(self.size)]

    def fence_port(self, ports):
        return ports[-1]


class Redlock(Redis):
    size, ttl, permitted, has_shared_mode, needs_init = 5, 1.5, (), False, True
    has_tickets = False
    restartable = 2  # Data loss on a majority would require pawl init --floor.

    def url_at(self, ports):
        return f"redlock://{addresses(ports)}"


class PostgreSQL(Deployment):
    needs_init, has_tickets, has_leases, dialect = True, False, False, "postgresql"
    permitted = "cut", "silence", "restart", "stop"  # A lock ends with its session.

    def start(self):
        return [servers.PostgreSQL(max_connections=1000)]


class PostgreSQLLeases(Deployment):
    """Through PgBouncer with its default pool. No fault permits an overlap."""

    size, needs_init, dialect = 2, True, "postgresql"

    def start(self):
        server = servers.PostgreSQL(max_connections=1000)
        return [servers.PgBouncer(server, max_client_conn=800, server_login_retry=1), server]

    def url_at(self, ports):
        return super().url_at(ports) + "?lease=on"


class PostgreSQLMixed(PostgreSQLLeases):
    """Every other client takes advisory locks on the same names. No fault ends their sessions."""

    faults, has_tickets = (*CLIENT_FAULTS, "delay"), False

    def url_for_client(self, index, ports):
        return self.url_at(ports) if index % 2 else self.servers[1].url_at(ports[1:])


class MySQL(Deployment):
    restart_gap, has_shared_mode, needs_init, dialect = 10, False, True, "mysql"

    def start(self):
        return [servers.MySQL("--innodb-flush-log-at-trx-commit=2", "--max-connections=1000")]


class Etcd(Deployment):
    size, ttl = 3, 5

    def start(self):
        os.environ["ETCD_UNSAFE_NO_FSYNC"] = "true"  # etcd refuses an option beside this variable.
        members = [servers.Etcd(start=False) for _ in range(self.size)]
        servers.etcd_cluster(members)
        return members

    def url_at(self, ports):
        return f"etcd://{addresses(ports)}"

    def can_resume(self, server):
        """A resumed leader can revoke valid leases (etcd issue 15247).

        Restarting it instead means that no overlap has to be permitted.
        """
        with contextlib.suppress(OSError):
            metrics = set(server.http("/metrics").splitlines())
            return {"etcd_server_has_leader 1", "etcd_server_is_leader 0"} <= metrics


class Kubernetes(Deployment):
    size, ttl, restart_gap, has_shared_mode = 2, 4, 45, False

    def start(self):
        return [api := servers.Kubernetes(), api.storage]


class Replicated(Deployment):
    """The first two servers are a primary and an asynchronous replica, which swap their roles.

    A subclass defines `can_promote`, `try_to_promote` and `rejoin`.
    """

    permitted = ("crash",)

    def __init__(self, init=True):
        super().__init__(init)
        self.counts["failovers"] = 0

    def crash(self, fault):
        turn = self.counts["failovers"] % 2
        primary, replica = self.servers[turn], self.servers[1 - turn]
        if self._down or not self.can_promote(replica):
            return

        self._kill(primary)
        fault.ended = time.monotonic()
        yield from self._stay_down(primary, 0.2)
        while not self.try_to_promote(replica):
            assert time.monotonic() < fault.ended + 3 * PATIENCE, "the replica was not promoted"
            yield from self._stay_down(primary, 0.2)
        self.counts["failovers"] += 1
        self.rejoin(primary, replica)


class RedisSentinel(Replicated):
    size, faults = 3, (*CLIENT_FAULTS, *NETWORK_FAULTS, "crash")

    def start(self):
        primary = servers.Redis()
        replica = servers.Redis("--replicaof", "127.0.0.1", primary.port)
        primary.command += ["--replicaof", "127.0.0.1", replica.port]  # for its later starts
        wait_until(lambda: replica.info("master_link_status") == "up")

        # One sentinel has no quorum, so a slow machine cannot cause an unscheduled failover.
        self.sentinel = start_sentinel(
            primary,
            "sentinel down-after-milliseconds mymaster 60000",
            "sentinel failover-timeout mymaster 120000",
        )
        wait_until(lambda: self.can_promote(replica))
        return [primary, replica, self.sentinel]

    def url_at(self, ports):
        pairs = [f"127.0.0.1:{a}>127.0.0.1:{b}" for a, b in zip(self.ports[:2], ports) if a != b]
        query = f"?map={','.join(pairs)}" if pairs else ""
        return f"redis+sentinel://127.0.0.1:{ports[2]}/mymaster{query}"

    def can_promote(self, replica):
        return any(
            each.get("master-link-status") == "ok"
            for each in self.sentinel.client.sentinel_slaves("mymaster")
        )

    def try_to_promote(self, replica):
        if self.sentinel.client.sentinel_master("mymaster")["port"] == replica.port:
            return True
        with contextlib.suppress(redis.ResponseError):  # The failover is in progress.
            self.sentinel("SENTINEL", "FAILOVER", "mymaster")

    def rejoin(self, server, primary):
        server.spawn()


class PostgreSQLStandby(Replicated):
    size, needs_init, has_tickets, has_leases = 2, True, False, False
    faults = *CLIENT_FAULTS, "delay", "crash"  # Nothing but a failover ends a session.

    def start(self):
        settings = {"max_connections": 1000, "wal_keep_size": "64MB"}
        primary = servers.PostgreSQL(**settings)
        return [primary, servers.PostgreSQL(primary=primary, **settings)]

    def url_at(self, ports):
        return f"postgresql://postgres@{addresses(ports)}/postgres"

    def can_promote(self, replica):
        with contextlib.suppress(psycopg.OperationalError):
            return replica("SELECT pg_is_in_recovery()")

    def try_to_promote(self, replica):
        with contextlib.suppress(psycopg.Error):
            if not replica("SELECT pg_is_in_recovery()"):
                return True
            replica("SELECT pg_promote(wait => false)")

    def rejoin(self, server, primary):
        server.erase()
        server.copy_from(primary)
        server.spawn()


class RedisCluster(Deployment):
    """Each fault that changes the topology hits the primary of a lock, and only one is active."""

    size, ttl, prefix = 6, 2.5, "{pawl}:"
    faults = *CLIENT_FAULTS, *NETWORK_FAULTS, *CLUSTER_FAULTS

    def start(self):
        self.cluster = servers.RedisCluster(*PERSISTENT, partitionable=True)
        self._is_changing, self._latest = False, None
        self._primaries, self._epoch = self._read_roles()
        return self.cluster.nodes

    def url_at(self, ports):
        url = self.cluster.url_at(ports)
        return f"{url}{'&' if '?' in url else '?'}prefix={self.prefix}"

    def loses_grants(self, fault, lock):
        """A primary that hangs or is cut off loses no grants unless a replica replaces it."""
        slot = redis.crc.key_slot(f"{self.prefix}{lock}".encode())
        replaced = fault.kind in ("hang", "isolate") and fault.caused_failover
        return (fault.kind == "crash" or replaced) and any(slot in r for r in fault.hash_slots)

    def migrate(self, fault):
        def steps(shard):
            shard.begin_migration()
            shard.move_key(f"{self.prefix}lock{fault.index + 1}")
            yield fault.duration
            shard.finish_migration(self.servers)
            self.counts["migrations"] = self.counts.get("migrations", 0) + 1

        return self._change(fault, steps, planned=True)

    def switch(self, fault):
        def steps(shard):
            with contextlib.suppress(redis.ResponseError):
                shard.replica("CLUSTER", "FAILOVER")
            yield fault.duration

            # The cluster looks healthy while the replica waits to start its election. Redis
            # abandons the attempt after five seconds, and pauses writes for up to twice as long.
            abandoned = time.monotonic() + 10
            while shard.replica.info("role") != "master" and time.monotonic() < abandoned:
                yield 0.1

        return self._change(fault, steps, planned=True)

    def crash(self, fault):
        def steps(shard):
            self._kill(shard.primary)
            yield fault.duration
            shard.primary.start()

        return self._change(fault, steps)

    def hang(self, fault):
        def steps(shard):
            shard.primary.pause()
            yield fault.duration
            shard.primary.resume()

        return self._change(fault, steps)

    def isolate(self, fault):
        def steps(shard):
            self.cluster.isolate(shard.primary)
            yield fault.duration
            self.cluster.isolate(shard.primary, False)

        return self._change(fault, steps)

    def _change(self, fault, steps, planned=False):
        """Skip the fault if the previous one can still change the topology.

        A failover during a migration would leave the importing node without an owner for the slot,
        and therefore down for good.
        """
        if self._is_changing or not self.cluster.is_healthy():
            return

        # A slow machine must not turn a planned change into a failover that excuses overlaps. A
        # replica may have won an election just before automatic failover was turned off.
        self.cluster.configure_failover(5 if planned else 1, automatic=not planned)
        if planned and not self.cluster.is_healthy():
            return

        shard = self.cluster.locate(f"{self.prefix}lock{fault.index + 1}")
        if shard.replica:
            self.finish()
            self._is_changing, self._latest = True, fault
            self._add_hash_slots(shard.primary)
            yield from steps(shard)
            self._is_changing = False

    def finish(self):
        """Attribute the failovers since the previous call to the latest fault."""
        primaries, epoch = self._read_roles()
        promoted = primaries - self._primaries
        self.counts["failovers"] = self.counts.get("failovers", 0) + len(promoted)

        if self._latest:
            for node in promoted:  # A slow machine can cause a failover in any shard.
                self._add_hash_slots(node)
            # Two failovers can restore the roles, but each raises the epoch. So does a migration.
            self._latest.caused_failover = self._latest.kind != "migrate" and epoch > self._epoch
        self._primaries, self._epoch = primaries, epoch

    def _read_roles(self):
        """Return the primaries, and the highest configuration epoch."""
        primaries, epoch = set(), 0
        for node in self.cluster.nodes:
            with contextlib.suppress(redis.ConnectionError):  # It is loading its data.
                epoch = max(epoch, int(node("CLUSTER", "INFO").split("my_epoch:")[1].split()[0]))
                if node.info("role") == "master":
                    primaries.add(node)
        return primaries, epoch

    def _add_hash_slots(self, primary):
        self._latest.hash_slots += [
            range(first, last + 1)
            for first, last, nodes in self.cluster.layout(primary)
            if nodes[0] is primary
        ]


class RedisSpread(RedisCluster):
    prefix = "pawl:"  # The locks are in different hash slots.


DEPLOYMENTS = {
    "file": File,
    "redis": Redis,
    "redis-sentinel": RedisSentinel,
    "redis-cluster": RedisCluster,
    "redis-spread": RedisSpread,
    "redlock": Redlock,
    "postgresql": PostgreSQL,
    "postgresql-standby": PostgreSQLStandby,
    "postgresql-leases": PostgreSQLLeases,
    "postgresql-mixed": PostgreSQLMixed,
    "mysql": MySQL,
    "etcd": Etcd,
    "kubernetes": Kubernetes,
}
