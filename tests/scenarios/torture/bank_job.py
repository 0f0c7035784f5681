"""Usage: bank_job.py STATUS_FILE HOST DATABASE_URL ISOLATION [fenced]

The job of bank.py, which `pawl run` starts. It is careless on purpose: it continues after a
rejected write, and for a moment after SIGTERM.
"""

import ctypes
import mmap
import os
import random
import signal
import sys
import time

import psycopg

MERCHANTS = 500  # The accounts from this one on belong to customers.
ACCOUNTS = 1000
HOSTS = 2
TRANSFERS_AFTER_SIGTERM = 20


class Status(ctypes.Structure):
    """Only the job of one host writes it, so the counters need no lock."""

    _fields_ = [
        (name, ctypes.c_int64)
        for name in [
            "pid",
            "supervisor_pid",
            "token",
            "attempts",  # of the current job
            "accepted",
            "stale_refused",
            "stale_accepted",
            "token_regressions",
        ]
    ]


def map_statuses(path):
    with open(path, "a+b") as file:
        file.truncate(ctypes.sizeof(Status * HOSTS))
        return (Status * HOSTS).from_buffer(mmap.mmap(file.fileno(), 0))


def transfer(connection, prologue, balances, status, is_stale):
    merchant, customer = random.randrange(MERCHANTS), random.randrange(MERCHANTS, ACCOUNTS)
    amount = random.randint(1, 100)
    try:
        # One query string is one transaction, so a paused job leaves none open to block the seal.
        connection.execute(
            f"{prologue} UPDATE account SET balance = balance - {amount} WHERE id = {customer};"
            f"UPDATE account SET balance = {balances[merchant] + amount} WHERE id = {merchant}"
        )
    except psycopg.errors.SerializationFailure:
        return
    except psycopg.Error as error:
        if error.sqlstate != "PW001":
            raise
        status.stale_refused += 1
    else:
        balances[merchant] += amount
        status.accepted += 1
        status.stale_accepted += is_stale
    status.attempts += 1


def main(path, host, url, isolation, fenced=False):
    statuses, token = map_statuses(path), int(os.environ["PAWL_TOKEN"])
    prologue = f"SET TRANSACTION ISOLATION LEVEL {isolation.replace('-', ' ')};"
    if fenced:
        prologue += f"SELECT pawl.fence('bank', {token});"

    signals = []
    signal.signal(signal.SIGTERM, lambda *_: signals.append(True))

    # The next job starts only after this one has worked, so there is no race here.
    status = statuses[int(host)]
    status.token_regressions += token <= max(each.token for each in statuses)
    status.token, status.supervisor_pid, status.pid = token, os.getppid(), os.getpid()

    connection = balances = None
    remaining = TRANSFERS_AFTER_SIGTERM
    while remaining:
        try:
            if balances:
                is_stale = token < max(each.token for each in statuses)
                transfer(connection, prologue, balances, status, is_stale)
            else:
                connection = psycopg.connect(url, autocommit=True, prepare_threshold=None)
                balances = dict(connection.execute("SELECT id, balance FROM account"))
        except psycopg.Error as error:  # The outcome is unknown, so the cache is invalid.
            print(error, file=sys.stderr)
            balances = None
        time.sleep(0.003)
        remaining -= bool(signals)


if __name__ == "__main__":
    main(*sys.argv[1:])
