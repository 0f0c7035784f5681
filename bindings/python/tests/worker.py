"""The Python worker of the cross-language tests. bindings/mixed describes the protocols."""

import sys
from contextlib import suppress

import psycopg
import psycopg_pool

import pawl


def increment(lock):
    try:
        with pawl.transaction(db, lock):
            (amount,) = db.execute("SELECT amount FROM balance").fetchone()

        print("read", lock.token, flush=True)
        if not sys.stdin.readline():
            sys.exit()

        with pawl.transaction(db, lock):
            db.execute("UPDATE balance SET amount = %s", [amount + 1])
            db.execute("INSERT INTO ledger (token, language) VALUES (%s, 'python')", [lock.token])
        print("ok", lock.token, flush=True)
    except pawl.StaleToken:
        print("stale", lock.token, flush=True)


def serve(lock, ended):
    increment(lock)
    ended.wait()
    print("cancelled", lock.token, flush=True)
    increment(lock)


role, lock_url, database_url = sys.argv[1:]
locks = pawl.Client(lock_url, ttl=1 if role == "contend" else 45)
if role == "relay":
    with locks.lock("relay", ticket=input()) as lock:
        print(lock.detach(600))
    sys.exit()

db = psycopg.connect(database_url)

if role == "lead":
    with psycopg_pool.ConnectionPool(database_url, min_size=1) as pool:
        locks.lead("python", serve, seal=pool, label="candidate")
elif role == "follow":
    for leader in filter(None, locks.watch_leader("python", 0.1)):
        print(leader.label, leader.token, flush=True)
else:
    while True:
        with suppress(pawl.LockLost, pawl.StaleToken, pawl.Unreachable):
            with locks.lock("balance", seal=db) as lock:
                increment(lock)
