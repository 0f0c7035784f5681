"""pawl.lock and its variants, whose locks last until the end of the transaction."""

from faults.postgresql.common import OWN_LOCKS
from harness.libpawl import Client
from harness.timing import SLACK, takes
from psycopg.pq import ExecStatus


# Guarantees: pg-26
def test_lock_ends_with_its_transaction(db):
    other = db.connect()
    first = db("BEGIN; SELECT pawl.lock('n')")
    assert 0 < first < db("SELECT pawl.lock('n')")  # The lock is reentrant.
    assert not other("BEGIN; SELECT pawl.try_lock('n')")
    assert not other("SELECT pawl.try_lock_shared('n')")

    db("COMMIT")
    second = other("SELECT pawl.try_lock_shared('n')")
    assert first < second < db("BEGIN; SELECT pawl.lock_shared('n')")
    assert not db("SELECT pawl.try_lock('n')")
    db("ROLLBACK")
    other("ROLLBACK")
    assert db.holders() == 0


def test_rolling_back_a_subtransaction_releases_its_lock(db):
    client = Client(db.url)
    for sql in [
        "SAVEPOINT s; SELECT pawl.lock('n'); ROLLBACK TO s",
        "DO $$BEGIN PERFORM pawl.lock('n'); RAISE 'x'; EXCEPTION WHEN OTHERS THEN END$$",
    ]:
        client.connect()
        db(f"BEGIN; {sql}")
        assert not client.is_busy()
        db("COMMIT")


# Guarantees: pg-26
def test_transaction_and_session_locks_exclude_each_other(db):
    lock = Client(db.url).acquire()
    assert not db("BEGIN; SELECT pawl.try_lock('n')")
    lock.release()

    token = db("SELECT pawl.try_lock('n')")
    assert token > lock.token and lock.client.is_busy()
    db("COMMIT")
    assert lock.client.cycle(wait=0) > token


# Guarantees: pg-28
def test_timed_out_wait_leaves_no_lock_or_setting(db):
    holder, waiter = db.connect(application_name="payroll"), db.admin
    holder("BEGIN; SELECT pawl.lock('n')")

    # A timeout of try_lock does not abort the transaction.
    waiter("BEGIN; SET LOCAL lock_timeout = '77s'")
    with takes(at_least=0.19, at_most=5 + SLACK):
        assert not waiter("SELECT pawl.try_lock('n', '200ms')")
    assert waiter("SHOW lock_timeout") == "77s" and waiter(OWN_LOCKS) == 0
    waiter.fails("SELECT pawl.lock('n', '100ms')", "55P03", "payroll")

    # The caller's own limits apply.
    waiter("ROLLBACK; BEGIN; SET LOCAL lock_timeout = '100ms'")
    waiter.fails("SELECT pawl.lock('n')", "55P03")
    waiter("ROLLBACK; BEGIN; SET LOCAL statement_timeout = '100ms'")
    waiter.fails("SELECT pawl.try_lock('n', '1 hour')", "57014")

    holder("COMMIT")
    assert waiter("ROLLBACK; BEGIN; SELECT pawl.try_lock('n', '1 hour')")
    assert waiter("SELECT pawl.lock('other', '100 years')")  # more than lock_timeout accepts


# Guarantees: pg-26
def test_next_holder_sees_committed_writes(db):
    waiter = db.connect()
    db("CREATE TABLE account AS SELECT 1000 AS balance")
    first = db("BEGIN; SELECT pawl.lock('n')")
    assert waiter("BEGIN; SELECT balance FROM account") == 1000
    waiter("SET LOCAL lock_timeout = '7ms'")
    db.start_blocked(waiter, "SELECT pawl.lock('n', '1 minute')")

    db("UPDATE account SET balance = 900; COMMIT")
    assert waiter.receive() > first
    assert waiter("SELECT balance FROM account") == 900
    assert waiter("SHOW lock_timeout") == "7ms"


# Guarantees: pg-27
def test_unsafe_transactions_and_invalid_names_are_refused(db):
    for begin, call, sqlstate, message in [
        ("ISOLATION LEVEL REPEATABLE READ", "try_lock('n')", "PW005", "READ COMMITTED"),
        ("ISOLATION LEVEL SERIALIZABLE", "try_lock('n')", "PW005", "READ COMMITTED"),
        ("READ ONLY", "lock('n')", "25006", "read-only"),
        ("", "try_lock(NULL)", "22023", "1 to 512 bytes"),  # A NULL result would mean busy.
        ("", "lock('')", "22023", "1 to 512 bytes"),
        ("", "lock(repeat('x', 513))", "22023", "1 to 512 bytes"),
        ("", "lock('n', key => 'md5')", "22023", "hashtextextended"),
        ("", "lock(7)", "42883", "does not exist"),
    ]:
        db(f"BEGIN {begin}")
        db.admin.fails(f"SELECT pawl.{call}", sqlstate, message)
        db.admin.fails("SELECT pawl.lock('n')", "25P02", "aborted")
        db("ROLLBACK")

    # PostgreSQL treats this level as READ COMMITTED.
    assert db("BEGIN ISOLATION LEVEL READ UNCOMMITTED; SELECT pawl.lock('n')")


# Guarantees: pg-27
def test_autocommit_is_refused(db):
    for sql in [
        "SELECT pawl.lock('n')",
        "SELECT pawl.try_lock_shared('n', '1s') AS t;",
        """WITH l AS (SELECT "pawl" . "lock" ('n') AS t) SELECT t FROM l""",
        "SELECT pawl.lock('n'); -- comment",
        "SELECT pawl.lock('n'); /* comment */",
        "SELECT pawl.lock('order;7')",
        "SELECT pawl.lock($$order;7$$)",
        "SELECT pawl.lock('n');;",
        r"SELECT pawl.lock(E'it\'s;7')",
        "-- don't; stop\nSELECT pawl.lock('a;b') -- ; it's",
    ]:
        db.admin.fails(sql, "PW007", "BEGIN first")
    legacy = db.connect(options="-cstandard_conforming_strings=off")
    legacy.fails("SELECT pawl.lock('n')", "PW007", "no transaction")

    # A query with several statements is one transaction, so it may lock without BEGIN.
    db("DO $$ BEGIN PERFORM pawl.lock('n'); PERFORM 1; END $$")
    db("SELECT pawl.lock('n'); SELECT 7")
    db("-- don't\nSELECT pawl.lock('a--b'), pawl.lock('/*'), pawl.lock(E'\\''); SELECT 7")


def test_pipelined_begin_is_not_mistaken_for_autocommit(db):
    """Some drivers send BEGIN and the first statement in one batch."""
    libpq = db.admin.pgconn
    libpq.enter_pipeline_mode()
    for _ in range(100):
        for query in (b"BEGIN", []), (b"SELECT pawl.lock($1)", [b"n"]), (b"COMMIT", []):
            libpq.send_query_params(*query)
        libpq.pipeline_sync()
        results = [libpq.get_result() for _ in range(7)]  # None follows each statement's result.
        assert [result.status for result in results[::2]] == [
            ExecStatus.COMMAND_OK,
            ExecStatus.TUPLES_OK,
            ExecStatus.COMMAND_OK,
            ExecStatus.PIPELINE_SYNC,
        ]
