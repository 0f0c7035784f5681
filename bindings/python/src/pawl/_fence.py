"""Checks of the fence in the application's own SQL database or Redis server."""

import asyncio
import warnings
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from typing import Any

from . import _native
from ._base import grants_of
from ._errors import Error, InvalidArgument, from_code
from ._libraries import Link, Store, in_transaction, is_instance
from ._scheduler import complete
from ._steps import invoke, needs_await, run_and_commit, run_steps, run_steps_async
from ._types import GrantLike

_PROBE = " /* probe */"  # PAWL_PROBE
_SAVEPOINT = "pawl_block"

open_blocks: set[int] = set()  # the IDs of the connections and sessions with an open `transaction`


class transaction:
    """A fenced transaction, for `with` or `async with`. It commits, or rolls back after an error.

    The block continues a transaction that the library has begun implicitly, as for a read. Use the
    library's savepoints inside it. The arguments and errors are those of `fence`, except that `db`
    cannot be an `Adapter`.

    A cancelled block ends its transaction too. It may have committed if its body had finished.
    With asyncpg and psycopg, the cancellation waits up to 5 s for BEGIN, COMMIT or ROLLBACK.
    If the server has not replied by then, the connection is closed.

    Raises:
        InvalidArgument: The block is inside another transaction block, or its transaction ended
            early. psycopg and Django refuse an inner commit with their own exceptions.
    """

    _is_unused = False  # __del__ also runs after a call with wrong arguments

    def __init__(self, db: Store, lock: GrantLike) -> None:
        self._db, self._lock = db, lock
        self._cleanup: AsyncExitStack | None = None
        self._is_unused = True

    def __del__(self) -> None:
        if self._is_unused:
            message = "pawl.transaction was never entered, so it fenced nothing; use it in `with`"
            warnings.warn(message, RuntimeWarning, stacklevel=2)

    def __enter__(self) -> None:
        self._is_unused = False
        run_steps(self._begin, self._db)

    def __exit__(self, *error: Any) -> Any:
        return run_steps(self._end, self._db, *error)

    async def __aenter__(self) -> None:
        self._is_unused = False
        await run_steps_async(self._begin, self._db)

    async def __aexit__(self, *error: Any) -> Any:
        return await run_steps_async(self._end, self._db, *error)

    async def _begin(self, link: Link) -> None:
        if self._cleanup:
            raise InvalidArgument("call pawl.transaction anew for each block")
        if id(link.db) in open_blocks or link.is_in_block():
            raise InvalidArgument(
                "pawl.transaction cannot commit inside another transaction block; "
                "remove the outer block, or call pawl.fence in it instead"
            )

        async def before_commit(kind: object, *_: object) -> None:
            if not kind:
                link.flush()
                await _require_same_transaction(link, probe)

        self._cleanup = AsyncExitStack()
        async with self._cleanup as cleanup:
            if link.is_async:
                await _enter_async_block(link, cleanup)
            else:
                cleanup.enter_context(link.atomic())
            cleanup.callback(open_blocks.discard, id(link.db))
            open_blocks.add(id(link.db))

            await _fence(link, self._lock)
            probe = await _mark_transaction(link, self._lock)
            cleanup.push_async_exit(before_commit)
            self._cleanup = cleanup.pop_all()

    async def _end(self, _link: Link, *error: Any) -> Any:
        assert self._cleanup
        return await self._cleanup.__aexit__(*error)


def fence(db: Store, lock: GrantLike) -> None:
    """Check the lock's fence in a transaction that you begin and end. Prefer `transaction`.

    Call this first in the transaction. A later holder's seal then waits until it ends. If this call
    raises, roll back, as a transaction's `with` block does: MySQL and SQLite would let it continue.
    Errors that are not specific to pawl remain the library's exceptions.

    Args:
        db: A connection of psycopg, psycopg2, PyMySQL, mysqlclient, mysql-connector, sqlite3 or
            Django, a connection or session of SQLAlchemy, or an `Adapter`.
        lock: A lock or `Grant` that has sealed the database. Each name has its own fence.

    Raises:
        StaleToken: A later holder has sealed the database.
        WrongLock: The lock is local, but a server's lock has raised the fence.
        BadToken: The token is out of range.
        InvalidArgument: The token has not sealed the database, the lock is shared, no transaction
            is open, or its snapshot is older than the seal.
        Unsafe: `install` has not been run, or the table has another shape.
        Denied: The role may not use fences.
    """
    run_steps(_fence, db, lock)


@needs_await
async def fence_async(db: Store, lock: GrantLike) -> None:
    """Like `fence`, for asyncpg and the asyncio classes of psycopg and SQLAlchemy.

    A task that calls this function without `await` is cancelled.
    """
    await run_steps_async(_fence, db, lock)


def install(db: Store) -> None:
    """Create or upgrade what fences and locks need in a database. A newer schema is not changed.

    Once the schema is current, any role that may use both can repeat this call.

    `db` is as for `fence`, or a SQLAlchemy engine. This call commits, unless a transaction is
    already open. MySQL commits that transaction too.
    """
    if is_instance(db, "sqlalchemy.engine.Engine"):
        with db.connect() as connection:  # type: ignore[union-attr]
            return install(connection)
    run_steps(_install, db)


async def install_async(db: Store) -> None:
    """Like `install`, for asyncio."""
    if is_instance(db, "sqlalchemy.ext.asyncio.AsyncEngine"):
        async with db.connect() as connection:  # type: ignore[union-attr]
            return await install_async(connection)
    await run_steps_async(_install, db)


def install_sql(dialect: str) -> list[str]:
    """Return the statements of `install` for "postgresql", "mysql", "mariadb" or "sqlite"."""
    return _native.install_sql(dialect)


def fenced_eval(
    redis: Store, lock: GrantLike, script: str, keys: Iterable[Any] = (), args: Iterable[Any] = ()
) -> Any:
    """Check the lock's fence, run a Lua script in the same step, and return its reply.

    In a cluster, the keys must be in the hash slot of the lock's name. For example, the lock
    "order:{7}" can fence "items:{7}", and the lock "orders" can fence "{orders}:count".

    A client with retries can run the script twice after a lost reply.

    Args:
        redis: A `Redis` or `RedisCluster` of redis-py, or an `Adapter`.
        keys: The script's KEYS.
        args: The script's ARGV.

    Raises:
        StaleToken: A later holder has raised the fence. The script has not run.
        WrongLock, BadToken: As for `fence`.
        InvalidArgument: The token has not sealed the server, or a key is in another hash slot.
    """
    return run_steps(_eval, redis, lock, script, keys, args)


@needs_await
async def fenced_eval_async(
    redis: Store, lock: GrantLike, script: str, keys: Iterable[Any] = (), args: Iterable[Any] = ()
) -> Any:
    """Like `fenced_eval`, for redis.asyncio."""
    return await run_steps_async(_eval, redis, lock, script, keys, args)


def root_cause(error: BaseException) -> BaseException:
    """Only the innermost cause is the server's own text. A wrapper may quote SQL and parameters."""
    seen = {id(error)}
    while not isinstance(error, Error) and error.__cause__ and id(error.__cause__) not in seen:
        error = error.__cause__
        seen.add(id(error))
    return error


def classify(error: BaseException) -> Error | None:
    """Return pawl's exception for a refusal that any library has reported, or None otherwise."""
    error = root_cause(error)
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
def refusals_of(name: str) -> Iterator[None]:
    """Set the error's `name`. The message of a refusal already contains it."""
    try:
        with refusals():
            yield
    except Error as error:
        error.name = name
        raise


async def _enter_async_block(link: Link, cleanup: AsyncExitStack) -> None:
    """Enter a driver's transaction block, and keep cancellations out of its beginning and end.

    asyncpg and psycopg 3.2 stay in the transaction after a cancelled BEGIN. Later statements then
    succeed, but are never committed. SQLAlchemy discards such a connection itself.
    """
    block = AsyncExitStack()

    async def end(kind: Any, error: Any, traceback: Any) -> bool | None:
        is_cancelled = isinstance(error, asyncio.CancelledError)
        try:
            return await complete(block.__aexit__(kind, error, traceback), link.abort, is_cancelled)
        except Exception:
            if not is_cancelled:  # otherwise a failed rollback would hide the cancellation
                raise
            return False

    cleanup.push_async_exit(end)
    await complete(block.enter_async_context(link.atomic()), link.abort)


async def _fence(link: Link, lock: GrantLike) -> None:
    if link.dialect == "redis":
        raise TypeError("Redis cannot fence a transaction; use fenced_eval")

    for grant in grants_of(lock):
        with refusals_of(grant.name):
            for statement in _native.fence_sql(link.dialect, grant):
                if not (statement.endswith(_PROBE) and in_transaction(link.driver())):
                    await invoke(link, link.run, statement)

            if link.dialect == "sqlite" and not in_transaction(link.driver()):
                await _require_sqlite_transaction(link)


async def _require_sqlite_transaction(link: Link) -> None:
    """SQLite has no statement that fails only in autocommit mode, but BEGIN does the opposite.

    Call this after the fence's statements, because sqlite3 begins only at the first write.
    """
    try:
        await invoke(link, link.run, "BEGIN")
        await invoke(link, link.run, "COMMIT")
    except Exception as error:
        if "within a transaction" in str(error):
            return
        if "no transaction is active" not in str(error):  # the library has already ended it
            raise
    raise InvalidArgument(
        "no transaction is open, so the fence would not cover later statements; begin one first"
    )


async def _mark_transaction(link: Link, lock: GrantLike) -> str:
    """Return a statement that succeeds only in the current, fenced transaction."""
    if link.dialect == "postgresql":  # the fence's probe saves a request and a subtransaction
        return _native.fence_sql(link.dialect, grants_of(lock)[0])[-1]

    await invoke(link, link.run, f"SAVEPOINT {_SAVEPOINT}")
    return f"RELEASE SAVEPOINT {_SAVEPOINT}"


async def _require_same_transaction(link: Link, probe: str) -> None:
    try:
        await invoke(link, link.run, probe)
    except Exception as error:
        if not classify(error) and _SAVEPOINT not in str(root_cause(error)):
            raise
        raise InvalidArgument(
            "the transaction ended inside pawl.transaction, so later statements had no fence; "
            "move what commits or rolls back, such as pandas' to_sql or MySQL's DDL, "
            "out of the block"
        ) from error


async def _install(link: Link) -> None:
    async def run(statement: str) -> None:
        if link.is_idle() is False:
            await invoke(link, link.run, statement)
        else:
            await run_and_commit(link, statement)

    statements = install_sql(link.dialect)
    try:
        for statement in statements:
            await run(statement)
    except Exception as error:
        # MySQL needs the privilege even if the tables exist.
        if "CREATE command denied" not in str(error):
            raise
        with suppress(Exception):
            return await run(next(each for each in statements if each.endswith(_PROBE)))
        raise


async def _eval(
    link: Link, lock: GrantLike, script: str, keys: Iterable[Any], args: Iterable[Any]
) -> Any:
    if link.dialect != "redis":
        raise TypeError("fenced_eval needs a Redis client; for SQL, use fence")
    if isinstance(keys, (str, bytes)) or isinstance(args, (str, bytes)):
        raise TypeError("keys and args must be lists, not strings")

    grants = grants_of(lock)
    with refusals_of(grants[0].name):
        keys, args = list(keys), list(args)
        for grant in grants:
            script, key, argument = _native.fence_lua(script, grant)
            keys.append(key)
            args.append(argument)
        return await invoke(link, link.run, script, len(keys), *keys, *args)
