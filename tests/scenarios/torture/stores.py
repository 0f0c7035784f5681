"""The data that the workers write, behind a fence from pawl_fence.h."""

import contextlib
import ctypes
import itertools
import sqlite3

import psycopg
import pymysql
import redis
from harness.libpawl import call, library

PAWL_ESTALE = 101
PAWL_SEAL_REPEATABLE = 1
ERRORS = sqlite3.Error, psycopg.Error, pymysql.Error, redis.RedisError


class Grant(ctypes.Structure):
    _fields_ = [
        ("size", ctypes.c_size_t),
        ("lock", ctypes.c_char_p),
        ("token", ctypes.c_int64),
        ("backend", ctypes.c_char_p),
    ]


def _generate(function, *arguments):
    array = ctypes.POINTER(ctypes.c_char_p)()
    call(function, *arguments, ctypes.byref(array))
    strings = [each.decode() for each in itertools.takewhile(bool, array)]
    library.pawl_fence_free(array)
    return strings


def is_stale(error):
    return library.pawl_fence_classify(str(error).encode(), None) == PAWL_ESTALE


class Store:
    """`address` is the port of a server, or the file of SQLite. Each thread needs its own copy."""

    def __init__(self, dialect, address, timeout, fenced=True):
        self.dialect, self.address, self.timeout, self.fenced = dialect, address, timeout, fenced
        self._connection = None

    def create(self):
        """On PostgreSQL and MySQL, pawl_init has already created the table of the fences."""
        if self.dialect != "redis":
            self._execute("CREATE TABLE writes (name text, token bigint)")
        self.install()

    def install(self):
        if self.dialect == "sqlite":
            self._execute("PRAGMA journal_mode = WAL", *_generate("install_sql", b"sqlite"))
        self._close()

    def write(self, lock, token):
        """Seal and write, like a storage service that gets a token with each request.

        Raise one of ERRORS if the write was rejected, or if its outcome is unknown.
        """
        grant = ctypes.byref(Grant(ctypes.sizeof(Grant), lock.encode(), token, b"unknown"))
        dialect, insert = self.dialect.encode(), f"INSERT INTO writes VALUES ('{lock}', {token})"
        try:
            if self.dialect == "redis":
                script, key, argument = _generate("seal_lua", grant, PAWL_SEAL_REPEATABLE)
                self._connect().eval(script, 1, key, argument)
                script, key, argument = _generate(
                    "fence_lua", b"return redis.call('SET', KEYS[1], ARGV[1])", grant
                )
                self._connect().eval(script, 2, lock, key, token, argument)
            elif self.fenced:
                self._execute(*_generate("seal_sql", dialect, grant, PAWL_SEAL_REPEATABLE))
                self._execute("BEGIN", *_generate("fence_sql", dialect, grant), insert, "COMMIT")
            else:
                self._execute(insert)
        except ERRORS:
            self._close()
            raise

    def _execute(self, *statements):
        with contextlib.closing(self._connect().cursor()) as cursor:
            for statement in statements:
                cursor.execute(statement)

    def _connect(self):
        if self._connection:
            return self._connection
        if self.dialect == "sqlite":
            self._connection = sqlite3.connect(self.address, self.timeout, isolation_level=None)
            self._connection.execute("PRAGMA synchronous = OFF")
        elif self.dialect == "postgresql":
            self._connection = psycopg.connect(
                f"postgresql://postgres@127.0.0.1:{self.address}",
                autocommit=True,
                prepare_threshold=None,
            )
        elif self.dialect == "mysql":
            self._connection = pymysql.connect(
                host="127.0.0.1",
                port=self.address,
                user="pawl",
                password="secret",
                database="test",
                autocommit=True,
            )
        else:  # The fault "forget" flushes only database 0.
            self._connection = redis.Redis(
                "127.0.0.1", self.address, db=1, socket_timeout=self.timeout
            )
        return self._connection

    def _close(self):
        with contextlib.suppress(*ERRORS):
            if self._connection:
                self._connection.close()
        self._connection = None
