"""The blocking interface."""

from __future__ import annotations

import contextlib
import functools
import inspect
import threading
from collections.abc import Callable, Iterator
from typing import ParamSpec, TypeVar

from . import _native
from ._base import (
    BaseClient,
    BaseContext,
    BaseLock,
    Campaign,
    LeaderWatch,
    OpenBlocks,
    raise_unless_hiding,
    refuse_deferred,
)
from ._compat import Self, Unpack
from ._errors import Busy, Error, LockLost
from ._scheduler import call, scheduler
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
    without_wait,
)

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
        self,
        name: Names | NameFunction,
        *,
        on_lost: OnLost = None,
        **options: Unpack[LockOptions],
    ) -> LockContext:
        """Return a context manager or decorator that holds a lock. See `acquire`.

        Leaving the block raises `LockLost` after a loss, unless the block itself raised. Any other
        error of pawl means that the block has not run.

        For a decorator, `name` can be a function. It receives the call's arguments by name, and
        only those that it asks for. A parameter that cannot be supplied raises TypeError. The
        decorated function gets its lock from `current_lock`.
        """
        return LockContext(self, name, on_lost, options)

    def acquire(
        self, name: Names, *, on_lost: OnLost = None, **options: Unpack[LockOptions]
    ) -> Lock:
        """Wait for a lock, which the caller must release. Locks are not reentrant.

        An exception from a signal handler, such as KeyboardInterrupt, cancels the wait.

        Args:
            name: 1 to 512 bytes of UTF-8, or a list of up to 256 names to acquire all or none.
                A repeated name counts once. With the URL "file:", a `Path` locks that file.
            on_lost: Called once if the lock is lost, usually in another thread. Must not block.
            **options: See `LockOptions`.

        Raises:
            Busy: The lock did not become free in time.
            Deadlock: An open block of this thread holds the lock.
            InvalidArgument: A name or option is invalid.
            InvalidTicket: The ticket has been used, has expired, or its lock was broken.
            Unsupported: The backend does not support an option.
        """
        seals = Seals(options)
        return self._acquire(self._request(name, options), on_lost, seals)

    def try_acquire(
        self, name: Names, *, on_lost: OnLost = None, **options: Unpack[LockOptions]
    ) -> Lock | None:
        """Like `acquire`, but return None if the lock is busy. The default timeout is 0."""
        seals = Seals(options)
        seals.check()
        try:
            lock = self.acquire(name, on_lost=on_lost, **without_wait(options))
        except Busy:
            return None

        lock._seal(seals)  # its Timeout does not mean that the lock is busy
        return lock

    def once(
        self,
        name: Names,
        period: Duration,
        job: Callable[[Lock, str], T],
        *,
        offset: Duration = 0,
        skip_if_busy: bool = False,
        **options: Unpack[LockOptions],
    ) -> Ran[T] | NotRun[T]:
        """Call `job(lock, period_id)` under the lock, unless it has succeeded in this period.

        `period` is a whole number of seconds that divides 24 hours. Periods follow the local
        clock. `offset` is --period-offset of pawl-run(1). If the job raises or crashes, the
        next caller repeats it. Use `period_id`, the period's start, as an idempotency key.
        If the job succeeds but its period cannot be recorded, that is only logged.

        With `skip_if_busy`, a lock that stays busy for `timeout` (default 0) skips the job.
        The stores in `seal` are sealed only if the job is due.

        Raises:
            Busy: The lock stayed busy for `timeout` or for one period.
            Skipped: This call began more than a period ago, or a later period is done.
            Unsupported: The backend is Redlock, or has no tokens.
        """
        _refuse_generator(job)
        seals = Seals(options)
        seals.check()
        period_id, current, connect = self._begin_period(period, offset, skip_if_busy, options)
        if connect:
            self.connect()
        lock = None
        try:
            with self.lock(name, **options) as lock:
                if call(_native.once_check, lock._handle, current):
                    return NotRun(False)

                seals.apply(lock)
                value = refuse_deferred(job(lock, period_id))
                call(lock._commit_period, current)
                return Ran(True, value)
        except Busy:
            if lock or not skip_if_busy:
                raise
            return NotRun(False)

    def lead(
        self,
        name: Name,
        job: Callable[[Lock, threading.Event], T],
        *,
        stop: threading.Event | None = None,
        **options: Unpack[LockOptions],
    ) -> T | None:
        """Call `job(lock, ended)` whenever this process becomes the leader, and return its result.

        A loss sets the event `ended`. The job must then return or raise, and the call campaigns
        again. It also retries after an outage or a timeout, with a delay of 0.1 to 5 seconds.

        The call ends if the job returns or raises while leading, or after any other error, such as
        `ClientClosed`. Setting `stop` sets `ended` and ends the call, with None if no job runs.

        Each term seals the stores in `seal`, which must be able to reconnect. The call campaigns
        again after a driver's error there, but ends if three seals in a row are stale although the
        lock is held. It rolls back a transaction that a lost term has left open.
        """
        _refuse_generator(job)
        tasks = scheduler()
        campaign = Campaign(self._name(name), options)
        seals = Seals(options, must_reconnect=True)
        request = self._request(name, options)
        stopped = stop or tasks.event()

        def relay_stop(ended: threading.Event) -> None:
            while not ended.wait(WAIT_BUDGET_MS / 1000):
                if stopped.is_set():
                    ended.set()

        while not stopped.wait(campaign.delay):
            ended = tasks.event()
            try:
                with campaign:
                    seals.check()
                    with self._acquire(request, ended.set, stop=stop) as lock:
                        campaign.lock = lock
                        seals.apply(lock)
                        _check_stop(stop)
                        campaign.leads = True
                        if stop:
                            tasks.spawn(functools.partial(relay_stop, ended))
                        return refuse_deferred(job(lock, ended))
                seals.reset()
            except _Stopped:
                break
            finally:
                ended.set()
        return None

    def leader(self, name: Name) -> Entry | None:
        """Return the holder of a lock, with the `label` that it passed to `lead`."""
        return next((entry for entry in self.inspect(name) if entry.held), None)

    def watch_leader(self, name: Name, interval: Duration = 1) -> Iterator[Entry | None]:
        """Yield `leader(name)` now and after each change. It polls, and outlasts outages."""
        watch = LeaderWatch(interval)
        while True:
            with watch:
                if watch.is_new(leader := self.leader(name)):
                    yield leader
            scheduler().event().wait(watch.interval)

    def break_lock(self, name: Name, *, immediate: bool = False) -> BreakResult | None:
        """Revoke a lock, or return None if it is free. See pawl-break(1).

        Most backends keep the lock unavailable for the rest of its TTL, unless `immediate` is set.

        Raises:
            Unsupported: The backend is file: or Redlock, or another program has written the key
                on Redis or etcd.
        """
        fields = call(_native.break_lock, self._session().handle, self._name(name), immediate)
        return BreakResult(*fields) if fields else None

    def inspect(self, name: Name | None = None) -> list[Entry]:
        """Return the holders and waiters of one lock, or of all locks.

        With file:, the list omits flock(1), and other users of a path.
        """
        entries = call(_native.inspect, self._session().handle, name and self._name(name))
        return [Entry(*fields) for fields in entries]

    def connect(self) -> None:
        """Check that the service replies. Other calls connect on demand.

        The first connection may take 20 seconds, or the URL's `connect_timeout`.
        """
        call(_native.connect, self._session().handle)

    def close(self) -> None:
        """Release all locks and disconnect. Holders see a loss, and waiters get `ClientClosed`."""
        self._close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _acquire(
        self,
        request: Request,
        on_lost: OnLost,
        seals: Seals | None = None,
        stop: threading.Event | None = None,
    ) -> Lock:
        if seals:
            seals.check()
        tasks = scheduler()
        lock = Lock(self, on_lost)
        lock._session.read_in_background(tasks)
        try:
            if tasks.yields:
                done = tasks.event()
                lock._session.waiters[lock._id] = lambda _: done.set()
                lock._begin(request, -1, True)
                while not done.wait(WAIT_BUDGET_MS / 1000 if stop else None):
                    _check_stop(stop)
            # In a greenlet, this only fetches the result.
            if lock._handle or not lock._begin(request, WAIT_BUDGET_MS, True):
                while not _native.wait(lock._handle, WAIT_BUDGET_MS):
                    _check_stop(stop)
            lock._finish_acquire()
            if seals:
                lock._seal(seals)
            return lock
        except BaseException:
            lock._abandon()
            raise


class _Stopped(BaseException):
    """The `stop` event of `lead` has ended a wait."""


def _check_stop(stop: threading.Event | None) -> None:
    if stop and stop.is_set():
        raise _Stopped


class Lock(BaseLock):
    """A lock that a `Client` has acquired. Any thread may use or release it."""

    def release(self) -> None:
        """Release the lock. Does nothing if called again, or in a forked child.

        If the service does not confirm the release within 5 seconds, that is only logged. The lock
        then expires within its TTL.

        Raises:
            LockLost: The lock had already been lost.
        """
        if not self._released:
            self._release()

    def release_after(self, delay: Duration) -> None:
        """Give up a `fixed` lease, but keep others out for `delay`. Raises like `release`.

        If the delay is refused with `InvalidArgument`, the lock is released without one.
        """
        try:
            delay_ms = to_ms("delay", delay)
            self._delaying = True
            call(self._release_after, delay_ms)
        finally:
            self.release()

    def detach(self, ttl: Duration) -> str:
        """End this hold, keep the lock reserved for `ttl`, and return a ticket.

        One caller in any process can pass the ticket to `Client.lock` with the same name, and so
        continue under the lock. Leaving this lock's block afterwards releases nothing.

        Raises:
            Unsupported: The backend is file:, Redlock or PostgreSQL without lease=on,
                or the lock is shared, a set
                or a slot. It is still held, as it is after `InvalidArgument`.
            LockLost: The lock had already been lost.
            Unreachable: There is no ticket, and the lock is released.
        """
        try:
            return call(_native.detach, self._handle, to_ms("ttl", ttl))
        finally:
            if not self.held:
                self.release()

    def _seal(self, seals: Seals) -> None:
        try:
            seals.apply(self)
        except BaseException:
            with contextlib.suppress(LockLost):
                self.release()
            raise

    def _release(self) -> None:
        """Start the release unless another call has, and report its result."""
        error = None
        try:
            self._on_lost = None
            tasks = scheduler()
            if self._delaying:
                return self._abandon()
            if not tasks.yields:
                while not _native.release_begin(self._handle, WAIT_BUDGET_MS):
                    pass
            else:
                done = tasks.event()
                if self._begin_release(lambda _: done.set()):
                    self._session.read_in_background(tasks)
                    done.wait()
                    _native.wait(self._handle, FOREVER)  # only fetches the result
                elif not _native.release_begin(self._handle, 0):
                    call(_native.release_begin, self._handle, FOREVER)
        except Error as release_error:
            error = release_error
        except BaseException:
            self._abandon()  # KeyboardInterrupt may have come first
            raise
        self._finish_release(error)

    def verify(self) -> None:
        """Check with the service that the lock is held, or raise `LockLost` or `Unreachable`."""
        call(_native.verify, self._handle)

    def extend(self, ttl: Duration) -> None:
        """Make a `fixed` lease last at least `ttl` from now. Raises like `verify`."""
        call(_native.extend, self._handle, to_ms("ttl", ttl))

    def __enter__(self) -> Self:
        try:
            self._open_block(blocks_thread=True)
            self.check()
        except BaseException as error:
            self.__exit__(None, error, None)
            raise
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            self._close_block()
            self._release()
        except LockLost as loss:
            raise_unless_hiding(loss, error)


class LockContext(BaseContext):
    """Acquires a lock for each `with` block or decorated call. Threads may share it."""

    def __init__(
        self,
        client: Client,
        name: Names | NameFunction,
        on_lost: OnLost,
        options: LockOptions,
    ) -> None:
        self._seals = Seals(options)
        super().__init__(client, name, on_lost, options)
        self._client = client
        self._blocks: OpenBlocks[Lock] = OpenBlocks()

    def __enter__(self) -> Lock:
        lock = self._client._acquire(self._request(), self._on_lost, self._seals)
        try:
            self._blocks.push(threading.get_ident(), lock.__enter__())
        except BaseException:  # KeyboardInterrupt
            lock._close_block()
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
        request = self._requests_for(function)

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            lock = self._client._acquire(request(*args, **kwargs), self._on_lost, self._seals)
            try:
                with lock:
                    return refuse_deferred(function(*args, **kwargs))
            finally:
                lock._owner = None  # KeyboardInterrupt can skip __exit__
                lock.release()

        return locked


def _refuse_generator(function: Callable[..., object]) -> None:
    for layer in (function, inspect.unwrap(function)):
        if inspect.isgeneratorfunction(layer) or inspect.isasyncgenfunction(layer):
            raise TypeError("a generator would run after the release; acquire the lock inside it")
