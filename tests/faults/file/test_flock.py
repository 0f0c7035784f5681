"""pawl and flock(1) of util-linux on the same lock file."""

import os
import subprocess

import pytest
from harness.libpawl import WAITING, Client
from harness.process import Child, defer, run
from harness.timing import PATIENCE, readable, wait_until


@pytest.fixture(autouse=True)
def lock_file(directory):
    """A named lock refuses a file that flock has created."""
    Client("file:.").cycle()


def flock_succeeds(option):
    return {0: True, 1: False}[subprocess.run(["flock", "-n", option, "n", "true"]).returncode]


def start_flock(option):
    """The process prints a line once it has the lock, and keeps the lock until `stop`."""
    process = subprocess.Popen(
        ["flock", option, "n", "sh", "-c", "echo; exec cat"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    defer(process.stdin.close)
    return process


def acquires(process, within=PATIENCE):
    return bool(readable([process.stdout], within))


def stop(process):
    process.stdin.close()
    assert process.wait(PATIENCE) == 0


# Guarantees: file-4
@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("option", ["--exclusive", "--shared"])
def test_pawl_and_flock_exclude_each_other_unless_both_read(shared, option):
    client, compatible = Client("file:."), shared and option == "--shared"
    lock = client.acquire(shared=shared)
    assert flock_succeeds(option) == compatible
    lock.release()

    other = start_flock(option)
    assert acquires(other)
    assert client.is_busy(shared=shared) != compatible
    stop(other)
    assert not client.is_busy()


def test_pawl_and_flock_wait_for_each_other():
    other = start_flock("-x")
    assert acquires(other)
    events = []
    lock = Client("file:.", observe=events.append).start()
    assert wait_until(lambda: events)[0].type == WAITING
    stop(other)
    lock.await_grant()

    other = start_flock("-x")
    assert not acquires(other, 0.2)
    lock.release()
    assert acquires(other)
    stop(other)


# Guarantees: file-4
@pytest.mark.slow
def test_pawl_and_flock_never_overlap_under_contention():
    """mkdir fails if two holders overlap."""

    def with_flock():
        run("sh", "-ec", "for i in $(seq 60); do flock n sh -c 'mkdir in && rmdir in'; done")

    def with_pawl():
        client = Client("file:.")
        for _ in range(180):
            lock = client.acquire()
            os.mkdir("in")
            os.rmdir("in")
            lock.release()

    assert all([child.succeeds() for child in list(map(Child, 2 * [with_flock, with_pawl]))])
