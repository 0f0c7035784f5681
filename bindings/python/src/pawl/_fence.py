"""Fences for data in a directory, or in the application's own SQL database or Redis server."""
import asyncio
import functools
import inspect
import os
import sys
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, TypeVar, cast

from . import _native
from ._base import grants_of
from ._errors import Error, InvalidArgument, from_code
from ._libraries import Link, Store, connect, connect_async, in_transaction, is_instance
from ._scheduler import call, call_async
from ._types import Duration, Fence, Grant, to_ms

_PROBE = " /* probe */"  # PAWL_PROBE
_SEAL_WAIT_MS = 10_000

_Path = str | os.PathLike[str]
_Function = TypeVar("_Function", bound=Callable[..., Coroutine[Any, Any, Any]])
_Steps = Callable[..., Coroutine[Any, Any, Any]]


class _Call(Coroutine[Any, Any, Any]):
    """A coroutine that cancels the calling task if that drops it without `await`.

    Python would only warn, and the task would go on to write without a fence.
    """

    def __init__(self, coroutine: Any, db: Any) -> None:
        self._coroutine, self._db, self._caller = coroutine, db, None
        with suppress(RuntimeError):  # no event loop is running
            self._caller = asyncio.current_task()

    def _use(self) -> Any:
        self._caller = None
        return self._coroutine

    def __await__(self) -> Generator[Any, None, Any]:
        return cast(Generator[Any, None, Any], self._use().__await__())

    def send(self, value: Any) -> Any:
        return self._use().send(value)

    def throw(self, *error: Any) -> Any:
        return self._use().throw(*error)

    def close(self) -> None:
        self._use().close()

    def __del__(self) -> None:
        if not self._caller:
            return
        message = f"pawl.{self._coroutine.__name__} was not awaited"
        self._caller.cancel(message)

        def refuse(session: Any) -> None:
            raise TypeError(message)

        # SQLAlchemy can shield a commit from the cancellation.
        if is_instance(self._db, "sqlalchemy.ext.asyncio.AsyncSession"):
            listen = sys.modules["sqlalchemy.event"].listen
            listen(self._db.sync_session, "before_commit", refuse, once=True)


def _needs_await(function: _Function) -> _Function:
    @functools.wraps(function)
    def start(*args: Any, **kwargs: Any) -> _Call:
        return _Call(function(*args, **kwargs), args[0] if args else kwargs.get("db"))

    return cast(_Function, start)


def fence(db: Store, lock: Fence) -> None:
    """Check and raise the lock's fence. Call this first in each transaction, before any read.

    Once the transaction has committed, the database refuses all earlier holders. If this call
    raises, roll back, as a transaction's `with` block does: MySQL and SQLite would let it continue.
    Errors that are not specific to pawl remain the library's exceptions.

    Args:
        db: A connection of psycopg, psycopg2, PyMySQL, mysqlclient, mysql-connector, sqlite3 or
            Django, a connection or session of SQLAlchemy, or an `Adapter`. A session flushes
            its pending changes after the check, and loads its objects again.
        lock: A lock from any backend, or a `Grant`. Each name of a lock has its own fence.

    Raises:
        StaleToken: A later holder has raised the fence.
        WrongLock: The lock is local, but a server's lock has raised the fence.
        BadToken: The token is out of range.
        InvalidArgument: No transaction is open, its snapshot is too old, or the isolation level
            needs `seal` first.
        Unsafe: `install` has not been run, or the table has another shape.
        Denied: The role may not use fences.
    """
    _blocking(_fence, "fence", db, lock)


@_needs_await
async def fence_async(db: Store, lock: Fence) -> None:
    """Like `fence`, for asyncpg and the asyncio classes of psycopg and SQLAlchemy.

    A task that calls this function without `await` is cancelled.
    """
    await _asynchronous(_fence, "fence", db, lock)


def seal(db: Store | _Path, lock: Fence) -> None:
    """Raise the lock's fence and commit, so that the store refuses all earlier holders from now on.

    Call this first if you use what you read in a later transaction. On PostgreSQL above READ
    COMMITTED, also call it before the first `fence`.

    `db` and the errors are as for `fence`, except that `InvalidArgument` refuses an open
    transaction. `db` can also be a SQLAlchemy engine, a Redis client, or the path of an existing
    directory for `fenced_replace`.
    """
    if isinstance(db, (str, bytes, os.PathLike)):
        call(_seal_directory, _absolute(db), lock)
    else:
        _blocking(_seal, "seal", db, lock)


@_needs_await
async def seal_async(db: Store | _Path, lock: Fence) -> None:
    """Like `seal`, for asyncio."""
    if isinstance(db, (str, bytes, os.PathLike)):
        await call_async(_seal_directory, _absolute(db), lock)
    else:
        await _asynchronous(_seal, "seal", db, lock)


def fenced_replace(
    draft: _Path,
    path: _Path,
    lock: Fence,
    *,
    strict: bool = False,
    timeout: Duration = 10,
    writer: str | None = None,
) -> None:
    """Replace the file `path` with the content of the file `draft`, unless the token is stale.

    Readers and a crash see the old content or the new. An existing file keeps its mode and ACL.
    The fence belongs to the file's directory. If the content depends on what is there, call
    `seal` on the directory before reading.

    Args:
        draft: A finished file on any file system, which no other holder uses. It is removed after
            a success.
        lock: A lock with one name, or a `Grant`.
        strict: Refuse a token that has already replaced a file.
        timeout: How long to wait for other writers.
        writer: The name that refusals show. The default describes this process.

    Raises:
        StaleToken, WrongLock, BadToken: As for `fence`. Both files are unchanged.
        Denied: A path is missing, or permission is denied.
        Unsafe: The fence is damaged, or `path` is not a regular file.
        Timeout: Other writers kept the fence locked.
    """
    call(_native.fence_directory, *_replacement(draft, path, lock, timeout), writer, strict)


@_needs_await
async def fenced_replace_async(
    draft: _Path,
    path: _Path,
    lock: Fence,
    *,
    strict: bool = False,
    timeout: Duration = 10,
    writer: str | None = None,
) -> None:
    """Like `fenced_replace`, for asyncio. A cancelled call may still replace the file."""
    arguments = _replacement(draft, path, lock, timeout)
    await call_async(_native.fence_directory, *arguments, writer, strict)


def _absolute(path: Any) -> bytes:
    """Another thread makes the call, possibly after a chdir."""
    encoded = os.fsencode(path)
    if b"://" in encoded:
        raise InvalidArgument("expected a path or a connection, not a URL")
    return encoded if encoded[:1] in (b"", b"/") else os.path.join(os.getcwdb(), encoded)


def _replacement(draft: _Path, path: _Path, lock: Fence, timeout: Duration) -> tuple[Any, ...]:
    grant, *others = grants_of(lock)
    if others:
        raise InvalidArgument("one lock name protects a file; pass one of the lock's grants")
    return _absolute(draft), _absolute(path), grant, to_ms("timeout", timeout)


def _seal_directory(directory: bytes, lock: Fence) -> None:
    for grant in _grants(lock):
        _native.fence_directory(None, directory, grant, _SEAL_WAIT_MS, None, False)


def install(db: Store) -> None:
    """Create what `fence` needs in a SQL database. Any role that may fence can repeat this.

    `db` is as for `fence`, or a SQLAlchemy engine. This call commits, unless a transaction is
    already open. MySQL commits that transaction too.
    """
    _blocking(_install, "install", db)


async def install_async(db: Store) -> None:
    """Like `install`, for asyncio."""
    await _asynchronous(_install, "install", db)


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
    return _blocking(_eval, "fence", redis, lock, script, keys, args)


@_needs_await
async def fenced_eval_async(
    redis: Store, lock: Fence, script: str, keys: Iterable[Any] = (), args: Iterable[Any] = ()
) -> Any:
    """Like `fenced_eval`, for redis.asyncio."""
    return await _asynchronous(_eval, "fence", redis, lock, script, keys, args)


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


# The steps of each call are written once, as a coroutine. On a blocking link it never suspends.


def _blocking(steps: _Steps, purpose: str, db: Any, *args: Any, reloads_now: bool = False) -> Any:
    if purpose != "fence" and is_instance(db, "sqlalchemy.engine.Engine"):
        with db.connect() as connection:
            return _blocking(steps, purpose, connection, *args)

    try:
        steps(connect(db, purpose, reloads_now=reloads_now), *args).send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking call was suspended")


async def _asynchronous(steps: _Steps, purpose: str, db: Any, *args: Any) -> Any:
    module = "sqlalchemy.ext.asyncio."
    if purpose != "fence" and is_instance(db, module + "AsyncEngine"):
        async with db.connect() as connection:
            return await _asynchronous(steps, purpose, connection, *args)

    if is_instance(db, module + "async_scoped_session"):
        db = db()
    if is_instance(db, module + "AsyncConnection", module + "AsyncSession"):
        return await db.run_sync(lambda db: _blocking(steps, purpose, db, *args, reloads_now=True))
    return await steps(connect_async(db), *args)


async def _call(link: Link, function: Callable[..., Any], *args: Any) -> Any:
    result = function(*args)
    if link.is_async:
        result = await result
    if inspect.iscoroutine(result):
        result.close()

    # Many libraries build a query, and run it only when it is iterated, awaited or executed.
    is_data = isinstance(result, (int, float, str, bytes, list, tuple, dict, set, type(None)))
    if is_data or hasattr(type(result), "fetchone"):
        return result
    raise TypeError(
        f"the adapter returned a {type(result).__name__}, so the statement may not have run; "
        "execute it, and with asyncio, await it and use the function that ends in _async"
    )


async def _fence(link: Link, lock: Fence) -> None:
    with _refusals_of(lock):
        for statement in _statements(_native.fence_sql, link, lock):
            if not (statement.endswith(_PROBE) and in_transaction(link.driver)):
                await _call(link, link.run, statement)

        if link.dialect == "sqlite" and not in_transaction(link.driver):
            await _require_sqlite_transaction(link)
    link.reload()


async def _require_sqlite_transaction(link: Link) -> None:
    """SQLite has no statement that fails only in autocommit mode, but BEGIN does the opposite.

    Call this after the fence's statements, because sqlite3 begins only at the first write.
    """
    try:
        await _call(link, link.run, "BEGIN")
        await _call(link, link.run, "COMMIT")
    except Exception as error:
        if "within a transaction" in str(error):
            return
        if "no transaction is active" not in str(error):  # the library has already ended it
            raise
    raise InvalidArgument(
        "no transaction is open, so the fence would not cover later statements; begin one first"
    )


async def _seal(link: Link, lock: Fence) -> None:
    with _refusals_of(lock):
        if link.dialect == "redis":
            for grant in _grants(lock):
                await _eval(link, grant, "", (), ())
            return

        if link.was_idle is False:
            raise InvalidArgument(
                "a transaction is open, so a rollback would undo the seal; commit or roll back "
                "first, and seal before the next transaction reads"
            )

        statements = _statements(_native.seal_sql, link, lock)
        if link.was_idle or link.commit:
            statements = (statement for statement in statements if not statement.endswith(_PROBE))
        await _run_and_commit(link, statements)

    link.reload()
    if link.loads:
        await _run_and_commit(link, [])


async def _install(link: Link) -> None:
    try:
        await _run_and_commit(link, install_sql(link.dialect))
    except Exception as error:
        # MySQL needs the privilege even if the table exists.
        if "CREATE command denied" not in str(error):
            raise
        with suppress(Exception):
            return await _run_and_commit(link, ["DO (SELECT uses FROM pawl_fence LIMIT 0)"])
        raise


async def _run_and_commit(link: Link, statements: Iterable[str]) -> None:
    """Most libraries begin a transaction implicitly. If the statements began one, end it."""
    try:
        for statement in statements:
            await _call(link, link.run, statement)
    except Exception:
        if link.rollback and link.was_idle:
            with suppress(Exception):  # on a broken connection, report the first error
                await _call(link, link.rollback)
        raise

    if link.commit and link.was_idle is not False:
        await _call(link, link.commit)


async def _eval(
    link: Link, lock: Fence, script: str, keys: Iterable[Any], args: Iterable[Any]
) -> Any:
    if link.dialect != "redis":
        raise TypeError("fenced_eval needs a Redis client; for SQL, use fence")
    if isinstance(keys, (str, bytes)) or isinstance(args, (str, bytes)):
        raise TypeError("keys and args must be lists, not strings")

    with _refusals_of(lock):
        keys, args = list(keys), list(args)
        for grant in _grants(lock):
            script, key, argument = _native.fence_lua(script, grant)
            keys.append(key)
            args.append(argument)
        return await _call(link, link.run, script, len(keys), *keys, *args)


def _grants(lock: Fence) -> list[Grant]:
    return sorted(grants_of(lock))  # in one order, so that two holders cannot deadlock


def _statements(
    produce: Callable[[str, Grant], list[str]], link: Link, lock: Fence
) -> Iterator[str]:
    """Yield the statements for all names, in the order that pawl_fence.h prescribes."""
    if link.dialect == "redis":
        raise TypeError("Redis cannot fence a transaction; use fenced_eval")

    scripts = [produce(link.dialect, grant) for grant in _grants(lock)]
    yield from (script[0] for script in scripts)
    for script in scripts:
        yield from script[1:]
