"""Many requests in flight on one connection, and renewals on a slow or busy client."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.redis.common import CLIENT_CERTIFICATE, make_certificates
from faults.redis.probe import FAILED, INDETERMINATE, OK, REJECTED, WAIT_MS, Probe
from harness.libpawl import Client, Unreachable
from harness.proxy import Proxy
from harness.timing import wait_until

CALLS, HALF = 2000, 1000


def batch(url):
    probe = Probe(url)
    return probe, [probe.attempt(f"n{i}") for i in range(CALLS)]


def acquire_with_fault(server, probe, locks, inject):
    """Call `inject` when the server has run the first half of the pipeline."""

    def is_granted():
        assert probe.flush() == 0
        return server("EXISTS", f"pawl:n{HALF - 1}")

    def after_submit(index):
        if index == HALF - 1:
            wait_until(is_granted)
            inject()

    return probe.run("acquire", locks, after_submit=after_submit)


def test_scripts_that_are_flushed_within_a_pipeline_are_sent_again(server):
    probe, locks = batch(server.url)
    assert set(acquire_with_fault(server, probe, locks, lambda: server("SCRIPT", "FLUSH"))) == {OK}
    assert set(probe.run("release", locks)) == {OK}  # Each acquire received the right token.


def test_broken_pipeline_tells_sent_from_unsent_calls(server):
    def cut():
        proxy.cut()
        assert probe.step(WAIT_MS) == Unreachable.code

    proxy = Proxy(server)
    probe, locks = batch(proxy.url)
    proxy.replies.drop = True
    assert acquire_with_fault(server, probe, locks, cut) == [INDETERMINATE] * HALF + [FAILED] * HALF
    assert all(lock.name.decode() in lock.error.message for lock in locks)

    proxy.heal()
    probe.connect()
    assert probe.run("cancel", locks) == [OK] * HALF + [REJECTED] * HALF


def test_error_reply_fails_only_its_call(server):
    probe, locks = batch(server.url)
    server("LPUSH", "pawl:n7", "x")
    assert probe.run("acquire", locks) == [FAILED if i == 7 else OK for i in range(CALLS)]


def test_pipeline_works_over_tls(server, directory):
    make_certificates()
    port = server.listen_with_tls(directory)
    probe, locks = batch(f"rediss://127.0.0.1:{port}?cacert=ca.crt&{CLIENT_CERTIFICATE}")
    assert set(probe.run("acquire", locks) + probe.run("release", locks)) == {OK}


def test_cycle_takes_two_requests_at_any_latency(server):
    proxy = Proxy(server)
    probe = Probe(proxy.url)
    for ms in range(1, 9):
        proxy.replies.delay = ms / 1000
        before = server.calls()
        for _ in range(10):
            probe.cycle()
        assert server.calls() - before == 20


def test_silent_host_does_not_hide_the_next(server):
    """Without a deadline, the first host cannot be given a share of the time."""
    proxy = Proxy(server)
    proxy.frozen = True
    Probe(f"{proxy.url},127.0.0.1:{server.port}", connect=False).connect(wait=None)


# Guarantees: redis-12
@pytest.mark.slow
def test_busy_client_keeps_its_lock_despite_slow_replies(server):
    """Each reply takes a fifth of the TTL, and other threads always have requests in flight."""
    ttl, proxy, done = 10, Proxy(server), threading.Event()
    lock = Client(proxy.url, ttl).acquire()
    proxy.replies.delay = ttl / 5

    def cycle_until_done(name):
        while not done.is_set():
            lock.client.cycle(name)

    with ThreadPoolExecutor(64) as pool:
        pool.map(cycle_until_done, [f"n{i}" for i in range(64)])
        held = lock.stays_held(ttl)
        done.set()
        proxy.heal()
    assert held
