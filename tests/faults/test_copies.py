"""Copies of a process are different clients, as after several restores of one snapshot."""

import ctypes
import multiprocessing
import re
import signal
from pathlib import Path

import pytest
from harness.libpawl import Busy, Client, library
from harness.process import Child, scope
from harness.servers import BACKENDS
from harness.timing import PATIENCE

MADV_KEEPONFORK = 19


def hide_forks():
    """A restore wipes no memory, whereas a fork wipes the page by which pawl detects it."""
    mappings = Path("/proc/self/smaps").read_text()
    pattern = r"(?ms)^([0-9a-f]+)-([0-9a-f]+) .*?^VmFlags:(.*?)$"
    for start, end, flags in re.findall(pattern, mappings):
        if "wf" in flags.split():
            address, size = int(start, 16), int(end, 16) - int(start, 16)
            arguments = ctypes.c_void_p(address), ctypes.c_size_t(size), MADV_KEEPONFORK
            assert ctypes.CDLL(None).madvise(*arguments) == 0


def restore_twice(initialize, handle):
    """Call `initialize` in a new process, and `handle` with its result in two exact copies of it.

    Return the results of the copies. The first still runs, with its locks, when the second starts.
    """
    results, sender = multiprocessing.Pipe(duplex=False)
    finished = multiprocessing.Semaphore(0)

    def run_copy(state):
        sender.send(handle(state))
        finished.release()
        signal.pause()

    def run_original():
        state = initialize()
        hide_forks()
        with scope():
            for _ in range(2):
                Child(run_copy, state)
                assert finished.acquire(timeout=PATIENCE)

    assert Child(run_original).succeeds()
    return results.recv(), results.recv()


def warm_up(url):
    """Use one client and close it. Return an unused one, because a fork would lose its threads."""
    client = Client(url)
    client.cycle("warm-up")
    client.close()
    return Client(url)


# Guarantees: all-20
@pytest.mark.backends("file", *BACKENDS)
def test_copies_exclude_each_other(service):
    def try_to_acquire(client):
        try:
            client.acquire(wait=0)
        except Busy:
            return "busy"
        return "granted"

    assert restore_twice(lambda: warm_up(service.url), try_to_acquire) == ("granted", "busy")


@pytest.mark.backends("redis")
def test_copies_issue_different_tickets(service):
    def detach(client):
        ticket = client.acquire().detach()
        client.acquire(ticket=ticket).release()
        return ticket

    first, second = restore_twice(lambda: warm_up(service.url), detach)
    assert first != second


def test_copies_draw_different_seal_ids():
    library.pawl_new_seal_id.restype = ctypes.c_int64
    first, second = restore_twice(library.pawl_new_seal_id, lambda _: library.pawl_new_seal_id())
    assert first != second
