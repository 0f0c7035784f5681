"""The tests share one server for each pytest process, unless they restart or reconfigure it."""

import pytest
from faults.postgresql.common import QUIET, Database, Writer
from harness.process import scope
from harness.servers import PostgreSQL


@pytest.fixture(scope="session")
def server():
    """The roles have no privileges. Only "locked" needs a password."""
    with scope():
        server = PostgreSQL(max_prepared_transactions=4, max_locks_per_transaction=256, **QUIET)
        server("CREATE USER app; CREATE USER owner; CREATE USER locked")
        rules = server.data / "pg_hba.conf"
        rules.write_text("host all locked all scram-sha-256\n" + rules.read_text())
        server.reload()
        with scope():
            prepared = Database(server).init()
            prepared.admin.close()
            server(f"CREATE DATABASE prepared TEMPLATE {prepared.name}")
        yield server


@pytest.fixture
def db(server):
    """A new database with pawl's schema."""
    return Database(server, "TEMPLATE prepared")


@pytest.fixture
def bare(server):
    """A new database without pawl's schema."""
    return Database(server)


@pytest.fixture
def writer(db):
    return Writer.with_table(db)
