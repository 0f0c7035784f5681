"""Guarded stores."""
from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple

from . import _native
from ._base import grants_of
from ._compat import Self
from ._errors import ClientClosed
from ._types import Duration, Fence, absolute_url, to_ms


class Record(NamedTuple):
    """The state of a guarded resource. `data` is None until the first `Guard.put`."""

    data: bytes | None
    lock: str
    token: int
    writer: str


class _Block:
    """A context manager that is not a decorator, which would not cover a coroutine's body."""

    def __init__(self, manager: AbstractContextManager[None]) -> None:
        self._manager = manager

    def __enter__(self) -> None:
        self._manager.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._manager.__exit__(*error)


class Guard:
    """A store that keeps each resource's highest token with its data, and refuses lower tokens.

    A guard can be shared by threads and inherited through fork. Each concurrent call uses its own
    connection. Calls block, so use `asyncio.to_thread` in a coroutine.

    A write raises `StaleToken`, `WrongLock` or `BadToken` if it is refused. After `Unreachable`,
    its outcome is unknown.

    Args:
        url: A dir:, Redis, PostgreSQL or etcd URL. See pawl-guard(1).
        timeout: How long a call waits for other writers or for the server.
        writer: The name that refusals show. The default describes this process.
    """

    def __init__(self, url: str, *, timeout: Duration = 10, writer: str | None = None) -> None:
        self._settings = (absolute_url(url), to_ms("timeout", timeout), writer)
        self._idle_by_pid = {os.getpid(): [_native.guard_open(*self._settings)]}
        self._closed = False

    def seal(self, resource: str, lock: Fence) -> None:
        """Refuse earlier holders from now on. Call this before reading data to update it."""
        with self._borrow() as handle:
            _native.guard_seal(handle, (resource, *grants_of(lock)[0]))

    def get(self, resource: str) -> Record | None:
        """Return the resource, or None if it has never been written or sealed."""
        with self._borrow() as handle:
            fields = _native.guard_get(handle, resource)
        return Record(*fields) if fields else None

    def put(self, resource: str, lock: Fence, data: bytes) -> None:
        """Check the token and replace the resource's data, atomically."""
        data = bytes(memoryview(data))  # the limited API of Python 3.10 cannot read other buffers
        with self._borrow() as handle:
            _native.guard_put(handle, (resource, *grants_of(lock)[0]), data)

    def enter(self, resource: str, lock: Fence) -> AbstractContextManager[None]:
        """Check the token, and block other writers while a `with` block changes external data.

        Raises:
            Unsupported: The store is not dir:.
        """
        return _Block(self._enter(resource, lock))

    @contextmanager
    def _enter(self, resource: str, lock: Fence) -> Iterator[None]:
        pid = os.getpid()
        with self._borrow() as handle:
            try:
                _native.guard_enter(handle, (resource, *grants_of(lock)[0]))
                yield
            finally:
                if os.getpid() == pid:
                    _native.guard_leave(handle)

    def close(self) -> None:
        """Close the connections once the calls in progress have finished."""
        self._closed = True
        self._idle_by_pid.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @contextmanager
    def _borrow(self) -> Iterator[_native.Guard]:
        if self._closed:
            raise ClientClosed("the guard has been closed")

        idle = self._idle_by_pid.setdefault(os.getpid(), [])
        try:
            handle = idle.pop()
        except IndexError:
            handle = _native.guard_open(*self._settings)

        try:
            yield handle
        finally:
            idle.append(handle)
