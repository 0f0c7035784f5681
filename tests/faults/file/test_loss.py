"""A lock file that disappears, and a busy token counter."""

import fcntl
import os

import pytest
from harness.libpawl import DEGRADED, LOST, Client, Lost
from harness.process import run
from harness.timing import PATIENCE, wait_until

LOST_REVOKED = 1


@pytest.fixture
def client(directory, monkeypatch):
    """The lock directory is "locks" in the working directory, which is called "parent"."""
    (directory / "parent/locks").mkdir(parents=True)
    monkeypatch.chdir("parent")
    return Client("file:locks")


# Guarantees: file-1
@pytest.mark.parametrize(
    "change",
    [
        "rm locks/n",
        "mv locks/n locks/old",
        "touch new && mv new locks/n",
        "rm -r locks",
        "mv locks old && mkdir locks",
        "mv ../parent ../old",
    ],
)
def test_every_interface_reports_a_missing_lock_file(client, change):
    lock = client.start().await_grant()
    run("sh", "-c", change)

    assert lock.lost_within(PATIENCE)
    event = client.next_event(PATIENCE)
    assert (event.type, event.reason) == (LOST, LOST_REVOKED)
    with pytest.raises(Lost):
        lock.release()


def test_release_reports_a_rename_after_a_short_hold(client):
    for _ in range(10):
        lock = client.acquire()
        os.rename("locks/n", "locks/old")
        with pytest.raises(Lost):
            lock.release()


def test_removing_one_file_loses_only_that_lock(client):
    removed, *others = [client.acquire(str(i)) for i in range(600)]  # several batches of polling
    run("sh", "-c", "cd locks && touch 1 && chmod 400 2 && rm 0")

    assert removed.lost_within(PATIENCE)
    with pytest.raises(Lost):
        removed.release()
    for lock in others:
        lock.release()


def test_async_acquire_retries_while_the_counter_is_busy():
    """The counter is busy during another process's flush, and after a quick reboot."""
    events = []
    client = Client("file:.", observe=lambda event: events.append(event.type))
    client.cycle()
    with open(".pawl.tokens") as counter:
        fcntl.flock(counter, fcntl.LOCK_EX)
        lock = client.start()
        wait_until(lambda: DEGRADED in events)
    lock.await_grant()
