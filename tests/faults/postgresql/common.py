"""Helpers for the tests of PostgreSQL."""

import ctypes
import itertools
import os
import re
import socket
import struct

import pytest
from harness.refusals import assert_keeps_failing
from harness.libpawl import Unreachable, Client
from harness.process import defer, scope
from harness.servers.base import Service
from harness.timing import wait_until

# With these settings, only the test's own commits write or flush the WAL.
QUIET = {"autovacuum": "off", "wal_writer_delay": "10s"}
ISSUE_100_TOKENS = "SELECT max(pawl.next_token()) FROM generate_series(1, 100)"
LAST_TOKEN = "SELECT last_value FROM pawl.token"
OWN_LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
SO_ATTACH_FILTER, BPF_RETURN, SYS_PIDFD_GETFD = 26, 6, 438
libc = ctypes.CDLL(None)


def drop_database(server, name):
    """PostgreSQL 12 has no DROP DATABASE WITH (FORCE)."""
    server(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
    server(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'")
    server(f"DROP DATABASE {name}")


class Database(Service):
    """A new database. Call it to run SQL on `admin`, a connection of the superuser."""

    needs_init = True
    _numbers = itertools.count()

    def __init__(self, server, options=""):
        self.server, self.ports, self.name = server, server.ports, f"test{next(self._numbers)}"
        server(f"CREATE DATABASE {self.name} {options}")
        defer(drop_database, server, self.name)
        self.admin = self.connect(client_encoding="UTF8")
        self._oid = self(f"SELECT oid FROM pg_database WHERE datname = '{self.name}'")

    def __call__(self, sql):
        return self.admin(sql)

    def connect(self, **options):
        return self.server.connect(self.name, **options)

    def url_at(self, ports, user="postgres"):
        hosts = ",".join(f"127.0.0.1:{port}" for port in ports)
        return f"postgresql://{user}@{hosts}/{self.name}"

    def url_as(self, user):
        return self.url_at(self.ports, user)

    def _advisory_locks(self, value, condition):
        return self(
            f"SELECT {value} FROM pg_locks "
            f"WHERE locktype = 'advisory' AND database = {self._oid} AND {condition}"
        )

    def holders(self):
        return self._advisory_locks("count(*)", "granted")

    def waiters(self):
        return self._advisory_locks("count(*)", "NOT granted")

    def backend(self, granted=True):
        """Return the server process that holds, or waits for, the only advisory lock."""
        return self._advisory_locks("pid", f"granted = {granted}")

    def await_holders(self, count):
        wait_until(lambda: self.holders() == count)

    def await_waiters(self, count):
        wait_until(lambda: self.waiters() == count)

    def start_blocked(self, connection, sql):
        """Send a statement, and wait until another transaction blocks it."""
        connection.send(sql)
        wait_until(lambda: self.server(f"SELECT pg_blocking_pids({connection.pid})"))

    def grant_fences(self, role):
        self(f"SELECT pawl.grant_fence('{role}')")

    def revoke_fences(self, role):
        self(f"SELECT pawl.revoke_fence('{role}')")


def raises(error, fragment):
    return pytest.raises(error, match=re.escape(fragment))


def next_token(url):
    """Acquire and release a lock with a new client."""
    with scope():
        return Client(url).cycle()


def connect_fails(url, error, fragment=""):
    """Assert that a new client cannot connect, and return the message."""
    with scope():
        client = Client(url)
        if error is not Unreachable:
            return assert_keeps_failing(error, re.escape(fragment), client.connect)
        with raises(error, fragment) as caught:
            client.connect(wait=5)
    return str(caught.value)


def replace_builtin(db, signature, result, body):
    """Replace a function of pg_catalog with PL/pgSQL, which can call it as `original`."""
    db(
        f"ALTER FUNCTION {signature} RENAME TO original; CREATE FUNCTION pg_catalog.{signature} "
        f"RETURNS {result} LANGUAGE plpgsql AS $$BEGIN {body}; END$$"
    )


def drop_incoming_packets(fd):
    """Discard a socket's packets before TCP can acknowledge them. Return False for other files."""
    instruction = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    program = struct.pack("HP", 1, ctypes.addressof(instruction))
    return libc.setsockopt(fd, socket.SOL_SOCKET, SO_ATTACH_FILTER, program, len(program)) == 0


with socket.socket() as _probe:
    needs_socket_filters = pytest.mark.skipif(
        not drop_incoming_packets(_probe.fileno()), reason="needs root to filter a TCP socket"
    )


def isolate_backend(pid):
    """Make a server process drop every packet that it receives."""
    process, sockets = os.pidfd_open(pid), 0
    defer(os.close, process)
    for number in os.listdir(f"/proc/{pid}/fd"):
        if int(number) > 2 and (fd := libc.syscall(SYS_PIDFD_GETFD, process, int(number), 0)) >= 0:
            sockets += drop_incoming_packets(fd)
            os.close(fd)
    if not sockets:
        pytest.skip("needs root to trace the server")


class Writer:
    """A connection to a database with the table a, which the fence of the lock 'l' protects."""

    def __init__(self, db, **options):
        self.connection = db.connect(**options)
        self("SET statement_timeout = '60s'")

    @classmethod
    def with_table(cls, db):
        db(
            "GRANT ALL ON SCHEMA public TO PUBLIC; CREATE TABLE a (id int PRIMARY KEY, v int);"
            "INSERT INTO a VALUES (1, 0), (2, 0); SELECT pawl.protect('a', 'l');"
            "GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON a TO app"
        )
        return cls(db)

    def __call__(self, sql):
        return self.connection(sql)

    def __getattr__(self, name):
        return getattr(self.connection, name)

    def seal(self, token, *locks):
        for lock in locks or ["l"]:
            self(f"SELECT pawl.seal($${lock}$$, {token})")

    def begin(self, token):
        """Begin a fenced transaction. The token must have sealed."""
        self(f"BEGIN; SELECT pawl.fence('l', {token})")

    def accepted(self, token, sql):
        self.seal(token)
        self.begin(token)
        self(f"{sql}; COMMIT")

    def refused(self, sql, sqlstate, fragment):
        self("BEGIN")
        message = self.fails(sql, sqlstate, fragment)
        self("ROLLBACK")
        return message

    def unfenced(self, sql):
        self.refused(sql, "PW003", "pawl: unfenced write to ")

    def stale(self, token):
        self.refused(f"SELECT pawl.fence('l', {token})", "PW001", "pawl: stale token ")

    def unsealed(self, token):
        self.refused(f"SELECT pawl.fence('l', {token})", "PW010", "pawl: unsealed token ")
