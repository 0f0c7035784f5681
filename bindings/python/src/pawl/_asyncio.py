"""The asyncio interface. The event loop reads results from libpawl's event descriptor."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import inspect
import sys
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from types import FrameType
from typing import Any, ParamSpec, TypeVar

from . import _native
from ._base import (
    BaseClient,
    BaseContext,
    BaseLock,
    Campaign,
    LeaderWatch,
    OpenBlocks,
    check_callback,
    raise_unless_hiding,
    refuse_deferred,
)
from ._compat import Cancellation, Self, Unpack
from ._errors import Busy, Error, LockLost
from ._scheduler import call_async, complete, running_loop, scheduler
from ._seal import Seals
from ._types import (
    FOREVER,
    BreakResult,
    Duration,
    Entry,
    LockOptions,
    Name,
    NameFunction,
    Names,
    NotRun,
    OnLost,
    Ran,
    Request,
    to_ms,
    to_options,
    without_wait,
)

P = ParamSpec("P")
T = TypeVar("T")


class AsyncClient(BaseClient):
    """Like `Client`, for asyncio. Several event loops may use one client.

    Waiting for a lock occupies no Python thread. Other requests use a pool of pawl's own.
    """

    def lock(
        self,
        name: Names | NameFunction,
        *,
        on_lost: OnLost = None,
        **options: Unpack[LockOptions],
    ) -> AsyncLockContext:
        """Like `Client.lock`, for `async with` and coroutine functions.

        Losing the lock cancels the block, which then raises `LockLost`. If `on_lost` is given, it
        replaces the cancellation. An asynchronous generator is cancelled only while it awaits.
        """
        return AsyncLockContext(self, name, on_lost, options)

    async def acquire(
        self, name: Names, *, on_lost: OnLost = None, **options: Unpack[LockOptions]
    ) -> AsyncLock:
        """Like `Client.acquire`. `on_lost` is a plain function that runs in the event loop.

        Cancellation leaves the queue, and releases a lock that was granted at the same moment.
        """
        self._session().read_in_background(scheduler())  # the lock may outlive the event loop
        seals = Seals(options)
        return await self._acquire(self._request(name, options), on_lost, seals)

    async def try_acquire(
        self, name: Names, *, on_lost: OnLost = None, **options: Unpack[LockOptions]
    ) -> AsyncLock | None:
        """Like `Client.try_acquire`."""
        seals = Seals(options)
        await seals.check_async()
        try:
            lock = await self.acquire(name, on_lost=on_lost, **without_wait(options))
        except Busy:
            return None

        await lock._seal(seals)  # its Timeout does not mean that the lock is busy
        return lock

    async def once(
        self,
        name: Names,
        period: Duration,
        job: Callable[[AsyncLock, str], Awaitable[T]],
        *,
        offset: Duration = 0,
        skip_if_busy: bool = False,
        on_lost: OnLost = None,
        **options: Unpack[LockOptions],
    ) -> Ran[T] | NotRun[T]:
        """Like `Client.once`. Losing the lock cancels the job, unless `on_lost` is given."""
        seals = Seals(options)
        await seals.check_async()
        period_id, current, connect = self._begin_period(period, offset, skip_if_busy, options)
        if connect:
            await self.connect()
        lock = None
        try:
            async with self.lock(name, on_lost=on_lost, **options) as lock:
                if await call_async(_native.once_check, lock._handle, current):
                    return NotRun(False)

                await seals.apply_async(lock)
                lock.check()  # the event loop may have been blocked
                value = refuse_deferred(await job(lock, period_id))
                await complete(call_async(lock._commit_period, current))
                return Ran(True, value)
        except Busy:
            if lock or not skip_if_busy:
                raise
            return NotRun(False)

    async def lead(
        self,
        name: Name,
        job: Callable[[AsyncLock], Awaitable[T]],
        *,
        on_lost: OnLost = None,
        **options: Unpack[LockOptions],
    ) -> T:
        """Like `Client.lead`, but a loss cancels `job(lock)`. To stop, cancel this call.

        If `on_lost` is given, it replaces the cancellation. The job must then return or raise after
        a loss, for example by calling `lock.check()` in its loop.
        """
        campaign = Campaign(self._name(name), options)
        seals = Seals(options, must_reconnect=True)
        while True:
            with campaign:
                await seals.check_async()
                async with self.lock(name, on_lost=on_lost, **options) as lock:
                    campaign.lock = lock
                    await seals.apply_async(lock)
                    campaign.leads = True
                    return refuse_deferred(await job(lock))
            await seals.reset_async()
            await asyncio.sleep(campaign.delay)

    async def leader(self, name: Name) -> Entry | None:
        """Like `Client.leader`."""
        return next((entry for entry in await self.inspect(name) if entry.held), None)

    async def watch_leader(self, name: Name, interval: Duration = 1) -> AsyncIterator[Entry | None]:
        """Like `Client.watch_leader`."""
        watch = LeaderWatch(interval)
        while True:
            with watch:
                if watch.is_new(leader := await self.leader(name)):
                    yield leader
            await asyncio.sleep(watch.interval)

    async def break_lock(self, name: Name, *, immediate: bool = False) -> BreakResult | None:
        """Like `Client.break_lock`."""
        handle = self._session().handle
        fields = await call_async(_native.break_lock, handle, self._name(name), immediate)
        return BreakResult(*fields) if fields else None

    async def inspect(self, name: Name | None = None) -> list[Entry]:
        """Like `Client.inspect`."""
        handle = self._session().handle
        entries = await call_async(_native.inspect, handle, name and self._name(name))
        return [Entry(*fields) for fields in entries]

    async def connect(self) -> None:
        """Like `Client.connect`."""
        await call_async(_native.connect, self._session().handle)

    async def close(self) -> None:
        """Like `Client.close`."""
        await asyncio.shield(call_async(self._close))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _acquire(self, request: Request, on_lost: OnLost, seals: Seals) -> AsyncLock:
        loop = running_loop()
        if seals:
            await seals.check_async()
        check_callback("on_lost", on_lost)
        lock = AsyncLock(self, on_lost and functools.partial(_call_in, loop, on_lost))
        session = lock._session
        session.read_in_loop(loop)
        result: asyncio.Future[Error | None] = loop.create_future()
        try:
            session.waiters[lock._id] = functools.partial(_deliver, result)
            if lock._begin(request, 0 if session.can_send_directly() else -1, False):
                del session.waiters[lock._id]
                await asyncio.sleep(0)  # a loop of acquisitions must not starve other tasks
            elif error := await result:
                raise error
            lock._finish_acquire()
            if seals:
                await lock._seal(seals)
            return lock
        except BaseException:
            lock._abandon()
            raise


class AsyncLock(BaseLock):
    """A lock that an `AsyncClient` has acquired. Any task may use or release it.

    `async with lock` behaves like the block of `AsyncClient.lock`.
    """

    async def release(self) -> None:
        """Like `Lock.release`. If this call is cancelled, the release continues."""
        if not self._released:
            await self._release()

    async def release_after(self, delay: Duration) -> None:
        """Like `Lock.release_after`."""
        try:
            delay_ms = to_ms("delay", delay)
            self._delaying = True
            await asyncio.shield(call_async(self._release_after, delay_ms))
        finally:
            await self.release()

    async def detach(self, ttl: Duration) -> str:
        """Like `Lock.detach`. If this call is cancelled, it frees the lock instead."""
        detaching = call_async(_native.detach, self._handle, to_ms("ttl", ttl))
        try:
            try:
                return await asyncio.shield(detaching)
            finally:
                if not self.held:
                    await self.release()
        except asyncio.CancelledError:
            self._abandon()
            detaching.add_done_callback(self._discard_ticket)
            raise

    def _discard_ticket(self, detaching: asyncio.Future[str]) -> None:
        def adopt_and_drop() -> None:
            request = (self.name,), to_options(ticket=detaching.result())
            with contextlib.suppress(Error):
                _native.acquire(self._session.handle, request, None, 0, FOREVER)

        if not detaching.cancelled() and not detaching.exception():
            call_async(adopt_and_drop)

    async def _seal(self, seals: Seals) -> None:
        try:
            await seals.apply_async(self)
        except BaseException:
            with contextlib.suppress(LockLost):
                await self.release()
            raise

    async def _release(self) -> None:
        """Start the release unless another call has, and report its result."""
        loop = asyncio.get_running_loop()
        result: asyncio.Future[Error | None] = loop.create_future()
        self._on_lost = error = None
        self._released = True
        try:
            if self._delaying:
                return self._abandon()
            if self._begin_release(functools.partial(_deliver, result)):
                self._session.read_in_loop(loop)
                error = await result
            elif not _native.release_begin(self._handle, 0):
                await call_async(_native.release_begin, self._handle, FOREVER)
        except Error as release_error:
            error = release_error
        except BaseException:
            self._abandon()
            raise
        self._finish_release(error)

    async def verify(self) -> None:
        """Like `Lock.verify`."""
        await call_async(_native.verify, self._handle)

    async def extend(self, ttl: Duration) -> None:
        """Like `Lock.extend`."""
        await call_async(_native.extend, self._handle, to_ms("ttl", ttl))

    async def __aenter__(self) -> Self:
        self._block = Block()
        if not self._on_lost:
            loop = asyncio.get_running_loop()
            self._session.read_in_loop(loop)
            self._on_lost = functools.partial(_call_in, loop, self._block.cancel)
        try:
            self._open_block(blocks_thread=False)
            self.check()
        except BaseException as error:
            await self.__aexit__(None, error, None)
            raise
        return self

    async def __aexit__(
        self, _type: object, error: BaseException | None, _traceback: object
    ) -> None:
        self._close_block()
        # A cancellation from elsewhere must propagate, even if the lock was lost too.
        if self._block.leave() and isinstance(error, asyncio.CancelledError):
            error = None
        try:
            await self._release()
        except LockLost as loss:
            raise_unless_hiding(loss, error)


class AsyncLockContext(BaseContext):
    """Acquires a lock for each `async with` block or decorated call. Tasks may share it."""

    def __init__(
        self,
        client: AsyncClient,
        name: Names | NameFunction,
        on_lost: OnLost,
        options: LockOptions,
    ) -> None:
        self._seals = Seals(options)
        super().__init__(client, name, on_lost, options)
        self._client = client
        self._blocks: OpenBlocks[AsyncLock] = OpenBlocks()

    async def __aenter__(self) -> AsyncLock:
        lock = await self._client._acquire(self._request(), self._on_lost, self._seals)
        self._blocks.push(id(asyncio.current_task()), await lock.__aenter__())
        return lock

    async def __aexit__(
        self, _type: object, error: BaseException | None, _traceback: object
    ) -> None:
        await self._blocks.pop(id(asyncio.current_task())).__aexit__(_type, error, _traceback)

    def __call__(self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        request = self._requests_for(function)

        @functools.wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            lock = await self._client._acquire(request(*args, **kwargs), self._on_lost, self._seals)
            async with lock:
                return refuse_deferred(await function(*args, **kwargs))

        return locked


class Block:
    """Cancels the task of one `async with` block, whose exit turns that into `LockLost`.

    That fails while an asynchronous generator has yielded from inside the block. The task is then
    in the consumer's code, so the cancellation would bypass the exit and end the task silently.
    Such a block is cancelled when the task next waits inside the generator. A context manager made
    from a generator needs no such care, because its exit passes the exception in.

    If a consumer abandons the generator, only garbage collection ends the block. The session keeps
    each held lock alive, so the lock must not refer to the generator's frame. Nor may it refer to
    the task, whose exception refers to the consumer's variables.
    """

    def __init__(self) -> None:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("an asynchronous lock must be entered in a task")

        self._task = weakref.ref(task)
        self._cancellation = Cancellation(task)
        self._running = True
        self._cancelled = False

        frame: FrameType | None = sys._getframe(1)
        while frame and not (
            frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR
            and not (frame.f_back and frame.f_back.f_code.co_name == "__aenter__")
        ):
            frame = frame.f_back
        self._generator = id(frame) if frame else None
        self._keep_alive = None if frame else task

    def cancel(self) -> None:
        task = self._task()
        if not self._running or task is None or task.done():
            return
        if self._generator and not _waits_in(task.get_coro(), self._generator):
            task.get_loop().call_later(0.01, self.cancel)
        else:
            self._cancelled = self._cancellation.request(task)

    def leave(self) -> bool:
        """Return whether this block has cancelled the task, and nobody else has."""
        self._running, self._keep_alive = False, None
        return self._cancelled and self._cancellation.withdraw()


def _waits_in(step: Any, generator: int) -> bool:
    """Follow the chain of awaits from `step`. `generator` is the ID of a frame."""
    if inspect.iscoroutine(step):
        return _waits_in(step.cr_await, generator)
    if inspect.isasyncgen(step):
        return id(step.ag_frame) == generator or _waits_in(step.ag_await, generator)
    if type(step).__name__ in ("async_generator_asend", "anext_awaitable"):  # have no attributes
        return _waits_in(gc.get_referents(step)[0], generator)
    return False


def _call_in(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *args: Any) -> None:
    with contextlib.suppress(RuntimeError):  # the loop has been closed
        loop.call_soon_threadsafe(function, *args)


def _deliver(result: asyncio.Future[Error | None], error: Error | None) -> None:
    if result.get_loop() is not asyncio._get_running_loop():
        _call_in(result.get_loop(), _deliver, result, error)
    elif not result.done():
        result.set_result(error)
