"""How locks appear to other clients, and how they are broken."""

import os

import pytest
from faults.postgresql.common import raises
from harness.libpawl import Busy, Client, Lost, Timeout, Unsupported
from harness.process import Child, defer, pause, resume
from harness.timing import PATIENCE


def names(client, name):
    return [entry.name for entry in client.inspect(name)]


def test_listings_and_errors_identify_the_holder(db):
    lock, contender = Client(db.url, label=b"nightly run").acquire(), Client(db.url)
    [entry] = contender.inspect()
    assert (entry.name, entry.held, entry.pid, entry.label) == ("n", 1, os.getpid(), "nightly run")
    with raises(Busy, str(os.getpid())):
        contender.acquire(wait=0)
    assert str(os.getpid()) in contender.times_out("n", 0.3)
    lock.release()

    db.connect(application_name="psql")("SELECT pg_advisory_lock(hashtextextended('n', 0))")
    with raises(Busy, "psql"):
        contender.acquire(wait=0)


def test_child_that_inherits_an_unused_client_is_listed_as_holder(db):
    def hold():
        client.acquire()
        assert [entry.pid for entry in client.inspect()] == [os.getpid()]

    client = Client(db.url)
    assert Child(hold).succeeds()


def test_label_is_listed_whole_or_refused(db):
    def listed(client_label, lock_label=None, query=""):
        client = Client(db.url + query, label=client_label.encode())
        lock = client.acquire(label=lock_label and lock_label.encode())
        [entry] = client.inspect()
        lock.release()
        return entry.label

    longest = "https://web-0.web.production.svc.cluster.local:8443/"
    assert len(longest) == 52
    for label in longest, "a&pid=1 %41+'\\é":
        assert listed(label) == label
    assert listed("client", "lock") == listed("client", "lock", "?pooler=transaction") == "lock"
    for labels in [longest + "x"], ["client", longest + "x"]:
        with pytest.raises(Unsupported):
            listed(*labels)


def test_listed_keys_can_be_inspected_and_broken(db):
    """A key is listed with the prefix "key:", unless the key mode uses it as the lock's name."""
    db.connect()("SELECT pg_advisory_lock(7), pg_advisory_lock(-5, 9)")
    for query, expected in [
        ("?advisory-key=int8", ["key:-5/9", "7"]),
        ("?advisory-key=int4x2", ["key:7", "-5/9"]),
        ("", ["key:-5/9", "key:7"]),
    ]:
        client = Client(db.url + query)
        assert names(client, None) == expected
        assert [names(client, name) for name in expected] == [[name] for name in expected]
    assert names(client, "key:8") == names(client, "key:9/-5") == []

    client.acquire("key:11")  # An ordinary name may also start with the prefix.
    assert names(client, "key:11") == ["key:11"]
    assert client.break_lock("key:-5/9").was_held


def test_break_frees_the_lock_or_names_the_remaining_holder(db):
    def assert_terminated(lock):
        assert lock.lost_within(PATIENCE)
        with raises(Lost, "terminating connection due to administrator command (57P01)"):
            lock.release()

    holder, operator = Client(db.url), Client(db.url)
    lock = holder.acquire()
    assert operator.break_lock().was_held
    assert not operator.is_busy()
    assert_terminated(lock)

    # A stopped backend cannot handle the termination signal.
    lock, stopped = holder.acquire(), db.backend()
    defer(resume, stopped)
    pause(stopped)
    with raises(Timeout, f"process {stopped} "):
        operator.break_lock(wait=1.5)
    assert operator.is_busy()
    resume(stopped)
    assert_terminated(lock)
    db.await_holders(0)

    # A prepared transaction has no session to terminate.
    db("BEGIN; SELECT pawl.lock('n'); PREPARE TRANSACTION 'it''s'")
    with raises(Busy, "ROLLBACK PREPARED 'it''s'"):
        operator.break_lock(wait=5)
    with raises(Busy, "a prepared transaction"):
        operator.acquire(wait=0)
    db.connect().fails(
        "BEGIN; SELECT pawl.lock('n', '1ms')", "55P03", "Held by the prepared transaction 'it''s'."
    )
    db("ROLLBACK PREPARED 'it''s'")
    assert not operator.is_busy()
