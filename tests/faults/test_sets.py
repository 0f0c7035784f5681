"""Sets of names where a service makes them costly."""

import pytest
from harness.libpawl import Client, Timeout, Unreachable
from harness.proxy import Proxy
from harness.servers import Kubernetes, PgBouncer, PostgreSQL, Redis


@pytest.mark.slow
def test_timeout_covers_the_round_trips_of_free_names():
    server = Redis()
    proxy = Proxy(server)
    proxy.replies.delay = 0.1
    first, *others = (f"n{i}" for i in range(256))
    with pytest.raises(Timeout, match=r"after acquiring \d+ of 256 names"):
        Client(proxy.url).acquire(first, 1, also=others)
    Client(server.url).cycle(first, also=others)


@pytest.mark.slow
def test_set_that_exceeds_the_pool_reports_the_cause_and_the_remedy():
    pooler = PgBouncer(PostgreSQL().init(), default_pool_size=3)
    client = Client(f"{pooler.url}?pooler=transaction")
    for wait in 0, 2:
        with pytest.raises(Unreachable, match="each held lock.*enlarge the pool"):
            client.acquire("a", wait, also=["b", "c", "d"])
    client.cycle("a", also=["b", "c"])


@pytest.mark.slow
def test_new_leases_of_a_set_share_their_first_second():
    client = Client(Kubernetes().url)
    names = [f"n{i:02}" for i in range(20)]
    client.acquire(names[0], also=names[1:])

    # A token starts with the server's time. Alone, each name would wait for a new second.
    assert len({entry.token // 1_000_000 for entry in client.inspect(None)}) < len(names)
