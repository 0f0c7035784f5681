"""The rules of src/blocking/blocking.h, on the databases that keep leases as rows."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pymysql
import pytest
from faults.test_batches import NAMES, await_grants
from harness.libpawl import DEGRADED, WAITING, Client, Unreachable
from harness.process import defer
from harness.proxy import Proxy
from harness.servers import MySQL, PostgreSQLLeases
from harness.timing import PATIENCE, let_pass, wait_until


class MySQLRows:
    def __init__(self, binlog_format="MIXED"):
        options = "--log-bin=log", "--server-id=1", "--sync-binlog=0"
        self.service = MySQL(*options, f"--binlog-format={binlog_format}").init()
        self.url = self.service.url

    def connect(self):
        connection = pymysql.connect(
            host="127.0.0.1",
            port=self.service.port,
            user="pawl",
            password="secret",
            database="test",
        )
        defer(connection.close)
        return connection

    def expire_soon(self):
        self.service("UPDATE pawl_lease SET expires = UTC_TIMESTAMP(6) + INTERVAL 4 SECOND")

    def lock_table(self):
        self.connect().cursor().execute("LOCK TABLES pawl_lease WRITE")

    def lock_rows(self, names):
        """Lock rows in a transaction, and return a function that ends it."""
        connection = self.connect()
        for name in names:
            connection.cursor().execute("SELECT 1 FROM pawl_lease WHERE name = %s FOR UPDATE", name)
        return connection.commit

    def slow_down_commits(self):
        self.service(
            "SET GLOBAL binlog_commit_wait_count = 1000, binlog_commit_wait_usec = 50000"
            if "MariaDB" in self.service("SELECT VERSION()")
            else "SET GLOBAL binlog_group_commit_sync_delay = 50000"
        )

    def log_position(self):
        return self.service("SHOW BINARY LOGS")

    def claim(self):
        return self.service("SELECT waiter FROM pawl_lease WHERE waiter IS NOT NULL")


class PostgreSQLRows:
    def __init__(self):
        # At this level, an idle server writes no WAL of its own.
        settings = {"wal_level": "minimal", "max_wal_senders": 0, "autovacuum": "off"}
        self.service = PostgreSQLLeases(**settings).init()
        self.url = self.service.url

    def expire_soon(self):
        self.service("UPDATE pawl.leases SET expires = now() + interval '4 s'")

    def lock_table(self):
        self.service.connect()("BEGIN; LOCK TABLE pawl.leases")

    def lock_rows(self, names):
        connection = self.service.connect()
        connection("BEGIN")
        connection.execute(
            "SELECT FROM pawl.leases WHERE name = ANY (%s) FOR UPDATE", [list(names)]
        )
        return connection.commit

    def slow_down_commits(self):
        """The delay of commit_delay needs fsync, which would make the test depend on the disk."""
        self.service(
            "CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
            "IF current_setting('test.paused', true) IS DISTINCT FROM 'yes' THEN "
            "PERFORM set_config('test.paused', 'yes', true), pg_sleep(0.05); END IF; "
            "RETURN NULL; END $$; "
            "CREATE CONSTRAINT TRIGGER pause AFTER INSERT OR UPDATE ON pawl.leases "
            "INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pause()"
        )

    def log_position(self):
        return self.service("SELECT pg_current_wal_insert_lsn()")

    def claim(self):
        return self.service("SELECT max(waiter) FROM pawl.leases")


DATABASES = {"mysql": MySQLRows, "postgresql-leases": PostgreSQLRows}
LOG_FORMATS = {
    "mysql statement": lambda: MySQLRows("STATEMENT"),
    "mysql row": lambda: MySQLRows("ROW"),
}


@pytest.fixture(params=DATABASES)
def database(request):
    return (DATABASES | LOG_FORMATS)[request.param]()


def record_requests(proxy):
    requests = []
    proxy.requests.rewrite = lambda data: requests.append(data) or data
    return requests


def start_waiters(url, names, **options):
    """Return the pending locks of a new client, once it has found them all busy."""
    events = []
    client = Client(url, observe=lambda event: events.append(event.type))
    locks = [client.start(name, **options) for name in names]
    wait_until(lambda: events.count(WAITING) >= len(names))
    return locks


def overtake(lock):
    """Give the lock a new grant, without a moment in which a waiter could take it."""
    return lock.client.acquire(ticket=lock.detach())


# Guarantees: mysql-4 mysql-7 pglease-5
@pytest.mark.slow
def test_standby_polls_rarely_and_keeps_its_turn(database):
    proxy, client = Proxy(database.service), Client(database.url)
    holder = client.acquire()
    [standby] = start_waiters(proxy.url, ["n"])
    holder = overtake(holder)
    wait_until(database.claim)
    let_pass(8)

    requests = record_requests(proxy)
    started = time.monotonic()
    wait_until(lambda: len(requests) >= 3)
    assert time.monotonic() - started >= 4

    # The next poll is 2 s away. The rival may win only if the machine stalls for the whole turn.
    released = time.monotonic()
    holder.release()
    let_pass(1)
    assert client.is_busy() or time.monotonic() - released >= 3
    standby.await_grant()


# Guarantees: mysql-4 pglease-5
@pytest.mark.slow
def test_older_waiter_takes_over_the_next_turn(database):
    proxy, holder = Proxy(database.service), Client(database.url).acquire()
    [older] = start_waiters(proxy.url, ["n"])
    proxy.frozen = True
    let_pass(2)
    start_waiters(database.url, ["n"])
    holder = overtake(holder)
    first_claim = wait_until(database.claim)

    proxy.frozen = False
    holder = overtake(holder)
    wait_until(lambda: database.claim() != first_claim)
    holder.release()
    older.await_grant()


def test_release_can_be_delayed_by_one_millisecond(database):
    client = Client(database.url)
    client.acquire(fixed=True).release_after(0.001)
    client.cycle()


@pytest.mark.slow
def test_short_wait_behind_a_long_hold_sees_the_release(database):
    holder = Client(database.url).acquire()
    let_pass(8)
    [waiter] = start_waiters(database.url, ["n"], wait=1.9)
    let_pass(0.9)
    holder.release()
    waiter.await_grant()


# Guarantees: mysql-7 pglease-5
@pytest.mark.slow
@pytest.mark.parametrize("database", DATABASES | LOG_FORMATS, indirect=True)
def test_polls_write_no_log(database):
    proxy, client = Proxy(database.service), Client(database.url, ttl=3600)
    names = ["n", *NAMES[:30]]
    holders = [client.acquire(name) for name in names]
    start_waiters(proxy.url, names)
    overtake(holders[0])
    wait_until(database.claim)

    before = database.log_position()
    requests = record_requests(proxy)
    let_pass(1.5)
    wait_until(lambda: len(requests) > 60)
    assert database.log_position() == before


# Guarantees: mysql-7 pglease-5
@pytest.mark.slow
def test_waiters_form_no_backlog_in_front_of_a_free_name(database):
    proxy, active = Proxy(database.service), Client(database.url)
    for name in NAMES:
        active.start(name)
    await_grants(active, len(NAMES))
    standby = start_waiters(proxy.url, NAMES)[0].client
    held = standby.acquire("held", ttl=12)

    # One at a time, the polls would need 15 s for each round.
    proxy.replies.delay = 0.5
    let_pass(3)
    requests = record_requests(proxy)
    standby.acquire("free")
    assert len(requests) < len(NAMES) / 2
    wait_until(lambda: held.remaining < 9)
    wait_until(lambda: held.remaining > 9)


@pytest.mark.slow
def test_poll_of_a_held_lease_does_not_wait_for_its_row(database):
    events = []
    Client(database.url).acquire()
    Client(database.url, observe=lambda event: events.append(event.type)).start()
    wait_until(lambda: WAITING in events)
    database.lock_rows(["n"])
    let_pass(6)
    assert DEGRADED not in events


# Guarantees: pglease-6
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rows", "table"])
def test_locked_row_of_an_expired_lease_is_an_outage(database, kind):
    urls = {database.url, getattr(database.service, "sql_url", database.url)}  # advisory locks too
    Client(database.url).acquire(fixed=True)
    events = []
    clients = [Client(url, observe=lambda event: events.append(event.type)) for url in [*urls] * 3]
    for client in clients:
        client.connect()
    waiters = [client.start(wait=15) for client in clients]
    wait_until(lambda: events.count(WAITING) >= len(waiters))
    database.expire_soon()
    database.lock_rows(["n"]) if kind == "rows" else database.lock_table()

    for waiter in waiters:
        assert waiter.client.next_event(PATIENCE).code == 5, "Unreachable"
    for url in urls:
        with pytest.raises(Unreachable):
            Client(url).acquire(wait=0)


# A client has fewer than 12 connections for acquires and releases.
# Guarantees: mysql-8
@pytest.mark.parametrize("count", [1, pytest.param(12, marks=pytest.mark.slow)])
def test_locked_rows_stop_only_their_own_calls(database, count):
    client, direct = Client(database.url), Client(database.url)
    stuck = NAMES[150 : 150 + count]
    for name in stuck:
        client.cycle(name)
    unlock = database.lock_rows(stuck)
    locks = [client.start(name) for name in NAMES]
    await_grants(client, len(locks) - count)
    assert [name for name, lock in zip(NAMES, locks) if not lock.token] == stuck
    client.cycle("free", wait=12)
    unlock()
    await_grants(client, count)

    unlock = database.lock_rows(stuck)
    for lock in locks:
        lock.abandon()
    wait_until(lambda: sorted(entry.name for entry in direct.inspect(None)) == stuck)
    unlock()
    wait_until(lambda: not direct.inspect(None))


# Guarantees: mysql-8
@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 12])
def test_locked_rows_end_only_their_own_locks(database, count):
    client = Client(database.url, ttl=6)
    locks = []
    for name in NAMES[:24]:
        locks.append(client.acquire(name))
        let_pass(0.1)  # The renewals fall into several batches.

    stuck = NAMES[: 2 * count : 2]
    database.lock_rows(stuck)
    assert locks[0].lost_within(PATIENCE)
    let_pass(3)
    assert [name for name, lock in zip(NAMES, locks) if not lock.held] == stuck


@pytest.mark.slow
def test_renewal_queues_for_a_row_that_is_always_locked(database):
    def keep_locking():
        while not done.is_set():
            unlock = database.lock_rows(["n"])
            let_pass(0.2)
            unlock()

    client, done = Client(database.url, ttl=6), threading.Event()
    lock, neighbour = client.acquire(), client.acquire("neighbour")
    with ThreadPoolExecutor() as pool:
        rivals = [pool.submit(keep_locking) for _ in range(2)]
        is_lost = lock.lost_within(7)
        done.set()
    assert not any(rival.exception() for rival in rivals)
    assert not is_lost and neighbour.held


# Guarantees: pglease-7
@pytest.mark.slow
def test_slow_commits_and_busy_names_end_no_lease(database):
    """Commits take 50 ms. If leases can be shared, other readers keep their rows locked."""

    def keep_cycling(name):
        rival = Client(database.url)
        while not done.is_set():
            rival.cycle(name, shared=shared)

    shared, done = isinstance(database, PostgreSQLRows), threading.Event()
    busy = ["a", "b", "c"]
    names = busy * 100 + NAMES[:20] if shared else NAMES
    client = Client(database.url, ttl=12)
    locks = [client.start(name, shared=shared) for name in names]
    await_grants(client, len(locks))

    database.slow_down_commits()
    with ThreadPoolExecutor(9) as pool:
        rivals = [pool.submit(keep_cycling, name) for name in busy * 3]
        let_pass(15)
        done.set()
    assert not any(rival.exception() for rival in rivals)
    assert sum(not lock.held for lock in locks) == 0


@pytest.mark.slow
def test_one_renewal_at_a_time_waits_for_a_locked_row():
    database = MySQLRows()
    client = Client(database.url, ttl=4)
    for name in NAMES[:12]:
        last = client.acquire(name)
        let_pass(0.1)

    database.lock_rows(NAMES[:12])
    counts = []
    while last.remaining > 1.5:
        counts.append(database.service("SHOW PROCESSLIST").count("UPDATE pawl_lease"))
        let_pass(0.1)
    assert max(counts) == 1
