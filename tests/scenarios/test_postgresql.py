"""Failures of PostgreSQL's session-level advisory locks."""

import multiprocessing.connection

import psycopg
import pytest
from harness.servers import PgBouncer, PostgreSQL
from harness.timing import PATIENCE, wait_until

from . import naive
from .stage import scenario


def start_postgresql(stage):
    return PostgreSQL().init() if stage.has_pawl else PostgreSQL()


@pytest.mark.slow
@scenario(naive.AdvisoryLock, breaks=["plain"])
def test_pooler_leak(stage):
    """PgBouncer in transaction mode gives a session lock to two clients.

    A acquires a session lock through the pooler. The pooler then assigns the same server connection
    to B. B's request succeeds, because that session already holds the lock.

    Myth: A session lock belongs to the client that acquired it.

    Fact: The lock belongs to the server session, which the pooler shares between clients. pawl
    detects the pooler and refuses session locks. Transaction-scoped locks and leases (?lease=on)
    work through a pooler.
    """
    server = start_postgresql(stage)
    pooler = PgBouncer(server, "transaction", default_pool_size=1)
    stage.log("A and B connect through PgBouncer, pool_mode = transaction")
    a, b = (stage.client(name, pooler.url) for name in "AB")

    if not a.acquires(PATIENCE):
        assert "pooler" in str(a.error)
        stage.log("pawl refuses session locks through a pooler, so both clients connect directly")
        a, b = (stage.client(name, server.url) for name in ["A2", "B2"])
        a.acquire()
    stage.take_over(b, a, wait=0)


@pytest.mark.full
@scenario(naive.AdvisoryLock, breaks=["plain"])
def test_pooler_starve(stage):
    """Waiters exhaust the connection pool and block the holder.

    A holds the lock on one of four pooled connections. Three waiters occupy the others. A needs
    another connection for its query, so A and the waiters deadlock.

    Myth: Waiting for a lock costs nothing.

    Fact: In a session pool, each waiter occupies a connection. pawl refuses poolers by default. It
    uses a few direct connections per process, regardless of the number of locks held.
    """
    server = start_postgresql(stage)
    pooler = PgBouncer(server, "session", default_pool_size=4, query_wait_timeout=stage.limit(3))
    stage.log(
        "locks use direct connections, and queries use a pool of four"
        if stage.has_pawl
        else "locks and queries share a pool of four connections, pool_mode = session"
    )
    a, *waiters = (
        stage.client(name, (server if stage.has_pawl else pooler).url) for name in "ABCD"
    )

    def requests():
        if stage.has_pawl:
            return len(server.records(naive.NAME))
        return server("SELECT count(*) FROM pg_stat_activity WHERE query ~ '^SELECT pg_try'")

    a.acquire()
    for waiter in waiters:
        waiter.request()
    wait_until(lambda: requests() == 4)

    try:
        pooler("SELECT 1")
    except psycopg.OperationalError as error:
        assert "query_wait_timeout" in str(error)
        stage.violation(
            "the holder's query gets no connection, because the waiters have exhausted the pool"
        )
    else:
        stage.log("A's query runs")
        a.write()

    a.release()
    by_channel = {waiter.channel: waiter for waiter in waiters}
    assert by_channel[multiprocessing.connection.wait(by_channel, PATIENCE)[0]].is_granted()


@pytest.mark.full
@scenario(naive.AdvisoryLock, breaks=["plain", "pawl"])
def test_pg_promotion(stage):
    """A standby is promoted while the old primary is still running.

    A holds a session lock. The cluster manager promotes the standby, which has no locks. B acquires
    the lock there, while A still holds it on the old primary.

    Myth: PostgreSQL is consistent, so its locks are too.

    Fact: Advisory locks exist only on one server and are not replicated. pawl detects the promotion
    and issues higher tokens on the new primary, so a fence rejects A's write.
    """
    standby = PostgreSQL(primary=(primary := start_postgresql(stage)))
    a, b = stage.client("A", primary.url), stage.client("B", standby.url)
    a.acquire()
    a.write()
    stage.fault(
        "old primary",
        "the primary is partitioned from the cluster manager, but A is still connected",
    )

    assert standby("SELECT pg_promote()")
    stage.log("the standby is promoted; its lock table is empty")
    stage.take_over(b, a)


@pytest.mark.full
@scenario(naive.AdvisoryLock, breaks=["plain"])
def test_host_vanishes(stage):
    """The holder's host loses power.

    A's host loses power. The server receives no FIN, so it keeps the session and the lock. B waits.

    Myth: If the connection dies, the lock is freed.

    Fact: The server must first detect the dead connection, which needs two hours by default. pawl
    derives keepalives and timeouts from the TTL and sets them on both ends.
    """
    server = start_postgresql(stage)
    a, b = stage.client("A", server.url, ttl=3), stage.client("B", server.url)
    a.acquire()
    a.vanish()

    if b.acquires(stage.limit(12)):
        b.write()
    else:
        stage.violation(
            "the dead host still holds the lock after 12 s (the default timeout is over 2 hours)"
        )
