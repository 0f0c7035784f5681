"""Opens each SQL library on each dialect."""

import asyncio
import inspect
import sqlite3
import uuid
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from types import SimpleNamespace

import asyncpg
import django.conf
import django.db.transaction
import mysql.connector
import psycopg
import psycopg2.extras
import pymysql
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as aio
from support import MYSQL, POSTGRESQL, REDIS

import pawl

pymysql.install_as_MySQLdb()
django.conf.settings.configure()
django.setup()


class Database:
    """An empty database, with a connection of its own for preparing and checking data."""

    def __init__(self, dialect, directory):
        self.dialect = dialect
        name = f"test_{uuid.uuid4().hex}"
        if dialect == "sqlite":
            self.url = sqlalchemy.make_url(f"sqlite:///{directory}/{name}")
            return

        self.url = sqlalchemy.make_url(POSTGRESQL if dialect == "postgresql" else MYSQL)
        self.query(f"CREATE DATABASE {name}")
        self.url = self.url.set(database=name)

    def __str__(self):
        return self.url.render_as_string(hide_password=False)

    def engine(self, driver=None, autocommit=False, create=sqlalchemy.create_engine):
        url = self.url.set(drivername=f"{self.dialect}+{driver or DRIVERS[self.dialect]}")
        options = {"isolation_level": "AUTOCOMMIT"} if autocommit else {}
        return create(url, poolclass=sqlalchemy.NullPool, **options)

    def query(self, sql):
        with self.engine(autocommit=True).connect() as connection:
            result = connection.execute(sqlalchemy.text(sql))
            return result.scalars().all() if result.returns_rows else None

    def create_table(self):
        table = f"t{uuid.uuid4().hex}"
        self.query(f"CREATE TABLE {table} (n int PRIMARY KEY)")
        return table

    def seal(self, lock):
        with self.engine().connect() as connection:
            pawl.seal(connection, lock)

    def django_settings(self):
        url = self.url
        return {
            "ENGINE": "django.db.backends." + self.dialect.replace("sqlite", "sqlite3"),
            "NAME": url.database,
            "USER": url.username or "",
            "PASSWORD": url.password or "",
            "HOST": url.host or "",
            "PORT": url.port or "",
        }


DRIVERS = {"postgresql": "psycopg", "mysql": "pymysql", "sqlite": "pysqlite"}
ALL = tuple(DRIVERS)

_loop = asyncio.SelectorEventLoop()  # psycopg refuses the default loop of Windows


def finish(result):
    """Return the result of a blocking or asynchronous call."""
    return _loop.run_until_complete(result) if inspect.isawaitable(result) else result


@contextmanager
def enter(manager, is_async):
    """Enter a blocking or asynchronous context manager."""
    with ExitStack() as stack:
        if is_async:
            value = finish(manager.__aenter__())
            stack.push(lambda *error: finish(manager.__aexit__(*error)))
        else:
            value = stack.enter_context(manager)
        yield value


# Each of these functions returns a connection, and registers its clean-up with `stack`.


def open_psycopg(stack, database, autocommit, kind=psycopg.Connection):
    rows = psycopg.rows.class_row(SimpleNamespace)
    db = finish(kind.connect(str(database), autocommit=autocommit, row_factory=rows))
    return closed_by(stack, db)


def open_async_psycopg(stack, database, autocommit):
    return open_psycopg(stack, database, autocommit, psycopg.AsyncConnection)


def open_psycopg2(stack, database, autocommit):
    db = psycopg2.connect(str(database), cursor_factory=psycopg2.extras.RealDictCursor)
    db.autocommit = autocommit
    return closed_by(stack, db)


def open_asyncpg(stack, database, autocommit):
    return closed_by(stack, finish(asyncpg.connect(str(database))))


def open_asyncpg_pool(stack, database, autocommit):
    pool = finish(asyncpg.create_pool(str(database), min_size=1, loop=_loop))
    db = finish(closed_by(stack, pool).acquire())
    stack.callback(lambda: finish(pool.release(db)))
    return db


def open_pymysql(stack, database, autocommit):
    address = database.url.translate_connect_args(username="user")
    return closed_by(stack, pymysql.connect(**address, autocommit=autocommit))


def open_mysql_connector(stack, database, autocommit):
    address = database.url.translate_connect_args(username="user")
    return closed_by(
        stack, mysql.connector.connect(**address, autocommit=autocommit, buffered=True)
    )


def open_sqlite3(stack, database, autocommit):
    level = None if autocommit else ""
    return closed_by(stack, sqlite3.connect(database.url.database, isolation_level=level))


def open_django(stack, database, autocommit):
    handler = django.db.ConnectionHandler({"default": database.django_settings()})
    django.db.connections["default"] = closed_by(stack, handler["default"])
    return django.db.connection


def open_core(stack, database, autocommit, driver=None):
    return closed_by(stack, database.engine(driver, autocommit).connect())


def open_session(stack, database, autocommit):
    return closed_by(stack, orm.Session(database.engine(None, autocommit)))


def open_scoped(stack, database, autocommit):
    session = open_session(stack, database, autocommit)
    return orm.scoped_session(lambda: session)


def open_async_core(stack, database, autocommit, driver):
    engine = database.engine(driver, autocommit, aio.create_async_engine)
    return closed_by(stack, finish(engine.connect()))


def open_async_session(stack, database, autocommit, driver):
    engine = database.engine(driver, autocommit, aio.create_async_engine)
    return closed_by(stack, aio.AsyncSession(engine))


def open_async_scoped(stack, database, autocommit, driver):
    session = open_async_session(stack, database, autocommit, driver)
    return aio.async_scoped_session(lambda: session, lambda: 0)


def closed_by(stack, db):
    stack.callback(lambda: finish(db.close()))
    return db


PG = ("postgresql",)
ASYNC_SQLALCHEMY = "SQLAlchemy with asyncio"

# name: (family, dialects, function)
LIBRARIES = {
    "psycopg": ("psycopg", PG, open_psycopg),
    "psycopg-async": ("psycopg with asyncio", PG, open_async_psycopg),
    "psycopg2": ("psycopg2", PG, open_psycopg2),
    "asyncpg": ("asyncpg", PG, open_asyncpg),
    "asyncpg-pooled": ("asyncpg", PG, open_asyncpg_pool),
    "pymysql": ("PyMySQL", ("mysql",), open_pymysql),
    "mysql-connector": ("mysql-connector", ("mysql",), open_mysql_connector),
    "sqlite3": ("sqlite3", ("sqlite",), open_sqlite3),
    "django": ("Django", ALL, open_django),
    "core": ("SQLAlchemy", ALL, open_core),
    "core-psycopg2": ("SQLAlchemy", PG, partial(open_core, driver="psycopg2")),
    "session": ("SQLAlchemy", ALL, open_session),
    "scoped": ("SQLAlchemy", ("sqlite",), open_scoped),
    "core-async": (ASYNC_SQLALCHEMY, PG, partial(open_async_core, driver="psycopg")),
    "session-asyncpg": (ASYNC_SQLALCHEMY, PG, partial(open_async_session, driver="asyncpg")),
    "scoped-async": (ASYNC_SQLALCHEMY, ("sqlite",), partial(open_async_scoped, driver="aiosqlite")),
}

COMBINATIONS = [(name, dialect) for name, entry in LIBRARIES.items() for dialect in entry[1]]


class Library:
    """One library on one database. A method without `db` uses a new connection."""

    def __init__(self, name, database):
        self.database = database
        self.family, _, self._open = LIBRARIES[name]
        self.is_async = "async" in name

    @contextmanager
    def connect(self, autocommit=False):
        with ExitStack() as stack:
            yield self._open(stack, self.database, autocommit)

    def call(self, function, *arguments, autocommit=False):
        with self.connect(autocommit) as db:
            self.call_on(db, function, *arguments)

    def call_on(self, db, function, *arguments):
        finish(getattr(pawl, function + "_async" * self.is_async)(db, *arguments))

    def acquire(self, name, **options):
        """Return a lock that has been acquired and released with the matching client."""
        with enter(self.client(), self.is_async) as locks:
            lock = finish(locks.acquire(name, **options))
            finish(lock.release())
            return lock

    def client(self):
        return (pawl.AsyncClient if self.is_async else pawl.Client)(REDIS, ttl=3600)

    def transaction(self, db, lock):
        return enter(pawl.transaction(db, lock), self.is_async)

    def transact(self, lock, sql):
        with self.connect() as db, self.transaction(db, lock):
            self.execute(db, sql)

    def execute(self, db, sql):
        if self.family.startswith("SQLAlchemy"):
            return finish(db.execute(sqlalchemy.text(sql)))
        if self.is_async:
            return finish(db.execute(sql))
        with closing(db.cursor()) as cursor:
            return cursor.execute(sql)
