"""pawl, redis-py's Lock and clients that use SET NX exclude each other and wait for each other.

None of them releases another's lock.
"""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.command import pawl
from harness.libpawl import Client
from harness.servers import Redis
from harness.timing import LONG_TTL, PATIENCE, SLACK, let_pass, takes, wait_until
from redis.exceptions import LockError

COMPARE_AND_DELETE = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])"


@pytest.fixture
def server():
    return Redis()


@pytest.fixture
def url(server):
    return f"{server.url}?prefix="  # The other clients use no prefix.


# Guarantees: redis-1
def test_other_clients_respect_a_lock_of_pawl(server, url):
    lock = Client(url).acquire()
    assert not server("SET", "n", "me", "NX")
    assert not server("EVAL", COMPARE_AND_DELETE, 1, "n", "me")

    stranger = server.client.lock("n", timeout=LONG_TTL)
    assert not stranger.acquire(blocking=False)
    stranger.local.token = b"stranger"
    with pytest.raises(LockError):
        stranger.release()

    lock.release()  # This fails if another client has removed the key.
    assert server("SET", "n", "me", "NX")


# Guarantees: redis-1
def test_pawl_polls_until_another_client_releases(server, url):
    server("SET", "n", "me", "NX", "EX", LONG_TTL)
    pawl("run", "-u", url, "-n", "n", "true", status=123)
    assert "another program" in pawl("who", "-u", url, "n")

    before = server.calls()
    with takes(at_least=1, at_most=1 + SLACK) as watch:
        pawl("run", "-u", url, "-w", "1", "n", "true", status=124)
    assert server.calls() - before <= 30 * watch.elapsed
    assert server("GET", "n") == "me"

    before, waiter = server.calls(), Client(url).start()
    wait_until(lambda: server.calls() >= before + 10, 1 + SLACK)
    assert server("EVAL", COMPARE_AND_DELETE, 1, "n", "me")
    waiter.await_grant(SLACK)


def test_pawl_acquires_when_a_lock_of_redis_py_expires(server, url):
    expiring = server.client.lock("n", timeout=1)
    with takes(at_least=1, at_most=1 + SLACK):
        expiring.acquire()
        lock = Client(url).acquire()
    with pytest.raises(LockError):
        expiring.release()
    lock.release()


def test_critical_sections_do_not_overlap(server, url):
    inside = threading.Lock()

    def take_turns(acquire):
        for _ in range(50):
            lock = acquire()
            assert inside.acquire(blocking=False)
            let_pass(0.002)
            inside.release()
            lock.release()
            let_pass(0.002)

    def with_redis_py():
        lock = server.client.lock("n", timeout=LONG_TTL, sleep=0.003)
        assert lock.acquire(blocking_timeout=PATIENCE)
        return lock

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(take_turns, [with_redis_py] * 2 + [Client(url).acquire for _ in range(2)]))


def test_every_name_is_the_key_of_the_other_client_or_is_refused(server, url):
    for prefix in "", "lock:":
        client = Client(url + prefix)
        for name in [
            "{user:1}:sync",
            "a{}b",
            "}{",
            "100%",
            "a%2Fb",
            "a%q:b",
            "a#2",
            "a/b",
            "a b",
            "a\tb\n",
            "*[a]?",
            "zażółć 😀",
            "x" * 512,
        ]:
            with server.client.lock(prefix + name, timeout=LONG_TTL):
                assert client.is_busy(name)

    for name in "%", "%n", "%q:a", "%25", "x" * 513:
        pawl("run", "-u", url, "-n", name, "true", status=125)
