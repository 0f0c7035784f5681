"""On every backend, tokens increase whatever happens to the service's data."""

import time

import pytest
from harness.command import pawl, skewed_environment
from harness.libpawl import Client


# Guarantees: redis-3 redlock-9 pg-10 mysql-3 etcd-12 k8s-4
def test_tokens_increase_after_a_crash(service):
    client = Client(service.url)
    before = client.cycle()

    service.restart()
    assert before < Client(service.url).cycle() < client.cycle()


# Guarantees: redis-3 pg-11 mysql-3 etcd-12 k8s-4
def test_tokens_increase_after_data_loss(service):
    client = Client(service.url)
    first = client.cycle()
    second = client.cycle()
    assert first < second

    service.lose_data()
    assert second < client.cycle() < Client(service.url).cycle()


# Redlock grants no lock after a majority was restored, until `pawl init --floor`.
# Guarantees: redis-3 pg-11 mysql-3 etcd-12 k8s-4
@pytest.mark.backends("redis", "postgresql", "postgresql-leases", "mysql", "etcd", "kubernetes")
def test_tokens_increase_after_a_restore(service, backend):
    client = Client(service.url)
    client.cycle()
    service.back_up()
    last = max(client.cycle() for _ in range(100 if backend.startswith("postgresql") else 5))

    service.restore()
    if backend.startswith("postgresql"):
        assert service("SELECT last_value FROM pawl.token") < last
    assert last < Client(service.url).cycle() < client.cycle()


# Guarantees: all-14
@pytest.mark.slow
@pytest.mark.backends("redis", "redlock", "postgresql", "postgresql-leases")
@pytest.mark.parametrize("offset", [3600, -3600])
def test_tokens_follow_the_clock_of_the_server_and_not_of_a_client(request, backend, offset):
    start_us = time.time_ns() // 1000
    url = request.getfixturevalue("service").url
    command = "run", "-q", "-w", "60s", "-u", url, "n", "printenv", "PAWL_TOKEN"

    first = int(pawl(*command, env=skewed_environment(offset), stderr=None))
    second = Client(url).cycle()
    assert start_us < first < second <= time.time_ns() // 1000
