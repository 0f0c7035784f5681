"""Redis behind proxies that forward only commands with a key. Envoy is emulated."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.redis.emulators import Envoy, assert_fence_rejects_stale_tokens, holding
from harness.command import doctor_problems, pawl, pawl_json
from harness.process import reserve_port
from harness.servers import Redis, RedisCluster
from harness.servers.base import Server, find_program
from harness.timing import TTL

pytestmark = pytest.mark.command


class Twemproxy(Server):
    def __init__(self, *ports):
        super().__init__()
        (self.directory / "pool.yml").write_text(
            f"pool:\n  listen: 127.0.0.1:{self.port}\n  redis: true\n  hash: murmur\n"
            "  distribution: modula\n  servers:\n"
            + "".join(f"   - 127.0.0.1:{port}:1\n" for port in ports)
        )
        self.command = [
            find_program("nutcracker"),
            "-c",
            "pool.yml",
            "-o",
            "log",
            "-a",
            "127.0.0.1",
            "-s",
            reserve_port(),
        ]
        self.start()

    url_at = Redis.url_at

    def is_ready(self):
        with socket.create_connection(("127.0.0.1", self.port)):
            return True


@pytest.fixture
def twemproxy():
    return Twemproxy(*(Redis().port for _ in range(3)))


def token(url):
    return int(pawl("run", "-u", url, "-w", "60s", "n", "printenv", "PAWL_TOKEN", stderr=None))


@pytest.mark.parametrize(
    "claims_cluster",
    [pytest.param(False, id="twemproxy"), pytest.param(True, id="Envoy", marks=pytest.mark.slow)],
)
def test_locks_and_fences_work(twemproxy, claims_cluster, directory, monkeypatch):
    url = Envoy(twemproxy.port).url if claims_cluster else twemproxy.url
    monkeypatch.setenv("PAWL_URL", url)
    with ThreadPoolExecutor() as pool, holding("n") as first:
        pawl("run", "-n", "n", "true", status=123)
        assert len(pawl_json("who", "n")[0]["holders"]) == 1
        second = pool.submit(token, url)
    assert second.result() > first

    with holding("-s", "shared"):
        pawl("run", "-n", "-s", "shared", "true")
        pawl("run", "-n", "shared", "true", status=123)
    with holding("--slots", "2", "slots"):
        pawl("run", "-n", "--slots", "2", "slots", "true")

    for _ in range(2):
        pawl("run", "--once-per", "24h", "once", "sh", "-c", "echo >>runs")
    assert (directory / "runs").read_text() == "\n"
    assert_fence_rejects_stale_tokens(url)


@pytest.mark.slow
def test_set_of_names_on_several_servers_is_renewed(twemproxy, monkeypatch):
    monkeypatch.setenv("PAWL_URL", Envoy(twemproxy.port, old=True).url)
    with holding("-t", f"{TTL}s", *(f"--also=n{i}" for i in range(12)), "n"):
        pawl("run", "-w", f"{TTL + 1}s", "n7", "true", status=124)


def assert_locks_and_tokens_are_shared(proxied, direct):
    with holding("-u", direct, "n") as first:
        pawl("run", "-u", proxied, "-n", "n", "true", status=123)
    tokens = [first, *map(token, [proxied, direct, direct, proxied, direct])]
    assert tokens == sorted(set(tokens))


@pytest.mark.parametrize("proxy", [Twemproxy, Envoy])
def test_clients_of_a_proxy_and_of_its_server_share_locks_and_tokens(proxy):
    server = Redis()
    assert_locks_and_tokens_are_shared(proxy(server.port).url, server.url)


@pytest.mark.slow
def test_clients_of_a_proxy_and_of_its_cluster_share_locks_and_tokens():
    node = RedisCluster().nodes[0]
    assert_locks_and_tokens_are_shared(Envoy(node.port).url, node.url)
    findings = pawl_json("doctor", node.url, status=None)
    assert [each["about"] for each in findings if each["id"] == "R16"] == ["count rule"]


def test_proxy_that_balances_requests_without_regard_to_keys_is_refused(directory):
    url = Envoy(Redis().port, Redis().port).url
    output = pawl("run", "-u", url, "n", "touch", "started", status=119)
    assert "sends one key to several servers" in output
    assert not (directory / "started").exists()


def test_what_a_proxy_cannot_do_is_refused_with_the_reason(twemproxy, monkeypatch):
    monkeypatch.setenv("PAWL_URL", twemproxy.url)
    for command in "ls", "token show", "token advance":
        assert "is a proxy" in pawl(*command.split(), status=119)
    assert "R19 warning" in doctor_problems()

    redlock = f"redlock://127.0.0.1:{twemproxy.port},127.0.0.1:1,127.0.0.1:{Redis().port}"
    for url, reason in [
        (f"{twemproxy.url}/1", "a proxy may not support SELECT"),
        (redlock, "a proxy may not support INFO"),
        (Twemproxy(1).url, "the proxy cannot run a script on its server"),
    ]:
        assert reason in pawl("run", "-u", url, "n", "true", status=120)
