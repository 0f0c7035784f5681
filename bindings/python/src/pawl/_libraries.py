"""Adapters for the client libraries that pawl recognizes.

A library is recognized by its classes, and never by attributes: an object that merely looks like a
connection may be a pool, whose statements would run outside of the caller's transaction. A library
that the application has not imported cannot have created the object, so pawl imports none.
"""

import asyncio
import socket
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from ._errors import Error, InvalidArgument, Unsafe

_NO_TRANSACTION = (0, 4)  # libpq's PQTRANS_IDLE, and PQTRANS_UNKNOWN for a closed connection
_IN_TRANSACTION = 1  # MySQL's SERVER_STATUS_IN_TRANS
_KEYS_PER_QUERY = 500  # drivers limit the number of parameters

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

        pawl.fence(pawl.Adapter("mysql", lambda s: db.cursor().execute(s), db.commit), lock)

    `run` must use the connection of the caller's transaction. So it must not keep a cursor, whose
    connection a pool can lend to another thread.

    Attributes:
        dialect: "postgresql", "mysql", "mariadb", "sqlite" or "redis".
        run: Runs one SQL statement, which has no placeholders, and raises if it fails. For Redis,
            it receives the arguments of EVAL and returns the reply. For the functions that end in
            `_async`, it returns an awaitable. Its result must be None, a cursor or plain data.
            Any other object may be a query that has not run, and raises TypeError.
        commit: Called at the end of `install` and of a seal, and awaited like `run`. Without it,
            a seal needs autocommit mode.
    """

    dialect: str
    run: Callable[..., Any]
    commit: Callable[[], Any] | None = None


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


class _HasGetconn(Protocol):
    @property
    def getconn(self) -> object: ...


# For type checkers: what the supported libraries have, and a URL or a path has not.
Store = _HasCursor | _HasBegin | _HasExecute | _HasEval | _HasGetconn | Adapter


def is_instance(db: Any, *classes: str) -> bool:
    for path in classes:
        module, _, name = path.rpartition(".")
        if isinstance(db, getattr(sys.modules.get(module), name, ())):
            return True
    return False


def _private(owner: object, name: str) -> Any:
    """Read a library's private attribute. With a default, a rename would switch off a check."""
    try:
        return getattr(owner, name)
    except AttributeError:
        kind = type(owner)
        raise Unsafe(
            f"pawl cannot check this version of {kind.__module__}.{kind.__name__}, which has no "
            f"{name}; upgrade pawl, or call pawl.fence with pawl.Adapter(dialect, function)"
        ) from None


def in_transaction(driver: Any) -> bool | None:
    """Return the state that the driver saw in its last reply, or None if it does not show it."""
    if is_instance(driver, *_PSYCOPG, "psycopg.AsyncConnection"):
        return driver.info.transaction_status not in _NO_TRANSACTION
    if is_instance(driver, "asyncpg.Connection"):
        return bool(driver.is_in_transaction())
    if is_instance(driver, _PYMYSQL):
        return bool(driver.server_status & _IN_TRANSACTION)
    if is_instance(driver, "sqlite3.Connection", "aiosqlite.Connection", _MYSQL_CONNECTOR):
        return bool(driver.in_transaction)
    if is_instance(driver, _MYSQLCLIENT) and not driver.get_autocommit():
        return True
    return None


def is_driver_failure(error: Exception) -> bool:
    """Whether an error comes from a client library or the network, and not from a mistake."""
    if isinstance(error, Error):
        return False
    if type(error).__module__ == "builtins":
        return isinstance(error, OSError)
    return all(kind.__name__ != "ProgrammingError" for kind in type(error).__mro__)  # PEP 249


def connect(db: Any) -> "Link":
    """Return the link to a blocking library. This does no I/O."""
    if isinstance(db, Adapter):
        return _Adapter(db, db.dialect)
    if is_instance(db, "sqlalchemy.orm.scoped_session"):
        db = db()
    if is_instance(db, "sqlalchemy.orm.Session"):
        return _Session(db)
    if is_instance(db, "sqlalchemy.engine.Connection"):
        return _SQLAlchemy(db, db.dialect.name)
    if is_instance(db, *_DJANGO):
        return _Django(db)

    for link, dialect, *classes in (
        (_Psycopg, "postgresql", "psycopg.Connection"),
        (_PsycopgPool, "postgresql", "psycopg_pool.ConnectionPool"),
        (_Connection, "postgresql", "psycopg2.extensions.connection"),
        (_Connection, "mysql", _MYSQL_CONNECTOR),
        (_MySQLdb, "mysql", _PYMYSQL, _MYSQLCLIENT),
        (_SQLite, "sqlite", "sqlite3.Connection"),
        (_Redis, "redis", "redis.Redis", "redis.RedisCluster"),
    ):
        if is_instance(db, *classes):
            return link(db, dialect)
    raise _unknown(db, "a blocking", "with asyncio, use AsyncClient, async with and *_async")


def connect_async(db: Any) -> "Link":
    """Like `connect`, for asyncio. SQLAlchemy's classes use `connect` through `run_sync`."""
    if isinstance(db, Adapter):
        return _Adapter(db, db.dialect, is_async=True)

    for link, dialect, *classes in (
        (_AsyncPsycopg, "postgresql", "psycopg.AsyncConnection"),
        (_AsyncPsycopgPool, "postgresql", "psycopg_pool.AsyncConnectionPool"),
        (_Asyncpg, "postgresql", "asyncpg.Connection"),
        (Link, "postgresql", "asyncpg.Pool"),
        (_Redis, "redis", "redis.asyncio.Redis", "redis.asyncio.RedisCluster"),
    ):
        if is_instance(db, *classes):
            return link(db, dialect, is_async=True)
    raise _unknown(db, "an asynchronous", "without asyncio, use Client and the blocking functions")


def _unknown(db: Any, kind: str, advice: str) -> TypeError:
    if is_instance(db, "sqlalchemy.engine.Engine", "sqlalchemy.ext.asyncio.AsyncEngine"):
        return TypeError(
            "an engine would use another connection, and leave old objects in your session; pass "
            "the session or connection that reads and writes, as in lock(name, seal=session)"
        )
    if is_instance(db, *_DJANGO):
        return TypeError(
            "Django's connection cannot be used with asyncio; move the whole locked block into one "
            "function with @sync_to_async, and use pawl.Client there"
        )
    return TypeError(
        f"{type(db).__module__}.{type(db).__name__} is not {kind} connection or session that pawl "
        f"knows; {advice}; for another SQL or Redis library, pass pawl.Adapter(dialect, function); "
        "for another store, such as MongoDB, pass an object with a method seal(lock), as in "
        '"Other stores" in the fencing guide'
    )


class Link:
    """What a fence needs from a library. The defaults suit a pool, which commits each statement.

    If the link `is_async`, `run`, `commit` and `rollback` are awaited, and `atomic` is entered with
    `async with`.
    """

    commit: Callable[[], Any] | None = None
    rollback: Callable[[], Any] | None = None
    reconnects = True
    advice = "compute the lock's name, call commit(), and then lock"  # for an open transaction

    def __init__(self, db: Any, dialect: str, is_async: bool = False) -> None:
        self.db, self.dialect, self.is_async = db, dialect, is_async

    def run(self, statement: str) -> Any:
        return self.db.execute(statement)

    def driver(self) -> Any:
        """Return the driver's connection, for `in_transaction`."""
        return self.db

    def is_idle(self) -> bool | None:
        """Whether no transaction is open, or None if unknown. Takes no connection from a pool."""
        return True

    def is_in_block(self) -> bool:
        """Whether the application has begun a transaction explicitly, and expects to end it."""
        return False

    def atomic(self) -> Any:
        """Return a context manager that begins or adopts a transaction, and always ends it."""
        raise TypeError(
            "pawl.transaction needs a connection or session; with an Adapter, call pawl.fence in "
            "the library's transaction, and with Redis, use fenced_eval"
        )

    def abort(self, step: asyncio.Future[Any]) -> None:
        """Break an asynchronous connection, so that the step which waits on it fails."""

    def flush(self) -> None:
        """Send an ORM's pending changes, or raise if it cannot commit."""

    def refresh(self) -> None:
        """Make an ORM load its objects again."""


class _Adapter(Link):
    def __init__(self, db: Adapter, dialect: str, is_async: bool = False) -> None:
        super().__init__(db, dialect, is_async)
        self.commit = db.commit

    def run(self, *arguments: Any) -> Any:
        return self.db.run(*arguments)

    def is_idle(self) -> bool | None:
        return True if self.dialect == "redis" else None


class _Redis(Link):
    def __init__(self, db: Any, dialect: str, is_async: bool = False) -> None:
        if hasattr(db, "execute"):  # a pipeline is a subclass of its client
            raise TypeError(
                "a pipeline's other commands would run despite a refusal; pass the client"
            )
        super().__init__(db, dialect, is_async)

    def run(self, *arguments: Any) -> Any:
        return self.db.eval(*arguments)


# Drivers


@contextmanager
def _committing(db: Any, afterwards: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Commit or roll back. `afterwards` runs only if the transaction has ended."""
    try:
        yield
        db.commit()
    except BaseException:
        with suppress(Exception):  # on a broken connection, report the first error
            db.rollback()
            afterwards()
        raise
    afterwards()


class _Connection(Link):
    """A connection of PEP 249."""

    reconnects = False

    def __init__(self, db: Any, dialect: str, is_async: bool = False) -> None:
        super().__init__(db, dialect, is_async)
        self.commit, self.rollback = db.commit, db.rollback

    def run(self, statement: str) -> Any:
        with closing(self.db.cursor()) as cursor:
            cursor.execute(statement)

    def is_idle(self) -> bool:
        return not in_transaction(self.db)

    def is_in_block(self) -> bool:
        return self._autocommits() and not self.is_idle()

    def atomic(self) -> Any:
        if not self._autocommits():
            return _committing(self.db)

        # After BEGIN instead, the writes that follow an inner commit could not be rolled back.
        self._set_autocommit(False)
        return _committing(self.db, partial(self._set_autocommit, True))

    def _autocommits(self) -> bool:
        return bool(self.db.autocommit)

    def _set_autocommit(self, is_on: bool) -> None:
        self.db.autocommit = is_on

    def _succeeds(self, statement: str) -> bool:
        with suppress(self.db.OperationalError):
            self.run(statement)
            return True
        return False


class _MySQLdb(_Connection):
    """mysqlclient, and PyMySQL, which has its interface."""

    def is_idle(self) -> bool:
        if not is_instance(self.db, _PYMYSQL):
            return self._succeeds("SET TRANSACTION READ WRITE")
        self.db.ping(reconnect=False)  # a SELECT does not update the status
        return super().is_idle()

    def _autocommits(self) -> bool:
        return bool(self.db.get_autocommit())

    def _set_autocommit(self, is_on: bool) -> None:
        self.db.autocommit(is_on)


class _SQLite(_Connection):
    reconnects = True  # it has no connection to lose

    def _mode(self) -> bool | None:
        """Return Python 3.12's `autocommit`, or None if `isolation_level` is in control."""
        mode = getattr(self.db, "autocommit", None)
        return mode if isinstance(mode, bool) else None

    def is_idle(self) -> bool:
        if self._mode() is False:  # BEGIN has always run
            return self._succeeds("PRAGMA main.wal_checkpoint(PASSIVE)")
        return super().is_idle()

    def _autocommits(self) -> bool:
        mode = self._mode()
        return self.db.isolation_level is None if mode is None else mode

    def _set_autocommit(self, is_on: bool) -> None:
        if self._mode() is None:
            self.db.isolation_level = None if is_on else ""
        else:
            self.db.autocommit = is_on


class _Psycopg(_Connection):
    def is_in_block(self) -> bool:
        return bool(_private(self.db, "_num_transactions")) or super().is_in_block()

    @contextmanager
    def atomic(self) -> Any:
        # psycopg's block forbids commit(). After a read, it is only a savepoint.
        with _committing(self.db):
            with self.db.transaction():
                yield
                return
            self.db.rollback()  # the block has caught psycopg.Rollback


class _AsyncPsycopg(_Psycopg):
    def run(self, statement: str) -> Any:
        return self.db.execute(statement)

    @asynccontextmanager
    async def atomic(self) -> AsyncIterator[None]:  # type: ignore[override]
        is_complete = False
        try:
            async with self.db.transaction():
                yield
                is_complete = True
            if is_complete:
                await self.db.commit()
        finally:
            with suppress(Exception):
                await self.db.rollback()  # does nothing after a commit

    def abort(self, step: asyncio.Future[Any]) -> None:
        # close() would not wake the task that waits for the socket.
        with suppress(OSError, self.db.OperationalError):
            with socket.socket(fileno=socket.dup(self.db.fileno())) as duplicate:
                duplicate.shutdown(socket.SHUT_RDWR)

        # On Windows, neither does shutdown(). psycopg gives up if it is cancelled repeatedly.
        if sys.platform == "win32" and step.cancel():
            step.get_loop().call_later(0.01, self.abort, step)


class _PsycopgPool(Link):
    def run(self, statement: str) -> None:
        with self.db.connection() as connection:
            connection.execute(statement)


class _AsyncPsycopgPool(Link):
    async def run(self, statement: str) -> None:
        async with self.db.connection() as connection:
            await connection.execute(statement)


class _Asyncpg(Link):
    reconnects = False
    advice = "lock outside of the connection's transaction()"

    def is_idle(self) -> bool:
        return not self.is_in_block()

    def is_in_block(self) -> bool:
        return bool(in_transaction(self.db))

    def atomic(self) -> Any:
        return self.db.transaction()

    def abort(self, step: asyncio.Future[Any]) -> None:
        self.db.terminate()


# ORMs


class _Django(_Connection):
    reconnects = True
    advice = (
        "lock outside of atomic(), and with ATOMIC_REQUESTS, add @transaction.non_atomic_requests "
        "to the view, or to a class's dispatch() with method_decorator"
    )

    def __init__(self, db: Any) -> None:
        if is_instance(db, _DJANGO[0]):  # all threads share the proxy
            db = sys.modules["django.db"].connections[db.alias]
        super().__init__(db, db.vendor)
        self.commit, self.rollback = None, self._close_if_broken

    def _close_if_broken(self) -> None:
        """Django itself does this only between requests."""
        if self.db.connection and not self.db.in_atomic_block and not self.db.is_usable():
            self.db.close()

    def driver(self) -> Any:
        return self.db.connection

    def is_idle(self) -> bool:
        # Like Django's durable blocks, this ignores the transaction that a TestCase has opened.
        db = self.db
        if db.atomic_blocks:
            return all(_private(block, "_from_testcase") for block in db.atomic_blocks)
        return bool(db.autocommit if db.connection else db.settings_dict["AUTOCOMMIT"])

    def is_in_block(self) -> bool:
        return not self.is_idle()

    def atomic(self) -> Any:
        return sys.modules["django.db.transaction"].atomic(self.db.alias)

    def flush(self) -> None:
        # Django has one flag for both causes, and an ignored error must not look like a commit.
        if self.db.needs_rollback:
            raise InvalidArgument(
                "pawl.transaction rolled back, because its block caught a query's error or called "
                "set_rollback(True); put that query, or the work to undo, in an inner atomic()"
            )


class _SQLAlchemy(_Connection):
    reconnects = True

    def _connection(self) -> Any:
        return self.db

    def run(self, statement: str) -> None:
        options = {"no_parameters": True}  # or the driver would interpret percent signs
        self._connection().exec_driver_sql(statement, execution_options=options).close()

    def driver(self) -> Any:
        return self._connection().connection.driver_connection

    def is_idle(self) -> bool:
        return not self.db.in_transaction()

    def is_in_block(self) -> bool:
        block = _private(self.db, "_trans_context_manager")
        return bool(block or self.db.in_nested_transaction())

    def atomic(self) -> Any:
        return _committing(self.db)


class _Session(_SQLAlchemy):
    def __init__(self, session: Any) -> None:
        self._bind = bind = _only_bind(session)
        super().__init__(session, bind.dialect.name)

    def _connection(self) -> Any:
        """Unlike Session.execute, this flushes no pending write ahead of the fence."""
        if not self.db.in_transaction():
            self.db.begin()  # autobegin may be off
        return self.db.connection(bind_arguments={"bind": self._bind})

    def _joins(self) -> bool:
        """Whether the session's commit would be left to a transaction of its connection.

        SQLAlchemy's recipe for tests is exempt. There, a later rollback does not undo a commit.
        """
        if not is_instance(self._bind, "sqlalchemy.engine.Connection"):
            return False
        if getattr(self.db, "join_transaction_mode", None) == "create_savepoint":
            return False

        transaction = self.db.get_transaction()
        if transaction and (joined := _private(transaction, "_connections").get(self._bind)):
            _, _, should_commit, _ = joined
            return not should_commit
        return bool(self._bind.in_transaction())

    @property
    def advice(self) -> str:  # type: ignore[override]
        if self._joins():
            return 'in a test, use Session(connection, join_transaction_mode="create_savepoint")'
        return super().advice

    def is_idle(self) -> bool:
        # The seal's commit would write pending changes without a fence.
        has_changes = self.db.new or self.db.dirty or self.db.deleted
        return super().is_idle() and not has_changes and not self._joins()

    def is_in_block(self) -> bool:
        return super().is_in_block() or self._joins()

    @contextmanager
    def atomic(self) -> Iterator[None]:
        def refuse(session: Any) -> None:
            if not session.in_nested_transaction():
                raise InvalidArgument("pawl.transaction commits at its end; inside it, use flush()")

        events = sys.modules["sqlalchemy.event"]
        with _committing(self.db):
            events.listen(self.db, "before_commit", refuse)
            try:
                yield
            finally:
                events.remove(self.db, "before_commit", refuse)

    def flush(self) -> None:
        self.db.flush()

    def refresh(self) -> None:
        if not self._bind.dialect.is_async:
            self.db.expire_all()
            return

        # With asyncio, an expired attribute cannot load itself.
        sqlalchemy = sys.modules["sqlalchemy"]
        loaded = []
        for instance in self.db.identity_map.values():
            state = sqlalchemy.inspect(instance)
            loaded.append((instance, state, list(state.unmodified - state.unloaded)))

        self.db.expire_all()
        expires, self.db.expire_on_commit = self.db.expire_on_commit, False
        try:
            with self.db.begin():
                self._load_by_class([state for _, state, _ in loaded if not state.load_options])
                for instance, state, names in loaded:
                    # Only refresh() repeats a query's options, such as a relationship's filter.
                    if not (state.load_options or state.expired or state.unloaded & set(names)):
                        continue
                    with suppress(sqlalchemy.exc.InvalidRequestError):  # its row has been deleted
                        self.db.refresh(instance, names or None)  # an expired object has no names
        finally:
            self.db.expire_on_commit = expires

    def _load_by_class(self, states: list[Any]) -> None:
        """A query fills in the expired objects whose rows it returns."""
        sqlalchemy = sys.modules["sqlalchemy"]
        for mapper in {state.mapper for state in states}:
            columns = sqlalchemy.tuple_(*mapper.primary_key)
            keys = [state.identity for state in states if state.mapper is mapper]
            for start in range(0, len(keys), _KEYS_PER_QUERY):
                batch = keys[start : start + _KEYS_PER_QUERY]
                self.db.query(mapper).filter(columns.in_(batch)).all()


def _only_bind(session: Any) -> Any:
    is_public = hasattr(session, "binds")  # since SQLAlchemy 2.1
    by_mapper = session.binds if is_public else _private(session, "_Session__binds")

    binds = {session.bind, *by_mapper.values()} - {None}
    if is_instance(session, "flask_sqlalchemy.session.Session"):
        binds = set(sys.modules["flask"].current_app.extensions["sqlalchemy"].engines.values())
    if len(binds) > 1:
        raise InvalidArgument(
            "the session has several databases, but a fence covers one; use a session of that "
            "database: Session(engine), or with Flask-SQLAlchemy, Session(db.engines[bind_key])"
        )

    try:
        return session.get_bind()  # a subclass may override it
    except sys.modules["sqlalchemy.exc"].UnboundExecutionError:
        if not binds:
            raise
        return binds.pop()
