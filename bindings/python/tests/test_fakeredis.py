"""An application's tests may run against fakeredis instead of a Redis server."""

import threading

import pawl
import pytest

fakeredis = pytest.importorskip("fakeredis")


@pytest.fixture
def fake_url():
    with fakeredis.TcpFakeServer(("127.0.0.1", 0)) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"redis://127.0.0.1:{server.server_address[1]}"
        server.shutdown()


def test_locks_work_on_the_tcp_server(fake_url):
    with pawl.Client(fake_url) as holder, pawl.Client(fake_url) as rival:
        first = holder.acquire("job", timeout=60)
        first.verify()
        with pytest.raises(pawl.Busy):
            rival.acquire("job", timeout=0)

        threading.Timer(0.2, first.release).start()
        with rival.lock("job", timeout=60) as second:
            assert second.token > first.token
