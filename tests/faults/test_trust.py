"""Which servers a URL trusts, and what doctor says about that."""

import concurrent.futures
import contextlib
import ctypes
import os
import shutil
import socket
import ssl
import sys
import threading
from pathlib import Path

import pytest
from harness.command import doctor_problems, pawl
from harness.impostors import (
    LOGIN,
    PASSWORD,
    THREE,
    HTTPRedirector,
    Impostor,
    RedisRedirector,
    check_trust,
    create_files,
    impostor_for,
)
from harness.libpawl import Client, Error, Unsafe, Unsupported
from harness.process import BUILD, Child, defer, reserve_port, run, scope, temporary_directory
from harness.timing import wait_until
from harness.servers import Redis, Sentinel
from harness.servers.redis import start_sentinel

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
NOBODY = 65534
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
    "redlock": f"redlocks://{THREE}?cacert=private.crt",
    "kubernetes": f"kubernetes://:{PASSWORD}@localhost:PORT/default?cacert=private.crt",
}
OWN_TLS = {
    "redis": f"rediss://{LOGIN}",
    "etcd": f"etcds://{LOGIN}",
    "kubernetes": f"kubernetes://:{PASSWORD}@localhost:PORT/default",
}
same_files = pytest.mark.xdist_group("impostors")


def client_of(impostor, url):
    return Client(impostor.fill_in(url))


# Guarantees: all-33
@same_files
@pytest.mark.backends(*VERIFYING)
def test_used_client_trusts_no_other_host_at_the_same_address(backend, files):
    def is_refused_after_contact(host):
        was_contacted = impostor.was_contacted
        assert not hears(impostor, client), host
        return was_contacted

    impostor = impostor_for(backend, "genuine")
    client = client_of(impostor, VERIFYING[backend])
    for host in "genuine", "wrong-name", "self-signed", "no-tls", "genuine", "expired":
        impostor.pose_as(host)
        impostor.take_heard()  # from a connection that began before the change
        impostor.was_contacted = False

        # A call can get the error of such a connection, or come before the client connects again.
        if host == "genuine":
            wait_until(lambda: hears(impostor, client))
        else:
            wait_until(lambda: is_refused_after_contact(host))


OPENSSL_POLICY = """
openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = defaults
[defaults]
MinProtocol = {}
CipherString = DEFAULT@SECLEVEL=0
"""


# Guarantees: all-34
@same_files
@pytest.mark.parametrize(
    "backend, policy, too_old",
    [(backend, "TLSv1", ssl.TLSVersion.TLSv1_1) for backend in VERIFYING]
    # libpq replaces OpenSSL's minimum with ssl_min_protocol_version.
    + [(name, "TLSv1.3", ssl.TLSVersion.TLSv1_2) for name in VERIFYING if name != "postgresql"],
)
def test_url_trusts_no_tls_below_its_own_minimum_or_that_of_openssl(
    backend, policy, too_old, files, monkeypatch
):
    Path("openssl.cnf").write_text(OPENSSL_POLICY.format(policy))
    monkeypatch.setenv("OPENSSL_CONF", "openssl.cnf")
    impostor = impostor_for(backend, "genuine")
    url = impostor.fill_in(VERIFYING[backend])
    pawl("who", "-u", url, "job", status=None)
    assert impostor.take_heard()

    impostor.limit_tls(too_old)
    error = pawl("who", "-u", url, "job", status=None)
    assert not impostor.take_heard()
    assert "protocol" in error


# Guarantees: all-35
@same_files
@pytest.mark.backends("etcd", "kubernetes")
def test_http_redirect_is_not_followed(backend, files):
    """The target has a valid certificate, so only the refusal to follow protects the password."""
    server, target = HTTPRedirector("genuine"), Impostor("genuine")
    server.location = f"https://localhost:{target.ports[0]}/"
    for server.status in 301, 302, 303, 307, 308:
        client = client_of(server, OWN_TLS[backend] + "?cacert=private.crt")
        for _ in range(2):
            with pytest.raises(Error, match=f"HTTP (status )?{server.status}"):
                client.acquire(wait=0)
        client.close()
    assert not target.was_contacted


# --- Privileged programs, whose environment belongs to their caller ---

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
each_kind_of_id = pytest.mark.parametrize("set_ids", [os.setreuid, os.setregid])

# Each variable makes an ordinary program trust this host.
AUTHORITIES = {
    "SSL_CERT_FILE": ("private.crt", "genuine"),
    "SSL_CERT_DIR": ("authorities", "public-genuine"),
    "HOME": ("home", "genuine"),
}


def impostor_trusted_through(variable, backend, monkeypatch):
    value, host = AUTHORITIES[variable]
    for name in "SSL_CERT_FILE", "SSL_CERT_DIR":
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv(variable, value)
    return impostor_for(backend, host)


@same_files
@needs_root
@each_kind_of_id
@pytest.mark.parametrize(
    "backend, variable",
    [
        ("postgresql", "SSL_CERT_FILE"),
        ("postgresql", "HOME"),
        ("mysql", "SSL_CERT_FILE"),
        ("mysql", "SSL_CERT_DIR"),
    ],
)
def test_caller_of_a_privileged_program_does_not_choose_the_authority(
    backend, variable, set_ids, files, monkeypatch
):
    def connect(real_id):
        client = client_of(impostor, f"{backend}://{LOGIN}/app?ssl=true")
        set_ids(real_id, 0)  # only now, because that user may be unable to find the module
        with pytest.raises(Error):
            client.acquire(wait=0)

    impostor = impostor_trusted_through(variable, backend, monkeypatch)
    for real_id in 0, NOBODY:
        assert Child(connect, real_id).succeeds()
        assert bool(impostor.take_heard()) == (real_id == 0)


# Takes libpawl, a URL and a directory to enter. Prints the error code of an attempt to connect.
# Like many privileged programs, it first makes its real ID equal to its effective one.
CONNECT = """
import ctypes, os, sys
os.setgid(os.getegid())
library, client = ctypes.CDLL(sys.argv[1]), ctypes.c_void_p()
os.chdir(sys.argv[3])
code = library.pawl_open(sys.argv[2].encode(), None, ctypes.byref(client), None)
print(code or library.pawl_connect(client, ctypes.c_int64(0), None))
"""


def connect_in_new_program(library, url, directory=".", prefix=()):
    if "libasan" in run("ldd", BUILD / "src/libpawl.so"):
        pytest.skip("this program cannot load a library with a sanitizer")
    return int(run(*prefix, sys.executable, "-ISc", CONNECT, library, url, directory))


@same_files
@needs_root
@pytest.mark.backends("redis", "mysql")
@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_caller_does_not_choose_the_authority_after_the_program_has_made_its_ids_equal(
    backend, variable, files, monkeypatch
):
    """For Redis, OpenSSL reads these variables itself."""
    impostor = impostor_trusted_through(variable, backend, monkeypatch)
    url = impostor.fill_in(OWN_TLS.get(backend, f"mysql://{LOGIN}/app?ssl=true"))
    for real_id in 0, NOBODY:
        prefix = "setpriv", f"--rgid={real_id}", "--keep-groups"
        assert connect_in_new_program(BUILD / "src/libpawl.so", url, prefix=prefix)
        assert bool(impostor.take_heard()) == (real_id == 0)


# Guarantees: mysql-32
@needs_root
@pytest.mark.backends("mysql")
@pytest.mark.parametrize("variable", ["MARIADB_PLUGIN_DIR", "LIBMYSQL_PLUGINS"])
def test_caller_of_a_privileged_program_does_not_choose_a_plugin(backend, variable, monkeypatch):
    monkeypatch.setenv(variable, "planted")
    url = f"mysql://app@127.0.0.1:{reserve_port()}/app"
    for real_id in 0, NOBODY:
        prefix = "setpriv", f"--rgid={real_id}", "--keep-groups"
        code = connect_in_new_program(BUILD / "src/libpawl.so", url, prefix=prefix)
        assert (code == Unsafe.code) == (real_id == NOBODY)


@same_files
@needs_root
@each_kind_of_id
@pytest.mark.backends("kubernetes")
def test_caller_of_a_privileged_program_does_not_choose_the_cluster(backend, set_ids, files):
    def in_pod():
        """The network namespace keeps the lookup of the default name on this machine."""
        assert ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWNET) == 0
        run("ip", "link", "set", "lo", "up")
        run("mount", "-n", "--make-rprivate", "/")
        run("mount", "-n", "-t", "tmpfs", "tmpfs", "/var/run")
        os.umask(0o022)
        account = Path("/var/run/secrets/kubernetes.io/serviceaccount")
        account.mkdir(parents=True)
        (account / "namespace").write_text("default")
        (account / "token").write_text(PASSWORD)
        (account / "ca.crt").write_text(Path("private.crt").read_text())

        with scope():
            impostor = Impostor("genuine")
            os.environ["KUBERNETES_SERVICE_HOST"] = "localhost"
            os.environ["KUBERNETES_SERVICE_PORT"] = str(impostor.ports[0])
            assert hears(impostor, Client("kubernetes:"))
            for host in "self-signed", "other-authority", "wrong-name":
                other = Impostor(host)
                os.environ["KUBERNETES_SERVICE_PORT"] = str(other.ports[0])
                assert not hears(other, Client("kubernetes:")) and other.was_contacted, host

            set_ids(0, NOBODY)
            with pytest.raises(Error, match="kubernetes.default.svc"):
                Client("kubernetes:").acquire(wait=0)

    if run("unshare", "-mn", "true", check=False):
        pytest.skip("needs root and network namespaces")
    assert Child(in_pod).succeeds()


@needs_root
@each_kind_of_id
def test_caller_of_a_privileged_program_does_not_choose_the_lock_directory(set_ids, directory):
    user = 4003  # Only a user without a passwd entry gets the directory from HOME.

    def acquire(real_id):
        os.environ["HOME"] = str(directory)
        os.setregid(real_id if set_ids is os.setregid else user, user)
        os.setreuid(real_id if set_ids is os.setreuid else user, user)
        with contextlib.suppress(Error):
            Client("file:").cycle()

    os.chown(directory, user, user)
    if run("setpriv", f"--reuid={user}", "ls", "-d", directory, check=False) != f"{directory}\n":
        pytest.skip("other users cannot reach the temporary directory")
    for real_id in NOBODY, user:
        assert Child(acquire, real_id).succeeds()
        assert (directory / ".local").exists() == (real_id == user)


# --- Code and settings that another user could plant ---


# Guarantees: redis-31
def test_modules_come_only_from_the_directory_of_the_library(monkeypatch):
    def install(source, *directories):
        for directory in directories:
            os.makedirs(directory, exist_ok=True)
            shutil.copy(BUILD / "src" / source, directory)

    def loads_module(library):
        code = connect_in_new_program(library, "redis+unix:///nonexistent", "planted")
        return code != Unsupported.code

    module = "backends/redis/pawl-redis.so"
    install("libpawl.so", "lib", "planted/lib")
    install(module, ".", "pawl", "planted", "planted/pawl", "planted/lib/pawl")
    os.symlink("../lib/libpawl.so", "planted/link.so")
    monkeypatch.setenv("LD_LIBRARY_PATH", os.path.abspath("planted"))

    paths = [
        os.path.abspath("lib/libpawl.so"),
        os.path.abspath("planted/link.so"),
        "lib/libpawl.so",
    ]
    assert not list(filter(loads_module, paths))
    install(module, "lib/pawl")
    assert all(map(loads_module, paths))


@same_files
@pytest.mark.backends("mysql")
def test_mysql_trusts_no_option_file(backend, files, directory, monkeypatch):
    for name in "my.cnf", ".my.cnf":
        Path(name).write_text("[client]\nuser=planted\ninit-command=DO 'planted'\n")
    for name in "HOME", "MYSQL_HOME", "MARIADB_HOME":
        monkeypatch.setenv(name, str(directory))

    impostor = impostor_for(backend, "no-tls")
    impostor.plugin = None
    heard = hears(impostor, client_of(impostor, f"mysql://{LOGIN}/app"))
    assert b"SELECT" in heard and b"planted" not in heard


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
@same_files
@pytest.mark.backends("redis")
@pytest.mark.parametrize("code", ["MOVED", "ASK"])
def test_target_of_a_redirection_is_verified_too(backend, files, code):
    for host in "genuine", "wrong-name", "self-signed", "no-tls":
        node, target = RedisRedirector("genuine"), Impostor(host)
        node.redirection = f"{code} 0 localhost:{target.ports[0]}"
        client = client_of(node, VERIFYING[backend])
        client.start()
        wait_until(lambda: target.heard if host == "genuine" else target.was_contacted)
        client.close()
        assert (PASSWORD.encode() in target.take_heard()) == (host == "genuine"), host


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
