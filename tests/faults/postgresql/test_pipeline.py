"""Calls that share a session do not affect each other."""

import contextlib
import itertools

import pytest
from faults.postgresql.common import LAST_TOKEN, Database, replace_builtin
from harness.libpawl import FAILED, GRANTED, Client, Error, Invalid
from harness.proxy import Proxy
from harness.servers import PostgreSQL
from harness.timing import LONG_TTL, PATIENCE, wait_until

NAMES = [f"burst{i}" for i in range(64)]
BLOCK_TOKENS = "BEGIN; SELECT pawl.advance()"


def through_proxy(db, query="", ttl=LONG_TTL):
    proxy = Proxy(db)
    client = Client(proxy.url + query, ttl)
    client.connect()
    return proxy, client


def start_batch(proxy, client, names, **options):
    proxy.frozen = True
    locks = [client.start(name, **options) for name in names]
    proxy.frozen = False
    return locks


def await_codes(locks):
    """Wait for pending locks of one client, and return their result codes."""
    events = [locks[0].client.next_event(PATIENCE) for _ in locks]
    assert all(event.type == (FAILED if event.code else GRANTED) for event in events)
    codes = {event.lock: event.code for event in events}
    return [codes[lock.handle.value] for lock in locks]


def verify_and_release(locks):
    for lock in locks:
        lock.verify()
        lock.release()


# Guarantees: pg-7
def test_failed_statement_does_not_affect_its_batch(server):
    """The server cannot convert the euro sign in every eighth name."""
    db = Database(server, "ENCODING LATIN1 TEMPLATE template0").init()
    names = [name + "€" * (i % 8 == 7) for i, name in enumerate(NAMES)]
    locks = start_batch(*through_proxy(db), names)

    assert await_codes(locks) == [Invalid.code if "€" in name else 0 for name in names]
    assert db.holders() == 56
    verify_and_release(lock for lock, name in zip(locks, names) if "€" not in name)
    assert db.holders() == 0


# Guarantees: pg-1
def test_concurrent_names_with_one_key_get_one_grant(db):
    """Aa and BB have the same Java hash, and so has every sequence of six of them."""
    names = map("".join, itertools.product(["Aa", "BB"], repeat=6))
    locks = start_batch(*through_proxy(db, "?advisory-key=java31"), names, wait=0)

    codes = await_codes(locks)
    assert codes.count(0) == db.holders() == 1
    verify_and_release([locks[codes.index(0)]])
    assert db.holders() == 0


def test_connection_that_fails_in_a_pipeline_leaks_no_lock(db):
    proxy, client = through_proxy(db)
    client.cycle()
    proxy.replies.drop = True
    locks = [client.start(name) for name in NAMES]
    wait_until(lambda: db.holders() > 1)
    proxy.disconnect()
    db.await_holders(0)
    last_unread = db(LAST_TOKEN)

    proxy.heal()
    assert not any(await_codes(locks))
    assert min(lock.token for lock in locks) > last_unread
    verify_and_release(locks)
    assert db.holders() == 0


def test_cancelled_reader_does_not_cost_another_reader_its_lock(db):
    first = Client(db.url).acquire(shared=True)
    errors = db.server.log.count("ERROR:")
    db(BLOCK_TOKENS)
    second = first.client.start(shared=True)
    wait_until(lambda: db.server.log.count("ERROR:") > errors)
    db("COMMIT")

    second.await_grant()
    first.release()
    assert db.holders() == 1
    second.release()
    assert db.holders() == 0


def test_cancelled_unlocks_of_readers_leave_no_lock(bare):
    bare("CREATE SEQUENCE calls")
    replace_builtin(
        bare,
        "pg_advisory_unlock_shared(key bigint)",
        "boolean",
        "IF nextval('public.calls') <= 2 THEN RAISE query_canceled; END IF;RETURN original(key)",
    )
    client = Client(f"{bare.url}?token=off&advisory-key=hashtext")
    for lock in [client.acquire(shared=True) for _ in range(3)]:
        assert bare.holders() > 0
        lock.release()
    assert bare.holders() == 0


# Guarantees: pg-7
@pytest.mark.slow
def test_blocked_statements_do_not_cost_held_locks(db):
    client = Client(db.url, ttl=6)
    kept, released = client.acquire("kept"), client.acquire("released")
    db(BLOCK_TOKENS)
    locks = [client.start(name) for name in NAMES]
    wait_until(lambda: db("SELECT true FROM pg_locks WHERE locktype = 'relation' AND NOT granted"))

    released.release()
    assert kept.stays_held(6.5)
    kept.verify()
    db("COMMIT")
    assert not any(await_codes(locks))
    verify_and_release([*locks, kept])
    db.await_holders(0)


# Guarantees: pg-7
@pytest.mark.slow
def test_blocked_caller_does_not_hold_back_pings(db):
    kept = Client(db.url, ttl=6).acquire("kept")
    db(BLOCK_TOKENS)
    with pytest.raises(Error):
        kept.client.acquire("blocked", wait=6)
    db("COMMIT")
    verify_and_release([kept])


# Guarantees: pg-7
@pytest.mark.slow
def test_missing_synchronous_standby_does_not_cost_held_locks():
    def commit_was_cancelled():
        """The setting applies asynchronously. The first token after a checkpoint writes WAL."""
        server("CHECKPOINT")
        with contextlib.suppress(Error):
            kept.client.cycle("blocked", 0)
        return "canceling wait for synchronous replication" in server.log

    server = PostgreSQL().init()
    kept = Client(server.url).acquire("kept")
    server.set("synchronous_standby_names", "missing")
    wait_until(commit_was_cancelled)
    verify_and_release([kept])


# Guarantees: pg-5
@pytest.mark.slow
def test_reply_that_takes_over_a_third_of_the_ttl_keeps_the_lock(db):
    proxy, client = through_proxy(db, ttl=15)
    lock = client.acquire()
    proxy.replies.delay, before_ping = 6, proxy.requests.received
    wait_until(lambda: proxy.requests.received > before_ping)
    assert lock.stays_held(5.8)
    proxy.heal()
    verify_and_release([lock])
