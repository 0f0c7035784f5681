"""A client that has been used refuses what a new one refuses, and works again after the repair."""

import contextlib
import itertools
import re
import typing

import pytest
from harness.libpawl import Client, Denied, Error, Unreachable, Unsafe, Unsupported
from harness.proxy import Proxy
from harness.refusals import REPETITIONS, assert_keeps_failing
from harness.servers import BACKENDS, PostgreSQL
from harness.timing import wait_until


class Fault(typing.NamedTuple):
    inject: typing.Callable
    error: type
    pattern: str
    needs_reconnect: bool = False  # Only a new connection can notice it.


def commands(change, repair):
    """A fault that a command to each server causes."""

    @contextlib.contextmanager
    def fault(service, proxy):
        def send(command):
            for node in getattr(service, "nodes", [service]):
                node(*command.split() if proxy.url.startswith("red") else [command])

        send(change)
        yield
        send(repair)

    return fault


def version(pattern, old):
    """A fault that overwrites the start of the version, which follows `pattern` in a reply."""

    @contextlib.contextmanager
    def fault(service, proxy):
        start = re.compile(b"(%s).{%d}" % (pattern, len(old)))
        proxy.replies.rewrite = lambda data: start.sub(rb"\g<1>" + old, data)
        yield
        proxy.replies.rewrite = bytes

    return fault


OLD_REDIS = Fault(
    version(rb"redis_version:|version\r\n\$\d\r\n", b"6.0"), Unsupported, "needs 6.2", True
)
REDIS_USER = "ACL SETUSER default"
NO_SCRIPTS = Fault(
    commands(f"{REDIS_USER} -@scripting", f"{REDIS_USER} +@all"), Denied, "eval|script"
)

READ_ONLY = "ALTER ROLE postgres SET default_transaction_read_only"
WRITE = "BEGIN READ WRITE;"
POSTGRESQL = [
    Fault(version(rb"server_version\0", b"11"), Unsupported, "needs 12", True),
    Fault(
        commands("ALTER SCHEMA pawl RENAME TO moved", "ALTER SCHEMA moved RENAME TO pawl"),
        Unsafe,
        "pawl init",
    ),
    Fault(
        commands(
            "CREATE ROLE other; ALTER SCHEMA pawl OWNER TO other; "
            "CREATE FUNCTION pawl.trap() RETURNS int LANGUAGE sql AS 'SELECT 1'",
            "ALTER SCHEMA pawl OWNER TO postgres; DROP FUNCTION pawl.trap; DROP ROLE other",
        ),
        Unsafe,
        "is owned by role",
        True,
    ),
    Fault(
        commands(f"{READ_ONLY} = on", f"{WRITE} {READ_ONLY} = off; COMMIT"),
        Unreachable,
        "read-only",
        True,
    ),
]

FAULTS = {
    "redis": [
        OLD_REDIS,
        NO_SCRIPTS,
        Fault(commands("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"), Unreachable, "replica"),
    ],
    "redlock": [OLD_REDIS, NO_SCRIPTS],
    "postgresql": POSTGRESQL,
    "postgresql-leases": POSTGRESQL,
    "mysql": [
        Fault(
            version(rb"[\x10-\x40](?=1\d\.\d+\.\d+-MariaDB)", b"09"),
            Unsupported,
            "needs 10.6",
            True,
        ),
        Fault(
            commands("RENAME TABLE pawl_lease TO moved", "RENAME TABLE moved TO pawl_lease"),
            Unsafe,
            "pawl init",
        ),
        Fault(
            commands(
                "INSERT INTO pawl_schema VALUES (999, 999)",
                "DELETE FROM pawl_schema WHERE revision = 999",
            ),
            Unsafe,
            "upgrade pawl",
            True,
        ),
        Fault(
            commands("SET GLOBAL read_only = 1", "SET GLOBAL read_only = 0"),
            Unreachable,
            "read-only",
        ),
    ],
    "etcd": [Fault(version(rb"\x12[\5\6](?=3\.\d\.)", b"3.3"), Unsupported, "needs 3.4", True)],
}

# The proxy must see the server's own replies, without a pooler or TLS.
QUERIES = {"postgresql-leases": "?lease=on", "mysql": "?ssl-mode=disabled"}


def attempt(client):
    """Return the error of one attempt, or None after a grant."""
    try:
        client.cycle(wait=0)
    except Error as error:
        return error


def is_refused(client, fault):
    raised = attempt(client)
    assert raised, f"the client got the lock instead of the error '{fault.pattern}'"
    return isinstance(raised, fault.error) and re.search(fault.pattern, str(raised))


@pytest.mark.backends(*FAULTS)
def test_used_and_new_clients_refuse_a_server_that_has_changed(backend):
    """A client pauses before it connects again, and meanwhile reports its last error. So the test
    awaits each change once. Every later call must have the new result."""
    service = (PostgreSQL if "postgresql" in backend else BACKENDS[backend])().init()
    proxy = Proxy(service)
    url = proxy.url + QUERIES.get(backend, "")
    used = Client(url)
    for _ in range(REPETITIONS):
        used.cycle()

    for fault, reconnects in itertools.product(FAULTS[backend], [False, True]):
        if fault.needs_reconnect and not reconnects:
            continue

        with fault.inject(service, proxy):
            if reconnects:
                proxy.cut()
            new = Client(url)
            for client in used, new:
                wait_until(lambda: is_refused(client, fault))
                assert_keeps_failing(fault.error, fault.pattern, client.cycle, wait=0)

        for client in used, new:
            wait_until(lambda: not attempt(client))
            for _ in range(REPETITIONS):
                client.cycle(wait=0)
        new.close()
