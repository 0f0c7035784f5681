"""Redis: one server, Redlock, Sentinel and Cluster."""

import contextlib
import dataclasses
import socket
import time

import redis

from ..process import defer, reserve_port
from ..proxy import Proxy
from ..timing import PATIENCE, wait_until
from .base import Group, Server, addresses, find_program


class Redis(Server):
    """Call the object to send a command."""

    def __init__(self, *options, durable=False, skewed=False, configuration=None):
        super().__init__(skewed)
        self.socket = self.directory / "socket"
        self.command = [
            find_program("redis-server"),
            "--bind",
            "127.0.0.1",
            "--port",
            self.port,
            "--save",
            "",
            "--unixsocket",
            self.socket,
            "--dir",
            self.data,
            "--appendfsync",
            "always",
            "--appendonly",
            "yes" if durable else "no",
            "--repl-diskless-sync-delay",
            0,
            *options,
        ]
        if configuration is not None:
            (self.directory / "redis.conf").write_text(configuration)
            self.command.insert(1, self.directory / "redis.conf")
        self.client = redis.Redis("127.0.0.1", self.port, decode_responses=True)
        defer(self.client.connection_pool.disconnect)
        self.start()

    def __call__(self, *words):
        return self.client.execute_command(*words)

    def url_at(self, ports):
        return f"redis://127.0.0.1:{ports[0]}"

    def spawn(self):
        self.data.mkdir(exist_ok=True)
        super().spawn()

    def is_ready(self):
        """Any reply except LOADING counts, including a demand for a password."""
        with socket.create_connection(("127.0.0.1", self.port), 2) as connection:
            connection.sendall(b"PING\r\n")
            reply = connection.recv(64)
        return reply and not reply.startswith(b"-LOADING")

    def set_password(self, password):
        self("ACL", "SETUSER", "app", "reset", "on", f">{password}", "~*", "&*", "+@all")

    def records(self, name):
        return self("EXISTS", f"pawl:{name}", f"pawl:%q:{name}")

    def calls(self, prefix="eval"):
        """Count the calls of the commands that start with `prefix`."""
        stats = self("INFO", "commandstats")
        return sum(stats[name]["calls"] for name in stats if name.startswith(f"cmdstat_{prefix}"))

    def expired_keys(self):
        return self.info("expired_keys")

    def info(self, field):
        return self("INFO").get(field)

    def allow(self, *rules):
        """Replace the ACL rules of the user "app", and return its URL."""
        self("ACL", "SETUSER", "app", "reset", "on", ">secret", *" ".join(rules).split())
        return self.login_url("secret")

    def listen_with_tls(self, directory):
        """Use server.crt, require a client certificate from ca.crt, and return the new port."""
        self(
            "CONFIG",
            "SET",
            "tls-cert-file",
            f"{directory}/server.crt",
            "tls-key-file",
            f"{directory}/server.key",
            "tls-ca-cert-file",
            f"{directory}/ca.crt",
            "tls-port",
            port := reserve_port(),
        )
        return port

    def follow(self, primary):
        """Become a replica, and wait until this server has all of the primary's data."""
        self("REPLICAOF", "127.0.0.1", primary.port)
        primary("SET", "mark", mark := str(time.monotonic_ns()))

        def has_mark():
            with contextlib.suppress(redis.BusyLoadingError):
                return self("GET", "mark") == mark

        wait_until(has_mark)

    def demote(self):
        """Become the replica of an unreachable primary. The data remains."""
        self("REPLICAOF", "127.0.0.1", 1)

    def promote(self):
        self("REPLICAOF", "NO", "ONE")

    def break_saving(self):
        (self.data / "dump.rdb").mkdir()
        self("BGSAVE")
        wait_until(lambda: self.info("rdb_last_bgsave_status") == "err")

    def restart_loading(self):
        """Restart with a snapshot that takes minutes to load."""
        self("CONFIG", "SET", "rdbcompression", "no")
        self.client.mset({f"filler:{i}": "x" * 2000 for i in range(2000)})
        self("SAVE")
        self.kill()
        self.command += [
            "--key-load-delay",
            100000,
            "--loading-process-events-interval-bytes",
            1024,
        ]
        self.spawn()

        def is_loading():
            with contextlib.suppress(redis.ConnectionError):
                return self.info("loading")

        wait_until(is_loading)


class Redlock(Group):
    def __init__(self, *options, count=3, query="?instance-timeout=2000", **settings):
        self.nodes = [Redis(*options, **settings) for _ in range(count)]
        self._query = query

    def url_at(self, ports):
        return f"redlock://{addresses(ports)}{self._query}"


def start_sentinel(primary, *lines, hosts=()):
    """Start a sentinel for "mymaster" with further lines of configuration and IP addresses."""
    monitor = f"sentinel monitor mymaster 127.0.0.1 {primary.port} 2"
    return Redis(
        "--bind", "127.0.0.1", *hosts, "--sentinel", configuration="\n".join([monitor, *lines, ""])
    )


class Sentinel(Group):
    """Sentinels that monitor a primary and a replica as "mymaster".

    Unless `down_after` is set, only SENTINEL FAILOVER starts a failover, so that a stall of the
    machine cannot. `primary` and `replica` keep their initial values.
    """

    FAILOVER = 3 * PATIENCE

    def __init__(self, *options, count=2, down_after=600, configuration="", **settings):
        self.primary = Redis(*options, **settings)
        self.replica = Redis(*options, "--replicaof", "127.0.0.1", self.primary.port, **settings)
        wait_until(lambda: self.replica.info("master_link_status") == "up")
        self.sentinels = [
            start_sentinel(
                self.primary,
                f"sentinel down-after-milliseconds mymaster {round(1000 * down_after)}",
                "sentinel failover-timeout mymaster 4000",
                configuration,
            )
            for _ in range(count)
        ]
        self.nodes = [self.primary, self.replica, *self.sentinels]

        # After a stall of two seconds, a sentinel would do nothing for 30 seconds.
        for sentinel in self.sentinels:
            with contextlib.suppress(redis.RedisError):  # Redis 6, or a sentinel with a password
                sentinel("SENTINEL", "DEBUG", "tilt-trigger", 1000 * PATIENCE)

    @property
    def ports(self):
        return [sentinel.port for sentinel in self.sentinels]

    def url_at(self, ports):
        return f"redis+sentinel://{addresses(ports)}/mymaster"

    def await_discovery(self):
        """Wait until each sentinel knows the replica and its peers, as a failover requires."""

        def knows_all(sentinel):
            state = sentinel.client.sentinel_master("mymaster")
            return state["num-slaves"] and state["num-other-sentinels"] == len(self.sentinels) - 1

        wait_until(lambda: all(map(knows_all, self.sentinels)), self.FAILOVER)

    def detect_failures(self, after=2):
        """Let the sentinels replace a primary that does not reply for this time."""
        self.await_discovery()
        for sentinel in self.sentinels:
            sentinel("SENTINEL", "SET", "mymaster", "down-after-milliseconds", round(1000 * after))

    def fail_over(self):
        """Promote the replica while the primary still accepts writes."""

        def has_started():
            with contextlib.suppress(redis.ResponseError):  # It knows no suitable replica yet.
                return self.sentinels[0]("SENTINEL", "FAILOVER", "mymaster")

        wait_until(has_started, self.FAILOVER)
        self.await_failover()

    def await_failover(self):
        """Wait until the first sentinel names the replica as the primary."""
        ask = "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"
        wait_until(lambda: int(self.sentinels[0](*ask)[1]) == self.replica.port, self.FAILOVER)


@dataclasses.dataclass
class Shard:
    """The nodes that store a hash slot, and the steps that move it to `other_primary`."""

    slot: int
    primary: Redis
    replica: Redis
    other_primary: Redis

    def set_slot(self, node, state, subject):
        node("CLUSTER", "SETSLOT", self.slot, state, subject("CLUSTER", "MYID"))

    def begin_migration(self):
        self.set_slot(self.other_primary, "IMPORTING", self.primary)
        self.set_slot(self.primary, "MIGRATING", self.other_primary)

    def move_key(self, key):
        self.primary("MIGRATE", "127.0.0.1", self.other_primary.port, key, 0, 10000)

    def finish_migration(self, nodes):
        while keys := self.primary("CLUSTER", "GETKEYSINSLOT", self.slot, 1):
            self.move_key(keys[0])
        self.set_slot(self.other_primary, "NODE", self.other_primary)
        for node in nodes:
            with contextlib.suppress(redis.RedisError):  # Replicas learn of it from their peers.
                self.set_slot(node, "NODE", self.other_primary)


class RedisCluster(Group):
    """Three primaries, followed by their replicas.

    Automatic failover is initially off, so that a slow machine cannot cause one. With
    `partitionable`, the cluster bus runs through proxies.
    """

    SLOTS = 16384

    def __init__(self, *options, partitionable=False, **settings):
        self.nodes, self._buses, announced = [], [], []
        for i in range(6):
            announced.append(bus := reserve_port())
            if partitionable:
                self._buses.append(Proxy(bus))
                announced[i] = self._buses[i].ports[0]
            self.nodes.append(
                node := Redis(
                    "--cluster-enabled",
                    "yes",
                    "--cluster-port",
                    bus,
                    "--cluster-announce-bus-port",
                    announced[i],
                    "--cluster-announce-ip",
                    "127.0.0.1",
                    "--cluster-allow-replica-migration",
                    "no",
                    "--cluster-replica-validity-factor",
                    0,
                    "--bind-source-addr",
                    self._source(i),
                    "--protected-mode",
                    "no",
                    "--repl-ping-replica-period",
                    1,  # CLUSTER SLOTS omits a replica without data.
                    *options,
                    **settings,
                )
            )
            node("CLUSTER", "SET-CONFIG-EPOCH", i + 1)

        self.configure_failover(600)
        for i, node in enumerate(self.nodes[:3]):
            node("CLUSTER", "ADDSLOTSRANGE", i * self.SLOTS // 3, (i + 1) * self.SLOTS // 3 - 1)
        for i, node in enumerate(self.nodes):
            for peer, bus in zip(self.nodes[:i], announced):
                node("CLUSTER", "MEET", "127.0.0.1", peer.port, bus)
        for primary, replica in zip(self.nodes, self.nodes[3:]):
            wait_until(lambda: self._follow(replica, primary), 2 * PATIENCE)
        self.settle()

    @staticmethod
    def _source(index):
        """Each node connects from its own address, so that a proxy can recognize it."""
        return f"127.0.0.{10 + index}"

    @staticmethod
    def _follow(replica, primary):
        with contextlib.suppress(redis.ResponseError):
            return replica("CLUSTER", "REPLICATE", primary("CLUSTER", "MYID"))

    def url_at(self, ports):
        pairs = [f"127.0.0.1:{a}>127.0.0.1:{b}" for a, b in zip(self.ports, ports) if a != b]
        return f"redis://{addresses(ports[:3])}" + (f"?map={','.join(pairs)}" if pairs else "")

    def configure_failover(self, timeout, automatic=False):
        for node in self.nodes:
            with contextlib.suppress(redis.ConnectionError):
                node(
                    "CONFIG",
                    "SET",
                    "cluster-node-timeout",
                    round(1000 * timeout),
                    "cluster-replica-no-failover",
                    "no" if automatic else "yes",
                )

    def layout(self, witness):
        """Return the first slot, last slot and nodes of each range. The primary comes first."""
        by_port = dict(zip(self.ports, self.nodes))
        ranges = sorted(witness("CLUSTER", "SLOTS"), key=lambda each: each[0])
        return [
            (first, last, [by_port[each[1]] for each in nodes]) for first, last, *nodes in ranges
        ]

    def is_healthy(self):
        """Return whether all nodes agree on the topology and all replicas are connected."""
        with contextlib.suppress(redis.RedisError):
            layout = self.layout(self.nodes[0])
            return all(
                any(node in nodes for _, _, nodes in layout)
                and self.layout(node) == layout
                and "state:ok" in (info := node("CLUSTER", "INFO"))
                and "slots_ok:16384" in info
                and node("INFO", "replication").get("master_link_status") != "down"
                for node in self.nodes
            )

    def settle(self):
        """Turn automatic failover off, and wait until the cluster is healthy.

        Nodes ping each other twice per node timeout, so a short one spreads changes faster. A node
        that is marked as failed stays so for two timeouts, which is why the check is repeated.
        """

        def has_settled():
            if self.is_healthy():
                self.configure_failover(600)
                if self.is_healthy():
                    return True
            self.configure_failover(1)

        wait_until(has_settled, 2 * PATIENCE)

    def locate(self, key, witness=None):
        witness = witness or self.nodes[0]
        slot, layout = witness("CLUSTER", "KEYSLOT", key), self.layout(witness)
        [(primary, *replicas)] = [nodes for first, last, nodes in layout if first <= slot <= last]
        others = [nodes[0] for _, _, nodes in layout if nodes[0] is not primary]
        return Shard(slot, primary, replicas[0] if replicas else None, others[-1])

    def isolate(self, node, on=True):
        """Cut one node of a partitionable cluster off from the others, but not from clients."""
        node("ACL", "SETUSER", "default", *(["-psync", "-sync"] if on else ["+@all"]))
        if on:
            node("CLIENT", "KILL", "TYPE", "replica")
        index = self.nodes.index(node)
        self._buses[index].frozen = on
        for bus in self._buses:
            bus.frozen_source = self._source(index) if on else None
