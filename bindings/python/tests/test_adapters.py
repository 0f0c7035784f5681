"""Runs the README's adapters with a pool and two threads."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psycopg_pool
import pytest
from playhouse.db_url import connect
from support import DEADLINE, README

import pawl


def adapter(row, db):
    code = re.search(rf"^\| {row} \| `(.*?)`", README, re.MULTILINE)[1]
    return eval(code, {"pawl": pawl, "dialect": "postgresql", "db": db})


# Each of these yields a function that borrows a connection. That in turn yields the adapter, a
# function that opens a transaction, and one that runs a statement.


@contextmanager
def any_library(url):
    @contextmanager
    def borrow():
        with pool.connection() as db:
            yield adapter("Use any other library", db), db.transaction, db.execute

    with psycopg_pool.ConnectionPool(url, min_size=2) as pool:
        yield borrow


@contextmanager
def peewee(url):
    @contextmanager
    def borrow():
        with db.connection_context():
            yield shared, db.atomic, db.execute_sql

    db = connect(url.replace("postgresql:", "postgresql+pool:"))
    with db.connection_context():
        shared = adapter("Use peewee", db)
    yield borrow
    db.close_all()


@pytest.mark.parametrize("library", [any_library, peewee])
def test_an_adapter_checks_the_transaction_of_its_own_thread(library, installed, client, name):
    database = installed("postgresql")
    tables = [database.create_table() for _ in range(2)]
    both = threading.Barrier(2, timeout=DEADLINE)

    def write(table):
        """The table refuses the write unless the check ran in the same transaction."""
        with borrow() as (store, transaction, execute):
            with client.lock(f"{name}%{table}", seal=store) as lock:
                both.wait()
                with transaction():
                    both.wait()
                    pawl.fence(store, lock)
                    execute(f"INSERT INTO {table} VALUES (1)")

    for table in tables:
        database.query(f"SELECT pawl.protect('{table}', '{name}%{table}')")
    with library(str(database)) as borrow, ThreadPoolExecutor(2) as threads:
        list(threads.map(write, tables))
    assert [database.query(f"SELECT n FROM {table}") for table in tables] == [[1], [1]]
