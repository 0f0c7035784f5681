"""How waiters leave the server's queue, and how they affect other sessions."""

import os

import pytest
from faults.postgresql.common import raises
from harness.libpawl import FOREVER, Client, Denied, Timeout
from harness.process import Child, pause
from harness.timing import SLACK, takes, wait_until

# Only a waiter's third and later statements run for more than 2 s. They time out after 5 s.
LONG_STATEMENT_HAS_BEGUN = """SELECT true FROM pg_stat_activity WHERE wait_event = 'advisory'
    AND query_start > backend_start + '3s' AND query_start > clock_timestamp() - interval '500ms'"""


def start_waiters(db, count):
    waiters = [Child(lambda: Client(db.url).cycle("n", FOREVER)) for _ in range(count)]
    db.await_waiters(count)
    return waiters


# Guarantees: pg-15
@pytest.mark.slow
def test_abandoned_wait_leaves_no_trace_in_the_queue_or_the_log(db):
    def unscheduled_log_lines():
        return [line for line in db.server.log.splitlines() if " checkpoint" not in line]

    lock, waiter = Client(db.url).acquire(), Client(db.url)
    waiter.connect()
    before = unscheduled_log_lines()

    # The first two waiting statements time out. A later one is cancelled well before its end.
    attempt = waiter.start()
    wait_until(lambda: db(LONG_STATEMENT_HAS_BEGUN))
    attempt.abandon()
    db.await_waiters(0)
    assert unscheduled_log_lines() == before

    with takes(at_most=1.5 + SLACK), raises(Timeout, str(os.getpid())):
        waiter.acquire(wait=1.5)
    db.await_waiters(0)

    lock.release()
    waiter.cycle(wait=0)
    assert db.holders() == db.waiters() == 0


# Guarantees: pg-16
@pytest.mark.slow
def test_killed_waiter_leaves_the_queue(db):
    lock = Client(db.url).acquire()
    waiters = start_waiters(db, 3)
    wait_until(lambda: db(LONG_STATEMENT_HAS_BEGUN))

    with takes(at_most=4):  # The statement's timeout cannot have removed the waiters by then.
        for waiter in waiters:
            waiter.stop()
        db.await_waiters(0)
    lock.release()
    lock.client.cycle()


# Guarantees: pg-16
@pytest.mark.slow
def test_waiters_do_not_block_create_index_concurrently(db):
    """That command waits for all older snapshots, including those of waiting statements."""
    lock = Client(db.url).acquire()
    db("CREATE TABLE big AS SELECT generate_series(1, 1000) i; SET statement_timeout = '60s'")
    start_waiters(db, 3)
    wait_until(lambda: db(LONG_STATEMENT_HAS_BEGUN))

    with takes(at_most=5.5 + SLACK):
        db("CREATE INDEX CONCURRENTLY ON big (i)")
    lock.verify()


def test_held_lock_keeps_no_transaction_open(db):
    Client(db.url).acquire()
    assert db(f"SELECT state FROM pg_stat_activity WHERE pid = {db.backend()}") == "idle"


@pytest.mark.slow
def test_paused_writer_blocks_readers_until_it_is_broken(db):
    reader = Client(db.url)
    lock = reader.acquire(shared=True)
    [writer] = start_waiters(db, 1)
    pause(writer.pid)

    wait_until(lambda: any(entry.held and entry.pid == writer.pid for entry in reader.inspect()))
    lock.release()
    assert reader.is_busy(shared=True)
    reader.break_lock()
    reader.cycle(shared=True)


@pytest.mark.slow
def test_reader_in_sql_waits_behind_a_writer(db):
    def reader_times_out():
        """It is admitted if it arrives in the moment between two of the writer's statements."""
        token = db("BEGIN; SELECT pawl.try_lock_shared('n', '5100ms')")
        db("ROLLBACK")
        return not token

    Client(db.url).acquire(shared=True)
    start_waiters(db, 1)
    wait_until(reader_times_out, 30)


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("cancels", [False, True])
def test_lock_is_released_if_issuing_its_token_fails(db, shared, cancels):
    """The waiter may not issue a token. If it cancels, it cannot read pg_locks either."""
    lock = Client(db.url).acquire()
    waiter = Client(db.url_as("app")).start(shared=shared)
    db.await_waiters(1)

    db("REVOKE ALL ON SEQUENCE pawl.token FROM PUBLIC")
    if cancels:
        db("REVOKE ALL ON pg_locks FROM PUBLIC")
    lock.release()
    if cancels:
        waiter.abandon(5)
    lock = lock.client.acquire()

    # A wait outlasts a denial, so only a new request reports it.
    if not cancels:
        waiter.abandon(5)
        with pytest.raises(Denied):
            waiter.client.acquire("other")
    lock.release()
