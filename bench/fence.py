"""The cost of a fence on PostgreSQL, for a lock with one short transaction.

pgbench sends each statement as a request. It takes the lock in SQL, as an advisory lock with a
token, so the figures include no client library.
"""

import re
import tempfile
from statistics import median

from processes import Failure, progress, start_service
from targets import PAWL, output

CLIENTS = 8
CASES = {"1 row": (1, "off"), "1 row, with `fsync`": (1, "on"), "100 rows": (100, "off")}

ACQUIRE = r"SELECT pawl.next_token() AS token FROM pg_advisory_lock(:client_id) \gset"
RELEASE = "SELECT pg_advisory_unlock(:client_id);"
UPDATE = "SET n = n + 1 WHERE id BETWEEN 1 AND :rows;"
SCRIPTS = {
    "unfenced": f"""
        {ACQUIRE}
        BEGIN;
        UPDATE plain_:client_id {UPDATE}
        COMMIT;
        {RELEASE}""",
    "sealed": f"""
        {ACQUIRE}
        SELECT pawl.seal('lock_:client_id', :token, 'postgresql', true);
        BEGIN;
        SELECT pawl.fence('lock_:client_id', :token, 'postgresql');
        UPDATE protected_:client_id {UPDATE}
        COMMIT;
        {RELEASE}""",
    "transaction_lock": f"""
        BEGIN;
        SELECT pawl.lock('lock_:client_id');
        UPDATE protected_:client_id {UPDATE}
        COMMIT;""",
}


def sql(url, *statements):
    output("psql", "-X", "-vON_ERROR_STOP=1", url, *(f"--command={one}" for one in statements))


def create_tables(url):
    """A lock has one holder at a time, so each client has its own lock and its own tables."""
    output(PAWL, "init", url)
    for client in range(CLIENTS):
        for table in f"plain_{client}", f"protected_{client}":
            sql(
                url,
                f"CREATE TABLE {table} (id int PRIMARY KEY, n int) WITH (fillfactor = 50)",
                f"INSERT INTO {table} SELECT generate_series(1, 10000), 0",
                f"VACUUM ANALYZE {table}",
            )
        sql(url, f"SELECT pawl.protect('protected_{client}', 'lock_{client}')")


def rate(url, form, rows, seconds):
    with tempfile.NamedTemporaryFile("w") as script:
        print(SCRIPTS[form], file=script, flush=True)
        report = output(
            "pgbench",
            "-n",
            f"-c{CLIENTS}",
            f"-j{CLIENTS}",
            f"-T{seconds}",
            f"-Drows={rows}",
            "-f",
            script.name,
            url,
        )
    return float(re.search(r"tps = (\S+)", report)[1])


def compare(url, rows, session):
    """The order alternates, so that a drift in the machine's speed favours no form."""
    n_trials, seconds = (1, 1) if session.quick else (5, 2)
    trials = []
    for number in range(n_trials):
        order = reversed(SCRIPTS) if number % 2 else SCRIPTS
        trials.append({form: rate(url, form, rows, seconds) for form in order})

    result = {"unfenced_ops_s": median(trial["unfenced"] for trial in trials)}
    for form in "sealed", "transaction_lock":
        result[f"{form}_ratio"] = median(trial[form] / trial["unfenced"] for trial in trials)
    return result


def fence(session):
    row = {"library": "pawl", "backend": "postgresql"}
    try:
        with start_service("postgresql") as service:
            url = service["url"]
            create_tables(url)
            for name, (rows, fsync) in CASES.items():
                progress(f"fence: {name}")
                sql(url, f"ALTER SYSTEM SET fsync = {fsync}", "SELECT pg_reload_conf()")
                yield row | {"transaction": name} | compare(url, rows, session)
    except (Failure, OSError) as failure:
        progress(f"fence failed: {failure}")
        yield row | {"error": str(failure)}
