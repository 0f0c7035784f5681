"""Which servers a URL trusts, and what doctor says about that."""

import concurrent.futures
import contextlib
import ctypes
import os
import socket
import threading

import pytest
from harness.command import doctor_problems, pawl
from harness.impostors import check_trust
from harness.process import defer, run
from harness.servers import Sentinel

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
