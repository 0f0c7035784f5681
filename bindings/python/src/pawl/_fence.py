"""Fences for data in the application's own SQL database or Redis server."""
import inspect
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from . import _native
from ._base import grants_of
from ._errors import Error, InvalidArgument, from_code
from ._libraries import Adapter, Store, adapt, adapt_async
from ._types import Fence, Grant


def fence(db: Store, lock: Fence) -> None:
    """Check and raise the lock's fence. Call this first in each transaction, before any read.

    Once the transaction has committed, the database refuses all earlier holders. If this call
    raises, roll back, as a transaction's `with` block does: MySQL and SQLite would let it continue.
    Errors that are not specific to pawl remain the library's exceptions.

    Args:
        db: A connection of psycopg, psycopg2, PyMySQL, sqlite3 or Django, a connection or session
            of SQLAlchemy, or an `Adapter`.
        lock: A lock from any backend, or a `Grant`. Each name of a lock has its own fence.

    Raises:
        StaleToken: A later holder has raised the fence.
        WrongLock: The lock is local, but a server's lock has raised the fence.
        BadToken: The token is out of range.
        InvalidArgument: No transaction is open, or the isolation level needs `seal` first.
        Unsafe: `install` has not been run.
        Denied: The role may not use fences.
    """
    with _refusals_of(lock), adapt(db, standalone=False) as adapter:
        for statement in _statements(_native.fence_sql, adapter, lock):
            _run(adapter, statement)

        if adapter.dialect == "sqlite":
            with _refuse_unless_begin_fails():
                _run(adapter, "BEGIN")
                _run(adapter, "COMMIT")


async def fence_async(db: Store, lock: Fence) -> None:
    """Like `fence`, for asyncpg and the asyncio classes of psycopg and SQLAlchemy."""
    with _refusals_of(lock):
        async with adapt_async(db, standalone=False) as adapter:
            for statement in _statements(_native.fence_sql, adapter, lock):
                await adapter.run(statement)

            if adapter.dialect == "sqlite":
                with _refuse_unless_begin_fails():
                    await adapter.run("BEGIN")
                    await adapter.run("COMMIT")


def seal(db: Store, lock: Fence) -> None:
    """Raise the lock's fence, so that the store refuses all earlier holders from now on.

    Call this before reading outside of a fenced transaction. On PostgreSQL above READ COMMITTED,
    also call it before the first `fence`. If a transaction is already open, the seal takes effect
    when the caller commits. Otherwise this call commits it. An `Adapter`'s `commit` is always called.

    `db` and the errors are as for `fence`. `db` can also be a SQLAlchemy engine or a Redis client.
    """
    _require_commit(db)
    with _refusals_of(lock), adapt(db, standalone=True) as adapter:
        for arguments in _seal_calls(adapter, lock):
            _run(adapter, *arguments)


async def seal_async(db: Store, lock: Fence) -> None:
    """Like `seal`, for asyncio."""
    _require_commit(db)
    with _refusals_of(lock):
        async with adapt_async(db, standalone=True) as adapter:
            for arguments in _seal_calls(adapter, lock):
                await adapter.run(*arguments)


def install(db: Store) -> None:
    """Create what `fence` needs in a SQL database. Repeating this is safe.

    `db` is as for `fence`, or a SQLAlchemy engine. This call commits, unless a transaction is
    already open. MySQL commits that transaction too.
    """
    with adapt(db, standalone=True) as adapter:
        for statement in install_sql(adapter.dialect):
            _run(adapter, statement)


async def install_async(db: Store) -> None:
    """Like `install`, for asyncio."""
    async with adapt_async(db, standalone=True) as adapter:
        for statement in install_sql(adapter.dialect):
            await adapter.run(statement)


def install_sql(dialect: str) -> list[str]:
    """Return the statements of `install` for "postgresql", "mysql", "mariadb" or "sqlite"."""
    return _native.install_sql(dialect)


def fenced_eval(
    redis: Store, lock: Fence, script: str, keys: Iterable[Any] = (), args: Iterable[Any] = ()
) -> Any:
    """Check and raise the lock's fence, run a Lua script in the same step, and return its reply.

    In a cluster, the keys must be in the hash slot of the lock's name. For example, the lock
    "order:{7}" can fence "items:{7}", and the lock "orders" can fence "{orders}:count".

    Args:
        redis: A `Redis` or `RedisCluster` of redis-py, or an `Adapter`.
        keys: The script's KEYS.
        args: The script's ARGV.

    Raises:
        StaleToken: A later holder has raised the fence. The script has not run.
        WrongLock, BadToken: As for `fence`.
        InvalidArgument: A key is in another hash slot.
    """
    with _refusals_of(lock), adapt(redis, standalone=False) as adapter:
        return _run(adapter, *_eval_arguments(adapter, lock, script, keys, args))


async def fenced_eval_async(
    redis: Store, lock: Fence, script: str, keys: Iterable[Any] = (), args: Iterable[Any] = ()
) -> Any:
    """Like `fenced_eval`, for redis.asyncio."""
    with _refusals_of(lock):
        async with adapt_async(redis, standalone=False) as adapter:
            return await adapter.run(*_eval_arguments(adapter, lock, script, keys, args))


def classify(error: BaseException) -> Error | None:
    """Return pawl's exception for a refusal that any library has reported, or None otherwise."""
    # Only the innermost cause is the server's own text. A wrapper may quote SQL and parameters.
    seen = {id(error)}
    while not isinstance(error, Error) and error.__cause__ and id(error.__cause__) not in seen:
        error = error.__cause__
        seen.add(id(error))
    if isinstance(error, Error):
        return error

    refusal = _native.classify(str(error).encode(errors="replace"))
    return from_code(*refusal) if refusal else None


class refusals:
    """A context manager that replaces a library's exception if `classify` recognizes it.

    Put it around writes to protected tables. An unfenced write then raises `BadToken`.
    """

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if not isinstance(error, Exception) or isinstance(error, Error):
            return
        if refusal := classify(error):
            raise type(refusal)(*refusal.args) from error


@contextmanager
def _refusals_of(lock: Fence) -> Iterator[None]:
    """Set the error's `name`. The message of a refusal already contains it."""
    try:
        with refusals():
            yield
    except Error as error:
        error.name = grants_of(lock)[0].name
        raise


def _grants(lock: Fence) -> list[Grant]:
    return sorted(grants_of(lock))  # in one order, so that two holders cannot deadlock


def _statements(
    produce: Callable[[str, Grant], list[str]], adapter: Adapter, lock: Fence
) -> list[str]:
    if adapter.dialect == "redis":
        raise TypeError("Redis cannot fence a transaction; use fenced_eval")
    return [statement for grant in _grants(lock) for statement in produce(adapter.dialect, grant)]


def _require_commit(db: object) -> None:
    """An adapter hides whether its library has begun a transaction, which a rollback would undo."""
    if isinstance(db, Adapter) and db.commit is ... and db.dialect != "redis":
        raise TypeError(
            "a seal must be committed; create the adapter with commit=connection.commit, or with "
            "commit=None in autocommit mode"
        )


def _seal_calls(adapter: Adapter, lock: Fence) -> list[list[Any]]:
    if adapter.dialect == "redis":
        return [_eval_arguments(adapter, grant, "", (), ()) for grant in _grants(lock)]
    return [[statement] for statement in _statements(_native.seal_sql, adapter, lock)]


def _eval_arguments(
    adapter: Adapter, lock: Fence, script: str, keys: Iterable[Any], args: Iterable[Any]
) -> list[Any]:
    if adapter.dialect != "redis":
        raise TypeError("fenced_eval needs a Redis client; for SQL, use fence")
    if isinstance(keys, (str, bytes)) or isinstance(args, (str, bytes)):
        raise TypeError("keys and args must be lists, not strings")

    keys, args = list(keys), list(args)
    for grant in _grants(lock):
        script, key, argument = _native.fence_lua(script, grant)
        keys.append(key)
        args.append(argument)
    return [script, len(keys), *keys, *args]


def _run(adapter: Adapter, *arguments: Any) -> Any:
    result = adapter.run(*arguments)
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise TypeError("the adapter is asynchronous; use the function that ends in _async")
    return result


@contextmanager
def _refuse_unless_begin_fails() -> Iterator[None]:
    """SQLite has no statement that fails only in autocommit mode, but BEGIN does the opposite.

    Use this after the fence's statements, because sqlite3 begins only at the first write.
    """
    try:
        yield
    except Exception as error:
        if "within a transaction" in str(error):
            return
        if "no transaction is active" not in str(error):  # the library has already ended it
            raise
    raise InvalidArgument(
        "no transaction is open, so the fence would not cover later statements; begin one first"
    )
