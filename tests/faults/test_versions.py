"""A server below the minimum version is refused before anything is written.

A proxy lowers the version that the installed server reports. ./check --oldest instead installs
servers that really are too old, and sets PAWL_TEST_TOO_OLD to their version.
"""

import contextlib
import json
import os
import re
import socketserver
import ssl
import struct
import threading

import pytest
from harness.refusals import assert_keeps_failing
from harness.command import make_certificate, pawl
from harness.libpawl import Client, Error, Invalid, Timeout, Unsupported
from harness.process import defer
from harness.proxy import Proxy
from harness.servers import (
    BACKENDS,
    Etcd,
    MySQL,
    PgBouncer,
    PostgreSQL,
    Redis,
    RedisCluster,
    Redlock,
    Sentinel,
)

TOO_OLD = os.environ.get("PAWL_TEST_TOO_OLD")
REFUSED, DENIED = 119, 125
MINIMUMS = {
    "redis": "6.2",
    "redlock": "6.2",
    "postgresql": "12",
    "mysql": "8.0",
    "etcd": "3.4",
    "kubernetes": "1.25",
}

# What precedes the version in a reply, and the text that overwrites its start.
FAKES = {
    "redis": (rb"redis_version:|version\r\n\$\d\r\n", "6.0"),
    "redlock": (rb"redis_version:", "6.0"),
    "postgresql": (rb"server_version\0", "11"),
    "etcd": (rb"\x12[\5\6](?=3\.\d\.)", "3.3"),
}

HAS_DATA = {
    "redis": lambda server: server("DBSIZE"),
    "redlock": lambda group: any(node("DBSIZE") for node in group.nodes),
    "postgresql": lambda server: server("SELECT to_regnamespace('pawl')"),
    "mysql": lambda server: server("SHOW TABLES"),
    "etcd": lambda server: server.requests("LeaseGrant") + server.requests("Txn"),
    "kubernetes": lambda server: server.request(
        "/apis/coordination.k8s.io/v1/namespaces/default/leases/n"
    ),
}


def aged(service, backend):
    """Return a proxy behind which the service is too old."""
    proxy = Proxy(service)
    if not TOO_OLD:
        before, version = FAKES[backend]
        pattern = re.compile(b"(%s).{%d}" % (before, len(version)))
        proxy.replies.rewrite = lambda data: pattern.sub(rb"\g<1>" + version.encode(), data)
    return proxy


def run_job(url, *options):
    """The wait is longer than the test's patience, so a refusal must not count as an outage."""
    return "run", "-w", "1h", "-u", url, *options, "n", "touch", "ran"


def assert_refused(command, backend, found=None):
    output = " ".join(pawl(*command, status=REFUSED).split())
    found = found or TOO_OLD or FAKES[backend][1]
    assert re.search(rf"runs \w+ v?{re.escape(found)}.*needs {MINIMUMS[backend]} or later", output)
    assert not os.path.exists("ran")


@pytest.mark.backends(*(MINIMUMS if TOO_OLD else [*FAKES, "mysql"]))
def test_too_old_server_is_refused_by_every_command(backend):
    found = None
    if backend == "etcd":
        server = Etcd(start=False)
        server.command.remove("--bcrypt-cost=4")  # unknown before 3.4
        server.start()
    elif backend == "mysql" and not TOO_OLD:
        found = "5.7.44-log"
        server = MySQL(f"--version={found}")
    else:
        server = BACKENDS[backend]()
    url = server.url if found else aged(server, backend).url

    commands = [
        run_job(url),
        ("hold", "-u", url, "n"),
        ("who", "-u", url, "n"),
        ("ls", "-u", url),
        ("doctor", url),
    ]
    if backend != "redlock":
        commands += [run_job(url, "--once-per", "1h"), ("break", "-u", url, "n")]
    if backend in ("redlock", "postgresql", "mysql"):
        commands += [("init", url)]
    if backend in ("redis", "postgresql", "mysql"):
        commands += [run_job("file:.", "--seal", url), ("fence", "show", url)]
    for command in commands:
        assert_refused(command, backend, found)
    assert not HAS_DATA[backend](server)


@pytest.mark.backends("postgresql")
@pytest.mark.parametrize("mode", ["session", "transaction"])
def test_too_old_server_is_refused_behind_a_pooler(backend, mode):
    pooler = PgBouncer(aged(PostgreSQL(), backend), mode)
    assert_refused(run_job(f"{pooler.url}?pooler={mode}"), backend)


@pytest.mark.backends("postgresql")
def test_too_old_server_is_refused_by_the_install_script(backend):
    server = PostgreSQL()
    script = pawl("init", "--print", server.url, stderr=None)
    if not TOO_OLD:
        script = script.replace("current_setting(''server_version_num'')", "110022")
    server.connect().fails(script, "0A000", f"needs {MINIMUMS[backend]} or later")
    assert not HAS_DATA[backend](server)


def test_mariadb_has_its_own_minimum():
    output = pawl("init", MySQL("--version=10.5.29-MariaDB-log").url, status=REFUSED)
    assert "runs MariaDB 10.5.29-MariaDB-log, but pawl needs 10.6 or later" in output


def test_redis_without_info_is_judged_by_hello():
    assert_refused(run_job(aged(Redis("--rename-command", "INFO", "HIDDEN"), "redis").url), "redis")


def test_old_primary_is_refused_behind_sentinels():
    group = Sentinel()
    [port] = aged(group.primary, "redis").ports
    url = f"{group.url}?map=127.0.0.1:{group.primary.port}>127.0.0.1:{port}"
    assert_refused(run_job(url), "redis")


@pytest.mark.slow
def test_old_cluster_node_is_refused_although_the_seed_is_new():
    cluster = RedisCluster()
    shard = cluster.locate("{a}")
    [port] = aged(shard.primary, "redis").ports
    query = f"?prefix={{a}}:&map=127.0.0.1:{shard.primary.port}>127.0.0.1:{port}"
    assert_refused(run_job(shard.other_primary.url + query), "redis")
    assert not shard.primary("DBSIZE")


def test_old_redlock_node_does_not_complete_a_quorum():
    group = Redlock()
    group.nodes[1].kill()
    url = group.url_at(aged(group.nodes[0], "redlock").ports + group.ports[1:])
    assert_refused(run_job(url), "redlock")


def test_old_etcd_member_is_refused_after_a_failover_and_by_doctor():
    server = Etcd()
    new, old = Proxy(server), aged(server, "etcd")
    url = f"etcd://127.0.0.1:{new.ports[0]},127.0.0.1:{old.ports[0]}"
    assert_refused(("doctor", url), "etcd")

    client = Client(url)
    client.cycle()
    new.disconnect()
    assert_keeps_failing(Unsupported, "runs etcd 3.3", client.cycle)


def serve_http2(replies, tls=None):
    """Answer each connection's requests with these (headers, body), and then start again."""
    DATA, HEADERS, SETTINGS, END_STREAM, END_HEADERS = 0, 1, 4, 1, 4

    def frame(kind, flags, stream, payload):
        return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload

    def serve(connection):
        file = connection.makefile("rb")
        file.read(24)  # the preface
        connection.sendall(frame(SETTINGS, 0, 0, b""))
        while head := file.read(9):
            length_and_kind, _, stream = struct.unpack(">IBI", head)
            file.read(length_and_kind >> 8)
            if length_and_kind & 255 == HEADERS:
                headers, body = replies[stream // 2 % len(replies)]
                block = "".join(
                    f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items()
                )
                connection.sendall(
                    frame(HEADERS, END_HEADERS, stream, block.encode())
                    + frame(DATA, END_STREAM, stream, body)
                )

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError):
                serve(tls.wrap_socket(self.request, server_side=True) if tls else self.request)

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
    defer(server.server_close)
    defer(server.shutdown)
    return f"127.0.0.1:{server.server_address[1]}"


def serve_kubernetes(*replies):
    """Return the URL of an API server with these replies."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*make_certificate("ca"))
    tls.set_alpn_protocols(["h2"])
    return f"kubernetes://{serve_http2(replies, tls)}?cacert=ca.crt"


def http(status, **fields):
    return {":status": str(status)}, json.dumps(fields).encode()


def grpc(status, message="-"):
    return {":status": "200", "grpc-status": str(status), "grpc-message": message}, bytes(5)


NO_STATUS = "needs etcd 3.4 or later, and access to /etcdserverpb.Maintenance/Status"
NO_USER = grpc(3, "etcdserver: user name is empty")


@pytest.mark.parametrize(
    "replies, status, text",
    [
        pytest.param([grpc(7, "RBAC: access denied")], REFUSED, NO_STATUS, id="proxy denies"),
        pytest.param([http(403)], REFUSED, NO_STATUS, id="HTTP proxy denies"),
        pytest.param([grpc(12)], REFUSED, NO_STATUS, id="proxy has no route"),
        pytest.param([grpc(0)], REFUSED, NO_STATUS, id="empty version"),
        pytest.param([NO_USER, grpc(12)], REFUSED, "needs etcd 3.4", id="old etcd denies"),
        pytest.param([NO_USER, grpc(0)], DENIED, "next request", id="new etcd denies"),
    ],
)
def test_etcd_that_hides_its_version(replies, status, text):
    address = serve_http2([*replies, *[grpc(7, "next request")] * 20])
    assert text in pawl(*run_job(f"etcd://{address}"), status=status)
    if status == REFUSED:
        assert_keeps_failing(Unsupported, text, Client(f"etcd://{address}").acquire)


@pytest.mark.parametrize(
    "reply, status, text",
    [
        *(
            (
                http(200, gitVersion=old),
                REFUSED,
                f"runs Kubernetes {old}, but pawl needs 1.25 or later",
            )
            for old in ["v1.24.17-eks-4f4795d", "v1.24.3+k3s1", "v1.9.11-gke.1300"]
        ),
        *(
            (http(200, gitVersion=new), DENIED, "next request")
            for new in ["v1.25.0+rke2r1", "v1.100.2-gke.1", "v2.0.0"]
        ),
        (http(403, message="system:anonymous"), REFUSED, "allow get on /version"),
        (http(404), REFUSED, "allow get on /version"),
        (http(200), REFUSED, "allow get on /version"),
    ],
)
def test_kubernetes_version_is_checked_before_the_first_write(reply, status, text):
    no_lease = http(404, details={"kind": "leases"})
    denials = [http(401, message="next request")] * 20 if status == DENIED else []
    url = serve_kubernetes(no_lease, reply, *denials)
    assert text in pawl(*run_job(url), status=status)
    if status == REFUSED:
        assert_keeps_failing(Unsupported, re.escape(text), Client(url).acquire)


def test_kubernetes_version_is_checked_after_a_failed_check():
    no_lease, old = http(404, details={"kind": "leases"}), http(200, gitVersion="v1.24.17")
    client = Client(serve_kubernetes(no_lease, http(401), *[no_lease, old] * 20))
    with contextlib.suppress(Error):
        client.acquire(wait=0)
    assert_keeps_failing(Unsupported, "needs 1.25", client.acquire)


def test_missing_namespace_of_kubernetes_is_reported_each_time():
    no_leases = {":status": "200", "date": "Mon, 01 Jan 2024 00:00:00 GMT"}, b'{"items": []}'

    # This reply also passes for the version, which a client requests only once.
    missing = http(404, message="no such namespace", gitVersion="v1.30.0")
    url = serve_kubernetes(no_leases, missing, missing, *[no_leases, missing] * 9)
    assert_keeps_failing(Invalid, "create the namespace", Client(url).inspect, None)


@pytest.mark.slow
def test_hold_excludes_a_waiter_for_several_ttls(service):
    ttl = 5
    lock = Client(service.url, ttl=ttl).acquire()
    rival = Client(service.url)
    with pytest.raises(Timeout):
        rival.acquire(wait=4 * ttl)
    assert rival.is_busy()
    assert lock.held

    token = lock.token
    lock.release()
    assert rival.cycle() > token
