"""`pawl doctor` reports faults that involve several Redis servers, or the start of one."""

import pytest
from faults.redis.emulators import Managed
from harness.command import doctor_problems, pawl
from harness.process import reserve_port
from harness.servers.redis import Redis, start_sentinel

pytestmark = pytest.mark.command


def problems(url, **options):
    """On a busy machine, a reply that is delayed by a second appears as clock skew."""
    return doctor_problems(url, **options) - {"C02 warning"}


@pytest.fixture
def server():
    return Redis(durable=True)


def test_replica_without_sentinels(server):
    (replica := Redis()).follow(server)
    assert problems(server.url) == {"R02 unsafe"}
    summary = pawl("doctor", "--for", "efficiency", server.url).splitlines()[1]
    assert summary == "good for   efficiency: yes        correctness: NO"
    assert "replica" in pawl("doctor", replica.url, status=120)

    server("CONFIG", "SET", "min-replicas-to-write", 2)
    assert problems(server.url, wait=4) == {"C01 unsafe", "R02 unsafe"}


def test_failed_save(server):
    server.break_saving()
    assert problems(server.url) == {"R06 unsafe"}


def test_cluster_without_slots():
    node = Redis("--cluster-enabled", "yes", "--cluster-port", reserve_port())
    assert "has no slots" in pawl("doctor", node.url, status=120)


def test_load_balancer_in_front_of_independent_servers(server):
    url = Managed(server, Redis(durable=True)).url
    assert "R20 unsafe" in doctor_problems(url)
    pawl("doctor", "--for", "efficiency", url, status=2)


def test_server_that_is_loading_its_data():
    (server := Redis()).restart_loading()
    assert {"C01 unsafe", "R07 warning", "R05 warning"} <= doctor_problems(server.url, wait=4)


def test_clock_that_is_a_minute_ahead():
    (server := Redis(durable=True, skewed=True)).shift_clock(60)
    assert doctor_problems(server.url) == {"C02 warning"}


def test_fragile_sentinels(server):
    def url(*addresses):
        return f"redis+sentinel://{','.join(addresses)}/mymaster"

    def assert_warning(addresses, text=""):
        assert problems(url(*addresses)) == {"R15 warning"}
        assert f"R15  sentinels: {text}" in pawl("doctor", url(*addresses), status=1)

    sentinels = [start_sentinel(server, hosts=[f"127.0.0.{i}", f"127.0.1.{i}"]) for i in (2, 3, 4)]
    local = [f"127.0.0.1:{sentinel.port}" for sentinel in sentinels]
    a, b, c = [f"127.0.0.{i}:{sentinel.port}" for i, sentinel in enumerate(sentinels, 2)]
    assert problems(url(a, b, c)) == set()

    assert_warning(local[:1])
    assert "can name the old primary" in pawl("doctor", url(a), status=1)
    assert_warning(local)
    assert_warning(
        [a, b, b.replace("127.0.0", "127.0.1")], "the URL names 3, but only 2 distinct by ID"
    )
    assert_warning(
        local[:1] * 3, "the URL names 3, but only 1 distinct by ID; all are on the primary's host"
    )
    sentinels[2].kill()
    assert_warning([a, b, c], f"the URL names 3; unreachable: {c}")
