#!/usr/bin/env python3
"""Withdraws money under a lock. A holder that was paused cannot overwrite a newer balance.

    payment.py LOCK_URL POSTGRESQL_URL ACCOUNT AMOUNT

Needs `pip install ./bindings/python psycopg`, `pawl init POSTGRESQL_URL`, and this table:

    CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL)
"""
import sys

import psycopg

import pawl


def withdraw(db: psycopg.Connection, lock: pawl.Lock, account: int, amount: int) -> int:
    # Fence the read too, so that an earlier holder cannot write after it.
    with db.transaction():
        pawl.fence(db, lock)
        row = db.execute("SELECT balance FROM accounts WHERE id = %s", [account]).fetchone()
    if row is None or row[0] < amount:
        sys.exit("declined: insufficient funds")

    # Slow work, such as a fraud check, can run here without an open transaction.
    balance = int(row[0]) - amount

    with db.transaction():
        pawl.fence(db, lock)
        db.execute("UPDATE accounts SET balance = %s WHERE id = %s", [balance, account])
    return balance


def main(lock_url: str, database_url: str, account: int, amount: int) -> None:
    with pawl.Client(lock_url) as locks, psycopg.connect(database_url) as db:
        try:
            with locks.lock(f"account:{account}", timeout=30) as lock:
                print("balance", withdraw(db, lock, account, amount))
        except (pawl.Timeout, pawl.StaleToken) as error:
            sys.exit(f"not paid, try again: {error}")
        except pawl.LockLost:
            pass  # The fence accepted the write, so the payment is valid.


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
