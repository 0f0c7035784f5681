"""Faults of the API server that commands.bats cannot cause."""

import itertools
import time

import pytest
from faults.test_waiters import start_waiter
from harness.command import pawl
from harness.libpawl import Client
from harness.proxy import Proxy
from harness.timing import PATIENCE, let_pass

pytestmark = pytest.mark.backends("kubernetes")


def test_connection_is_retried_behind_a_load_balancer(service):
    """Every other connection is closed during its handshake, as if one API server were down."""
    is_down = itertools.cycle([True, False])
    proxy = Proxy(service)
    proxy.requests.rewrite = lambda data: b"" if data[:2] == b"\x16\x03" and next(is_down) else data
    pawl("run", "-u", proxy.url, "job", "true")
    assert proxy.connections > 1


def test_first_token_of_a_lease_is_above_the_second_of_its_creation(service):
    """A deleted Lease of the same name may have issued tokens in that second."""
    client = Client(service.url)
    client.connect()
    for name in "abcd":
        let_pass(1.01 - time.time() % 1)
        second = int(time.time())
        assert client.cycle(name) // 10**6 > second


# Guarantees: k8s-2 k8s-4
def test_lock_in_the_snapshot_and_its_waiter_survive_a_restore(service):
    """A starting server has loaded no Roles, so it denies the requests of this waiter."""
    service.set_password(service.password)
    client = Client(service.url)
    kept = client.acquire("kept")
    waiter = start_waiter(service.login_url(service.password), "kept")
    client.cycle()
    service.back_up()
    lost = max(client.cycle() for _ in range(5))

    service.restore()
    assert Client(service.url).cycle() > lost
    assert Client(service.url).is_busy("kept")
    kept.release()
    waiter.await_grant(PATIENCE)
