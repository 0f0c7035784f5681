"""Guarded stores."""
from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, NamedTuple

from . import _native
from ._base import grants_of
from ._compat import Self
from ._errors import ClientClosed, Denied, InvalidArgument, Timeout
from ._scheduler import call, call_async, scheduler
from ._session import fetch_password
from ._types import Duration, Fence, Password, Rule, absolute_url, to_ms

_RULES = {None: 0, "ge": 1, "gt": 2}  # see pawl_guard.h
_SLICE_MS = 20


class Record(NamedTuple):
    """The state of a guarded resource. `data` is None until the first `Guard.put`."""

    data: bytes | None
    lock: str
    token: int
    writer: str


class _Pool:
    """The idle handles of one process. A handle serves one call at a time.

    In a local store, a writer waits for another's `enter` block, which may itself need a thread of
    pawl's pool. Waiting writers must not occupy all of those threads. So each attempt waits for
    one slice of the timeout, and the caller repeats it.
    """

    def __init__(self, url: str, timeout_ms: int, writer: str | None, password: Password) -> None:
        sliced = url.lower().startswith(("dir:", "mem:")) and timeout_ms > _SLICE_MS
        self._patience = timeout_ms / 1000 if sliced else 0
        self._settings = url, _SLICE_MS if sliced else timeout_ms, writer
        self._get_password = password
        self._password = fetch_password(password) if password else None
        self.pid = os.getpid()
        self.idle = [_native.guard_open(*self._settings, self._password)]

    def run(self, function: Callable[..., Any], *args: Any) -> Any:
        began = time.monotonic()
        while True:
            attempted = time.monotonic()
            try:
                return call(self._attempt, function, *args)
            except Timeout as error:
                scheduler().event().wait(self._pause(error, began, attempted))

    async def run_async(self, function: Callable[..., Any], *args: Any) -> Any:
        began = time.monotonic()
        while True:
            attempted = time.monotonic()
            try:
                return await call_async(self._attempt, function, *args)
            except Timeout as error:
                await asyncio.sleep(self._pause(error, began, attempted))

    def _pause(self, error: Timeout, began: float, attempted: float) -> float:
        """Back off if the attempt had to wait for a thread, so that the queue stays short."""
        now = time.monotonic()
        if (remaining := began + self._patience - now) <= 0:
            raise error
        return min(max(now - attempted - 2 * _SLICE_MS / 1000, 0) * 10, 1, remaining)

    def _attempt(self, function: Callable[..., Any], *args: Any) -> Any:
        try:
            handle = self.idle.pop()
        except IndexError:
            handle = _native.guard_open(*self._settings, self._password)

        if function is _native.guard_enter:
            function(handle, *args)
            return handle  # if the caller has been cancelled, dropping it leaves the resource
        try:
            return function(handle, *args)
        except Denied:
            if not self._get_password:
                raise
            self._password = password = fetch_password(self._get_password)
            _native.guard_set_password(handle, password)
            return function(handle, *args)
        finally:
            self.idle.append(handle)


class _Entered:
    """The block of `enter`. It is not a decorator, which would not cover a coroutine's body."""

    def __init__(self, pool: _Pool, write: Any) -> None:
        self._pool = pool
        self._write = write

    def __enter__(self) -> None:
        self._handle = self._pool.run(_native.guard_enter, self._write)

    def __exit__(self, *_: object) -> None:
        handle = self.__dict__.pop("_handle")
        if os.getpid() == self._pool.pid:
            _native.guard_leave(handle)
        self._pool.idle.append(handle)

    async def __aenter__(self) -> None:
        self._handle = await self._pool.run_async(_native.guard_enter, self._write)

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()


class BaseGuard:
    def __init__(
        self,
        url: str,
        *,
        timeout: Duration = 10,
        writer: str | None = None,
        password: Password = None,
    ) -> None:
        """Create a guard. It connects on first use.

        A guard can be shared by threads and inherited through fork. Each concurrent call uses its
        own connection.

        Args:
            url: A dir:, mem:, Redis, PostgreSQL, MySQL or etcd URL. See pawl-guard(1).
            timeout: How long a call waits for other writers or for the server.
            writer: The name that refusals show. The default describes this process.
            password: Returns the current password. It is called now, and after a denial.
        """
        self._settings = absolute_url(url), to_ms("timeout", timeout), writer, password
        self._pools: dict[int, _Pool] | None = {}
        self._pool()

    def _pool(self) -> _Pool:
        if (pools := self._pools) is None:
            raise ClientClosed("the guard has been closed")
        return pools.get(os.getpid()) or pools.setdefault(os.getpid(), _Pool(*self._settings))


class Guard(BaseGuard):
    """A store that keeps each resource's highest token with its data, and refuses lower tokens.

    A write raises `StaleToken`, `WrongLock` or `BadToken` if it is refused. After `Unreachable`,
    its outcome is unknown. The first write or seal sets a resource's `rule`: a token may write
    often ("ge", the default) or once ("gt").
    """

    def seal(self, resource: str, lock: Fence, *, rule: Rule = None) -> None:
        """Refuse earlier holders from now on. Call this before reading data to update it."""
        self._pool().run(_native.guard_seal, _write(resource, lock, rule))

    def get(self, resource: str) -> Record | None:
        """Return the resource, or None if it has never been written or sealed."""
        fields = self._pool().run(_native.guard_get, resource)
        return Record(*fields) if fields else None

    def put(self, resource: str, lock: Fence, data: bytes, *, rule: Rule = None) -> None:
        """Check the token and replace the resource's data, atomically."""
        self._pool().run(_native.guard_put, _write(resource, lock, rule), _bytes(data))

    def enter(
        self, resource: str, lock: Fence, *, rule: Rule = None
    ) -> AbstractContextManager[None]:
        """Check the token, and block other writers while a `with` block changes external data.

        Raises:
            Unsupported: The store is on a server.
        """
        return _Entered(self._pool(), _write(resource, lock, rule))

    def close(self) -> None:
        """Close the connections once the calls in progress have finished."""
        self._pools = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncGuard(BaseGuard):
    """Like `Guard`, for asyncio. A cancelled write may still take effect."""

    async def seal(self, resource: str, lock: Fence, *, rule: Rule = None) -> None:
        await self._pool().run_async(_native.guard_seal, _write(resource, lock, rule))

    async def get(self, resource: str) -> Record | None:
        fields = await self._pool().run_async(_native.guard_get, resource)
        return Record(*fields) if fields else None

    async def put(self, resource: str, lock: Fence, data: bytes, *, rule: Rule = None) -> None:
        write = _write(resource, lock, rule)
        await self._pool().run_async(_native.guard_put, write, _bytes(data))

    def enter(
        self, resource: str, lock: Fence, *, rule: Rule = None
    ) -> AbstractAsyncContextManager[None]:
        return _Entered(self._pool(), _write(resource, lock, rule))

    async def close(self) -> None:
        self._pools = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def _write(resource: str, lock: Fence, rule: Rule) -> tuple[str, str, int, str | None, int]:
    if rule not in _RULES:
        raise InvalidArgument(f'rule must be "ge" or "gt", not {rule!r}')
    return resource, *grants_of(lock)[0], _RULES[rule]


def _bytes(data: bytes) -> bytes:
    return bytes(memoryview(data))  # the limited API of Python 3.10 cannot read other buffers
