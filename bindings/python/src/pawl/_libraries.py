"""Adapters for the client libraries that pawl recognizes.

A library is recognized by its classes, and never by attributes: an object that merely looks like a
connection may be a pool, whose statements would run outside of the caller's transaction. A library
that the application has not imported cannot have created the object, so pawl imports none.
"""
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from types import EllipsisType
from typing import Any, NamedTuple, Protocol

from ._errors import InvalidArgument

_IDLE = 0  # libpq's PQTRANS_IDLE
_IN_TRANSACTION = 1  # MySQL's SERVER_STATUS_IN_TRANS

_PSYCOPG = ("psycopg.Connection", "psycopg2.extensions.connection")
_DJANGO = (
    "django.utils.connection.ConnectionProxy",
    "django.db.backends.base.base.BaseDatabaseWrapper",
)
_SQLALCHEMY_ASYNC = (
    "sqlalchemy.ext.asyncio.AsyncConnection",
    "sqlalchemy.ext.asyncio.AsyncSession",
)


class Adapter(NamedTuple):
    """Connects pawl to any client library. Pass it in place of a connection.

        pawl.fence(pawl.Adapter("mysql", cursor.execute, db.commit), lock)

    Attributes:
        dialect: "postgresql", "mysql", "mariadb", "sqlite" or "redis".
        run: Runs one SQL statement, which has no placeholders, and raises if it fails. For Redis,
            it receives the arguments of EVAL and returns the reply. For the functions that end in
            `_async`, it returns an awaitable.
        commit: Called at the end of `install` and `seal`, and awaited like `run`. On a SQL
            database, `seal` requires this argument. Pass None in autocommit mode.
    """

    dialect: str
    run: Callable[..., Any]
    commit: Callable[[], Any] | None | EllipsisType = ...


class _HasCursor(Protocol):
    @property
    def cursor(self) -> object: ...


class _HasBegin(Protocol):
    @property
    def begin(self) -> object: ...


class _HasExecute(Protocol):
    @property
    def execute(self) -> object: ...


class _HasEval(Protocol):
    @property
    def eval(self) -> object: ...


# For type checkers: what the supported libraries have, and a URL or a path has not.
Store = _HasCursor | _HasBegin | _HasExecute | _HasEval | Adapter


def _is(db: Any, *classes: str) -> bool:
    for path in classes:
        module, _, name = path.rpartition(".")
        if isinstance(db, getattr(sys.modules.get(module), name, ())):
            return True
    return False


@contextmanager
def adapt(db: Any, *, standalone: bool) -> Iterator[Adapter]:
    """Yield an adapter for a blocking library.

    Most libraries begin a transaction implicitly. If the block is `standalone` and begins one, it
    also ends it. Otherwise a seal would seem to succeed, and vanish with the next rollback.
    """
    if _is(db, "sqlalchemy.orm.scoped_session"):
        db = db()
    if standalone and _is(db, "sqlalchemy.engine.Engine"):
        with db.begin() as connection:
            yield _sqlalchemy(connection)
        return

    ends_transaction = standalone and _is_idle(db)
    adapter = _blocking(db)
    try:
        yield adapter
    except Exception:
        if ends_transaction:
            with suppress(Exception):  # on a broken connection, report the first error
                db.rollback()
        raise
    if ends_transaction or (standalone and callable(adapter.commit)):
        db.commit()


def _is_idle(db: Any) -> bool:
    """Whether `db` can begin a transaction implicitly, and has not done so."""
    if _is(db, *_PSYCOPG, "psycopg.AsyncConnection"):
        return bool(db.info.transaction_status == _IDLE)
    if _is(db, "pymysql.connections.Connection"):
        db.ping(reconnect=False)  # a SELECT does not update the status
        return not db.server_status & _IN_TRANSACTION
    if _is(db, "sqlite3.Connection"):
        return not db.in_transaction
    if _is(db, "sqlalchemy.engine.Connection", "sqlalchemy.orm.Session", *_SQLALCHEMY_ASYNC):
        return not db.in_transaction()
    return False


def _blocking(db: Any) -> Adapter:
    def run(statement: str) -> None:
        with closing(db.cursor()) as cursor:
            cursor.execute(statement)

    if isinstance(db, Adapter):
        return db
    if _is(db, *_PSYCOPG):
        return Adapter("postgresql", run)
    if _is(db, "pymysql.connections.Connection"):
        return Adapter("mysql", run)
    if _is(db, "sqlite3.Connection"):
        return Adapter("sqlite", run)
    if _is(db, *_DJANGO):
        return Adapter(db.vendor, run)
    if _is(db, "sqlalchemy.engine.Connection"):
        return _sqlalchemy(db)
    if _is(db, "sqlalchemy.orm.Session"):
        return _sqlalchemy(_connection_of(db))
    if _is(db, "redis.Redis", "redis.RedisCluster"):
        return _redis(db)
    raise _unknown(db, "a blocking", "with asyncio, use the function that ends in _async")


def _sqlalchemy(connection: Any) -> Adapter:
    options = {"no_parameters": True}  # or the driver would interpret percent signs
    return Adapter(
        connection.dialect.name,
        lambda statement: connection.exec_driver_sql(statement, execution_options=options).close(),
    )


def _connection_of(session: Any) -> Any:
    """Unlike Session.execute, this flushes no pending write ahead of the fence."""
    by_mapper = getattr(session, "_Session__binds", None)  # private before SQLAlchemy 2.1
    if by_mapper is None:
        by_mapper = session.binds

    binds = {session.bind, *by_mapper.values()} - {None}
    if len(binds) > 1:
        raise InvalidArgument(
            "the session has several databases; pass the connection of the one to fence: "
            "session.connection(bind_arguments={'mapper': Model})"
        )
    if binds and not session.bind:
        return session.connection(bind_arguments={"bind": binds.pop()})
    return session.connection()


def _redis(client: Any) -> Adapter:
    pipelines = ("client.Pipeline", "cluster.ClusterPipeline", "asyncio.client.Pipeline")
    if _is(client, *(f"redis.{name}" for name in pipelines)):
        raise TypeError("a pipeline's other commands would run despite a refusal; pass the client")
    return Adapter("redis", client.eval)


def _unknown(db: Any, kind: str, advice: str) -> TypeError:
    return TypeError(
        f"{type(db).__module__}.{type(db).__name__} is not {kind} connection or session that pawl "
        f"knows; {advice}; for another library, pass pawl.Adapter(dialect, function)"
    )


@asynccontextmanager
async def adapt_async(db: Any, *, standalone: bool) -> AsyncIterator[Adapter]:
    """Like `adapt`, for asyncio."""
    if _is(db, "sqlalchemy.ext.asyncio.async_scoped_session"):
        db = db()
    if standalone and _is(db, "sqlalchemy.ext.asyncio.AsyncEngine"):
        async with db.begin() as connection:
            yield await _asynchronous(connection)
        return

    ends_transaction = standalone and _is_idle(db)
    adapter = await _asynchronous(db)
    try:
        yield adapter
    except Exception:
        if ends_transaction:
            with suppress(Exception):
                await db.rollback()
        raise
    if ends_transaction or (standalone and callable(adapter.commit)):
        await db.commit()


async def _asynchronous(db: Any) -> Adapter:
    if isinstance(db, Adapter):
        return db
    if _is(db, "psycopg.AsyncConnection", "asyncpg.Connection", "asyncpg.Pool"):
        return Adapter("postgresql", db.execute)
    if _is(db, *_SQLALCHEMY_ASYNC):
        blocking: Adapter = await db.run_sync(_blocking)
        return blocking._replace(run=lambda sql: db.run_sync(lambda _: blocking.run(sql)))
    if _is(db, "redis.asyncio.Redis", "redis.asyncio.RedisCluster"):
        return _redis(db)
    raise _unknown(db, "an asynchronous", "without asyncio, use the function without _async")
