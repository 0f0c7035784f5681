"""Leases beside advisory locks and behind a pooler. The shared tests cover leases by themselves."""

import itertools
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from faults.postgresql.common import QUIET, raises
from faults.test_lease_rows import start_waiters
from harness.command import pawl
from harness.libpawl import Busy, Client, Denied, Invalid, Lost, Unreachable, Unsupported
from harness.process import PAWL, background
from harness.proxy import Proxy
from harness.servers import PgBouncer, PostgreSQLLeases
from harness.timing import PATIENCE, stays, wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def pooler(db):
    return PgBouncer(db)


@pytest.fixture
def url(db, pooler):
    return db.url_at(pooler.ports) + "?lease=on"


@pytest.fixture
def leases(url):
    return Client(url, label=b"lease")


@pytest.fixture
def direct(db):
    client = Client(db.url, label=b"advisory")
    client.cycle()  # It has prepared its statements before the database's first lease.
    return client


def listing(client, name="n"):
    return [(entry.label, entry.position) for entry in client.inspect(name)]


# --- both kinds are one lock ---


# Guarantees: pglease-1
@pytest.mark.parametrize("name", ["it's $1 \\'; COMMIT; -- é", '{"(a,",NULL)} \\"'])
def test_both_kinds_exclude_each_other_and_share_their_tokens(leases, direct, name):
    tokens = []
    for holder, rival in (leases, direct), (direct, leases):
        for holds_shared, wants_shared in itertools.product([False, True], repeat=2):
            lock = holder.acquire(name, 0, shared=holds_shared)
            tokens.append(lock.token)
            if holds_shared and wants_shared:
                tokens.append(rival.cycle(name, 0, shared=True))
            else:
                with pytest.raises(Busy, match=r"held by .*pid \d+"):
                    rival.acquire(name, 0, shared=wants_shared)
            lock.release()
    assert tokens == sorted(set(tokens))


# Guarantees: pglease-1
def test_lease_and_transaction_lock_exclude_each_other(db, leases):
    connection, lock = db.connect(), leases.acquire()
    for sql in "SELECT pawl.lock('n', '10 ms')", "SET lock_timeout = 10; SELECT pawl.lock('n')":
        connection.fails(f"BEGIN; {sql}", "55P03", "label=lease")
        connection("ROLLBACK")
    assert not connection("BEGIN; SELECT pawl.try_lock_shared('n')")
    assert db.holders() == 0

    connection.send("SELECT pawl.lock('n')")
    db.await_holders(1)
    lock.release()
    assert connection.receive() > lock.token
    with raises(Busy, f"pid {connection.pid}"):
        leases.acquire(wait=0)


def test_both_kinds_share_the_slots_of_a_semaphore(leases, direct):
    locks = [client.acquire(slots=4, wait=0) for client in (leases, direct, leases, direct)]
    assert sorted(lock.slot for lock in locks) == [1, 2, 3, 4]
    assert leases.is_busy(slots=4) and direct.is_busy(slots=4)


def test_both_kinds_acquire_a_set_in_the_same_order(leases, direct):
    def order_of_tokens(client):
        lock = client.acquire("a", also=list("bcdefgh"))
        order = sorted(range(8), key=lock.token_at)
        lock.release()
        return order

    assert order_of_tokens(leases) == order_of_tokens(direct)


def test_session_that_waits_for_a_lease_is_listed_as_a_waiter_and_not_broken(db, leases, direct):
    lock, waiter = leases.acquire(), direct.start()
    for observer in leases, Client(db.url):
        wait_until(lambda: listing(observer) == [("lease", 0), ("advisory", 1)])
        assert {entry.name for entry in observer.inspect(None)} == {"n"}

    log_length = len(db.server.log)
    leases.break_lock(immediate=True)
    assert waiter.await_grant().token > lock.token
    assert "terminating" not in db.server.log[log_length:]


@pytest.mark.parametrize("query", ["", "?lease=on"])
def test_one_break_revokes_readers_of_both_kinds(db, leases, direct, query):
    readers = [client.acquire(shared=True) for client in (leases, direct)]
    breaker = Client(db.url + query)
    assert sorted(listing(breaker)) == [("advisory", 0), ("lease", 0)]

    breaker.break_lock(immediate=True)
    for reader in readers:
        with pytest.raises(Lost):
            reader.verify()
    breaker.cycle(wait=0)


def test_lease_can_be_broken_by_its_listed_key(db, leases, direct):
    lock = leases.acquire()
    [entry] = Client(db.url_as("app")).inspect(None)
    assert entry.name.startswith("key:")
    assert direct.break_lock(entry.name).was_held
    with pytest.raises(Lost):
        lock.verify()


def test_abandoned_wait_for_a_lease_leaves_no_lock_and_logs_no_error(db, leases, direct):
    leases.acquire()
    log_length = len(db.server.log)
    waiter = direct.start()
    wait_until(lambda: db("SELECT true FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
    waiter.abandon()
    db.await_holders(0)
    assert "ERROR" not in db.server.log[log_length:]


def test_prune_keeps_the_fences_of_both_kinds(db, url, leases, direct):
    for name, client in ("leased", leases), ("advisory", direct):
        db(f"SELECT pawl.seal('{name}', {client.acquire(name).token})")
    db(f"SELECT pawl.seal('free', {leases.cycle('free')})")
    db("UPDATE pawl.fences SET raised_at = now() - interval '1 year'")

    pawl("fence", "prune", "-u", url, url, "--older-than", "30d")
    assert db("SELECT array_agg(lock ORDER BY lock) FROM pawl.fences") == ["advisory", "leased"]


# --- URLs and privileges ---


@pytest.mark.parametrize(
    "query, advice",
    [
        ("lease=on&advisory-key=hashtext", "direct endpoint"),
        ("pgbouncer=true&token=off", "direct endpoint"),
        ("pooler=transaction&max-waiters=2", "direct endpoint"),
        ("lease=yes", "can only be 'on'"),
        ("token=off", "every client of the lock must change"),
        ("token=off&advisory-key=hashtextextended", "every client of the lock must change"),
    ],
)
def test_parameter_that_does_not_fit_leases_is_refused(query, advice):
    with raises(Invalid, advice):
        Client(f"postgresql://127.0.0.1:1/db?{query}")


def test_advisory_locks_advise_leases_where_they_cannot_serve(db, direct):
    with raises(Unsupported, "lease=on"):
        direct.acquire("a").detach()
    with raises(Unsupported, "lease=on"):
        direct.acquire("b", ttl=7)
    with raises(Unsupported, "lease=on"):
        Client(db.url, label=b"x" * 100).acquire("c")


# Guarantees: pglease-4
def test_role_without_a_grant_respects_leases_but_cannot_use_them(db, leases):
    leases.acquire()
    stranger = Client(db.url_as("app"))
    assert stranger.is_busy()
    assert listing(stranger) == [("lease", 0)]
    [entry] = stranger.inspect(None)
    assert re.fullmatch(r"key:-?\d+", entry.name)
    assert db.connect(user="app")("SELECT coalesce(name, owner) FROM pawl.held_leases") is None
    with raises(Denied, "--grant"):
        stranger.break_lock()
    with raises(Denied, "--grant"):
        Client(f"{db.url_as('app')}?lease=on").acquire("other", 0)

    db.grant_fences("app")
    Client(f"{db.url_as('app')}?lease=on").acquire("other", 0).verify()


def test_leases_ignore_the_defaults_of_their_database(db, url):
    for setting in [
        "default_transaction_isolation = serializable",
        "IntervalStyle = sql_standard",
        "TimeZone = 12.75",
        "standard_conforming_strings = off",
        "search_path = ''",
    ]:
        db(f"ALTER DATABASE {db.name} SET {setting}")
    log_length = len(db.server.log)

    Client(url, ttl=3600).acquire('a\\"b').verify()
    minutes = "SELECT round(extract(epoch FROM expires - since) / 60) FROM pawl.leases"
    assert db(f"""{minutes} WHERE name = 'a\\"b'""") == 60
    assert "ERROR" not in db.server.log[log_length:]


# --- the pool and the server ---


# Guarantees: pglease-4
def test_thousand_leases_leave_the_whole_pool_to_the_application(db, pooler, leases):
    locks = [leases.start(f"n{i}") for i in range(1000)]
    wait_until(lambda: all(lock.held for lock in locks))
    application = [db.connect(port=pooler.port) for _ in range(20)]
    for connection in application:
        assert connection("BEGIN; SELECT count(*) FROM pawl.held_leases") == 1000
    assert db.holders() == 0


def test_busy_client_leaves_most_connections_to_the_application(db):
    client = Client(f"{db.url}?lease=on&application_name=busy")
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(client.cycle, map(str, range(3000))))
    assert db("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'busy'") <= 5


def test_requests_for_leases_contain_no_set_command(db):
    def record(data):
        sent.append(data)
        return data

    proxy, sent = Proxy(db), []
    proxy.requests.rewrite = record
    lock = Client(f"{proxy.url}?lease=on").acquire(slots=2)
    lock.verify()
    lock.release()
    commands = re.sub(rb"\$outer\$.*?\$outer\$", b"", b"".join(sent), flags=re.S)
    assert b"pawl.lease" in commands
    assert not re.search(rb"\bSET |set_config", commands)


# Guarantees: pglease-3
def test_full_pool_ends_a_lease_and_is_named_as_a_cause(db, pooler, url):
    command = PAWL, "run", "-u", url, "--ttl", "3s", "job", "sh", "-c", "touch started; sleep 300"
    job = background(*command, stderr=subprocess.PIPE, text=True)
    wait_until(Path("started").exists)
    lock = Client(url, ttl=3).acquire()
    for _ in range(20):
        db.connect(port=pooler.port)("BEGIN")
    assert lock.lost_within(PATIENCE)
    with raises(Lost, "a pause of this process, a full pool"):
        lock.verify()
    _, messages = job.communicate(timeout=PATIENCE)
    assert job.returncode == 122 and re.search("LOST.*full pool", messages)


# Guarantees: pglease-2
def test_lease_and_release_of_a_long_one_survive_a_crash():
    service = PostgreSQLLeases(**QUIET).init()
    client = Client(service.url)
    lock = client.acquire()
    for crashed in service, service.pooler:
        extended = client.acquire("long", 0, ttl=30, fixed=True)
        extended.extend(86400)
        extended.release()
        crashed.restart()
        client.cycle("other")
        lock.verify()
        assert Client(service.sql_url).is_busy()


def test_demoted_primary_grants_nothing_to_a_connected_superuser():
    service = PostgreSQLLeases().init()
    client = Client(service.url)
    client.cycle()
    service.set("default_transaction_read_only", "on")
    with raises(Unreachable, "read-only"):
        client.acquire(wait=0)


def test_waiter_behind_an_advisory_lock_neither_writes_nor_locks_the_row(db, url, direct):
    version = "SELECT concat_ws(' ', ctid, xmin, xmax) FROM pawl.leases"
    direct.acquire()
    start_waiters(url, ["n"])
    before = db(version)
    assert stays(lambda: db(version) == before, 1.5)


def test_writer_keeps_its_claim_when_the_last_reader_leaves(url, leases):
    def replace_reader():
        try:
            readers.append(leases.acquire(wait=0, shared=True))
        except Busy:
            return True
        readers.pop(0).release()

    readers = [leases.acquire(shared=True)]
    writer = Client(url).start()
    wait_until(replace_reader)
    readers.pop().release()
    assert leases.is_busy(shared=True)
    writer.await_grant()


def test_new_names_displace_unused_rows(db, leases):
    held = leases.acquire("held")
    db(
        "INSERT INTO pawl.leases SELECT i, hashtextextended(i::text, 0) "
        "FROM generate_series(1, 500) i; UPDATE pawl.leases SET since = now() - interval '1 h'"
    )
    for i in range(300):
        leases.cycle(f"new{i}")
    assert db("SELECT count(*) FROM pawl.leases WHERE name !~ '^new'") < 150
    held.verify()


# --- costs, counted in the pages that a transaction reads ---


def requests(operation, names, shared=False):
    """Return a statement with one request for each name, whose owners are numbered."""
    row = f"(name, '', i::text, '', 0, '1 h', '0', {shared})::pawl.lease_request"
    rows = f"ARRAY(SELECT {row} FROM unnest({names}) WITH ORDINALITY n (name, i))"
    return f"SELECT count(*) FROM pawl.lease('{operation}', {rows}, true, 0)"


def pages_read(connection, sql):
    count = (
        "SELECT sum(pg_stat_get_xact_blocks_fetched(oid)) FROM pg_class "
        "WHERE relnamespace = 'pawl'::regnamespace"
    )
    before = connection(f"BEGIN; {count}")
    connection(sql)
    after = connection(count)
    connection("COMMIT")
    return after - before


def add_leases(db, count):
    """Add leases with one reader each."""
    db(
        f"WITH n AS (SELECT 'other' || i AS name FROM generate_series(1, {count}) i), "
        "l AS (INSERT INTO pawl.leases (name, key, owner, expires) "
        "SELECT name, hashtextextended(name, 0), '', now() + interval '1 h' FROM n) "
        "INSERT INTO pawl.readers SELECT name, 'x', 1, now(), now() + interval '1 h', '' FROM n"
    )


def test_renewal_of_a_reader_does_not_read_the_others(db):
    connection = db.connect()
    connection(requests("acquire", "ARRAY['n']", shared=True))
    db(
        "INSERT INTO pawl.readers SELECT 'n', 'other' || i, 1, now(), now() + interval '1 h', '' "
        "FROM generate_series(1, 10000) i"
    )
    assert pages_read(connection, requests("renew or skip", "ARRAY['n']", shared=True)) < 60


@pytest.mark.parametrize("rows", [0, 1, 2])
def test_plans_for_a_tiny_table_do_not_scan_a_large_one(db, rows):
    key = "hashtextextended('n', 0)"
    statements = [
        requests(operation, "ARRAY['n']", shared)
        for shared in (False, True)
        for operation in ("acquire", "acquire", "renew", "renew or skip", "release", "break")
    ]
    statements[2:2] = "SELECT pawl.read_leases('n', 'n')", f"SELECT pawl.is_leased({key}, false)"
    statements.append("EXECUTE holder")

    db("ALTER TABLE pawl.leases SET (autovacuum_enabled = off)")
    db("ALTER TABLE pawl.readers SET (autovacuum_enabled = off)")
    add_leases(db, rows)
    db("ANALYZE pawl.leases, pawl.readers")
    connection = db.connect()
    connection(f"PREPARE holder AS SELECT holder FROM pawl.leases_of({key})")
    for sql in statements * 7:  # The server starts to keep a plan after five uses.
        connection(sql)

    db("DELETE FROM pawl.leases; DELETE FROM pawl.readers")
    add_leases(db, 50000)
    pages = {sql: pages_read(connection, sql) for sql in statements}
    assert {sql: count for sql, count in pages.items() if count > 150} == {}
