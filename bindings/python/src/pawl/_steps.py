"""Runs the steps of a call on a blocking or an asynchronous library.

The steps are written once, as a coroutine that takes a `Link`. On a blocking link it never
suspends.
"""

import asyncio
import functools
import inspect
import sys
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from typing import Any, TypeVar, cast

from ._libraries import Link, connect, connect_async, is_instance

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


def needs_await(function: _Function) -> _Function:
    @functools.wraps(function)
    def start(*args: Any, **kwargs: Any) -> _Call:
        return _Call(function(*args, **kwargs), args[0] if args else kwargs.get("db"))

    return cast(_Function, start)


def run_steps(steps: _Steps, db: Any, *args: Any) -> Any:
    try:
        steps(connect(db), *args).send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking call was suspended")


async def run_steps_async(steps: _Steps, db: Any, *args: Any) -> Any:
    module = "sqlalchemy.ext.asyncio."
    if is_instance(db, module + "async_scoped_session"):
        db = db()
    if is_instance(db, module + "AsyncConnection", module + "AsyncSession"):
        return await db.run_sync(lambda db: run_steps(steps, db, *args))
    return await steps(connect_async(db), *args)


async def invoke(link: Link, function: Callable[..., Any], *args: Any) -> Any:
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


async def run_and_commit(link: Link, statement: str) -> None:
    """Run a statement on an idle link, and end the transaction that most libraries begin for it."""
    try:
        await invoke(link, link.run, statement)
        if link.commit:
            await invoke(link, link.commit)
    except BaseException:
        await roll_back(link)
        raise


async def roll_back(link: Link) -> None:
    if link.rollback:
        with suppress(Exception):  # on a broken connection, report the first error
            await invoke(link, link.rollback)
