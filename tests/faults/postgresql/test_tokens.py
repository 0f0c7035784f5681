"""Each grant issues one durable token. Some tests replay the statements that a client has sent."""

import itertools
import re

import pytest
from faults.postgresql.common import LAST_TOKEN, OWN_LOCKS
from harness.libpawl import FOREVER, Client
from harness.process import BUILD, scope

# These could change the order in which a statement is evaluated.
PLANNER_SETTINGS = [
    "RESET ALL",
    "SELECT set_config(name, 'on', false) FROM pg_settings "  # renamed in PostgreSQL 16
    "WHERE name IN ('force_parallel_mode', 'debug_parallel_query'); SET parallel_setup_cost = 0;"
    "SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0;"
    "SET max_parallel_workers_per_gather = 4",
    "SET jit = on; SET jit_above_cost = 0; SET jit_inline_above_cost = 0;"
    "SET jit_optimize_above_cost = 0",
    "SET from_collapse_limit = 1; SET join_collapse_limit = 1; SET geqo_threshold = 2",
    "SET from_collapse_limit = 100; SET join_collapse_limit = 100; SET cursor_tuple_fraction = 0",
    "SET enable_seqscan = off; SET enable_material = off; SET enable_hashagg = off;"
    "SET enable_sort = off; SET enable_nestloop = off",
    "SET plan_cache_mode = force_generic_plan",
    "SET plan_cache_mode = force_custom_plan",
]


def logged_statement(db, fragment):
    """Return the last statement of a `logging_client` that contains the fragment."""
    return re.findall(rf"execute \S+: (.*{fragment}.*)", db.server.log)[-1]


def logging_client(db, query):
    return Client(f"{db.url}?options=-clog_statement%3Dall&{query}")


def try_statement(db, query="advisory-key=hashtextextended", name="7", shared=False):
    with scope():
        logging_client(db, query).cycle(name, 0, shared=shared)
    return logged_statement(db, "pg_try_advisory_xact_lock")


# Guarantees: pg-9
@pytest.mark.slow
def test_every_plan_locks_before_issuing_the_token(db):
    """The plan must be a single CASE expression that locks, issues a token and then flushes."""
    modes = "hashtextextended", "hashtext", "fnv1a63", "java31", "int8", "int4x2"
    for mode, shared in itertools.product(modes, [False, True]):
        name, arguments = ("7/8", "'7', '8'") if mode == "int4x2" else ("7", "'7'")
        statement = try_statement(db, f"advisory-key={mode}", name, shared)
        steps = [
            "pg_try_advisory_xact_lock",
            "nextval('pawl.token'",
            "(pg_current_wal_flush_lsn() < pg_current_wal_insert_lsn())",
            "pg_logical_emit_message(true, 'pawl'",
        ]

        for settings in PLANNER_SETTINGS:
            db(f"RESET ALL; DEALLOCATE ALL; {settings}; PREPARE p AS {statement}")
            rows = db.admin.execute(
                f"EXPLAIN (VERBOSE, COSTS OFF) EXECUTE p({arguments})", prepare=False
            )
            plan = "\n".join(line for (line,) in rows)
            in_order = ".*".join(map(re.escape, [*steps, "WHEN pg_try_advisory_lock"]))
            assert re.match(rf"Result\n *Output: CASE WHEN .*{in_order}", plan), plan
            assert all(plan.count(step) == 1 for step in steps), plan

            # The only other node is the check for a standby, which runs first.
            _, other_node = plan.split("->")
            assert "One-Time Filter:" in plan and "pg_is_in_recovery()" in other_node


# Guarantees: pg-9
@pytest.mark.slow
def test_grant_issues_one_token_and_a_busy_lock_none(db):
    statement = try_statement(db)
    db.connect()("SELECT pg_advisory_lock(hashtextextended('held', 0))")
    for settings in PLANNER_SETTINGS:
        last = db(LAST_TOKEN)
        db(f"{settings}; PREPARE t AS {statement}")
        assert db("EXECUTE t('held')") is None
        assert db("EXECUTE t('free')") == last + 1
        assert db("BEGIN; SELECT pawl.try_lock('held')") is None
        assert db("SELECT pawl.try_lock('free')") == last + 2

        db("COMMIT; RESET ALL; DEALLOCATE t")
        assert db(LAST_TOKEN) == last + 2 and db(OWN_LOCKS) == 1
        db("SELECT pg_advisory_unlock_all()")


# Guarantees: pg-9
def test_waiter_receives_its_token_after_the_lock(db):
    lock = Client(db.url).acquire()
    waiter = Client(db.url).start()
    db.await_waiters(1)
    assert lock.client.acquire("meanwhile").token == lock.token + 1
    lock.release()
    assert waiter.await_grant().token == lock.token + 2


# Guarantees: pg-10
def test_idle_server_uses_one_transaction_id_per_32_tokens(db):
    """A sequence logs 32 values ahead. The other values need no transaction ID and no flush."""
    next_id = "SELECT txid_snapshot_xmax(txid_current_snapshot())"
    client = Client(db.url)
    client.connect()
    db("CHECKPOINT")
    for grant in [
        lambda: client.cycle("n", FOREVER),
        lambda: db("BEGIN; SELECT pawl.lock('n'); COMMIT"),
    ]:
        before = db(next_id)
        for _ in range(320):
            grant()
        assert 9 <= db(next_id) - before <= 15


# Guarantees: pg-10
def test_grant_flushes_only_if_there_is_unflushed_wal(db):
    def writes_wal(grant):
        """A grant that writes a WAL record to force a flush is assigned a transaction ID."""
        assigned = db(f"BEGIN; {grant}; SELECT txid_current_if_assigned()")
        db("COMMIT")
        return bool(assigned)

    db(f"PREPARE t AS {try_statement(db)}")
    other = db.connect()
    for grant in "EXECUTE t('n')", "SELECT pawl.lock('n')":
        for _ in range(10):
            position = other("BEGIN; SELECT pg_logical_emit_message(true, 'not', 'flushed')")
            writes_wal(grant)
            assert db(f"SELECT pg_current_wal_flush_lsn() >= '{position}'")
            other("COMMIT")

        # The sequence and the server's background processes occasionally write WAL too.
        assert sum(writes_wal(grant) for _ in range(10)) <= 5


# Guarantees: pg-21
@pytest.mark.parametrize(
    "mode, name",
    [
        ("fnv1a63", "it's $$ bare"),
        ("hashtext", "it's $$ bare"),
        ("int4x2", "-7/2147483647"),
    ],
)
def test_token_off_needs_no_schema_and_writes_nothing(bare, mode, name):
    next_id = "SELECT txid_snapshot_xmax(txid_current_snapshot())"
    holder, contender = (Client(f"{bare.url}?token=off&advisory-key={mode}") for _ in range(2))
    lock = holder.acquire(name)
    before, errors = bare(next_id), bare.server.log.count("ERROR:")
    assert lock.token == 0

    assert contender.times_out(name, 1.5)  # The first waiting statement times out after 1 s.
    lock.release()
    lock = contender.acquire(name)
    bare.await_waiters(0)
    waiter = holder.start(name)
    bare.await_waiters(1)
    lock.release()
    waiter.await_grant().release()
    assert bare(next_id) == before

    # The server logs a cancellation only if it arrives just before or after the DO block.
    assert bare.server.log.count("ERROR:") <= errors + 1


def test_tokenless_wait_reports_only_the_requested_lock(bare):
    """It must not mistake another key, or the same key in the other mode, for its grant."""
    wait = (BUILD / "src/backends/postgresql/wait_tokenless.sql").read_text()
    holder = bare.connect()

    def is_granted(key, shared):
        bare(f"SET pawl.wait = '{shared:d},50,{key}'; {wait}")
        token = bare(f"EXECUTE held{shared:d}({key})")
        assert token in (0, None)
        return token == 0

    for key in "7", "-5000000007", "-7,2147483647":
        client = logging_client(
            bare, f"token=off&advisory-key={'int4x2' if ',' in key else 'int8'}"
        )
        bare("DEALLOCATE ALL")
        for shared in False, True:
            holder(f"SELECT pg_advisory_lock({key})")
            lock = client.start(key.replace(",", "/"), shared=shared)
            bare.await_waiters(1)
            holder("SELECT pg_advisory_unlock_all()")
            lock.await_grant().release()
            bare(f"PREPARE held{shared:d} AS {logged_statement(bare, 'SELECT 0 FROM pg_locks')}")

        for shared in False, True:
            bare(
                "SELECT pg_advisory_lock_shared(4711), pg_advisory_lock(4712), "
                "pg_advisory_lock(0, 7)"
            )
            holder(f"SELECT pg_advisory_lock({key})")
            assert not is_granted(key, shared)
            holder("SELECT pg_advisory_unlock_all()")
            assert is_granted(key, shared)

            # An upgrade blocks on the other reader. A shared lock can join an exclusive one.
            holder(f"SELECT pg_try_advisory_lock_shared({key})")
            assert is_granted(key, not shared) == (not shared)
            for connection in holder, bare:
                connection("SELECT pg_advisory_unlock_all()")
