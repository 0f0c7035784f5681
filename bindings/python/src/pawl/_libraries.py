"""Adapters for the client libraries that pawl recognizes.

A library is recognized by its classes, and never by attributes: an object that merely looks like a
connection may be a pool, whose statements would run outside of the caller's transaction. A library
that the application has not imported cannot have created the object, so pawl imports none.
"""
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, Protocol

from ._errors import InvalidArgument

_IDLE = 0  # libpq's PQTRANS_IDLE
_IN_TRANSACTION = 1  # MySQL's SERVER_STATUS_IN_TRANS

_PSYCOPG = ("psycopg.Connection", "psycopg2.extensions.connection")
_PYMYSQL = "pymysql.connections.Connection"
_MYSQLCLIENT = "MySQLdb.connections.Connection"
_MYSQL_CONNECTOR = "mysql.connector.abstracts.MySQLConnectionAbstract"
_DJANGO = (
    "django.utils.connection.ConnectionProxy",
    "django.db.backends.base.base.BaseDatabaseWrapper",
)


class Adapter(NamedTuple):
    """Connects pawl to any client library. Pass it in place of a connection.

        pawl.fence(pawl.Adapter("mysql", cursor.execute, db.commit), lock)

    Attributes:
        dialect: "postgresql", "mysql", "mariadb", "sqlite" or "redis".
        run: Runs one SQL statement, which has no placeholders, and raises if it fails. For Redis,
            it receives the arguments of EVAL and returns the reply. For the functions that end in
            `_async`, it returns an awaitable. Its result must be None, a cursor or plain data.
            Any other object may be a query that has not run, and raises TypeError.
        commit: Called at the end of `install` and `seal`, and awaited like `run`. Without it,
            `seal` needs autocommit mode.
    """

    dialect: str
    run: Callable[..., Any]
    commit: Callable[[], Any] | None = None


@dataclass
class Link:
    """What a fence needs from a library. In an asynchronous link, the first three are awaited."""

    run: Callable[..., Any]
    commit: Callable[[], Any] | None = None
    rollback: Callable[[], Any] | None = None
    dialect: str = ""
    is_async: bool = False
    driver: Any = None  # the driver's connection, which may show its transaction state

    # Whether no transaction was open before pawl's first statement, or None if that is unknown.
    was_idle: bool | None = None

    # Makes an ORM's session load its objects again. If it `loads` at once, it begins a transaction.
    reload: Callable[[], None] = lambda: None
    loads: bool = False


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


def is_instance(db: Any, *classes: str) -> bool:
    for path in classes:
        module, _, name = path.rpartition(".")
        if isinstance(db, getattr(sys.modules.get(module), name, ())):
            return True
    return False


def in_transaction(driver: Any) -> bool | None:
    """Return the state that the driver saw in its last reply, or None if it does not show it."""
    if is_instance(driver, *_PSYCOPG, "psycopg.AsyncConnection"):
        return bool(driver.info.transaction_status != _IDLE)
    if is_instance(driver, "asyncpg.Connection"):
        return bool(driver.is_in_transaction())
    if is_instance(driver, _PYMYSQL):
        return bool(driver.server_status & _IN_TRANSACTION)
    if is_instance(driver, "sqlite3.Connection", "aiosqlite.Connection", _MYSQL_CONNECTOR):
        return bool(driver.in_transaction)
    if is_instance(driver, _MYSQLCLIENT) and not driver.get_autocommit():
        return True
    return None


def _is_idle(driver: Any) -> bool:
    """Whether no transaction is open. Where the driver cannot tell, a harmless statement does."""
    if is_instance(driver, _PYMYSQL):
        driver.ping(reconnect=False)  # a SELECT does not update the status
    elif is_instance(driver, _MYSQLCLIENT):
        return _succeeds(driver, "SET TRANSACTION READ WRITE")
    elif is_instance(driver, "sqlite3.Connection") and getattr(driver, "autocommit", 1) is False:
        return _succeeds(driver, "PRAGMA main.wal_checkpoint(PASSIVE)")  # BEGIN has always run
    return in_transaction(driver) is False


def _succeeds(driver: Any, statement: str) -> bool:
    with suppress(driver.OperationalError), closing(driver.cursor()) as cursor:
        cursor.execute(statement)
        return True
    return False


def connect(db: Any, purpose: str, *, reloads_now: bool = False) -> Link:
    """Return the link to a blocking library. `purpose` is the name of the public function."""

    def run(statement: str) -> None:
        with closing(db.cursor()) as cursor:
            cursor.execute(statement)

    if isinstance(db, Adapter):
        return Link(db.run, db.commit, dialect=db.dialect)
    if is_instance(db, "sqlalchemy.orm.scoped_session"):
        db = db()
    if is_instance(db, "sqlalchemy.engine.Connection"):
        return _sqlalchemy(db, not db.in_transaction(), db, purpose)
    if is_instance(db, "sqlalchemy.orm.Session"):
        link = _sqlalchemy(db, _begins_its_own(db), _connection_of(db), purpose)
        return replace(link, reload=lambda: _reload(db, purpose, reloads_now), loads=reloads_now)
    if is_instance(db, "redis.Redis", "redis.RedisCluster"):
        return _redis(db)

    if is_instance(db, *_DJANGO):
        # Like Django's durable blocks, a seal ignores the transaction that a TestCase has opened.
        blocks = [block._from_testcase for block in db.atomic_blocks]
        was_idle = all(blocks) if blocks else db.get_autocommit()
        return Link(run, dialect=db.vendor, driver=db.connection, was_idle=was_idle)

    for dialect, *classes in (
        ("postgresql", *_PSYCOPG),
        ("mysql", _PYMYSQL, _MYSQLCLIENT, _MYSQL_CONNECTOR),
        ("sqlite", "sqlite3.Connection"),
    ):
        if is_instance(db, *classes):
            was_idle = None if purpose == "fence" else _is_idle(db)
            return Link(run, db.commit, db.rollback, dialect, driver=db, was_idle=was_idle)
    raise _unknown(db, "a blocking", "with asyncio, use the function that ends in _async")


def connect_async(db: Any) -> Link:
    """Like `connect`, for asyncio. SQLAlchemy's classes use `connect` through `run_sync`."""
    if isinstance(db, Adapter):
        link = Link(db.run, db.commit, dialect=db.dialect)
    elif is_instance(db, "psycopg.AsyncConnection"):
        link = Link(db.execute, db.commit, db.rollback, "postgresql", was_idle=_is_idle(db))
    elif is_instance(db, "asyncpg.Connection"):
        link = Link(db.execute, dialect="postgresql", was_idle=_is_idle(db))
    elif is_instance(db, "asyncpg.Pool"):
        link = Link(db.execute, dialect="postgresql", was_idle=True)
    elif is_instance(db, "redis.asyncio.Redis", "redis.asyncio.RedisCluster"):
        link = _redis(db)
    else:
        raise _unknown(db, "an asynchronous", "without asyncio, use the function without _async")
    return replace(link, is_async=True, driver=db)


def _redis(client: Any) -> Link:
    pipelines = ("client.Pipeline", "cluster.ClusterPipeline", "asyncio.client.Pipeline")
    if is_instance(client, *(f"redis.{name}" for name in pipelines)):
        raise TypeError("a pipeline's other commands would run despite a refusal; pass the client")
    return Link(client.eval, dialect="redis")


def _unknown(db: Any, kind: str, advice: str) -> TypeError:
    return TypeError(
        f"{type(db).__module__}.{type(db).__name__} is not {kind} connection or session that pawl "
        f"knows; {advice}; for another library, pass pawl.Adapter(dialect, function)"
    )


# SQLAlchemy


def _sqlalchemy(db: Any, was_idle: bool, connection: Any, purpose: str) -> Link:
    def run(statement: str) -> None:
        options = {"no_parameters": True}  # or the driver would interpret percent signs
        connection.exec_driver_sql(statement, execution_options=options).close()

    # SQLAlchemy's transaction begins before the driver's. Until then, the driver can commit a seal,
    # which leaves the caller's transaction open and flushes nothing.
    driver = connection.connection.driver_connection
    if purpose == "seal" and not was_idle and _is_idle(driver):
        db, was_idle = connection.connection, True
    return Link(run, db.commit, db.rollback, connection.dialect.name, False, driver, was_idle)


def _begins_its_own(session: Any) -> bool:
    """Whether the session's next commit is a real one, or that of SQLAlchemy's recipe for tests."""
    if is_instance(session.bind, "sqlalchemy.engine.Connection") and session.bind.in_transaction():
        if getattr(session, "join_transaction_mode", None) != "create_savepoint":
            return False
    return not session.in_transaction()


def _connection_of(session: Any) -> Any:
    """Unlike Session.execute, this flushes no pending write ahead of the fence."""
    by_mapper = getattr(session, "_Session__binds", None)  # private before SQLAlchemy 2.1
    if by_mapper is None:
        by_mapper = session.binds

    binds = {session.bind, *by_mapper.values()} - {None}
    if len(binds) > 1:
        raise InvalidArgument(
            "the session has several databases; pass the connection of the one to fence, "
            "session.connection(bind_arguments={'mapper': Model}), and then call expire_all"
        )
    if binds and not session.bind:
        return session.connection(bind_arguments={"bind": binds.pop()})
    return session.connection()


def _reload(session: Any, purpose: str, now: bool) -> None:
    """Expire what the session has loaded, except for pending changes.

    A fence flushes those first, so that a changed collection is loaded again too. A seal cannot,
    because no fence would cover the writes. With asyncio, an attribute cannot load itself. So `now`
    loads the expired ones at once.
    """
    if purpose == "fence":
        session.flush()

    sqlalchemy = sys.modules["sqlalchemy"]
    loaded, deleted = [], session.deleted
    for instance in session.identity_map.values():
        state = sqlalchemy.inspect(instance)
        names = state.unmodified - state.unloaded

        # The flush must compare the version on which a pending change is based.
        if state.modified and state.mapper.version_id_col is not None:
            names.discard(state.mapper.get_property_by_column(state.mapper.version_id_col).key)
        if names and instance not in deleted:
            loaded.append((instance, list(names)))

    # Only a complete expiry makes `get` notice a deleted row, but it drops pending changes.
    if not (session.dirty or deleted):
        session.expire_all()
    for instance, names in loaded:
        session.expire(instance, names)

    for instance, names in loaded if now else ():
        with session.no_autoflush, suppress(sqlalchemy.exc.InvalidRequestError):  # if deleted
            session.refresh(instance, names)
