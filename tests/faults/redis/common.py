"""Helpers for the tests of Redis and Redlock."""

import contextlib
import time

import pytest
from harness.command import make_certificate
from harness.libpawl import DEGRADED, GRANTED, RECOVERED, WARNING, Client
from harness.timing import PATIENCE, let_pass, readable, wait_until

CLIENT_CERTIFICATE = "cert=client.crt&key=client.key"


@contextlib.contextmanager
def fails(kind, *parts):
    """Assert that the block raises this error, and that its message contains all parts."""
    with pytest.raises(kind) as error:
        yield error
    for part in parts:
        assert part in str(error.value), f"{part!r} is missing from: {error.value}"


def now_us():
    return time.time_ns() // 1000


def warnings(events):
    return [event.message for event in events if event.type == WARNING]


def make_certificates():
    """The server's certificate is valid for lock.test and 127.0.0.1, but not for localhost."""
    make_certificate("ca")
    make_certificate("server", "subjectAltName=DNS:lock.test,IP:127.0.0.1", authority="ca")
    make_certificate("client", authority="ca")


def queue_length(server):
    return server("ZCARD", "pawl:%q:n")


def join_queue(server, start):
    """Call `start`, wait until the queue has grown, and return the result of the call."""
    length = queue_length(server)
    waiter = start()
    wait_until(lambda: queue_length(server) > length)
    return waiter


def enqueue(server, count, url=None):
    """Return the pending locks of new clients, in the order in which they wait."""
    return [join_queue(server, Client(url or server.url).start) for _ in range(count)]


def serve(waiters, within=PATIENCE):
    """Release each lock when it is granted, and return the locks in that order.

    Asserts that there is one holder at a time, and that tokens increase.
    """
    pending, served = {lock.handle.value: lock for lock in waiters}, []
    clients = {lock.client.fileno(): lock.client for lock in waiters}
    while pending:
        ready = readable(clients, within)
        assert ready, f"{len(pending)} waiters were not served"
        event = clients[ready[0]].next_event()
        if not event or event.type in (DEGRADED, RECOVERED):
            continue

        assert event.type == GRANTED, event
        served.append(pending.pop(event.lock))
        let_pass(0.001)
        assert not any(lock.token for lock in pending.values()), "two waiters hold the lock"
        served[-1].release()

    tokens = [lock.token for lock in served]
    assert tokens == sorted(set(tokens)), tokens
    return served
