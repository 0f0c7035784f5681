"""Usage: fencing.py STORE...

Tests the code of docs/fencing.md on running servers, and prints TAP. See ./run.
"""
import concurrent.futures
import contextlib
import itertools
import os
import random
import subprocess
import sys
import threading
import time
import traceback
import types

import pawl
import programs
import stores
from stores import blocks, replace

RACERS = 4
RACE_OUTCOMES = 50 if os.environ.get("PAWL_TEST_FULL") else 10  # of each kind
HANG_S = 120

locks = pawl.Client(f"file:{os.getcwd()}")
numbers = itertools.count(100)
threads = concurrent.futures.ThreadPoolExecutor(RACERS)


def acquire_and_release(name):
    with locks.lock(name) as lock:
        return pawl.Grant(name, lock.token)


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


@contextlib.contextmanager
def raises(kind, text=""):
    try:
        yield
    except kind as error:
        assert text in str(error), error
    else:
        raise AssertionError(f"{kind.__name__} was not raised")


# --- the seven cases; `a` is the old holder's client, and `b` the new holder's ---


def refuses_a_write_after_a_newer_write(a, b):
    old, new, account = two_holders()
    assert accepts(a, old, (account, 1))
    assert accepts(b, new, (account, 2))
    assert not accepts(a, old, (account, 3))
    assert b.read(new, account) == 2


# Guarantees: fence-1
def refuses_a_write_after_a_seal(a, b):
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
    write = threads.submit(accepts, a, old, (account, 2), pause)
    assert paused.wait(HANG_S), write.result(0)
    read = threads.submit(seal_and_read)
    concurrent.futures.wait([read], patience_s)
    resume.set()

    expected = 2 if write.result(HANG_S) else 1
    seen = read.result(HANG_S)
    assert b.read(new, account) == expected
    return seen, expected


# Guarantees: fence-1
def orders_a_seal_and_a_write_in_flight(a, b):
    # A seal may rightly wait for the write, so the write resumes in any case.
    seen, final = seal_during_a_write(a, b, 0.2)
    assert seen == final


def refuses_a_write_after_a_delete(a, b):
    old, new, account = two_holders()
    assert accepts(a, old, (account, 1))
    assert accepts(b, new, (account, None))
    assert not accepts(a, old, (account, 2))
    assert b.read(new, account) is None


# Guarantees: fence-1
def refuses_an_insert_after_a_seal(a, b):
    old, new, account = two_holders()
    assert accepts(b, new)
    assert not accepts(a, old, (account, 1))
    assert b.read(new, account) is None


def accepts_the_same_write_twice(a, b):
    old, _, account = two_holders()
    assert accepts(a, old, (account, 1))
    assert accepts(a, old, (account, 1))
    assert b.read(old, account) == 1


def tells_adjacent_tokens_apart(a, b):
    _, new, account = two_holders()
    if a.accepts_any_token:
        new = new._replace(token=2**53 - 1)
    old = new._replace(token=new.token - 1)
    assert accepts(a, old, (account, 1))
    assert accepts(b, new, (account, 2))
    assert not accepts(a, old, (account, 3))
    assert accepts(b, new, (account, 4))
    assert b.read(new, account) == 4


CASES = (refuses_a_write_after_a_newer_write, refuses_a_write_after_a_seal,
         orders_a_seal_and_a_write_in_flight, refuses_a_write_after_a_delete,
         refuses_an_insert_after_a_seal, accepts_the_same_write_twice, tells_adjacent_tokens_apart)


# --- the naive variant and the race ---


def the_naive_variant_lets_a_write_pass_a_seal(a, b):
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

    def racer(client):
        while min(outcomes.count(True), outcomes.count(False)) < RACE_OUTCOMES:
            start = time.monotonic()
            outcomes.append(increment(client))
            # Rest in proportion to the store's speed, so that both outcomes are common.
            time.sleep(random.uniform(0, min(1, 4 * (time.monotonic() - start))))

    list(threads.map(racer, clients))
    accepted, refused = outcomes.count(True), outcomes.count(False)
    lost = accepted - clients[0].read(first, account)
    print(f"# {kind.__name__}{', naive' * naive}: {accepted} accepted, {refused} refused, {lost} lost")
    return lost


# Guarantees: fence-1
def loses_no_update_in_a_race_of_old_holders(a, b):
    assert race(type(a), naive=False) == 0
    race(type(a), naive=True)  # only for comparison, because its losses depend on chance


# --- the page's other blocks ---


def runs_the_example_unchanged(a, b):
    if isinstance(a, stores.Redis):
        a.redis.delete("{bank}:log")
        a.define(redis=a.redis, locks=locks)
        assert b.redis.xlen("{bank}:log") == 1
    else:
        assert accepts(a, acquire_and_release("bank"), (7, 100))
        a.define(db=a.db, locks=locks)
        assert b.read(None, 7) == 90


def shares_its_fence_with_the_bindings(a, b):
    old, new, account = two_holders()
    connection = a.redis if isinstance(a, stores.Redis) else a.db
    pawl.seal(connection, new)
    assert not accepts(a, old, (account, 1))

    assert accepts(a, acquire_and_release(new.name))
    with raises(pawl.StaleToken):
        pawl.seal(connection, new)


# Guarantees: fence-5
def shares_its_fence_with_the_command(a, b):
    url = os.environ[a.url_variable]

    def command(*arguments, status=0):
        result = subprocess.run([os.environ["PAWL_BIN"], *arguments], capture_output=True, text=True)
        assert result.returncode == status, result

    old, _, account = two_holders()
    run = ["run", "-u", f"file:{os.getcwd()}", "--seal", f"{url}#record{account}", old.name, "true"]
    assert accepts(a, old, (account, 1))
    command(*run)
    assert not accepts(a, old, (account, 2))

    # A record takes the fence with it, unless the fence is higher.
    command("guard", "reset", url, f"record{account}", "--to", str(old.token))
    assert accepts(a, old, (account, 3))
    assert accepts(a, old._replace(token=old.token + 3600 * 10**6))
    command("guard", "reset", url, f"record{account}", "--to", "1")
    command(*run, status=121)

    command("guard", "reset", url, old.name, "--to", "1")
    assert accepts(a, old._replace(service="etcd"))
    command(*run, status=119)
    command("guard", "reset", url, old.name, "--to", "1")
    command(*run)


def shows_the_installed_tables(a, b):
    assert blocks(a.heading, "sql")[0].strip() == pawl.install_sql(a.dialect)[0]


def protects_a_table_in_steps(a, b):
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


def charges_a_payment_once(a, b):
    a.query("CREATE TABLE payments (id int PRIMARY KEY, cents int, key uuid, paid boolean DEFAULT false)")

    def charges(code):
        """The old holder pauses just before its request, while the new holder pays."""
        old, new, order = two_holders()
        by_key = {}

        def define(db, before_request):
            def charge(cents, idempotency_key):
                before_request()
                assert by_key.setdefault(idempotency_key, cents) == cents

            names = {"pawl": pawl, "db": db, "provider": types.SimpleNamespace(charge=charge)}
            exec(code, names)
            return names["pay"]

        pay = define(b.db, lambda: None)
        with raises(pawl.StaleToken):
            define(a.db, lambda: pay(new, order, 999))(old, order, 995)
        pay(acquire_and_release(new.name), order, 995)
        return list(by_key.values())

    code = blocks("Payment APIs", "python")[0]
    assert charges(code) == [995]
    assert charges(replace(code, "str(key)", "f'{key}-{lock.token}'")) == [995, 995]


def seals_a_read_that_ends_in_an_error(a, b):
    old, new, account = two_holders()
    assert b.request(new, "GET", account) == 404
    assert not accepts(a, old, (account, 1))


# --- libpawl's statements for MySQL, MariaDB and SQLite ---


# Guarantees: fence-6
def refuses_autocommit(a, b):
    db = type(a)().db
    if a.dialect == "sqlite":
        db.isolation_level = None
    with raises(pawl.InvalidArgument, "no transaction"):
        pawl.fence(db, two_holders()[0])


# Guarantees: fence-6
def refuses_a_local_token_after_a_server_token(a, b):
    old, new, account = two_holders()
    assert accepts(a, old._replace(service="file"), (account, 1))
    assert accepts(a, new._replace(service="redis"), (account, 2))
    assert accepts(a, new, (account, 3))
    for service in "file", "mem":
        with raises(pawl.WrongLock):
            accepts(a, pawl.Grant(new.name, new.token + 1, service), (account, 4))
    assert accepts(a, new._replace(service="redis"))
    assert b.read(new, account) == 3


# Guarantees: fence-6
def refuses_a_snapshot_from_before_the_last_write(a, b):
    for level in "REPEATABLE READ", "READ COMMITTED":
        for earlier_writes in 0, 1:
            old, new, account = two_holders()
            for _ in range(earlier_writes):
                assert accepts(a, old, (account, 1))
            b.query(f"SET TRANSACTION ISOLATION LEVEL {level}")
            b.db.begin()
            b.read(new, account)
            assert accepts(a, old, (account, 2))

            with raises(pawl.StaleToken):
                pawl.fence(b.db, old._replace(token=old.token - 1))
            if level == "REPEATABLE READ":
                with raises(pawl.InvalidArgument, "read before"):
                    pawl.fence(b.db, new)
                with raises(pawl.InvalidArgument, "transaction is open"):
                    pawl.seal(b.db, new)
                b.db.rollback()
                b.db.begin()
            pawl.fence(b.db, new)
            pawl.fence(b.db, new)
            assert b.read(new, account) == 2
            b.db.commit()


def keeps_odd_names_apart(a, b):
    names = ["a", "A", "a ", "á", "a\u0301", "1", "01", "1.0", "'; --", "\\", "%s ? :x $1", "a\nb",
             "🔒", "🔑", "x" * 511 + "a", "x" * 511 + "b"]
    client = type(a)()
    if a.dialect != "sqlite":
        client.query("SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES'")

    # With falling tokens, a name that shares an earlier name's fence is refused.
    grants = [pawl.Grant(name, 100 - i) for i, name in enumerate(names)]
    for grant in grants:
        assert accepts(client, grant), grant
    for grant in grants:
        assert not accepts(client, grant._replace(token=grant.token - 1)), grant


def keeps_its_fences_when_installed_again(a, b):
    old, new, _ = two_holders()
    assert accepts(a, new)
    count = a.query("SELECT count(*) FROM pawl_fence")
    pawl.install(b.db)
    assert not accepts(a, old)
    assert a.query("SELECT count(*) FROM pawl_fence") == count


def reports_a_missing_table(a, b):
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
        modes += ["SIMULTANEOUS_ASSIGNMENT,EMPTY_STRING_IS_NULL", "', check_constraint_checks = 'off"]
    return [f"SET sql_mode = '{mode}'" for mode in modes]


# Guarantees: fence-3
def needs_no_constraint_or_setting(a, b):
    """The table has only columns and a key, as schema tools copy it."""
    name = "TEXT" if a.dialect == "sqlite" else "VARCHAR(191)"
    with replaced_table(a, f"(name {name} PRIMARY KEY, token BIGINT, service TEXT, uses BIGINT)"):
        for setting in settings_of(a):
            client = type(a)()
            client.query(setting)
            old, new, _ = two_holders()
            assert accepts(client, old) and accepts(client, new) and accepts(client, new), setting
            assert not accepts(client, old), setting


# Guarantees: fence-3
def refuses_a_table_of_the_wrong_shape(a, b):
    if a.dialect == "sqlite":
        shapes = ["(name TEXT, token BIGINT, service TEXT)",
                  "(name TEXT PRIMARY KEY, token TEXT, service TEXT)",
                  "(name TEXT PRIMARY KEY, token REAL, service TEXT)",
                  "(name TEXT PRIMARY KEY, token BIGINT)"]
    else:
        rest = "service TEXT, uses BIGINT"
        shapes = [f"(name VARBINARY(512), token BIGINT, {rest})",
                  f"(name VARBINARY(512), token BIGINT, {rest}, id SERIAL PRIMARY KEY)",
                  f"(name VARBINARY(4) PRIMARY KEY, token BIGINT, {rest})",
                  f"(name VARBINARY(4), token BIGINT, {rest})",
                  f"(name VARBINARY(512) PRIMARY KEY, token INT, {rest})",
                  f"(name VARBINARY(512) PRIMARY KEY, token FLOAT, {rest})",
                  f"(name VARBINARY(512) PRIMARY KEY, token BIGINT, {rest}) ENGINE = MyISAM",
                  "(name VARBINARY(512) PRIMARY KEY, token BIGINT, service TEXT)"]

    for shape, setting in itertools.product(shapes, settings_of(a)):
        client, grant = type(a)(), two_holders()[0]
        client.query(setting)
        with replaced_table(a, shape), contextlib.suppress(pawl.Unsafe, pawl.InvalidArgument, a.db.Error):
            # A first token is never stale, so the error can come with the second call.
            assert not (accepts(client, grant) and accepts(client, grant)), (shape, setting)


def takes_few_requests(a, b):
    """The driver's own state replaces the probes."""
    class Counting(type(a.db.cursor())):
        def execute(self, statement):
            statements.append(statement)
            return super().execute(statement)

    client, statements = type(a)(), []
    client.query("BEGIN")
    client.db.cursor_factory = client.db.cursorclass = Counting
    pawl.fence(client.db, two_holders()[0])
    assert len(statements) == (1 if a.dialect == "postgresql" else 3), statements
    client.db.close()


def names_the_command_after_a_move(a, b):
    connection = a.redis if isinstance(a, stores.Redis) else a.db
    old, new, _ = two_holders()
    pawl.seal(connection, new._replace(service="redis"))
    for service, cause in ("etcd", "another lock service"), ("redis", "if the lock has moved"):
        for text in cause, "pawl token advance URL":
            with raises(pawl.StaleToken, text):
                pawl.seal(connection, old._replace(service=service))
    with raises(pawl.WrongLock, "in a development database"):
        pawl.seal(connection, new._replace(service="file"))


# Guarantees: fence-2
def loses_no_update_in_generated_programs(a, b):
    programs.check(type(a))


# Guarantees: fence-2
def generated_programs_find_the_mistakes(a, b):
    programs.check_mistakes(type(a))


SQL = (runs_the_example_unchanged, names_the_command_after_a_move, loses_no_update_in_generated_programs)
STATEMENTS = (*SQL, refuses_autocommit, refuses_a_local_token_after_a_server_token, keeps_odd_names_apart,
              keeps_its_fences_when_installed_again, reports_a_missing_table, needs_no_constraint_or_setting,
              refuses_a_table_of_the_wrong_shape)
MYSQL = (*STATEMENTS, refuses_a_snapshot_from_before_the_last_write, takes_few_requests)
REDIS = (runs_the_example_unchanged, names_the_command_after_a_move, shares_its_fence_with_the_command)

# Each store's class, and its tests in addition to those that all stores share.
STORES = {
    "postgresql": (stores.PostgreSQL, *SQL, protects_a_table_in_steps, charges_a_payment_once,
                   shares_its_fence_with_the_command, takes_few_requests),
    "postgresql-serializable": (stores.Serializable, runs_the_example_unchanged),
    "postgresql-sql": (stores.PlainPostgreSQL, shares_its_fence_with_the_bindings),
    "http": (stores.Http, seals_a_read_that_ends_in_an_error),
    "mariadb": (stores.MariaDB, *MYSQL, generated_programs_find_the_mistakes),
    "mariadb-sql": (stores.PlainMariaDB, shares_its_fence_with_the_bindings, shows_the_installed_tables),
    "mysql": (stores.MySQL, *MYSQL),
    "mysql-sql": (stores.PlainMySQL, shares_its_fence_with_the_bindings),
    "sqlite": (stores.SQLite, *STATEMENTS, generated_programs_find_the_mistakes),
    "redis": (stores.Redis, *REDIS),
    "redis-cluster": (stores.RedisCluster, *REDIS),
    "redis-lua": (stores.PlainRedis, shares_its_fence_with_the_bindings),
    "mongodb": (stores.MongoDB,),
    "cassandra": (stores.Cassandra,),
    "dynamodb": (stores.DynamoDB,),
    "s3": (stores.S3,),
}
SHARED = (*CASES, the_naive_variant_lets_a_write_pass_a_seal, loses_no_update_in_a_race_of_old_holders)


def main(names):
    """Each test is one TAP case over all stores, so that the guarantees can cite it by name."""
    failures = {}
    for name in names:
        kind, *own_tests = STORES[name]
        a, b = kind(), kind()
        a.install()
        for test in *SHARED, *own_tests:
            failed = failures.setdefault(test.__name__, [])
            try:
                test(a, b)
            except Exception:
                failed.append(name)
                print(f"{name}: {traceback.format_exc()}", file=sys.stderr)

    print(f"1..{len(failures)}")
    for number, (test, failed) in enumerate(failures.items(), 1):
        if failed:
            print(f"not ok {number} - {test}: {', '.join(failed)}")
        else:
            print(f"ok {number} - {test}")
    return any(failures.values())


sys.exit(main(sys.argv[1:]))
