"""On every backend, tokens increase whatever happens to the service's data."""

import pytest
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
    first, second = client.cycle(), client.cycle()
    assert first < second

    service.lose_data()
    assert second < client.cycle() < Client(service.url).cycle()


# Redlock grants no lock after a majority was restored, until `pawl init --floor`.
# Guarantees: redis-3 pg-11 mysql-3 etcd-12 k8s-4
@pytest.mark.backends("redis", "postgresql", "mysql", "etcd", "kubernetes")
def test_tokens_increase_after_a_restore(service, backend):
    client = Client(service.url)
    client.cycle()
    service.back_up()
    last = max(client.cycle() for _ in range(100 if backend == "postgresql" else 5))

    service.restore()
    if backend == "postgresql":
        assert service("SELECT last_value FROM pawl.token") < last
    assert last < Client(service.url).cycle() < client.cycle()
