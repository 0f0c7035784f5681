"""Tokens keep increasing after a crash, a restore or a failover, and are reseeded only once."""

import os
import signal
from pathlib import Path

import psycopg
import pytest
from faults.postgresql.common import (
    ISSUE_100_TOKENS,
    LAST_TOKEN,
    OWN_LOCKS,
    QUIET,
    Database,
    connect_fails,
    next_token,
)
from harness.libpawl import Client, Lost, Unreachable
from harness.process import run
from harness.servers import PostgreSQL
from harness.timing import PATIENCE, SLACK, takes, wait_until

SINCE = "SELECT last_value FROM pawl.since"


@pytest.fixture
def primary():
    return PostgreSQL(**QUIET).init()


def token_from_unflushed_wal(primary, issue):
    """Return a token whose WAL record an open transaction has written, and that connection.

    A sequence writes one record for its next 32 values.
    """
    next_token(primary.url)  # reseeds the counter
    connection = primary.connect()
    while connection("SELECT log_cnt FROM pawl.token"):
        connection("SELECT pawl.next_token()")
    connection("BEGIN; SELECT nextval('pawl.token')")
    return issue(primary.url), connection


def plain_nextval(url):
    with psycopg.connect(url, autocommit=True) as connection:
        return connection.execute("SELECT nextval('pawl.token')").fetchone()[0]


# Guarantees: pg-10
def test_tokens_increase_after_a_backend_crash(primary):
    """The server keeps its identity and does not reseed, so only the flush prevents a duplicate."""

    def token_increases(issue):
        identity = primary("SELECT pawl.identity()")
        issued, connection = token_from_unflushed_wal(primary, issue)
        process = Path(f"/proc/{connection.pid}")
        os.kill(connection.pid, signal.SIGKILL)
        wait_until(lambda: not process.exists())  # Crash recovery has begun.
        primary.await_ready()
        assert primary("SELECT pawl.identity()") == identity
        return next_token(primary.url) > issued

    assert token_increases(next_token)
    assert token_increases(next_token)

    # This shows that the test can detect the fault.
    assert not all(token_increases(plain_nextval) for _ in range(10))


# Guarantees: pg-10
@pytest.mark.slow
def test_tokens_increase_after_an_immediate_shutdown(primary):
    """This also loses unflushed WAL, but the restart reseeds the counter."""

    def token_is_durable(issue):
        issued, _ = token_from_unflushed_wal(primary, issue)
        primary.restart()
        recovered = primary("SELECT last_value + log_cnt FROM pawl.token")
        assert next_token(primary.url) > issued
        return recovered >= issued

    assert not all(token_is_durable(plain_nextval) for _ in range(6))
    assert token_is_durable(next_token)


# Guarantees: pg-11
def test_tokens_increase_after_restoring_a_dump(db):
    """The server keeps running. The dump first replaces the schema, and then the whole database."""

    def restore(target):
        run(db.server.program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", target.url, "-f", "dump")
        assert target(LAST_TOKEN) < last
        return target.connect()("SELECT pawl.next_token()")

    db("SELECT pawl.next_token()")
    run(db.server.program("pg_dump"), db.url, "-f", "dump")
    last = db(ISSUE_100_TOKENS)

    db("DROP SCHEMA pawl CASCADE")
    first = restore(db)
    second = db("SELECT pawl.next_token()")  # This session predates the restore.
    assert last < first < second < restore(Database(db.server))


# Guarantees: pg-3 pg-11 pg-19
@pytest.mark.slow
def test_failover_loses_locks_but_increases_tokens(primary):
    """Two standbys miss the primary's last tokens, and are promoted independently."""
    primary("SELECT pawl.next_token(), pawl.seal('n', 7)")
    first, second = standbys = [PostgreSQL(primary=primary) for _ in range(2)]
    connect_fails(first.url, Unreachable, "standby")
    for call in [
        "lock('n')",
        "try_lock_shared('n')",
        "next_token()",
        "fence('n', 7)",
        "seal('n', 7)",
    ]:
        first.connect().fails(f"BEGIN; SELECT pawl.{call}", "25006")
    for standby in standbys:
        standby.stop_replication()

    client = Client(
        f"postgresql://postgres@127.0.0.1:{primary.port},127.0.0.1:{first.port}"
        "/postgres?target_session_attrs=read-write"
    )
    old = client.acquire("held")
    last = primary(ISSUE_100_TOKENS)
    assert first(LAST_TOKEN) < last

    # The new primary has an empty lock table. The old one still issues tokens, but they are lower.
    first.promote()
    after = Client(first.url).cycle("held", 0)
    assert old.held and last < next_token(primary.url) < after

    second.promote()
    latest = next_token(second.url)
    assert next_token(primary.url) < after < next_token(first.url) < latest
    assert first("SELECT pawl.timeline()") == second("SELECT pawl.timeline()") == "00000002"

    # When the old primary stops, its holder detects the loss and moves to the next host.
    primary.kill()
    assert old.lost_within(PATIENCE)
    with pytest.raises(Lost):
        old.release()
    assert client.acquire("held").token > after
    assert first("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") == 1


# Guarantees: pg-4 pg-11
def test_closed_session_is_detected_without_a_ping(primary):
    terminate = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory'"
    client, tokens = Client(primary.url), []
    for close in lambda: primary(terminate), primary.restart:
        lock = client.acquire()
        tokens.append(lock.token)
        assert lock.remaining == (2**63 - 1) / 1000
        close()
        with takes(at_most=3 + SLACK):
            assert lock.lost_within(PATIENCE)
        with pytest.raises(Lost):
            lock.release()

    assert tokens[1] == tokens[0] + 1
    assert client.cycle() > tokens[1] + 1000  # The restart has reseeded the counter.


# Guarantees: pg-13
@pytest.mark.slow
def test_reseeding_in_an_open_transaction_blocks_no_session(primary):
    next_token(primary.url)
    primary.restart()
    reseeder, *others = [primary.connect(options="-clock_timeout=5s") for _ in range(8)]
    first = reseeder("BEGIN; SELECT pawl.lock('n')")
    assert reseeder(SINCE) == first - 1
    assert reseeder(OWN_LOCKS) == 2  # the lock and its fence
    for i, connection in enumerate(others, 1):
        assert connection(f"BEGIN; SELECT pawl.lock('n{i}')") == first + i

    assert reseeder(f"ROLLBACK; {SINCE}") == first - 1
    assert reseeder("BEGIN; SELECT pawl.lock('n')") == first + 8


@pytest.mark.slow
def test_concurrent_sessions_reseed_only_once(primary):
    for _ in range(3):
        primary.restart()
        connections = [primary.connect() for _ in range(8)]
        for connection in connections:
            connection.send("SELECT pawl.next_token()")
        tokens = sorted(connection.receive() for connection in connections)
        since = primary(SINCE)
        assert tokens == list(range(since + 1, since + 9))


@pytest.mark.slow
def test_reseeding_is_refused_if_clocks_are_a_day_apart(primary):
    """A wrong clock would raise the counter permanently."""
    primary.restart()
    connection = primary.connect()
    before = connection(LAST_TOKEN)
    for sign in "-+":
        connection.fails(
            f"SELECT pawl.admit(pawl.clock_us() {sign} 86500000000)",
            "PW006",
            "more than a day apart",
        )
    assert connection(LAST_TOKEN) == before
    assert connection(f"SELECT pawl.admit(pawl.clock_us() - 80000000000); {LAST_TOKEN}") > before
