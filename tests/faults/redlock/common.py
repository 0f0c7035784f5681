"""Redlock instances that clients reach through one proxy each."""

import contextlib

from harness import libpawl
from harness.libpawl import Unreachable
from harness.proxy import Proxy
from harness.servers import Redlock
from harness.timing import LONG_TTL, wait_until

FIRST_START = "tokens start from the current time"

# With this option, a client's locks reach all instances even on a busy machine.
PATIENT = "instance-timeout=2000"

# The positions of the fields in an instance's metadata. See src/backends/redlock/layout.h.
METADATA = [
    "floor",
    "base",
    "epoch",
    "run_id",
    "repl_id",
    "cutoff",
    "ttl",
    "previous_ttl",
    "period",
    "votes_at",
]


def metadata(node):
    """Return the fields of an instance's metadata, or {} if it has none."""
    return dict(zip(METADATA, (node("GET", "pawl:%r") or "").split()))


class Client(libpawl.Client):
    def must_acquire(self, name="n", **options):
        """Unlike `acquire`, this tries again if a quorum did not reply in time."""

        def attempt():
            with contextlib.suppress(Unreachable):
                return self.acquire(name, **options)

        return wait_until(attempt)

    def must_cycle(self, name="n"):
        lock = self.must_acquire(name)
        lock.release()
        return lock.token

    def attempt(self, name="n"):
        """Acquire and release the lock if that is possible at once, and return its token."""
        with contextlib.suppress(libpawl.Error):
            return self.cycle(name, wait=0)


class Instances(Redlock):
    """`url` leads through the proxies, and `direct_url` does not."""

    def __init__(self, count=3, **settings):
        super().__init__(count=count, query="", **settings)
        self.proxies = [Proxy(node.port) for node in self.nodes]
        self.direct_url = self.url_at([node.port for node in self.nodes])

    @property
    def ports(self):
        return [proxy.ports[0] for proxy in self.proxies]

    def address(self, index):
        return f"127.0.0.1:{self.ports[index]}"

    def client(self, query="", ttl=LONG_TTL, **options):
        """An instance that loses its data abstains for the longest TTL up to a minute that was ever
        used, and for longer leases only while they are held."""
        return Client(f"{self.url}?{query}" if query else self.url, ttl, **options)

    def send(self, indexes, *command):
        for index in indexes:
            self.nodes[index](*command)

    def flush(self, *indexes):
        self.send(indexes, "FLUSHALL")

    def delay_replies(self, delay):
        for proxy in self.proxies:
            proxy.replies.delay = delay

    def calls(self):
        return sum(node.calls() for node in self.nodes)

    def await_key(self, key, indexes=None, exists=True):
        nodes = [self.nodes[index] for index in indexes] if indexes else self.nodes
        wait_until(lambda: all(node("EXISTS", f"pawl:{key}") == exists for node in nodes))

    def hold(self, client, name="n", **options):
        """Acquire a lock, and wait until every instance has it."""
        lock = client.must_acquire(name, **options)
        self.await_key(name)
        return lock

    def warm_up(self, client):
        """Acquire and release a lock, and wait until no instance lags behind. A late request could
        otherwise meet the fault that the test injects next."""
        self.hold(client, "warm-up").release()
        self.await_key("warm-up", exists=False)
        return client

    def initialize(self, ttl=LONG_TTL):
        self.warm_up(self.client(ttl=ttl)).close()

    def recover(self, index, client):
        """Use the client until it has restored the metadata of an instance that lost its data."""
        wait_until(lambda: metadata(self.nodes[index]) or client.attempt("recovery") and False)
