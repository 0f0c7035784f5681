"""Runs the code of docs/fencing.md on each store. See stores.py."""

import concurrent.futures
import contextlib
import io
import itertools
import random
import re
import threading
import time
import types
from pathlib import Path

import pytest

from harness import command, process
from harness.timing import FULL, let_pass, wait_until

from . import programs, stores
from .binding import pawl
from .stores import blocks, replace

RACERS = 4
RACE_OUTCOMES = 50 if FULL else 10  # of each kind
HANG_S = 120

MYSQL = stores.MariaDB, stores.MySQL
STATEMENTS = *MYSQL, stores.SQLite
SQL = *STATEMENTS, stores.PostgreSQL
PLAIN = stores.PlainPostgreSQL, stores.PlainMariaDB, stores.PlainMySQL, stores.PlainRedis
REDIS = stores.Redis, stores.RedisCluster
RECIPES = stores.Etcd, stores.MongoDB, stores.Cassandra, stores.DynamoDB, stores.S3
DOWNLOADED = (
    stores.MySQL,
    stores.PlainMySQL,
    stores.MongoDB,
    stores.Cassandra,
    stores.DynamoDB,
    stores.S3,
)
SLOW = stores.MariaDB, stores.PlainMariaDB, stores.RedisCluster, stores.Etcd, stores.Http
ALL = (
    stores.Files,
    stores.SQLite,
    stores.PostgreSQL,
    stores.Serializable,
    stores.PlainPostgreSQL,
    stores.Redis,
    stores.PlainRedis,
    *SLOW,
    *DOWNLOADED,
)

locks = pawl.Client("mem:fencing")
numbers = itertools.count(100)


def on(*kinds, slow=False):
    """Run a test on these stores. The tests of one server share a worker, which starts it once."""

    def marks(kind):
        yield pytest.mark.xdist_group(f"fencing-{kind.start.__name__}")
        if kind in DOWNLOADED:
            yield pytest.mark.full
        elif slow or kind in SLOW:
            yield pytest.mark.slow

    return pytest.mark.parametrize(
        "clients",
        indirect=True,
        argvalues=[pytest.param(kind, id=kind.__name__, marks=list(marks(kind))) for kind in kinds],
    )


@pytest.fixture(scope="module")
def connect():
    """Returns two clients of a store. They and their server last for the whole module."""
    started, connected = {}, {}

    def connect(kind):
        if kind not in connected:
            with process.scope() as cleanup:
                if kind.start not in started:
                    started[kind.start] = kind.start()
                kind.server = started[kind.start]
                connected[kind] = kind(), kind()
                connected[kind][0].install()
                later.enter_context(cleanup.pop_all())
        return connected[kind]

    with contextlib.ExitStack() as later:
        yield connect


@pytest.fixture
def clients(request, connect):
    return connect(request.param)


@pytest.fixture
def a(clients):
    """The old holder's client."""
    return clients[0]


@pytest.fixture
def b(clients):
    """The new holder's client."""
    return clients[1]


def threads():
    executor = concurrent.futures.ThreadPoolExecutor(RACERS)
    process.defer(executor.shutdown)
    return executor


def grant_of(name, token):
    return pawl.Grant(name, token, pawl.UNKNOWN_BACKEND)


def acquire_and_release(name):
    with locks.lock(name) as lock:
        return grant_of(name, lock.token)


def two_holders():
    """Returns an old and a new grant of an unused lock, and an unused account."""
    number = next(numbers)
    return acquire_and_release(f"bank{number}"), acquire_and_release(f"bank{number}"), number


def accepts(store, grant, change=None, pause=lambda: None):
    try:
        store.run(grant, change, pause)
    except pawl.StaleToken:
        return False
    return True


def raises(kind, text=""):
    return pytest.raises(kind, match=re.escape(text) if text else None)


# --- the seven cases ---


@on(*ALL)
def test_refuses_a_write_after_a_newer_write(a, b):
    old, new, account = two_holders()
    assert accepts(a, old, (account, 1))
    assert accepts(b, new, (account, 2))
    assert not accepts(a, old, (account, 3))
    assert b.read(new, account) == 2


# Guarantees: fence-1
@on(*ALL)
def test_refuses_a_write_after_a_seal(a, b):
    old, new, account = two_holders()
    assert accepts(a, old, (account, 1))
    assert accepts(b, new)
    assert not accepts(a, old, (account, 2))
    assert not accepts(a, old)
    assert not accepts(a, old, (account, None))
    assert b.read(new, account) == 1


def seal_during_a_write(a, b, patience_s):
    """Returns the balance that the new holder read after its seal, and the final balance."""
    old, new, account = two_holders()
    paused, resume = threading.Event(), threading.Event()

    def pause():
        paused.set()
        assert resume.wait(2 * HANG_S)

    def seal_and_read():
        assert accepts(b, new)
        return b.read(new, account)

    assert accepts(a, old, (account, 1))
    write = threads().submit(accepts, a, old, (account, 2), pause)
    assert paused.wait(HANG_S), write.result(0)
    read = threads().submit(seal_and_read)
    concurrent.futures.wait([read], patience_s)
    resume.set()

    expected = 2 if write.result(HANG_S) else 1
    seen = read.result(HANG_S)
    assert b.read(new, account) == expected
    return seen, expected


# Guarantees: fence-1
@on(*ALL)
def test_orders_a_seal_and_a_write_in_flight(a, b):
    # A seal may rightly wait for the write, so the write resumes in any case.
    seen, final = seal_during_a_write(a, b, 0.2)
    assert seen == final


@on(*ALL)
def test_refuses_a_write_after_a_delete(a, b):
    old, new, account = two_holders()
    assert accepts(a, old, (account, 1))
    assert accepts(b, new, (account, None))
    assert not accepts(a, old, (account, 2))
    assert b.read(new, account) is None


# Guarantees: fence-1
@on(*ALL)
def test_refuses_an_insert_after_a_seal(a, b):
    old, new, account = two_holders()
    assert accepts(a, old)
    assert accepts(b, new)
    assert not accepts(a, old, (account, 1))
    assert b.read(new, account) is None


@on(*ALL)
def test_accepts_the_same_write_twice(a, b):
    old, _, account = two_holders()
    assert accepts(a, old, (account, 1))
    assert accepts(a, old, (account, 1))
    assert b.read(old, account) == 1


@on(*ALL)
def test_tells_adjacent_tokens_apart(a, b):
    _, new, account = two_holders()
    if a.accepts_any_token:
        new = new._replace(token=2**53 - 1)
    old = new._replace(token=new.token - 1)
    assert accepts(a, old, (account, 1))
    assert accepts(b, new, (account, 2))
    assert not accepts(a, old, (account, 3))
    assert accepts(b, new, (account, 4))
    assert b.read(new, account) == 4


# --- the naive variant and the race ---


@on(*ALL)
def test_the_naive_variant_lets_a_write_pass_a_seal(a, b):
    kind = type(a)
    assert seal_during_a_write(kind(naive=True), kind(naive=True), HANG_S) == (1, 2)


def race(kind, naive):
    """Increments a counter with tokens whose locks were released. Returns the lost increments."""
    first, _, account = two_holders()
    clients = [kind(naive) for _ in range(RACERS)]
    outcomes = []
    assert accepts(clients[0], first, (account, 0))

    def pause():
        time.sleep(random.uniform(0, 0.004))

    def increment(client):
        grant = acquire_and_release(first.name)
        if not accepts(client, grant):
            return False
        count = client.read(grant, account)
        pause()
        return accepts(client, grant, (account, count + 1), pause)

    def is_done():
        if naive:  # A broken fence may refuse next to nothing.
            return len(outcomes) >= 2 * RACE_OUTCOMES
        return min(outcomes.count(True), outcomes.count(False)) >= RACE_OUTCOMES

    def racer(client):
        while not is_done():
            start = time.monotonic()
            try:
                outcomes.append(increment(client))
            except pawl.InvalidArgument:
                if not naive:
                    raise
                outcomes.append(False)  # A naive write to S3 can lower the fence below a seal.
            # Rest in proportion to the store's speed, so that both outcomes are common.
            time.sleep(random.uniform(0, min(1, 4 * (time.monotonic() - start))))

    list(threads().map(racer, clients))
    accepted, refused = outcomes.count(True), outcomes.count(False)
    lost = accepted - clients[0].read(first, account)
    print(
        f"# {kind.__name__}{', naive' * naive}: {accepted} accepted, {refused} refused, {lost} lost"
    )
    return lost


# Guarantees: fence-1
@on(*ALL)
def test_loses_no_update_in_a_race_of_old_holders(a, b):
    assert race(type(a), naive=False) == 0
    race(type(a), naive=True)  # only for comparison, because its losses depend on chance


# --- the page's other blocks ---


@on(*SQL, *REDIS, stores.Serializable)
def test_runs_the_example_unchanged(a, b):
    if isinstance(a, stores.Redis):
        a.redis.delete("{bank}:log")
        a.define(redis=a.redis, locks=locks)
        assert b.redis.xlen("{bank}:log") == 1
    else:
        assert accepts(a, acquire_and_release("bank"), (7, 100))
        a.define(db=a.db, locks=locks)
        assert b.read(None, 7) == 90


# Guarantees: fence-19
@on(*SQL, *REDIS, *PLAIN, *RECIPES, stores.Serializable, stores.Files)
def test_refuses_a_token_that_has_not_sealed(a, b):
    old, new, account = two_holders()
    b.sealed.add((new.name, new.token))  # so that the client omits the seal
    for balance in 1, 2:  # first without a fence, and then with a lower one
        with raises(Exception, "unsealed"):
            accepts(b, new, (account, 9))
        assert accepts(a, old, (account, balance))
    assert b.read(new, account) == 2


@on(*PLAIN, *RECIPES)
def test_the_printed_seal_is_strict(a, b):
    grant = two_holders()[0]
    assert accepts(a, grant)
    assert not accepts(b, grant)


@on(*PLAIN)
def test_shares_its_fence_with_the_bindings(a, b):
    old, new, account = two_holders()
    connection = a.redis if isinstance(a, stores.Redis) else a.db
    pawl.seal(connection, new)
    assert not accepts(a, old, (account, 1))

    assert accepts(a, acquire_and_release(new.name))
    with raises(pawl.StaleToken):
        pawl.seal(connection, new)


# Guarantees: fence-5
@on(stores.PostgreSQL, *MYSQL, *REDIS)
def test_shares_its_fence_with_the_command(a, b):
    old, new, account = two_holders()
    url = a.server.url
    run = "run", "-u", "file:.", "--seal", url, old.name, "true"
    assert accepts(a, old, (account, 1))
    command.pawl("fence", "prune", url, "--older-than", "1h", "--ignore-locks")
    assert '"at":"2' in command.pawl("fence", "show", "--json", url, old.name)
    command.pawl(*run)
    assert not accepts(a, old, (account, 2))

    command.pawl("fence", "reset", url, old.name, "--to", old.token)
    assert accepts(a, new._replace(backend="etcd"))
    command.pawl(*run, status=119)


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind, address, test_address",
    [
        (stores.SQLite, None, None),
        (stores.Files, None, None),
        (stores.PostgreSQL, "postgresql://localhost/app", "{0.url}"),
        (stores.Redis, 'host="localhost"', 'host="127.0.0.1", port={0.port}'),
        (
            stores.MariaDB,
            'host="localhost", user="app", password="secret", database="app"',
            'host="127.0.0.1", port={0.port}, user="pawl", password="secret", database="test"',
        ),
    ],
    ids=["SQLite", "Files", "PostgreSQL", "Redis", "MariaDB"],
)
def test_an_example_creates_what_it_needs(kind, address, test_address, directory):
    code = replace(blocks("Fence your data", "python")[0], '"file:"', f'"file:{directory}"')
    code += blocks(kind.heading, "python")[0]
    if address:
        code = replace(code, address, test_address.format(kind.start()))

    names = {}
    exec(code, names)
    names["locks"].close()
    store = names.get("db") or names.get("redis") or names["directory"]
    with raises(pawl.StaleToken):
        pawl.seal(store, grant_of("bank", 1))


@on(stores.SQLite)
def test_the_opening_job_keeps_the_newer_price(a, b):
    names = {"pawl": pawl, "locks": locks}
    exec(blocks("Fence your data", "python")[1], names)
    with a.db:
        a.query("CREATE TABLE prices AS SELECT 'tea' AS item, 1 AS cents")

    def lose_the_lock(item):
        pawl.testing.lose(locks, "prices")
        threads().submit(names["update_prices"], b.db, lambda item: 3).result(HANG_S)
        return 2

    with raises(pawl.StaleToken):
        names["update_prices"](a.db, lose_the_lock)
    assert b.query("SELECT cents FROM prices") == [(3,)]


@on(stores.SQLite)
def test_prunes_only_unused_fences(a, b):
    unused, used = two_holders()[1], two_holders()[1]
    assert accepts(a, unused)
    assert accepts(a, used)
    with a.db:
        a.query("UPDATE pawl_fence SET used_at = used_at - 31 * 86400")
    assert accepts(a, used)
    with a.db:
        a.query(blocks("Pruning", "sql")[0])
    assert a.query("SELECT name FROM pawl_fence") == [(used.name,)]


@on(stores.PlainMariaDB)
def test_shows_the_installed_tables(a, b):
    assert blocks(a.heading, "sql")[0].strip() in pawl.install_sql(a.dialect)


@on(stores.PostgreSQL)
def test_protects_a_table_in_steps(a, b):
    warn, refuse, by_row = blocks("Protected tables", "sql")[0].splitlines()
    bypass = blocks("Protected tables", "sql")[1]
    warnings = []
    a.db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))

    def assert_refused(write):
        with raises(pawl.BadToken, "unfenced write"), pawl.refusals():
            write()

    try:
        a.query(warn)
        a.apply((7, 1), lambda: None)
        assert len(warnings) == 1 and "unfenced write" in warnings[0], warnings

        a.query(refuse)
        assert_refused(lambda: a.apply((7, 2), lambda: None))
        assert accepts(a, acquire_and_release("bank"), (7, 3))
        a.query(bypass)
        assert b.read(None, 7) == 0
        assert_refused(lambda: a.apply((7, 4), lambda: None))

        a.query(by_row)
        assert accepts(a, acquire_and_release("account:7"), (7, 5))
        assert_refused(lambda: accepts(a, acquire_and_release("account:8"), (7, 6)))
        assert b.read(None, 7) == 5
    finally:
        a.query("SELECT pawl.unprotect('accounts')")


@on(stores.PostgreSQL)
def test_charges_a_payment_once(a, b):
    def charges(code):
        """The old holder pauses just before its request, while the new holder pays."""
        old, new, order = two_holders()
        by_key = {}

        def define(db, before_request):
            def charge(cents, idempotency_key):
                before_request()
                assert by_key.setdefault(idempotency_key, cents) == cents

            names = {"pawl": pawl, "db": db}
            exec(code, names)

            def pay(grant, *payment):
                pawl.seal(db, grant)
                names["pay"](types.SimpleNamespace(charge=charge), grant, *payment)

            return pay

        pay = define(b.db, lambda: None)
        with raises(pawl.StaleToken):
            define(a.db, lambda: pay(new, order, 999))(old, order, 995)
        pay(acquire_and_release(new.name), order, 995)
        return list(by_key.values())

    code = blocks("Payment APIs", "python")[0]
    assert charges(code) == [995]
    assert charges(replace(code, "str(key)", "f'{key}-{lock.token}'")) == [995, 995]


@on(stores.PostgreSQL)
def test_a_retry_with_an_idempotency_key_has_no_effect(a, b):
    names = {"pawl": pawl}
    exec(blocks("A retry after `LockLost`", "python")[0], names)
    a.query("CREATE TABLE requests (id text PRIMARY KEY)")
    assert accepts(a, acquire_and_release("bank"), (7, 100))

    for request_id in "first", "first", "second":
        with locks.lock("bank", seal=a.db) as lock:
            names["deposit"](a.db, lock, request_id)
    assert b.read(None, 7) == 120


@on(stores.Http)
def test_seals_a_read_that_ends_in_an_error(a, b):
    old, new, account = two_holders()
    assert b.request(new, "GET", account) == 404
    assert not accepts(a, old, (account, 1))


# --- the classes of "Other stores" ---


@on(stores.Etcd, stores.MongoDB, stores.DynamoDB)
@pytest.mark.parametrize("taken", [0, 1])
def test_a_write_checks_each_name_of_a_lock(a, b, taken):
    account = next(numbers)
    with locks.lock([f"first{account}", f"second{account}"], seal=a.recipe) as lock:
        a.write(lock, (account, 1))
    assert accepts(b, acquire_and_release(lock.grants[taken].name))
    with raises(pawl.StaleToken):
        a.write(lock, (account, 2))
    assert b.read(None, account) == 1


@on(stores.Cassandra, stores.S3)
def test_a_write_with_one_fence_refuses_several_names(a, b):
    account = next(numbers)
    with locks.lock([f"first{account}", f"second{account}"], seal=a.recipe) as lock:
        with raises(pawl.InvalidArgument):
            a.write(lock, (account, 1))
        a.write(lock.grants[0], (account, 2))
    assert b.read(lock.grants[0], account) == 2


@on(stores.MongoDB)
def test_mongodb_refuses_work_that_has_not_run(a, b):
    async def coroutine(session):
        pass

    def generator(session):
        yield

    with locks.lock("deferred", seal=a.recipe) as lock:
        for work in coroutine, generator:
            with raises(TypeError, "has not run"):
                a.recipe.write(lock, work)


@on(stores.MongoDB)
def test_a_database_of_pymongo_is_not_a_store(a, b):
    for store in a.db.client, a.db, a.db.accounts:
        with raises(TypeError, "Other stores"):
            locks.acquire("raw", seal=store)


@on(stores.S3)
def test_s3_refuses_a_stream(a, b):
    with locks.lock("streams", seal=a.recipe) as lock, pytest.raises(TypeError):
        a.recipe.write(lock, {"daily": io.BytesIO()})
    assert objects_of(b, "streams") == set()


def losing_one_reply(store, is_due, meanwhile):
    """Returns a client that loses the first reply for which is_due(), and a list that shows it."""
    lost = []

    def is_lost():
        if lost or not is_due():
            return False
        lost.append(meanwhile())
        return True

    return store.losing_replies(is_lost), lost


@on(*RECIPES)
@pytest.mark.parametrize("rival_is_first", [False, True])
def test_a_lost_reply_lets_no_tie_pass(a, b, rival_is_first):
    def seal(client):
        with contextlib.suppress(Exception):
            client.recipe.seal(grant)
            passed.append(client)

    for position in itertools.count():
        grant, passed, replies = two_holders()[0], [], itertools.count()
        if rival_is_first:
            b.recipe.seal(grant)
            passed.append(b)
        client, lost = losing_one_reply(a, lambda: next(replies) == position, lambda: seal(b))
        seal(client)
        assert len(passed) <= 1
        if not lost:
            break
    assert position > 0 and passed == [b if rival_is_first else client]


@on(*RECIPES)
@pytest.mark.parametrize("meanwhile", ["a later write", "a seal"])
def test_a_write_whose_reply_was_lost_is_neither_repeated_nor_refused(a, b, meanwhile):
    old, new, account = two_holders()
    assert accepts(a, old, (account, 1))

    client, lost = losing_one_reply(
        a,
        lambda: b.read(old, account) == 2,
        lambda: accepts(b, new) if meanwhile == "a seal" else accepts(a, old, (account, 3)),
    )
    error = threads().submit(client.write, old, (account, 2)).exception(HANG_S)
    assert lost == [True]
    assert not isinstance(error, pawl.Error)  # that would say that nothing was written
    assert b.read(old, account) == (2 if meanwhile == "a seal" else 3)


def objects_of(store, name):
    reply = store.s3.list_objects_v2(Bucket="reports", Prefix=f"objects/{name}/")
    return {item["Key"] for item in reply.get("Contents", [])}


@on(stores.S3)
def test_the_example_for_s3_cleans_only_its_own_objects(a, b):
    neighbour = acquire_and_release("bank/east")
    assert accepts(b, neighbour, (7, 1))
    for _ in range(2):
        names = a.define(s3=a.s3, locks=locks)
        exec(blocks("S3", "python")[1], names)
        assert names["report"]["Body"].read() == b"<h1>Report</h1>"
    assert len(objects_of(a, "bank")) == 1
    assert b.read(neighbour, 7) == 1


class Stepper:
    """Runs work on S3 in a thread, which stops before each request."""

    def __init__(self, store, work):
        self.permits, self.stops = threading.Semaphore(0), threading.Semaphore(0)
        self.is_done = False
        self.future = threads().submit(self.run, store.s3.meta.events, work)
        assert self.stops.acquire(timeout=HANG_S)

    def run(self, events, work):
        events.register("before-call.s3", self.stop)
        try:
            with contextlib.suppress(pawl.Refused):
                work()
        finally:
            events.unregister("before-call.s3", self.stop)
            self.is_done = True
            self.stops.release()

    def stop(self, **_):
        self.stops.release()
        assert self.permits.acquire(timeout=HANG_S)

    def advance(self, requests=100):
        for _ in range(requests):
            if not self.is_done:
                self.permits.release()
                assert self.stops.acquire(timeout=HANG_S)
        if self.is_done:
            self.future.result(HANG_S)


@on(stores.S3)
@pytest.mark.parametrize("rival", ["the next holder", "the same holder"])
def test_a_cleanup_deletes_no_published_object(a, b, rival):
    def interleave(cleaner_requests, rival_requests):
        """Each side sends that many requests. Then the cleaner finishes, and then the rival."""
        old, new, account = two_holders()
        for balance in 1, 2:
            assert accepts(a, old, (account, balance))
        b.sealed.add((old.name, old.token))
        grant = new if rival == "the next holder" else old
        published = [2]

        def publish():
            b.fenced(grant, (account, 3))
            published.append(3)
            b.recipe.clean(grant)

        cleaner, publisher = Stepper(a, lambda: a.recipe.clean(old)), Stepper(b, publish)
        cleaner.advance(cleaner_requests)
        publisher.advance(rival_requests)
        done = cleaner.is_done, publisher.is_done
        cleaner.advance()
        publisher.advance()

        assert b.read(grant, account) == published[-1]
        assert grant is old or published[-1] == 3
        b.recipe.clean(grant)
        assert objects_of(b, old.name) == set(b.recipe.index(old.name)["keys"].values())
        return done

    for cleaner_requests in itertools.count():
        for rival_requests in itertools.count():
            cleaner_is_done, rival_is_done = interleave(cleaner_requests, rival_requests)
            if rival_is_done:
                break
        if cleaner_is_done:
            break
    assert cleaner_requests == 4  # the list, the index twice, and a deletion


# --- libpawl's statements for MySQL, MariaDB and SQLite ---


# Guarantees: fence-6
@on(*STATEMENTS)
def test_refuses_autocommit(a, b):
    db = type(a)().db
    if a.dialect == "sqlite":
        db.isolation_level = None
    grant = two_holders()[0]
    pawl.seal(db, grant)
    with raises(pawl.InvalidArgument, "no transaction"):
        pawl.fence(db, grant)


# Guarantees: fence-6
@on(*STATEMENTS)
def test_refuses_a_local_token_after_a_server_token(a, b):
    old, new, account = two_holders()
    assert accepts(a, old._replace(backend="file"), (account, 1))
    assert accepts(a, new._replace(backend="redis"), (account, 2))
    assert accepts(a, new, (account, 3))
    for backend in "file", "mem":
        with raises(pawl.WrongLock):
            accepts(a, pawl.Grant(new.name, new.token + 1, backend), (account, 4))
    assert accepts(a, new._replace(backend="redis"))
    assert b.read(new, account) == 3


# Guarantees: fence-6
@on(*MYSQL, stores.PostgreSQL, stores.SQLiteWal)
@pytest.mark.parametrize("has_fence", [False, True])
def test_refuses_a_snapshot_from_before_the_seal(a, b, has_fence):
    old, new, account = two_holders()
    if has_fence:
        assert accepts(a, old, (account, 1))

    late = type(a)()
    process.defer(late.db.close)
    if a.dialect != "sqlite":
        late.query(programs.levels(a)["REPEATABLE READ"][0])
    late.query("BEGIN")
    late.read(new, account)
    assert accepts(a, old, (account, 2))
    pawl.seal(b.db, new)  # as on another connection of a pool

    refusal = (
        (a.db.OperationalError, "locked")
        if a.dialect == "sqlite"
        else (pawl.InvalidArgument, "before")
    )
    with raises(*refusal):
        pawl.fence(late.db, new)
    late.db.rollback()
    with pawl.transaction(late.db, new):
        assert late.read(new, account) == 2


@on(*MYSQL, stores.PostgreSQL)
def test_runs_the_transactions_of_one_holder_concurrently(a, b):
    _, grant, account = two_holders()
    pawl.seal(a.db, grant)
    with pawl.transaction(a.db, grant):
        with pawl.transaction(b.db, grant):
            b.apply((account, 1), lambda: None)
        assert b.read(grant, account) == 1


@on(*STATEMENTS)
def test_keeps_odd_names_apart(a, b):
    names = [
        "a",
        "A",
        "a ",
        "á",
        "a\u0301",
        "1",
        "01",
        "1.0",
        "'; --",
        "\\",
        "%s ? :x $1",
        "a\nb",
        "🔒",
        "🔑",
        "x" * 511 + "a",
        "x" * 511 + "b",
    ]
    client = type(a)()
    if a.dialect != "sqlite":
        client.query("SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES'")

    # With falling tokens, a name that shares an earlier name's fence is refused.
    grants = [grant_of(name, 100 - i) for i, name in enumerate(names)]
    for grant in grants:
        assert accepts(client, grant), grant
    for grant in grants:
        assert not accepts(client, grant._replace(token=grant.token - 1)), grant


@on(*STATEMENTS)
def test_keeps_its_fences_when_installed_again(a, b):
    old, new, _ = two_holders()
    assert accepts(a, new)
    count = a.query("SELECT count(*) FROM pawl_fence")
    pawl.install(b.db)
    assert not accepts(a, old)
    assert a.query("SELECT count(*) FROM pawl_fence") == count


@on(*STATEMENTS)
def test_reports_a_missing_table(a, b):
    a.query("ALTER TABLE pawl_fence RENAME TO away")
    try:
        with raises(pawl.Unsafe, "install"):
            accepts(a, two_holders()[0])
    finally:
        a.query("ALTER TABLE away RENAME TO pawl_fence")


@contextlib.contextmanager
def replaced_table(store, definition):
    store.query("ALTER TABLE pawl_fence RENAME TO away")
    try:
        store.query(f"CREATE TABLE pawl_fence {definition}")
        yield
    finally:
        store.db.rollback()
        store.query("DROP TABLE IF EXISTS pawl_fence")
        store.query("ALTER TABLE away RENAME TO pawl_fence")


def settings_of(store):
    """Returns statements that change how a session treats constraints, values and assignments."""
    if store.dialect == "sqlite":
        return ["PRAGMA ignore_check_constraints = on"]
    modes = ["", "TRADITIONAL,ANSI,NO_UNSIGNED_SUBTRACTION"]
    if store.dialect == "mariadb":
        modes += [
            "SIMULTANEOUS_ASSIGNMENT,EMPTY_STRING_IS_NULL",
            "', check_constraint_checks = 'off",
        ]
    return [f"SET sql_mode = '{mode}'" for mode in modes]


# Guarantees: fence-3
@on(*STATEMENTS)
def test_needs_no_constraint_or_setting(a, b):
    """The table has only columns and a key, as schema tools copy it."""
    name = "TEXT" if a.dialect == "sqlite" else "VARCHAR(191)"
    with replaced_table(
        a, f"(name {name} PRIMARY KEY, token BIGINT, backend TEXT, used_at BIGINT)"
    ):
        for setting in settings_of(a):
            client = type(a)()
            client.query(setting)
            old, new, _ = two_holders()
            assert accepts(client, old), setting
            assert accepts(client, new), setting
            assert accepts(client, new), setting
            assert not accepts(client, old), setting


# Guarantees: fence-3
@on(*STATEMENTS)
def test_refuses_a_table_of_the_wrong_shape(a, b):
    if a.dialect == "sqlite":
        shapes = [
            "(name TEXT, token BIGINT, backend TEXT, used_at BIGINT)",
            "(name TEXT PRIMARY KEY, token TEXT, backend TEXT, used_at BIGINT)",
            "(name TEXT PRIMARY KEY, token REAL, backend TEXT, used_at BIGINT)",
            "(name TEXT PRIMARY KEY, token BIGINT)",
        ]
    else:
        rest = "backend TEXT, used_at BIGINT"
        shapes = [
            f"(name VARBINARY(512), token BIGINT, {rest})",
            f"(name VARBINARY(512), token BIGINT, {rest}, id SERIAL PRIMARY KEY)",
            f"(name VARBINARY(4) PRIMARY KEY, token BIGINT, {rest})",
            f"(name VARBINARY(4), token BIGINT, {rest})",
            f"(name VARBINARY(512) PRIMARY KEY, token INT, {rest})",
            f"(name VARBINARY(512) PRIMARY KEY, token FLOAT, {rest})",
            f"(name VARBINARY(512) PRIMARY KEY, token BIGINT, {rest}) ENGINE = MyISAM",
            "(name VARBINARY(512) PRIMARY KEY, token BIGINT, backend TEXT)",
        ]

    for shape, setting in itertools.product(shapes, settings_of(a)):
        client, grant = type(a)(), two_holders()[0]
        client.query(setting)
        with (
            replaced_table(a, shape),
            contextlib.suppress(pawl.Unsafe, pawl.InvalidArgument, a.db.Error),
        ):
            # A first token is never stale, so the error can come with the second call.
            assert not (accepts(client, grant) and accepts(client, grant)), (shape, setting)


@on(*MYSQL, stores.PostgreSQL)
def test_takes_few_requests(a, b):
    """The driver's own state replaces the probes."""

    class Counting(type(a.db.cursor())):
        def execute(self, statement):
            statements.append(statement)
            return super().execute(statement)

    client, statements = type(a)(), []
    grant = two_holders()[0]
    pawl.seal(client.db, grant)
    client.query("BEGIN")
    client.db.cursor_factory = client.db.cursorclass = Counting
    pawl.fence(client.db, grant)
    assert len(statements) == (1 if a.dialect == "postgresql" else 2), statements
    client.db.close()


@on(*SQL, *REDIS)
def test_names_the_command_after_a_failover_or_move(a, b):
    connection = a.redis if isinstance(a, stores.Redis) else a.db
    old, new, _ = two_holders()
    pawl.seal(connection, new._replace(backend="redis"))
    for backend, cause in ("etcd", "another lock service"), ("redis", "after a failover"):
        for text in cause, "pawl token advance URL":
            with raises(pawl.StaleToken, text):
                pawl.seal(connection, old._replace(backend=backend))
    with raises(pawl.WrongLock, "in a development database"):
        pawl.seal(connection, new._replace(backend="file"))


# Guarantees: fence-2 fence-19
@on(*SQL, stores.SQLiteWal, stores.Redis, stores.Files, slow=True)
def test_loses_no_update_in_generated_programs(a, b):
    programs.check(type(a))


# Guarantees: fence-2
@on(stores.PostgreSQL, stores.MariaDB, stores.SQLite, stores.Redis, stores.Files, slow=True)
def test_generated_programs_find_the_mistakes(a, b):
    programs.check_mistakes(type(a))


@pytest.mark.full
@on(*RECIPES)
def test_a_recipe_loses_no_update_in_generated_programs(a, b):
    programs.check(type(a))


@pytest.mark.full
@on(*RECIPES)
def test_generated_programs_find_a_broken_recipe(a, b):
    programs.check_mistakes(type(a))


# --- a directory, with holders that are processes ---


def increment_forever(naive):
    """Logs each value after it was accepted. A value that is logged twice is a lost increment."""
    file_locks, counter = pawl.Client("file:."), Path("data/counter")
    with open("accepted", "ab", 0) as accepted, open("refused", "ab", 0) as refused:
        while True:
            with file_locks.lock("counter") as lock:
                grant = grant_of("counter", lock.token)  # As after an expiry, the lock is free.
            draft = Path(f"draft.{grant.token}")
            try:
                pawl.seal("data", grant)
                value = int(counter.read_text()) + 1
                if naive:  # The check and the write are two steps.
                    pawl.seal("data", grant)
                    draft.write_text(str(value))
                time.sleep(random.uniform(0, 0.002))
                if naive:
                    draft.replace(counter)
                else:
                    pawl.fenced_replace(b"%d" % value, counter, grant)
                accepted.write(b"%d\n" % value)
            except (pawl.StaleToken, pawl.Timeout):
                refused.write(b"\n")
            time.sleep(random.uniform(0, 0.02))


def lost_increments(naive, faults):
    """Pauses or kills one holder after another. Returns the number of lost increments."""
    Path("data").mkdir()
    Path("data/counter").write_text("0")
    Path("accepted").touch()
    Path("refused").touch()
    holders = [process.Child(increment_forever, naive) for _ in range(RACERS)]

    def count(log):
        return Path(log).read_bytes().count(b"\n")

    for fault in itertools.count(1):
        index = random.randrange(RACERS)
        let_pass(random.uniform(0, 0.005))
        process.pause(holders[index].pid)
        let_pass(random.uniform(0, 0.02))
        if fault % 10:
            process.resume(holders[index].pid)
        else:
            holders[index].stop()
            holders[index] = process.Child(increment_forever, naive)
        if fault >= faults and min(count("accepted"), count("refused")) >= RACE_OUTCOMES:
            break

    assert all(holder.is_alive() for holder in holders)
    for holder in holders:
        holder.stop()
    lost = count("accepted") - len(set(Path("accepted").read_text().split()))
    print(f"{fault} faults: {count('accepted')} accepted, {count('refused')} refused, {lost} lost")
    return lost


# Guarantees: fence-14
def test_a_directory_loses_no_update_to_paused_and_killed_holders():
    assert lost_increments(naive=False, faults=3000 if FULL else 100) == 0


@pytest.mark.full
def test_a_check_before_the_rename_loses_updates():
    assert lost_increments(naive=True, faults=3000) > 0


# Guarantees: fence-14
def test_a_busy_old_holder_cannot_starve_a_seal():
    def write_until_refused():
        with raises(pawl.StaleToken):
            while True:
                pawl.fenced_replace(b"", "file", grant_of("job", 7), timeout=HANG_S)

    pawl.seal(".", grant_of("job", 7))
    writers = [process.Child(write_until_refused) for _ in range(RACERS)]
    wait_until(Path("file").exists)
    pawl.seal(".", grant_of("job", 8))
    assert all(writer.succeeds() for writer in writers)
