"""The verification of certificates, and stalled handshakes."""

import pytest
from faults.redis.common import CLIENT_CERTIFICATE, fails, make_certificates
from faults.redlock.common import Client
from harness.libpawl import Denied, Unreachable
from harness.proxy import Proxy
from harness.servers import Redlock
from harness.timing import SLACK, takes, wait_until

TRUSTED = f"cacert=ca.crt&{CLIENT_CERTIFICATE}"


@pytest.fixture
def nodes():
    return Redlock().nodes


@pytest.fixture
def ports(nodes, directory):
    make_certificates()
    return [node.listen_with_tls(directory) for node in nodes]


def client_at(ports, query=TRUSTED, host="127.0.0.1"):
    addresses = ",".join(f"{host}:{port}" for port in ports)
    return Client(f"redlocks://{addresses}?instance-timeout=300&{query}")


def test_certificates_are_verified(ports):
    lock = client_at(ports).must_acquire()
    other = client_at(ports, f"{TRUSTED}&server-name=lock.test", "localhost")
    assert not other.attempt()
    lock.release()
    assert other.must_cycle() > lock.token

    with fails(Denied, "certificate required"):
        client_at(ports, "cacert=ca.crt").connect()


def test_stalled_handshake_costs_one_timeout(nodes, ports):
    proxies = [Proxy(port) for port in ports]
    client_at(ports).init()
    for node, proxy in zip(nodes, proxies):
        proxy.frozen = True
        client = client_at([proxy.ports[0] for proxy in proxies])
        with takes(at_most=1 + SLACK):
            client.connect()
        client.must_cycle()

        proxy.heal()  # The instance must now receive requests again.
        wait_until(lambda: str(client.must_cycle()) == node("GET", "pawl:%c:n"))


def test_stalled_majority_suggests_checking_tls(nodes, ports):
    nodes[0].pause()
    nodes[2].pause()
    with fails(Unreachable, "no quorum: 1 of 3", "check that the port uses TLS"):
        client_at(ports).connect(wait=3)
