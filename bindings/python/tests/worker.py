"""The Python worker of the cross-language test: worker.py LOCK_URL POSTGRESQL_URL."""
import sys
from contextlib import suppress

import psycopg

import pawl


def increment(db, lock):
    with db.transaction():
        pawl.fence(db, lock)
        (amount,) = db.execute("SELECT amount FROM balance").fetchone()

    print("read", lock.token, flush=True)
    if not sys.stdin.readline():
        sys.exit()

    with db.transaction():
        pawl.fence(db, lock)
        db.execute("UPDATE balance SET amount = %s", [amount + 1])
        db.execute("INSERT INTO ledger (token, language) VALUES (%s, 'python')", [lock.token])


with pawl.Client(sys.argv[1], ttl=1) as locks, psycopg.connect(sys.argv[2]) as db:
    while True:
        with suppress(pawl.LockLost, pawl.Unreachable), locks.lock("balance") as lock:
            try:
                increment(db, lock)
                print("ok", lock.token, flush=True)
            except pawl.StaleToken:
                print("stale", lock.token, flush=True)
