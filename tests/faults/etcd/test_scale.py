"""Thousands of locks share a lease and a few connections, need little memory, and are watched."""

import ctypes
import os
import time
from pathlib import Path

import pytest
from harness.libpawl import LOST, Client
from harness.timing import FULL, PATIENCE, wait_until


def allocated_bytes():
    """The resident size would also count code and freed buffers. A sanitizer's heap is unseen."""

    class Mallinfo(ctypes.Structure):
        _fields_ = [
            (name, ctypes.c_size_t)
            for name in [
                "arena",
                "ordblks",
                "smblks",
                "hblks",
                "hblkhd",
                "usmblks",
                "fsmblks",
                "uordblks",
                "fordblks",
                "keepcost",
            ]
        ]

    mallinfo = ctypes.CDLL("libc.so.6").mallinfo2
    mallinfo.restype = Mallinfo
    heap = mallinfo()
    return heap.uordblks + heap.hblkhd


def count_sockets():
    return sum(path.is_socket() for path in Path("/proc/self/fd").iterdir())


# Guarantees: etcd-6 etcd-21
@pytest.mark.slow
@pytest.mark.parametrize(
    "count, ttl, duration",
    [
        (10000 if FULL else 2000, 15, 16),
        pytest.param(
            25000, 20, 300 if os.environ.get("PAWL_TEST_SOAK") else 60, marks=pytest.mark.full
        ),
    ],
)
def test_thousands_of_locks_share_one_lease(etcd, count, ttl, duration):
    client = Client(etcd.url, ttl)
    sockets = count_sockets()
    client.connect()
    locks = [None] * count
    memory, start = allocated_bytes(), time.monotonic()
    for i in range(count):
        locks[i] = client.start(f"many:{i}")
        if i >= 1000:  # This limits the backlog.
            client.await_grant(PATIENCE)
    for _ in range(1000):
        client.await_grant(PATIENCE)

    # The creation of watches is limited to 300 per second.
    while (watches := etcd.messages("Watch")) < count:
        assert watches <= 300 * (2 + time.monotonic() - start) < 300 * 400
        assert not client.next_event(within=1)
    assert watches <= 300 * (2 + time.monotonic() - start)

    # With fewer locks, the fixed overhead of the client is a larger share. Checks of the keys that
    # are still in flight also take memory, but only until their replies.
    wait_until(lambda: (allocated_bytes() - memory) / count < (1400 if count < 10000 else 1024))
    connections = count_sockets() - sockets
    assert 1 <= connections <= 10

    # Checking the keys writes nothing, but the lease of a new connection may expire.
    start, renewals, proposals = time.monotonic(), etcd.messages("LeaseKeepAlive"), etcd.proposals()
    assert not client.next_event(within=duration)
    assert etcd.proposals() - proposals <= connections
    renewals = etcd.messages("LeaseKeepAlive") - renewals
    ttls, leases = (time.monotonic() - start) / ttl, 1 + count // 16384
    assert len(etcd.leases()) == leases
    assert ttls <= renewals <= leases * (3 * ttls + 2)

    assert all(lock.held for lock in locks)
    for lock in locks[::499]:
        lock.verify()
    for i in 0, count - 1:
        etcd.delete(f"/locks/many:{i}/")
        event = client.next_event(within=PATIENCE)
        assert (event.type, event.lock) == (LOST, locks[i].handle.value)

    for lock in locks:
        lock.abandon()
    client.close_patiently()
    assert not etcd.leases()
