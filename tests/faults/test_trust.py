"""Which servers a URL trusts, and what doctor says about that."""

import concurrent.futures
import contextlib
import ctypes
import os
import shutil
import socket
import threading

import pytest
from harness.command import doctor_problems, pawl
from harness.impostors import (
    LOGIN,
    PASSWORD,
    Impostor,
    check_trust,
    create_files,
    impostor_for,
)
from harness.libpawl import Client, Error
from harness.process import Child, defer, reserve_port, run, scope, temporary_directory
from harness.timing import wait_until
from harness.servers import Redis, Sentinel
from harness.servers.redis import start_sentinel

CLONE_NEWNET = 0x40000000
REMOTE = "192.0.2.1"


# Guarantees: all-30 all-31 pg-30 mysql-30
@pytest.mark.slow
def test_url_talks_only_to_the_hosts_that_it_trusts(backend, monkeypatch):
    for name in "SSL_CERT_FILE", "SSL_CERT_DIR":
        monkeypatch.delenv(name, raising=False)

    def connect(url, variables):
        return pawl("who", "-u", url, "job", status=None, env=os.environ | variables)

    check_trust(backend, connect)


@pytest.fixture(scope="module")
def created_files():
    with scope():
        path = temporary_directory()
        with contextlib.chdir(path):
            create_files()
        yield path


@pytest.fixture
def files(created_files, directory):
    """The certificates of the impostors, in the working directory."""
    shutil.copytree(created_files, directory, dirs_exist_ok=True)


def hears(impostor, client):
    """Let the client try to reach the server, and return what the impostor has read."""
    with pytest.raises(Error):
        client.acquire(wait=0)
    return impostor.take_heard()


VERIFYING = {
    "redis": f"rediss://{LOGIN}?cacert=private.crt",
    "postgresql": f"postgresql://{LOGIN}/app?sslmode=verify-full&sslrootcert=private.crt",
    "mysql": f"mysql://{LOGIN}/app?ssl-ca=private.crt",
    "etcd": f"etcds://{LOGIN}?cacert=private.crt",
}
same_files = pytest.mark.xdist_group("impostors")


def client_of(impostor, url):
    return Client(url.replace("PORT", str(impostor.ports[0])))


# Guarantees: all-33
@same_files
@pytest.mark.backends(*VERIFYING)
def test_used_client_trusts_no_other_host_at_the_same_address(backend, files):
    impostor = impostor_for(backend, "genuine")
    client = client_of(impostor, VERIFYING[backend])
    for host in "genuine", "wrong-name", "self-signed", "no-tls", "genuine", "expired":
        impostor.pose_as(host)
        impostor.take_heard()  # from a connection that began before the change
        if host == "genuine":  # A call can get the error of such a connection.
            wait_until(lambda: hears(impostor, client))
        else:
            assert not any(hears(impostor, client) for _ in range(2)), host


@same_files
@pytest.mark.backends("postgresql", "mysql")
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_caller_of_a_set_user_id_program_does_not_choose_the_authority(backend, files, monkeypatch):
    def connect(real_user):
        os.setreuid(real_user, 0)
        with pytest.raises(Error):
            client_of(impostor, f"{backend}://{LOGIN}/app?ssl=true").acquire(wait=0)

    monkeypatch.setenv("SSL_CERT_FILE", "private.crt")
    impostor = impostor_for(backend, "genuine")
    for real_user in 0, 65534:
        assert Child(connect, real_user).succeeds()
        assert bool(impostor.take_heard()) == (real_user == 0)


# Guarantees: mysql-31
@same_files
@pytest.mark.backends("mysql")
def test_mysql_trusts_an_unverified_server_with_no_password(backend, files):
    for host, query in ("no-tls", ""), ("genuine", ""), ("genuine", "?ssl-mode=required"):
        impostor = impostor_for(backend, host)
        client = client_of(impostor, f"mysql://{LOGIN}/app{query}")
        for plugin in b"mysql_clear_password", b"dialog":
            for first_plugin in b"mysql_native_password", plugin:
                impostor.first_plugin, impostor.plugin = first_plugin, plugin
                assert PASSWORD.encode() not in hears(impostor, client), (host, query, plugin)


# Guarantees: mysql-31
@same_files
@pytest.mark.backends("mysql")
def test_mysql_trusts_no_server_with_a_file_or_with_statements_in_clear_text(backend, files):
    impostor = impostor_for(backend, "no-tls")
    impostor.plugin = None
    heard = hears(impostor, client_of(impostor, f"mysql://{LOGIN}/app"))
    assert b"SELECT" in heard and b"CERTIFICATE" not in heard

    client = client_of(impostor, f"mysql://{LOGIN}/app?ssl-mode=required")
    assert b"SELECT" not in hears(impostor, client)


def start_naming_sentinel(settings):
    """Return the start of a URL, and the port that the server names."""
    primary = Redis()
    start_sentinel(primary, *(f"{name} {value}" for name, value in settings.items()))
    return f"redis+sentinel://{LOGIN}/mymaster?tls=on&", primary.port


def start_naming_cluster(settings):
    """Its only node has all slots, and announces another port than its own."""
    announced = reserve_port()
    settings |= {
        "cluster-enabled": "yes",
        "cluster-port": reserve_port(),
        "cluster-announce-ip": "127.0.0.1",
        "cluster-announce-port": announced,
        "cluster-announce-tls-port": announced,
    }
    node = Redis(*(word for name, value in settings.items() for word in (f"--{name}", value)))
    node("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    node.set_password(PASSWORD)
    wait_until(lambda: "state:ok" in node("CLUSTER", "INFO"))
    return f"rediss://{LOGIN}?", announced


# Guarantees: redis-30
@same_files
@pytest.mark.backends("redis")
@pytest.mark.parametrize("start", [start_naming_sentinel, start_naming_cluster])
def test_address_from_a_server_is_verified_too(backend, files, directory, start):
    settings = {
        "tls-port": reserve_port(),
        "tls-cert-file": directory / "genuine.crt",
        "tls-key-file": directory / "genuine.key",
        "tls-auth-clients": "no",
    }
    url, named = start(settings)
    url = url.replace("PORT", str(settings["tls-port"]))

    for host in "genuine", "wrong-name", "self-signed", "no-tls":
        impostor = Impostor(host)
        query = f"cacert=private.crt&map=127.0.0.1:{named}>localhost:{impostor.ports[0]}"
        assert bool(hears(impostor, Client(url + query))) == (host == "genuine"), host


# Guarantees: redis-30
@pytest.mark.backends("redis")
def test_sentinel_and_primary_get_only_their_own_password(backend):
    impostor = Impostor("no-tls")
    url = f"redis+sentinel://{LOGIN}/mymaster"
    for query in "", "?sentinel-password=other":
        heard = hears(impostor, client_of(impostor, url + query))
        assert heard and PASSWORD.encode() not in heard

    primary = Redis()
    sentinel = start_sentinel(primary, "requirepass other")
    query = f"?sentinel-password=other&map=127.0.0.1:{primary.port}>localhost:{impostor.ports[0]}"
    for start in url, url.replace(f"app:{PASSWORD}@", ""):
        heard = hears(impostor, Client(start.replace("PORT", str(sentinel.port)) + query))
        assert heard and b"other" not in heard


def copy(source, destination):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            destination.sendall(data)
        destination.shutdown(socket.SHUT_WR)


def forward(listener, port):
    with contextlib.suppress(OSError):
        while True:
            ends = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
            for pair in ends, ends[::-1]:
                threading.Thread(target=copy, args=pair, daemon=True).start()


def remote_problems(url, ports):
    """Run doctor in a new network namespace, in which REMOTE and loopback lead to these ports."""

    def listen():
        if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:  # This affects only the calling thread.
            return []
        run("ip", "link", "set", "lo", "up")
        run("ip", "address", "add", REMOTE, "dev", "lo")
        return [socket.create_server(("", port)) for port in ports]

    with concurrent.futures.ThreadPoolExecutor(1) as inside:
        listeners = inside.submit(listen).result()
        if not listeners:
            pytest.skip("needs root and network namespaces")
        for listener, port in zip(listeners, ports):
            defer(listener.close)
            defer(listener.shutdown, socket.SHUT_RDWR)
            threading.Thread(target=forward, args=[listener, port], daemon=True).start()
        return inside.submit(doctor_problems, url).result()


# Guarantees: all-32
@pytest.mark.slow
def test_doctor_warns_of_an_unverified_connection_to_another_machine(service, backend):
    assert "C08 warning" not in doctor_problems(service.url)

    # Only the last host of a list becomes remote. Kubernetes always uses TLS.
    url = REMOTE.join(service.url.rsplit("127.0.0.1", 1))
    if backend == "kubernetes":
        url = url.partition("&cacert")[0] + "&tls-verify=off"
    assert "C08 warning" in remote_problems(url, service.ports)


@pytest.mark.slow
def test_doctor_warns_of_a_remote_primary_behind_local_sentinels():
    service = Sentinel()
    port = service.primary.port
    url = f"{service.url}?map=127.0.0.1:{port}>{REMOTE}:{port}"
    assert "C08 warning" in remote_problems(url, [*service.ports, port])
