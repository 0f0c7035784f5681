"""Fenced writes and transaction-scoped locks on the application's own PostgreSQL connection.

`db` is a psycopg or psycopg2 connection, or a SQLAlchemy Connection or Session. The functions that
end in `_async` take the asyncio equivalents. No function commits or rolls back. Errors that are not
specific to pawl remain the driver's exceptions. Run `pawl init URL` once per database.
"""
import re
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from . import _errors
from ._native import check_text
from ._types import FOREVER, Duration, Fence, Grant, to_ms

__all__ = ["guard", "guard_async", "lock", "lock_async", "refusals", "set_token", "set_token_async"]

_Parameters = dict[str, object]
_ErrorsByState = dict[str | None, type[_errors.Error]]

_SETTINGS = """FROM pg_catalog.set_config('pawl.lock', %(lock)s, true) AS lock_name,
                    pg_catalog.set_config('pawl.token', %(digits)s, true) AS token"""
_SET_TOKEN = f"SELECT token {_SETTINGS}"
_GUARD = f"SELECT pawl.guard(%(resource)s, %(lock)s, %(token)s) AS token {_SETTINGS}"
_LOCK = """SELECT pawl.take(%(name)s, pg_catalog.make_interval(secs => %(wait)s), %(key)s,
                            %(shared)s) AS token"""
_KEY = "hashtextextended"

_IN_TRANSACTION = (2, 3)  # libpq's PQTRANS_INTRANS and PQTRANS_INERROR
_NO_SCHEMA = "3F000"
_REFUSALS: _ErrorsByState = {
    "PW001": _errors.StaleToken,
    "PW002": _errors.WrongLock,
    "PW003": _errors.BadToken,
    "PW004": _errors.BadToken,
}
_ERRORS: _ErrorsByState = {
    **_REFUSALS,
    "PW005": _errors.Unsafe,
    "PW006": _errors.Unsafe,
    "PW007": _errors.InvalidArgument,
    "PW008": _errors.Unsafe,
    "PW009": _errors.Unsafe,
    "PW010": _errors.Timeout,
    "22023": _errors.InvalidArgument,  # invalid_parameter_value
    _NO_SCHEMA: _errors.Unsafe,
    "42501": _errors.Denied,  # insufficient_privilege
    "55P03": _errors.Timeout,  # lock_not_available
}


def guard(db: Any, resource: str, lock: Fence) -> None:
    """Fence the current transaction. Call this before reading or writing the resource's data.

    The lock can come from any backend. A later holder waits until the transaction ends.
    Includes `set_token`.

    Raises:
        StaleToken: A later holder has used the resource. The transaction is aborted.
        WrongLock: The resource is bound to another lock. The transaction is aborted.
        InvalidArgument: The connection is in autocommit mode, outside of a transaction.
        Denied: The role needs `pawl guard install URL --grant ROLE`.
    """
    _query(db, _GUARD, _guard_parameters(resource, lock))


async def guard_async(db: Any, resource: str, lock: Fence) -> None:
    """Like `guard`, for asyncio."""
    await _query_async(db, _GUARD, _guard_parameters(resource, lock))


def set_token(db: Any, lock: Fence) -> None:
    """Supply the token for this transaction's following writes to protected tables.

    The role needs no grant. Triggers check each write (see pawl-guard(1) and `refusals`).
    """
    _query(db, _SET_TOKEN, _token_parameters(lock))


async def set_token_async(db: Any, lock: Fence) -> None:
    """Like `set_token`, for asyncio."""
    await _query_async(db, _SET_TOKEN, _token_parameters(lock))


def refusals() -> AbstractContextManager[None]:
    """Return a context manager that converts the driver's exception if a trigger refuses a write.

    The block then raises `StaleToken`, `WrongLock` or `BadToken`. Other exceptions are unchanged.
    """
    return _typed_errors(_REFUSALS)


def lock(
    db: Any, name: str, *, timeout: Duration | None = None, shared: bool = False, key: str = _KEY
) -> Grant:
    """Acquire a lock until the current transaction ends, and return its name and token.

    The lock excludes all pawl clients with the same database, name and `key` (see pawl-url(7)).
    Without a `timeout`, the session's lock_timeout applies.

    Raises:
        Timeout: The lock did not become free. If `timeout` was given, the transaction is usable.
        InvalidArgument: The connection is in autocommit mode, outside of a transaction.
        Unsafe: The isolation level is higher than READ COMMITTED.
    """
    token = _query(db, _LOCK, _lock_parameters(name, timeout, shared, key))
    return _to_grant(name, token, timeout)


async def lock_async(
    db: Any, name: str, *, timeout: Duration | None = None, shared: bool = False, key: str = _KEY
) -> Grant:
    """Like `lock`, for asyncio."""
    token = await _query_async(db, _LOCK, _lock_parameters(name, timeout, shared, key))
    return _to_grant(name, token, timeout)


def _token_parameters(lock: Fence) -> _Parameters:
    return {"lock": check_text(lock.name), "token": lock.token, "digits": str(lock.token)}


def _guard_parameters(resource: str, lock: Fence) -> _Parameters:
    return {"resource": check_text(resource), **_token_parameters(lock)}


def _lock_parameters(name: str, timeout: Duration | None, shared: bool, key: str) -> _Parameters:
    wait_ms = FOREVER if timeout is None else to_ms("timeout", timeout)
    wait = None if wait_ms == FOREVER else wait_ms / 1000
    return {"name": check_text(name), "wait": wait, "key": key, "shared": shared}


def _to_grant(name: str, token: int | None, timeout: Duration | None) -> Grant:
    if token is not None:
        return Grant(name, token)
    if timeout:
        raise _errors.Timeout(f"timed out waiting for the lock {name!r}")
    raise _errors.Busy(f"the lock {name!r} is held by another session")


def _query(db: Any, sql: str, parameters: _Parameters) -> Any:
    if hasattr(db, "__aenter__"):
        raise TypeError("an asynchronous connection needs guard_async or lock_async")
    if hasattr(db, "get_bind"):  # a SQLAlchemy Session
        db = db.connection()
    if hasattr(db, "exec_driver_sql"):
        return _query_sqlalchemy(db, sql, parameters)
    if not hasattr(db, "cursor"):
        raise TypeError(f"expected a connection or session, not {type(db).__name__}")

    with _typed_errors(), db.cursor() as cursor:
        _refuse_autocommit(cursor.connection)
        _ignore_row_factory(cursor)
        cursor.execute(sql, parameters)
        return _token_of(cursor.fetchone())


def _query_sqlalchemy(connection: Any, sql: str, parameters: _Parameters) -> Any:
    from sqlalchemy import text

    _refuse_autocommit(connection.connection.dbapi_connection)
    with _typed_errors():
        return connection.scalar(text(re.sub(r"%\((\w+)\)s", r":\1", sql)), parameters)


async def _query_async(db: Any, sql: str, parameters: _Parameters) -> Any:
    if hasattr(db, "session_factory"):  # a scoped session of SQLAlchemy
        db = db()
    if hasattr(db, "run_sync"):  # SQLAlchemy
        return await db.run_sync(_query, sql, parameters)
    if not (hasattr(db, "__aenter__") and hasattr(db, "autocommit")):
        raise TypeError("expected an asynchronous connection or session of psycopg or SQLAlchemy")

    _refuse_autocommit(db)
    with _typed_errors():
        async with db.cursor() as cursor:
            _ignore_row_factory(cursor)
            await cursor.execute(sql, parameters)
            return _token_of(await cursor.fetchone())


def _ignore_row_factory(cursor: Any) -> None:
    """Select tuples in psycopg 3, where a row can otherwise be any object of the application."""
    if hasattr(cursor, "pgresult"):
        cursor.row_factory = lambda _: tuple


def _token_of(row: Any) -> Any:
    return row["token"] if isinstance(row, Mapping) else row[0]


def _refuse_autocommit(connection: Any) -> None:
    if not connection.autocommit:
        return
    if hasattr(connection, "info") and connection.info.transaction_status in _IN_TRANSACTION:
        return

    raise _errors.InvalidArgument(
        "the connection is in autocommit mode, so later statements would not be protected; "
        "begin a transaction first"
    )


@contextmanager
def _typed_errors(errors: _ErrorsByState = _ERRORS) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        cause = getattr(error, "orig", error)  # SQLAlchemy wraps the driver's exception
        state = getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None)
        if state not in errors:
            raise
        if state == _NO_SCHEMA:
            raise _errors.Unsafe("the database has no pawl schema; run `pawl init URL`") from error
        raise errors[state](str(cause).partition("\nCONTEXT:")[0]) from error
