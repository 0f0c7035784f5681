"""Passwords and interrupted logins, on every backend."""

import contextlib
import os
import re
import shutil
from pathlib import Path

import pytest
from faults.redis.probe import Probe
from faults.test_waiters import start_waiter
from harness.command import make_certificate, pawl
from harness.libpawl import DEGRADED, WAITING, Client, Denied, Unreachable
from harness.proxy import Proxy
from harness.servers import Etcd, MySQL, PostgreSQL, Redis
from harness.timing import PATIENCE, wait_until


def test_only_the_right_password_is_accepted(service):
    service.set_password(service.password)
    client = Client(service.login_url(service.password))
    client.connect()
    client.cycle()

    for operation in Client.connect, Client.acquire, Client.inspect:
        with pytest.raises(Denied, match="127.0.0.1") as error:
            operation(Client(service.login_url("mistyped")))
        assert "mistyped" not in str(error.value)


def test_password_from_a_pipe_serves_every_connection(service):
    service.set_password(service.password)
    url = service.login_url(Path("/dev/stdin"))
    pawl("run", "-w", "60s", "-u", url, "n", "true", input=service.password + "\n")

    # A detached holder has only what its parent has read.
    reader, writer = os.pipe()
    with open(reader), open(writer, "w") as pipe:
        pipe.write(service.password + "\n")
        pipe.close()
        url = service.login_url(Path(f"/dev/fd/{reader}"))
        handle = pawl("hold", "-d", "-w", "60s", "-u", url, "n", pass_fds=[reader], stderr=None)
    pawl("release", handle.strip())


# Guarantees: run-12 etcd-16 k8s-2
def test_clients_follow_a_rotated_password_file(service, directory):
    file = directory / "password"
    file.touch(0o600)
    file.write_text(service.password + "\n")
    service.set_password(service.password)
    proxy = Proxy(service)
    client = Client(service.login_url(file, proxy.url))
    lock = client.acquire()
    blocker = Client(service.login_url(file)).acquire("busy")
    waiter = start_waiter(service.login_url(file, proxy.url), "busy")

    file.write_text("changed\n")
    service.set_password("changed")
    with pytest.raises(Denied):
        Client(service.login_url(service.password)).connect()

    proxy.cut()
    if service.has_leases:
        lock.verify()
        lock.release()
    assert client.cycle() > lock.token
    blocker.release()
    waiter.await_grant(PATIENCE)


# Guarantees: all-3
@pytest.mark.slow
def test_wait_outlasts_denied_access(service, directory):
    file = directory / "password"
    file.touch(0o600)
    file.write_text(service.password)
    service.set_password(service.password)
    holders_file = Path(shutil.copy(file, directory / "holder"))
    holder = Client(service.login_url(holders_file)).acquire()
    proxy, events = Proxy(service), []
    waiter = Client(service.login_url(file, proxy.url), observe=events.append).start()
    wait_until(lambda: any(event.type == WAITING for event in events))

    holders_file.write_text("changed")
    service.set_password("changed")
    proxy.cut()
    denial = re.compile("password|denied|unauthorized", re.I)
    wait_until(lambda: any(e.type == DEGRADED and denial.search(e.message) for e in events))

    file.write_text("changed")
    holder.release()
    waiter.await_grant(PATIENCE)


def start_with_tls(backend, directory):
    """Return a proxy, and a URL through it that uses TLS without verifying the server."""
    make_certificate("ca")
    certificate, key = make_certificate("server", authority="ca")
    if backend == "mysql":
        proxy = Proxy(MySQL(f"--ssl-cert={certificate}", f"--ssl-key={key}").init())
        return proxy, f"{proxy.url}?ssl-mode=required"
    if backend == "postgresql":
        server = PostgreSQL().init()
        server.enable_tls(certificate, key)
        proxy = Proxy(server)
        return proxy, f"{proxy.url}?sslmode=require"
    if backend == "etcd":
        proxy = Proxy(Etcd(f"--cert-file={certificate}", f"--key-file={key}").port)
        return proxy, f"etcds://127.0.0.1:{proxy.ports[0]}?tls-verify=off"
    server = Redis()
    proxy = Proxy(server.listen_with_tls(directory))
    server("CONFIG", "SET", "tls-auth-clients", "no")
    return proxy, f"rediss://127.0.0.1:{proxy.ports[0]}?tls-verify=off"


@pytest.mark.backends("mysql", "postgresql", "etcd", "redis")
def test_interrupted_login_with_tls_is_not_a_refusal(backend, directory):
    """A waiter gives up after a refusal, but tries again if the service is unreachable."""
    proxy, url = start_with_tls(backend, directory)

    def connects_within(size):
        proxy.cut()
        proxy.replies.received, proxy.replies.close_after = 0, size
        with contextlib.suppress(Unreachable):
            return Probe(url, backend=backend)

    # The login ends after more and more of the server's bytes, until it is complete.
    assert next(filter(connects_within, range(0, 20000, 50))) > 0
