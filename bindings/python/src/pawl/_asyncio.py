"""The asyncio interface. The event loop reads results from libpawl's event descriptor."""
from __future__ import annotations

import asyncio
import contextlib
import functools
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, ParamSpec, TypeVar

from . import _native
from ._base import (
    POLL_SECONDS,
    BaseClient,
    BaseLock,
    OpenBlocks,
    check_on_lost,
    lock_ids,
    refuse_deferred,
    unreleased,
)
from ._compat import Cancellation, Self, Unpack, add_note
from ._errors import Error, InvalidArgument, LockLost, from_code
from ._types import Duration, Entry, LockOptions, Names, OnLost, Request, lock_request, to_ms

P = ParamSpec("P")
T = TypeVar("T")


class AsyncClient(BaseClient):
    """Like `Client`, for asyncio. Several event loops may use one client.

    Acquiring and releasing need no Python thread. Other requests use the loop's default executor.
    """

    def lock(
        self, name: Names, *, on_lost: OnLost = None, **options: Unpack[LockOptions]
    ) -> AsyncLockContext:
        """Return an asynchronous context manager or decorator that holds a lock. See `acquire`.

        Losing the lock cancels the block, which then raises `LockLost`. If `on_lost` is given, it
        replaces the cancellation.
        """
        return AsyncLockContext(self, lock_request(name, **options), on_lost)

    async def acquire(
        self, name: Names, *, on_lost: OnLost = None, **options: Unpack[LockOptions]
    ) -> AsyncLock:
        """Like `Client.acquire`. `on_lost` is a plain function that runs in the event loop.

        Cancellation leaves the queue, and releases a lock that was granted at the same moment.
        """
        return await self._acquire(lock_request(name, **options), on_lost)

    async def once(
        self,
        name: Names,
        period: Duration,
        job: Callable[[AsyncLock, str], Awaitable[object]],
        *,
        offset: Duration = 0,
        **options: Unpack[LockOptions],
    ) -> bool:
        """Like `Client.once`. Losing the lock cancels the job."""
        period_id, current = await asyncio.to_thread(self._begin_period, period, offset, options)
        async with self.lock(name, **options) as lock:
            if await asyncio.to_thread(_native.once_check, lock._handle, current):
                return False

            lock.check()  # the event loop may have been blocked
            refuse_deferred(await job(lock, period_id))
            await asyncio.to_thread(_native.once_commit, lock._handle, current)
            return True

    async def inspect(self, name: str | None = None) -> list[Entry]:
        """Like `Client.inspect`."""
        return await asyncio.to_thread(self._inspect, name)

    async def connect(self) -> None:
        """Like `Client.connect`."""
        await asyncio.to_thread(_native.connect, self._handle)

    async def close(self) -> None:
        """Like `Client.close`."""
        await asyncio.shield(asyncio.to_thread(self._close))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _open(self) -> None:
        super()._open()
        self._dispatcher = Dispatcher(self._handle)

    async def _acquire(self, request: Request, on_lost: OnLost) -> AsyncLock:
        check_on_lost(on_lost)
        lock_id = next(lock_ids)
        listener = self._dispatcher.add(lock_id, on_lost)
        handle = None
        try:
            handle = _native.acquire_async(self._handle, request, lock_id)
            await listener.result
        except BaseException:
            self._dispatcher.remove(lock_id)
            if handle:
                _native.release_async(handle)
            raise

        lock = unreleased[lock_id] = AsyncLock(self, handle, lock_id)
        return lock


class AsyncLock(BaseLock):
    """A lock that an `AsyncClient` has acquired. Any task may use or release it."""

    __slots__ = ()
    _client: AsyncClient

    async def release(self) -> None:
        """Like `Lock.release`. If this call is cancelled, the release continues."""
        if not self._released:
            await self._finish_release()

    async def _finish_release(self) -> None:
        """Start the release unless another call has, and report its result."""
        if self._released:
            with contextlib.suppress(InvalidArgument):  # raised in a forked child
                while not _native.release_begin(self._handle, 0):
                    await asyncio.sleep(POLL_SECONDS)
            return

        self._mark_released()
        listener = self._client._dispatcher.add(self._id, on_lost=None)
        try:
            if not _native.release_async(self._handle):
                raise LockLost(f"the lock {self.name!r} was lost because its client was closed")
            await listener.result
        finally:
            self._client._dispatcher.remove(self._id)

    async def verify(self) -> None:
        """Like `Lock.verify`."""
        await asyncio.to_thread(_native.verify, self._handle)

    async def extend(self, ttl: Duration) -> None:
        """Like `Lock.extend`."""
        await asyncio.to_thread(_native.extend, self._handle, to_ms("ttl", ttl))


class AsyncLockContext:
    """Acquires a lock for each `async with` block or decorated call. Tasks may share it."""

    def __init__(self, client: AsyncClient, request: Request, on_lost: OnLost) -> None:
        self._new_block = functools.partial(Block, client, request, on_lost)
        self._blocks: OpenBlocks[Block] = OpenBlocks()

    async def __aenter__(self) -> AsyncLock:
        block = self._new_block()
        lock = await block.enter()
        self._blocks.push(asyncio.current_task(), block)
        return lock

    async def __aexit__(
        self, _type: object, error: BaseException | None, _traceback: object
    ) -> None:
        await self._blocks.pop(asyncio.current_task()).leave(error)

    def __call__(self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        @functools.wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            async with self:
                return refuse_deferred(await function(*args, **kwargs))

        return locked


class Block:
    """One `async with` block. It turns a loss into a cancellation, and that into `LockLost`."""

    def __init__(self, client: AsyncClient, request: Request, on_lost: OnLost) -> None:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("an asynchronous lock must be entered in a task")

        self._client = client
        self._request = request
        self._on_lost = on_lost
        self._cancellation = Cancellation(task)
        self._running = False
        self._cancelled = False

    async def enter(self) -> AsyncLock:
        self._lock = await self._client._acquire(self._request, self._on_lost or self._cancel)
        if not self._lock.held:  # lost before this task could resume
            await self._lock.release()
            self._lock.check()

        self._running = True
        return self._lock

    async def leave(self, error: BaseException | None) -> None:
        self._running = False

        # A cancellation from elsewhere must propagate, even if the lock was lost too.
        only_lost = self._cancelled and self._cancellation.withdraw()
        if only_lost and isinstance(error, asyncio.CancelledError):
            error = None

        try:
            await self._lock._finish_release()
        except Error as release_error:
            if error is None:
                raise
            add_note(error, f"pawl: {release_error}")

    def _cancel(self) -> None:
        if self._running:
            self._cancelled = self._cancellation.request()


class Listener:
    """Receives the result of one acquisition or release, and the loss of the lock."""

    __slots__ = ("loop", "result", "on_lost")

    def __init__(self, loop: asyncio.AbstractEventLoop, on_lost: OnLost) -> None:
        self.loop = loop
        self.result: asyncio.Future[None] = loop.create_future()
        self.on_lost = on_lost

    def deliver(self, event: int, code: int, message: str) -> None:
        if self.result.cancelled():
            return

        if event == _native.LOST:
            if self.on_lost:
                self.loop.call_soon(self.on_lost)
        elif code:
            self.result.set_exception(from_code(code, message))
        else:
            self.result.set_result(None)


class Dispatcher:
    """Routes a client's events. Whichever loop reads an event passes it to the listener's loop."""

    def __init__(self, handle: _native.Client) -> None:
        self._handle = handle
        self._listeners: dict[int, Listener] = {}
        self._loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()

    def add(self, lock_id: int, on_lost: OnLost) -> Listener:
        loop = asyncio.get_running_loop()
        if loop not in self._loops:
            fd = _native.event_fd(self._handle)
            loop.add_reader(fd, self._read, loop, fd)
            self._loops.add(loop)

        listener = self._listeners[lock_id] = Listener(loop, on_lost)
        return listener

    def remove(self, lock_id: int) -> None:
        self._listeners.pop(lock_id, None)

    def _read(self, loop: asyncio.AbstractEventLoop, fd: int) -> None:
        for event, lock_id, code, message in _native.events(self._handle):
            listener = self._listeners.get(lock_id)
            if event == _native.CLOSED:
                loop.remove_reader(fd)
            elif listener and listener.loop is loop:
                listener.deliver(event, code, message)
            elif listener:
                with contextlib.suppress(RuntimeError):  # that loop has been closed
                    listener.loop.call_soon_threadsafe(listener.deliver, event, code, message)
