"""pawl.fence and pawl.seal, also through pawl.lock."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from faults.postgresql.common import OWN_LOCKS, Writer
from harness.command import pawl
from harness.libpawl import library
from harness.servers import PgBouncer
from harness.timing import wait_until

LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
SET_LEVEL = "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL"
FENCES = "SELECT string_agg(lock || token, ' ') FROM pawl.fences"
STALE, WRONG_LOCK, BAD_TOKEN = 101, 102, 103  # results of pawl_fence_classify


def reset(lock, token):
    return f"SELECT pawl.reset_fence('{lock}', {token})"


def test_each_refusal_has_its_own_error(db, writer):
    # A token without a backend must not make the fence forget the server.
    db("SELECT pawl.seal('l', 1, 'file'), pawl.seal('l', 2, 'redis'), pawl.seal('l', 8)")
    for function, (arguments, sqlstate, fragment, code) in itertools.product(
        ["fence", "seal"],
        [
            ("'l', 7", "PW001", "stale token 7 for lock 'l'; current is 8", STALE),
            ("'l', 9, 'file'", "PW002", "local token 9", WRONG_LOCK),
            ("'l', 7, 'mem'", "PW002", "local token 7", WRONG_LOCK),
            ("'l', 0", "PW004", "bad token 0", BAD_TOKEN),
            ("'l', NULL", "PW004", "bad token NULL", BAD_TOKEN),
            (f"'l', {2**53}", "PW004", "bad token", BAD_TOKEN),
            ("'new', pawl.clock_us() + 90000000000", "PW004", "a day ahead", BAD_TOKEN),
            ("NULL, 9", "22023", "1 to 512 bytes", 0),
            ("repeat('x', 513), 9", "22023", "1 to 512 bytes", 0),
        ],
    ):
        message = writer.refused(f"SELECT pawl.{function}({arguments})", sqlstate, fragment)
        assert library.pawl_fence_classify(message.encode(), None) == code, message
    assert db(FENCES) == "l8"


def test_advice_fits_into_an_error_after_long_names(db, writer):
    token = db("SELECT pawl.clock_us()")
    for name in "n" * 512, "🔒" * 128:
        db(f"SELECT pawl.seal('{name}', {token}, 'kubernetes')")
        db("UPDATE pawl.fences SET writer = repeat('w', 100), raised_at = '2000-01-01'")
        message = writer.refused(
            f"SELECT pawl.seal('{name}', {token} - 1, 'redis')", "PW001", "after a failover"
        )
        assert f"pawl token advance URL --to {token}".encode() in message.encode()[:511]


def test_check_neither_creates_nor_raises_the_fence(db, writer):
    for level in LEVELS:
        writer(f"{SET_LEVEL} {level}; DELETE FROM pawl.fences")
        writer.fails("SELECT pawl.fence('l', 7)", "PW010", "the seal option")
        writer.seal(6)
        writer.unsealed(7)
        assert db(FENCES) == "l6"


# Guarantees: fence-7
def test_check_does_not_restore_a_fence_that_was_removed_after_its_snapshot(db, writer):
    for level in LEVELS:
        writer.seal(7)
        writer(f"BEGIN ISOLATION LEVEL {level}; TABLE a")
        db("DELETE FROM pawl.fences")
        writer.fails("SELECT pawl.fence('l', 7)", "PW010", "pawl: unsealed token ")
        writer("COMMIT")
        assert not db(FENCES)


# Guarantees: fence-7
def test_strict_seal_refuses_an_equal_token_also_after_a_wait(db, writer):
    for token in 7, 8:  # The first creates the fence, and the second raises it.
        seal = f"SELECT pawl.seal('l', {token}, is_strict => true)"
        db(f"BEGIN; {seal}")
        db.start_blocked(writer, seal)
        db("COMMIT")
        assert writer.receive() == "PW001"
        writer.fails(seal, "PW001", "has already sealed")


# Guarantees: fence-10
def test_seal_alone_permits_no_write(writer):
    writer.unfenced("SELECT pawl.seal('l', 7); UPDATE a SET v = 1")
    writer.seal(7)
    writer.unfenced("UPDATE a SET v = 1")


def test_only_a_committed_seal_raises_the_fence(writer):
    writer("BEGIN; SELECT pawl.seal('l', 9); ROLLBACK")
    writer.unsealed(9)
    writer.seal(1, "other")
    writer.accepted(8, "SELECT pawl.require_fence('l'), pawl.fence('other', 1)")
    writer.stale(7)

    writer("SELECT pawl.fence('l', 8)")
    writer.fails("SELECT pawl.require_fence('l')", "PW007", "pawl: no transaction ")
    writer.refused("SELECT pawl.seal('l', 9); SELECT pawl.require_fence('l')", "PW007", "'l'")
    writer.unfenced("SAVEPOINT s; SELECT pawl.fence('l', 8); ROLLBACK TO s; UPDATE a SET v = 1")


# Guarantees: fence-11
def test_fence_needs_a_grant_and_only_the_owner_lowers_it(db, writer):
    writer("SET SESSION AUTHORIZATION app")
    writer.refused("SELECT pawl.fence('l', 7)", "42501", "pawl: fence denied to role app")
    writer.refused("SELECT pawl.seal('l', 7)", "42501", "pawl.grant_fence('app')")

    db.grant_fences("app")
    writer.accepted(7, "UPDATE a SET v = 7")
    writer.stale(6)
    writer.refused(reset("l", 1), "42501", "permission denied")
    writer.refused("DELETE FROM pawl.fences", "42501", "permission denied")

    db.revoke_fences("app")
    writer.refused("SELECT pawl.fence('l', 7)", "42501", "pawl: fence denied ")


def test_reset_lowers_the_fence_and_forgets_its_backend(db, writer):
    db("SELECT pawl.seal('l', 200, 'redis')")
    db(reset("l", 100))
    db("SELECT pawl.seal('l', 101, 'file')")
    writer.stale(100)


def test_timed_out_reset_has_no_later_effect(db, writer):
    db("SELECT pawl.seal('l', 7)")
    writer.begin(7)
    assert "pawl: " in pawl("fence", "reset", "-w", "1s", db.url, "l", "--to", 1, status=None)

    # Only this test's two sessions remain.
    wait_until(lambda: db("SELECT count(client_port) FROM pg_stat_activity") == 2)
    writer("COMMIT")
    writer.stale(6)


# Guarantees: fence-8
def test_later_holder_waits_and_cannot_be_starved(db, writer):
    latecomer = db.connect()
    db("SELECT pawl.seal('l', 1)")
    for token, call in enumerate(["seal('l', 2)", "seal('l', 3, NULL, true)", "lock('l')"], 1):
        fence = f"SELECT pawl.fence('l', {token})"
        writer.begin(token)
        db("BEGIN")
        db.start_blocked(db.admin, f"SELECT pawl.{call}")
        db.start_blocked(latecomer, fence)

        writer(f"{fence}; UPDATE a SET v = {token}; COMMIT")
        assert db.admin.receive() > token
        assert db("SELECT max(v) FROM a") == token
        db("COMMIT")
        assert latecomer.receive() == "PW001"


# Guarantees: fence-8
def test_seal_names_the_transaction_that_blocks_it(db, writer):
    writer.seal(7)
    writer.begin(7)
    db("SET lock_timeout = 20")
    db.admin.fails("SELECT pawl.seal('l', 8)", "55P03", f"process {writer.pid},")

    writer("PREPARE TRANSACTION 'old'")
    db.admin.fails("SELECT pawl.seal('l', 9)", "55P03", "prepared transaction 'old'")
    writer("ROLLBACK PREPARED 'old'")
    db("SELECT pawl.seal('l', 9)")


# Guarantees: fence-4
@pytest.mark.slow
def test_fence_limits_idle_time_and_waits(db, writer):
    show_idle = "SHOW idle_in_transaction_session_timeout"
    writer.seal(7)
    for call in "fence('l', 7)", "lock('unused')":
        assert writer(f"BEGIN; SELECT pawl.{call}; {show_idle}") == "1min"
        assert writer(f"COMMIT; {show_idle}") == "0"

    writer("SET idle_in_transaction_session_timeout = '1h'")
    writer("BEGIN; SELECT pawl.seal('l', 8), pawl.fence('l', 8)")
    assert writer(show_idle) == "1h"

    # This is a holder whose other connections wait for its own first transaction.
    checker = Writer(db)
    db.start_blocked(checker, "SELECT pawl.fence('l', 8)")
    db.admin.fails("SELECT pawl.seal('l', 8)", "55P03", "in use by an open transaction")
    assert checker.receive() == "55P03"

    db("BEGIN")
    db.start_blocked(db.admin, "SELECT pawl.seal('l', 9)")
    writer("COMMIT")
    assert db.admin.receive() == 9
    assert db("SHOW lock_timeout") == "0"


# Guarantees: fence-8
def test_transactions_of_one_holder_do_not_disturb_each_other(db, writer):
    writers, ids = [writer, Writer(db)], itertools.count(10)
    db("SET statement_timeout = '60s'; SELECT pawl.seal('l', 7)")
    for level in LEVELS:
        for each in writers:
            each(f"{SET_LEVEL} {level}")
            each.begin(7)
        for each in 2 * writers:
            each(f"INSERT INTO a VALUES ({next(ids)})")
        db("SELECT pawl.seal('l', 7)")
        for each in writers:
            each("COMMIT")


def test_transaction_that_waited_for_its_own_seal_blocks_no_other(db, writer):
    writer("BEGIN; SELECT pawl.seal('l', 7)")
    db("BEGIN")
    db.start_blocked(db.admin, "SELECT pawl.fence('l', 7)")
    writer("COMMIT")
    assert db.admin.receive() == 7
    writer.accepted(7, "UPDATE a SET v = 7")


def test_fenced_transactions_block_no_periodic_job_and_are_not_listed(db, writer):
    writer.seal(7, "l", *(f"customer:{n}" for n in range(1, 501)))
    writer.begin(7)
    writer("SELECT pawl.fence('customer:' || n, 7) FROM generate_series(1, 500) n")
    pawl("run", "-u", db.url, "--once-per", "24h", "l", "true")
    assert "key:" not in pawl("ls", "--json", "-u", db.url)


# Guarantees: fence-7
@pytest.mark.parametrize("level", LEVELS[1:])
def test_snapshot_never_misses_an_earlier_holder_or_hides_a_seal(db, writer, level):
    writer(f"{SET_LEVEL} {level}")
    db("SELECT pawl.seal('l', 10)")
    db("BEGIN; SELECT pawl.fence('l', 10); UPDATE a SET v = 10")
    writer.refused("SELECT pawl.fence('l', 11)", "PW010", "pawl: unsealed token ")

    # A seal in the same transaction leaves the snapshot as old as it was.
    writer("BEGIN")
    db.start_blocked(writer, "SELECT pawl.seal('l', 11)")
    db("COMMIT")
    assert writer.receive() == 11
    writer.fails("SAVEPOINT s; SELECT pawl.fence('l', 11)", "PW010", "pawl: unsealed token ")
    writer("ROLLBACK TO s; COMMIT")
    writer.begin(11)
    assert writer("SELECT max(v) FROM a") == 10

    writer("COMMIT; BEGIN; SELECT count(*) FROM a")
    db("SELECT pawl.seal('l', 12)")
    writer.fails("SELECT pawl.fence('l', 11)", "40001", "serialize")
    writer("ROLLBACK")
    writer.stale(11)


def race(connection, level):
    """Take 25 tokens without a lock. With each, append the next number to the log three times."""
    accepted = 0
    for _ in range(25):
        begin, token = f"BEGIN ISOLATION LEVEL {level}", connection("SELECT nextval('tokens')")
        try:
            connection(f"{begin}; SELECT pawl.seal('l', {token}, NULL, true); COMMIT")
            for _ in range(3):
                count = connection(
                    f"{begin}; SELECT pawl.fence('l', {token});SELECT count(*) FROM log"
                )
                connection(f"INSERT INTO log VALUES ({count + 1}, {token}); COMMIT")
                accepted += 1
        except psycopg.Error as error:
            assert error.sqlstate in ("PW001", "40001"), error
            connection.rollback()
    return accepted


# Guarantees: fence-7
@pytest.mark.parametrize("pooled", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_racing_holders_lose_no_update(db, pooled):
    """A missed write shows as a repeated number, and a stale one as a token that decreases."""
    port = PgBouncer(db, default_pool_size=3).port if pooled else db.ports[0]
    racers = [db.connect(port=port) for _ in range(4)]
    db("CREATE SEQUENCE tokens")
    for level in LEVELS:
        db(
            "DROP TABLE IF EXISTS log; CREATE TABLE log (n int, token int);"
            "SELECT pawl.protect('log', 'l')"
        )
        with ThreadPoolExecutor(4) as pool:
            accepted = sum(pool.map(race, racers, 4 * [level]))
        assert db("SELECT count(DISTINCT n) FROM log") == accepted > 0
        assert not db("SELECT true FROM log a JOIN log b ON b.n = a.n + 1 AND b.token < a.token")

    # The next client of a server session inherits no fence.
    db.connect(port=port).fails("DELETE FROM log", "PW003", "unfenced")


# Guarantees: fence-7
def test_transaction_lock_fences_its_transaction(db, writer):
    writer("BEGIN; SELECT pawl.lock('l'); SELECT pawl.require_fence('l'); UPDATE a SET v = 1; END")
    writer.stale(7)

    # An existing fence rises even without a write to a protected table.
    db("SELECT pawl.seal('m', 7)")
    token = writer("BEGIN; SELECT pawl.lock('m')")
    assert writer("COMMIT; SELECT token FROM pawl.fences WHERE lock = 'm'") == token

    writer.unfenced("SELECT pawl.lock('m'); UPDATE a SET v = 2")
    writer.unfenced("SELECT pawl.lock_shared('l'); UPDATE a SET v = 2")
    writer.unfenced("SAVEPOINT s; SELECT pawl.lock('l'); ROLLBACK TO s; UPDATE a SET v = 2")


# Guarantees: fence-7
def test_transaction_lock_seals_strictly(db, writer):
    db("SELECT pawl.seal('l', pawl.next_token() + 1)")
    writer.refused("SELECT pawl.lock('l')", "PW001", "has already sealed")


def test_transaction_lock_can_be_repeated(db, writer):
    for between in "SELECT", "UPDATE a SET v = 1":
        db("DELETE FROM pawl.fences")
        for _ in "without a fence", "with a fence":
            token = writer(f"BEGIN; SELECT pawl.lock('l'); {between}; SELECT pawl.lock('l')")
            writer("UPDATE a SET v = 2; COMMIT")
            assert db(FENCES) == f"l{token}"


def test_transaction_lock_creates_a_fence_only_for_a_check_of_its_own_token(db, writer):
    token = writer("BEGIN; SELECT pawl.lock('l')")
    writer("COMMIT")
    writer.unsealed(token)
    for other in "pawl.lock('l') + 1", "pawl.lock('l') / 10", "pawl.lock('m')":
        writer.unsealed(other)
    assert not db(FENCES)

    for check in "UPDATE a SET v = 1", "SELECT pawl.fence('l', {0}), pawl.fence('l', {0})":
        db("DELETE FROM pawl.fences")
        token = writer("BEGIN; SELECT pawl.lock('l')")
        writer(f"{check.format(token)}; COMMIT")
        assert db(FENCES) == f"l{token}"


def test_transaction_lock_is_busy_while_a_fenced_transaction_is_open(db, writer):
    writer.seal(7)
    db("BEGIN; SELECT pawl.fence('l', 7)")
    writer.refused("SELECT pawl.lock('l', '10 ms')", "55P03", "is busy")
    assert not writer("BEGIN; SELECT pawl.try_lock('l')")
    assert writer(OWN_LOCKS) == 0 and writer("SHOW lock_timeout") == "0"


# Guarantees: fence-11
def test_transaction_locks_add_no_rows_and_no_access(db, writer):
    db("SELECT pawl.seal('m', 7); SELECT pawl.lock('job:' || n) FROM generate_series(1, 100) n")
    writer(
        "SET SESSION AUTHORIZATION app; SELECT pawl.lock('l'), pawl.lock_shared('m');"
        "SELECT pawl.require_fence('l')"
    )
    writer.refused("SELECT pawl.lock('l'); UPDATE a SET v = 1", "PW003", "grant_fence('app')")
    for function in "lock", "try_lock":
        writer.refused(f"SELECT pawl.{function}('m')", "42501", "pawl: fence denied to role app")
    assert db(FENCES) == "m7"


# Guarantees: fence-9
def test_every_fenced_write_commits_synchronously(db, writer):
    writer("SET synchronous_commit = off")
    for sql in [
        "seal('l', 8)",
        "fence('l', 8); UPDATE a SET v = 1",
        "seal('l', 9)",
        "lock('l'); UPDATE a SET v = 2",
    ]:
        position = writer(f"BEGIN; SELECT pawl.{sql}; SELECT pg_current_wal_insert_lsn()")
        writer("COMMIT")
        assert db(f"SELECT pg_current_wal_flush_lsn() > '{position}'"), sql
