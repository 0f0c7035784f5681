"""The blocking interface."""
from __future__ import annotations

import functools
import inspect
import os
import select
import threading
import time
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from . import _native
from ._base import (
    POLL_SECONDS,
    BaseClient,
    BaseLock,
    OpenBlocks,
    check_on_lost,
    lock_ids,
    logger,
    refuse_deferred,
    unreleased,
)
from ._compat import Self, Unpack, add_note
from ._errors import Error, InvalidArgument
from ._types import Duration, Entry, LockOptions, Names, OnLost, Request, lock_request, to_ms

P = ParamSpec("P")
T = TypeVar("T")

# A signal normally interrupts a wait. This bounds the delay if another thread receives it.
WAIT_BUDGET_MS = 200


class Client(BaseClient):
    """A client of one lock service. One per process is enough for any number of locks.

    A native thread renews the locks, even while Python is blocked. Any method that contacts the
    service can raise `Unreachable`, `Denied`, `Unsafe` or `ClientClosed`.
    """

    def lock(
        self, name: Names, *, on_lost: OnLost = None, **options: Unpack[LockOptions]
    ) -> LockContext:
        """Return a context manager or decorator that holds a lock. See `acquire`.

        Leaving the block raises the errors of `Lock.release`, unless the block itself raised.
        """
        return LockContext(self, lock_request(name, **options), on_lost)

    def acquire(
        self, name: Names, *, on_lost: OnLost = None, **options: Unpack[LockOptions]
    ) -> Lock:
        """Wait for a lock, which the caller must release. Locks are not reentrant.

        An exception from a signal handler, such as KeyboardInterrupt, cancels the wait.

        Args:
            name: 1 to 512 bytes of UTF-8, or up to 16 such names to acquire all or none.
            on_lost: Called once if the lock is lost, usually in another thread. Must not block.
            **options: See `LockOptions`.

        Raises:
            Timeout: The lock did not become free in time.
            InvalidArgument: A name or option is invalid.
            Unsupported: The backend does not support an option.
        """
        return self._acquire(lock_request(name, **options), on_lost)

    def once(
        self,
        name: Names,
        period: Duration,
        job: Callable[[Lock, str], object],
        *,
        offset: Duration = 0,
        **options: Unpack[LockOptions],
    ) -> bool:
        """Call `job(lock, period_id)` under the lock, unless it has succeeded in this period.

        `period` is a whole number of seconds that divides 24 hours. Periods follow the local
        clock. `offset` is --period-offset of pawl-run(1). If the job raises or crashes, the
        next caller repeats it. Use `period_id`, the period's start, as an idempotency key.
        If this call raises after the job has succeeded, the period may have been recorded.

        Returns:
            Whether the job ran.

        Raises:
            Timeout: The lock stayed busy for `timeout` or for one period.
            Skipped: A later period is done, or another start of the schedule has used this one;
                see pawl-run(1).
            Unsupported: The backend is Redlock or mem:, or has no tokens.
        """
        _refuse_generator(job)
        period_id, current = self._begin_period(period, offset, options)
        with self.lock(name, **options) as lock:
            if _native.once_check(lock._handle, current):
                return False

            refuse_deferred(job(lock, period_id))
            _native.once_commit(lock._handle, current)
            return True

    def inspect(self, name: str | None = None) -> list[Entry]:
        """Return the holders and waiters of one lock, or of all locks.

        With file:, the list omits flock(1), and other users of a path.
        """
        return self._inspect(name)

    def connect(self) -> None:
        """Connect within 5 seconds, to detect a configuration problem early. Optional."""
        _native.connect(self._handle)

    def close(self) -> None:
        """Release all locks and disconnect. Holders see a loss, and waiters get `ClientClosed`."""
        self._close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _open(self) -> None:
        super()._open()
        self._watcher = LossWatcher(self._handle)

    def _acquire(self, request: Request, on_lost: OnLost) -> Lock:
        check_on_lost(on_lost)
        lock_id = next(lock_ids)
        handle, granted = _native.acquire_begin(self._handle, request, lock_id, _budget_ms())
        try:
            if not granted:
                _wait(handle)
            lock = unreleased[lock_id] = Lock(self, handle, lock_id)
            if on_lost:
                self._watcher.add(lock, on_lost)
            return lock
        except BaseException:
            _native.release_async(handle)
            unreleased.pop(lock_id, None)
            self._watcher.remove(lock_id)
            raise


class Lock(BaseLock):
    """A lock that a `Client` has acquired. Any thread may use or release it."""

    __slots__ = ()
    _client: Client

    def release(self) -> None:
        """Release the lock. Does nothing if called again, or in a forked child.

        Raises:
            LockLost: The lock had already been lost.
            Unreachable: There was no reply within 5 seconds. The lock expires within its TTL.
        """
        if not self._released:
            self._finish_release()

    def _finish_release(self) -> None:
        """Start the release unless another call has, and report its result."""
        try:
            self._client._watcher.remove(self._id)
            if not _native.release_begin(self._handle, _budget_ms()):
                _wait(self._handle)
        except InvalidArgument:
            pass  # this is a forked child
        except BaseException:
            _native.release_async(self._handle)  # KeyboardInterrupt may have come first
            raise
        finally:
            self._mark_released()

    def verify(self) -> None:
        """Check with the service that the lock is held, or raise `LockLost` or `Unreachable`."""
        _native.verify(self._handle)

    def extend(self, ttl: Duration) -> None:
        """Make a `fixed` lease last at least `ttl` from now. Raises like `verify`."""
        _native.extend(self._handle, to_ms("ttl", ttl))

    def __enter__(self) -> Self:
        if not self.held:
            self.release()  # __exit__ will not run
            self.check()
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            self._finish_release()
        except Error as release_error:
            if error is None:
                raise
            add_note(error, f"pawl: {release_error}")


class LockContext:
    """Acquires a lock for each `with` block or decorated call. Threads may share it."""

    def __init__(self, client: Client, request: Request, on_lost: OnLost) -> None:
        # Python checks for signals after a C call such as functools.partial, but not a lambda.
        self._acquire: Callable[[], Lock] = lambda: client._acquire(request, on_lost)
        self._blocks: OpenBlocks[Lock] = OpenBlocks()

    def __enter__(self) -> Lock:
        lock = self._acquire()
        try:
            self._blocks.push(threading.get_ident(), lock)
        except BaseException:  # KeyboardInterrupt
            lock.release()
            raise
        return lock

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self._blocks.pop(threading.get_ident()).__exit__(_type, error, _traceback)

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        # The bodies of these functions would run after the release.
        if inspect.iscoroutinefunction(function):
            raise TypeError("cannot decorate a coroutine function; use AsyncClient")
        _refuse_generator(function)

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            lock = self._acquire()
            try:
                with lock:
                    return refuse_deferred(function(*args, **kwargs))
            finally:
                lock.release()  # KeyboardInterrupt can skip __exit__

        return locked


class LossWatcher:
    """Runs a client's `on_lost` callbacks. Its thread starts with the first callback."""

    def __init__(self, handle: _native.Client) -> None:
        self._handle = handle
        self._callbacks: dict[int, Callable[[], object]] = {}
        self._start_mutex = threading.Lock()
        self._started = False

    def add(self, lock: Lock, callback: Callable[[], object]) -> None:
        with self._start_mutex:
            if not self._started:
                fd = _native.event_fd(self._handle)
                threading.Thread(target=self._run, args=(fd,), name="pawl", daemon=True).start()
                self._started = True

        self._callbacks[lock._id] = callback
        if not lock.held:  # the thread may have discarded the event already
            self._notify(lock._id)

    def remove(self, lock_id: int) -> OnLost:
        return self._callbacks.pop(lock_id, None)

    def _notify(self, lock_id: int) -> None:
        try:
            if callback := self.remove(lock_id):
                callback()
        except (Exception, SystemExit):
            logger.exception("an on_lost callback failed")

    def _run(self, fd: int) -> None:
        poller = select.poll()
        poller.register(fd, select.POLLIN)

        pid = os.getpid()
        while os.getpid() == pid:  # a greenlet survives fork
            poller.poll()
            for event, lock_id, _, _ in _native.events(self._handle):
                if event == _native.CLOSED:
                    return
                if event == _native.LOST:
                    self._notify(lock_id)


def _refuse_generator(function: Callable[..., object]) -> None:
    for layer in (function, inspect.unwrap(function)):
        if inspect.isgeneratorfunction(layer) or inspect.isasyncgenfunction(layer):
            raise TypeError("a generator would run after the release; acquire the lock inside it")


def _budget_ms() -> int:
    """Return how long libpawl may block this thread. Under gevent, the holder may share it."""
    return 0 if time.sleep.__module__.startswith("gevent") else WAIT_BUDGET_MS


def _wait(handle: _native.Lock) -> None:
    budget_ms = _budget_ms()
    while not _native.wait(handle, budget_ms):
        if budget_ms == 0:
            time.sleep(POLL_SECONDS)
