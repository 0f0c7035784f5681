"""A service or a name server that is slow is not an outage, on every backend.

The simulation checks the exact limits. These tests check that each backend and subcommand has them.
"""

import os
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.command import pawl
from harness.libpawl import Client
from harness.process import BUILD, PAWL, background, defer, reserve_port, run
from harness.proxy import Proxy
from harness.servers import Redis
from harness.timing import PATIENCE, let_pass, wait_until

# The certificate of the Kubernetes API server does not include the name slow.test.
with_host_names = pytest.mark.backends("redis", "redlock", "postgresql-leases", "mysql", "etcd")


def add_parameter(url, parameter):
    return url + ("&" if "?" in url else "?") + parameter


def with_shim():
    """Return an environment in which shim.c resolves slow.test."""
    asan = os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0"
    return os.environ | {"LD_PRELOAD": str(BUILD / "tests/harness/shim.so"), "ASAN_OPTIONS": asan}


def subcommands(url, backend):
    """Return commands without a timeout of their own, one for each way of connecting."""
    commands = [
        ("run", "-u", url, "wait", "true"),
        ("run", "-u", url, "-n", "try", "true"),
        ("run", "-u", url, "--slots", 2, "slot", "true"),
        ("who", "-u", url, "free"),
        ("ls", "-u", url),
    ]
    if backend not in ("redlock", "kubernetes"):
        commands.append(("run", "-u", url, "--once-per", "24h", "once", "true"))
    if backend not in ("redlock", "kubernetes", "etcd"):
        commands.append(("fence", "show", url))
    return commands


def start_all(pool, commands, **options):
    def start(command):
        return pawl(*command, status=1 if command[0] == "who" else 0, **options)

    return pool.map(start, commands)


# Guarantees: all-16
@pytest.mark.slow
def test_commands_wait_for_a_service_that_wakes_up(service, backend):
    proxy = Proxy(service)
    proxy.frozen = True
    commands = subcommands(proxy.url, backend)
    with ThreadPoolExecutor(len(commands)) as pool:
        results = start_all(pool, commands)
        wait_until(lambda: proxy.connections >= len(commands))
        let_pass(6)
        proxy.frozen = False
        list(results)


@pytest.mark.slow
def test_connect_timeout_covers_the_node_that_a_cluster_names():
    port = reserve_port()
    options = (
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        port,
        "--cluster-announce-ip",
        "127.0.0.1",
    )
    node = Redis(*options)
    proxy = Proxy(node)
    node("CONFIG", "SET", "cluster-announce-port", proxy.ports[0])
    node("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: "cluster_state:ok" in run("redis-cli", "-p", node.port, "CLUSTER", "INFO"))

    proxy.frozen = True
    url = node.url + "?connect_timeout=120"
    commands = [("run", "-n", "-t", "5m", "-u", url, "n", "true"), *subcommands(url, "redis")[3:]]
    with ThreadPoolExecutor(len(commands)) as pool:
        results = start_all(pool, commands)
        wait_until(lambda: proxy.connections >= len(commands))
        let_pass(6)
        proxy.frozen = False
        list(results)


@pytest.mark.slow
def test_connect_timeout_covers_a_reconnect(service, backend):
    proxy = Proxy(service)
    client = Client(add_parameter(proxy.url, "connect_timeout=120"))
    client.cycle()
    proxy.frozen = True
    proxy.cut()
    let_pass(0.5)

    with ThreadPoolExecutor() as pool:
        attempt = pool.submit(client.cycle, "other", wait=0)
        let_pass(7 if backend == "mysql" else 13)  # MySQL ends a handshake after 10 s.
        proxy.frozen = False
        attempt.result()


@pytest.mark.parametrize(
    "url",
    [
        "redis://{}?socket_connect_timeout=0.2",
        "redis+sentinel://{}/main?connect_timeout=200ms",
        "postgresql://{}/db?connect_timeout=1",
        "postgresql://{}/db?connect_timeout=1&lease=on",
        "mysql://user@{}/db?connectTimeout=200",
        "etcd://{}?dial_timeout=200ms",
    ],
)
def test_connect_timeout_of_the_url_ends_each_command(url):
    """The server accepts connections only in the kernel. The default limit would be 20 s."""
    server = socket.create_server(("127.0.0.1", 0))
    defer(server.close)
    url = url.format(f"127.0.0.1:{server.getsockname()[1]}")
    commands = [("run", "-u", url, "n", "true"), ("ls", "-u", url)]
    if url.startswith(("postgresql", "mysql")):
        commands.append(("init", url))
    if not url.startswith("etcd"):
        commands.append(("fence", "show", url))
    with ThreadPoolExecutor(len(commands)) as pool:
        list(pool.map(lambda command: pawl(*command, status=120, timeout=18), commands))


# Guarantees: all-16
@pytest.mark.slow
@with_host_names
def test_holder_and_new_commands_outlast_a_silent_first_name_server(service, backend, directory):
    proxy = Proxy(service)
    url = proxy.url.replace("127.0.0.1", "slow.test")
    script = "touch started; until [ -e finish ]; do sleep 0.1; done"
    options = "-u", url, "--grace", "0"  # The grace period would leave no time for a stall.
    holder = background(PAWL, "run", *options, "held", "sh", "-c", script, env=with_shim())
    wait_until((directory / "started").exists)

    (directory / "slow-dns").touch()
    proxy.cut()
    commands = subcommands(url, backend)
    with ThreadPoolExecutor(len(commands)) as pool:
        results = start_all(pool, commands, env=with_shim())
        let_pass(16)  # longer than the default TTL
        list(results)

    (directory / "slow-dns").unlink()
    (directory / "finish").touch()
    assert holder.wait(PATIENCE) == 0


@pytest.mark.slow
@pytest.mark.backends("etcd")
def test_doctor_reaches_each_endpoint_despite_a_silent_first_name_server(service, directory):
    (directory / "slow-dns").touch()
    url = service.url.replace("127.0.0.1", "slow.test")
    assert "1 voting member" in pawl("doctor", url, status=None, env=with_shim())


# Guarantees: all-16
@pytest.mark.slow
@with_host_names
def test_messages_name_dns_if_no_name_server_replies(service, directory):
    proxy = Proxy(service)
    url = add_parameter(proxy.url.replace("127.0.0.1", "slow.test"), "connect_timeout=2")
    command = PAWL, "run", "-u", url, "-t", "12s", "-w", "60s", "held", "sh", "-c"
    holder = background(
        *command, "touch started; sleep 60", env=with_shim(), stderr=subprocess.PIPE, text=True
    )
    wait_until((directory / "started").exists)

    (directory / "no-dns").touch()
    proxy.cut()
    assert "DNS" in pawl("run", "-u", url, "new", "true", status=120, env=with_shim())
    assert "DNS" in holder.communicate(timeout=PATIENCE)[1]
    assert holder.returncode == 122
