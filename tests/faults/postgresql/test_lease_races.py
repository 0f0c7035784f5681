"""Races inside the server, between a lease's transaction and another client.

An open transaction stands for one that is slow to commit.
"""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.libpawl import Busy, Client, Error, Unreachable
from harness.proxy import Proxy
from harness.servers import PgBouncer, PostgreSQL
from harness.timing import TTL, stays, wait_until

AWAITS_STANDBY = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
TRY_LOCK = "BEGIN; SELECT pawl.try_lock('n')"

pytestmark = pytest.mark.slow


def request(operation, owner, ttl="1 h", replaced="", shared=False):
    """Return a statement that gives the token of the lease 'n', or 0 after a rejection."""
    row = f"('n', '', '{owner}', '{replaced}', 0, '{ttl}', '0', {shared})::pawl.lease_request"
    return f"SELECT coalesce(token, 0) FROM pawl.lease('{operation}', ARRAY[{row}], true, 0)"


def begin(db, sql):
    connection = db.connect()
    assert connection(f"BEGIN; {sql}")
    return connection


def await_expiry(db):
    wait_until(lambda: db("SELECT count(*) FROM pawl.held_leases") == 0)


# Guarantees: pglease-1
@pytest.mark.parametrize("shared", [False, True])
def test_advisory_waiter_sees_a_grant_that_was_committing(db, shared):
    grant = begin(db, request("acquire", "A", shared=shared))
    assert Client(db.url).is_busy()
    waiter, transaction = Client(db.url).start(), db.connect()
    db.await_waiters(1)
    transaction("BEGIN")
    db.start_blocked(transaction, "SELECT pawl.lock('n', '3 s')")

    grant("COMMIT")
    assert transaction.receive() == "55P03"
    assert not waiter.held
    db(request("release", "A", shared=shared))
    waiter.await_grant()


# Guarantees: pglease-1
@pytest.mark.parametrize("operation, owner", [("renew", "A"), ("transfer", "B")])
def test_lease_that_expires_while_it_is_prolonged_is_not_granted(db, operation, owner):
    direct, change = Client(db.url), db.connect()
    db(request("acquire", "A", "2 s"))
    assert change("BEGIN;" + request(operation, owner, replaced="A"))
    await_expiry(db)

    with pytest.raises(Unreachable, match="another transaction has locked"):
        direct.acquire(wait=0)
    db.connect().fails(TRY_LOCK, "53W01", "locked lease")
    rival = db.connect()
    db.start_blocked(rival, request("acquire", "C"))
    change("COMMIT")
    assert rival.receive() == 0


# Guarantees: pglease-1
@pytest.mark.parametrize("operation, owner", [("renew", "A"), ("transfer", "B")])
def test_lease_that_expires_during_the_wait_for_its_row_is_not_prolonged(db, operation, owner):
    late = db.connect()
    db(request("acquire", "A", "1 s"))
    reader = begin(db, "SELECT true FROM pawl.leases FOR SHARE")
    db.start_blocked(late, request(operation, owner, replaced="A"))
    await_expiry(db)

    assert reader("SELECT pawl.try_lock('n')")
    reader("COMMIT")
    assert late.receive() == 0


# Guarantees: pglease-6
def test_session_that_waits_for_a_locked_row_is_not_taken_for_a_holder(db):
    db(request("acquire", "A", "0"))
    begin(db, "SELECT true FROM pawl.leases FOR UPDATE")
    begin(db, "SELECT pg_try_advisory_xact_lock(hashtextextended('n', 0))")

    with pytest.raises(Unreachable, match="another transaction has locked"):
        Client(db.url).acquire(wait=0)
    db.connect().fails(TRY_LOCK, "53W01", "locked lease")


def test_held_lease_is_busy_although_its_locked_row_takes_no_claim(db):
    db(request("acquire", "A"))
    begin(db, "SELECT true FROM pawl.leases FOR UPDATE")
    starving = request("acquire", "B").replace("'0', False", "'1 h', False")
    assert db(starving) == 0


@pytest.mark.parametrize("is_new", [True, False])
def test_cancel_finds_a_grant_that_is_committing(db, is_new):
    if not is_new:
        db(request("acquire", "earlier", "0"))
    grant, cancel = begin(db, request("acquire", "A")), db.connect()
    db.start_blocked(cancel, request("release", "A"))
    grant("COMMIT")
    assert cancel.receive() > 0
    assert db(request("acquire", "B"))


def test_acquire_that_its_cancel_has_overtaken_lasts_for_one_ttl(db):
    assert db(request("release", "A")) == 0
    assert db(request("acquire", "A", "1 s"))
    Client(db.url).cycle()


def test_free_name_is_granted_while_its_row_is_swept(db):
    db(request("acquire", "A", "0"))
    sweep, client = begin(db, "DELETE FROM pawl.leases RETURNING true"), db.connect()
    db.start_blocked(client, request("acquire", "B"))
    sweep("COMMIT")
    assert client.receive() > 0


def test_grant_whose_reply_the_pooler_replaces_with_an_error_is_recovered(db):
    def replace_first_reply(data):
        if b"remaining_ms" not in data or replaced:
            return data
        replaced.append(data)
        fields = b"SERROR\0C08P01\0Mserver conn crashed?\0\0"
        return b"E" + (len(fields) + 4).to_bytes(4, "big") + fields + b"Z\0\0\0\5I"

    proxy, replaced = Proxy(db), []
    proxy.replies.rewrite = replace_first_reply
    client = Client(f"{proxy.url}?lease=on")
    with contextlib.suppress(Unreachable):
        client.cycle(wait=0)
    assert replaced
    Client(db.url).cycle()


# --- the synchronous standby ---


def require_standby(server, names):
    """The checkpointer publishes the setting, and a checkpoint shows that it has."""
    server.set("synchronous_standby_names", names)
    server("CHECKPOINT")


# Guarantees: pglease-2
@pytest.mark.parametrize("setting", ["off", "local"])
def test_each_change_waits_for_the_standby(setting):
    server = PostgreSQL(synchronous_commit=setting).init()
    require_standby(server, "absent")
    connection = server.connect()
    grant, transfer = request("acquire", "A"), request("transfer", "B", replaced="A")
    renewals = request("renew", "B", "1 ms"), request("renew or skip", "B", "1 ms")
    reader = request("acquire", "C", shared=True)

    # A repeated request finds its own result, which the standby may still lack.
    for sql in grant, grant, transfer, transfer, *renewals, request("release", "B"), reader, reader:
        connection.send(sql)
        wait_until(lambda: server(AWAITS_STANDBY))
        server(f"SELECT pg_cancel_backend({connection.pid})")
        assert connection.receive() > 0


# Guarantees: pglease-2
@pytest.mark.parametrize("shared", [False, True])
def test_cancelled_wait_for_the_standby_is_no_grant(shared):
    server = PostgreSQL(client_min_messages="error").init()
    client = Client(f"{PgBouncer(server).url}?lease=on")
    client.cycle()
    require_standby(server, "absent")

    lock = client.start(shared=shared)
    wait_until(lambda: server(f"SELECT pg_cancel_backend(pid) FROM ({AWAITS_STANDBY}) waiting"))
    wait_until(lambda: server("SELECT count(*) FROM pawl.held_leases"))
    assert stays(lambda: not lock.held, 1)
    require_standby(server, "")
    lock.await_grant()


# Guarantees: pglease-2 pglease-7
def test_readers_wait_for_the_standby_without_locking_their_row():
    server = PostgreSQL(synchronous_commit="off").init()
    url = f"{PgBouncer(server).url}?lease=on"
    renewing = Client(url, 2 * TTL).acquire(shared=True)
    newcomer = Client(url)
    newcomer.cycle("other")
    require_standby(server, "absent")

    joining = newcomer.start(shared=True)
    both_have_written = "SELECT count(*) = 2 AND min(expires - since) > '19 s' FROM pawl.readers"
    wait_until(lambda: server(both_have_written))
    assert server("SELECT true FROM pawl.leases WHERE name = 'n' FOR UPDATE")
    assert stays(lambda: not joining.held and renewing.remaining < 1.5 * TTL, 1)

    require_standby(server, "")
    joining.await_grant()
    renewing.verify()


@pytest.mark.parametrize("condition", ["insufficient_privilege", "lock_not_available"])
def test_reader_that_cannot_wait_for_the_disk_leaves_no_lease(db, condition):
    client = Client(f"{db.url}?lease=on")
    client.cycle()
    db(
        "CREATE OR REPLACE PROCEDURE pawl.flush_leases() LANGUAGE plpgsql "
        f"AS 'BEGIN RAISE {condition}; END'"
    )

    with pytest.raises(Error) as failure:
        client.acquire(wait=0, shared=True)
    assert not isinstance(failure.value, Busy)
    client.cycle()


# Guarantees: pglease-2
def test_promoted_standby_has_every_reported_grant():
    def acquire_until_stopped():
        while not stopped.is_set():
            name = f"n{next(numbers)}"
            with contextlib.suppress(Unreachable):
                locks[name] = client.acquire(name, wait=1)

    primary = PostgreSQL(synchronous_commit="local").init()
    standby = PostgreSQL(primary=primary)
    require_standby(primary, "*")
    hosts = ",".join(f"127.0.0.1:{PgBouncer(server).port}" for server in (primary, standby))
    client = Client(f"postgresql://postgres@{hosts}/postgres?lease=on")
    locks, numbers, stopped = {}, itertools.count(), threading.Event()

    with ThreadPoolExecutor(8) as pool:
        workers = [pool.submit(acquire_until_stopped) for _ in range(8)]
        try:
            wait_until(lambda: len(locks) > 200)
            standby.set("primary_conninfo", "")
            standby.restart()  # The primary goes on, so it gets ahead if it does not wait.
            wait_until(lambda: primary(AWAITS_STANDBY) or len(locks) > 2000)
            primary.kill()
            standby.promote()
        finally:
            stopped.set()
    for worker in workers:
        worker.result()

    rows = standby("SELECT json_object_agg(name, token) FROM pawl.held_leases")
    assert {name: lock.token for name, lock in locks.items()}.items() <= rows.items()
    assert client.cycle("new") > max(rows.values())
    for lock in locks.values():
        lock.verify()
