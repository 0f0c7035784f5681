"""What the blocking and asyncio interfaces share: handle lifetimes, fork and local state."""
from __future__ import annotations

import inspect
import itertools
import logging
import math
import os
import sys
import weakref
from datetime import timedelta
from types import FrameType
from typing import Any, Generic, TypeVar

from . import _native
from ._errors import Error, InvalidArgument, LockLost
from ._types import (
    FOREVER,
    Duration,
    Entry,
    Fence,
    Grant,
    LockOptions,
    OnLost,
    absolute_url,
    to_ms,
    to_positive_ms,
)

T = TypeVar("T")

# The interval of a wait that can neither block its thread nor receive an event.
POLL_SECONDS = 0.002

logger = logging.getLogger("pawl")
lock_ids = itertools.count(1)

# Garbage collection must not release a lock, because its critical section may still be running.
unreleased: dict[int, BaseLock] = {}

_open_clients: weakref.WeakSet[BaseClient] = weakref.WeakSet()


class BaseClient:
    def __init__(
        self,
        url: str,
        *,
        ttl: Duration = 15,
        margin: Duration | None = None,
        label: str | None = None,
        for_correctness: bool = False,
        guarded: bool = False,
        max_pending: int = 131072,
    ) -> None:
        """Create a client. It connects on first use.

        A client can be shared by threads, inherited through fork, and pickled. Another process
        gets its own connections and none of the locks. The client closes at interpreter exit.

        Args:
            url: The lock service, such as "redis://host" or "file:". See pawl-url(7).
            ttl: How long a lock outlives a dead holder, from 0.1 seconds to 24 hours.
            margin: A lock counts as lost this long before it expires. At most half of the TTL.
            label: Text that `inspect` and `pawl who` show.
            for_correctness: Refuses backends that can reassign the lock of a paused holder.
            guarded: States that a guard checks the tokens, so `for_correctness` accepts leases.
            max_pending: Limits the acquisitions in progress, including waiting ones.

        Raises:
            InvalidArgument: The URL is malformed, or an option is out of range.
            Unsafe: The backend does not satisfy `for_correctness`.
        """
        url = absolute_url(url)
        ttl_ms = to_positive_ms("ttl", ttl)
        margin_ms = 0 if margin is None else to_positive_ms("margin", margin)
        self._settings = (url, ttl_ms, margin_ms, label, for_correctness, guarded, max_pending)
        self._open()

    def __getstate__(self) -> object:
        return self._settings

    def __setstate__(self, settings: Any) -> None:
        self._settings = settings
        self._open()

    def _open(self) -> None:
        self._handle = _native.open(*self._settings)
        self._service = _native.scheme(self._handle)
        self._finalize = weakref.finalize(self, _native.shutdown, self._handle)
        self._finalize.atexit = False  # too early; see common/exit.h
        _open_clients.add(self)

    def _close(self) -> None:
        _native.shutdown(self._handle)
        _open_clients.discard(self)
        for lock in unreleased.copy().values():
            if lock._client is self:
                unreleased.pop(lock._id, None)

    def _inspect(self, name: str | None) -> list[Entry]:
        return [Entry(*fields) for fields in _native.inspect(self._handle, name)]

    def _begin_period(
        self, period: Duration, offset: Duration, options: LockOptions
    ) -> tuple[str, bytes]:
        """Return the current period, and limit the timeout in `options` to its length."""
        if options.get("shared") or options.get("slots", 1) > 1:
            raise InvalidArgument("once() needs an exclusive lock; remove shared and slots")

        period_ms = to_ms("period", period)
        offset_s = offset.total_seconds() if isinstance(offset, timedelta) else offset
        offset_ms = to_ms("offset", abs(offset_s)) * (-1 if offset_s < 0 else 1)
        current = _native.once_period(self._handle, period_ms, offset_ms)
        timeout = options.get("timeout")
        if timeout is None:
            # A limited wait retries until it ends, which would hide a wrong URL for a whole period.
            _native.connect(self._handle)
        if timeout is None or to_ms("timeout", timeout) > period_ms:
            options["timeout"] = period
        return current


class BaseLock:
    __slots__ = ("_client", "_handle", "_id", "_released", "__weakref__")

    def __init__(self, client: BaseClient, handle: _native.Lock, lock_id: int) -> None:
        self._client = client
        self._handle = handle
        self._id = lock_id
        self._released = False

    def __repr__(self) -> str:
        return f"<pawl.{type(self).__name__} {self.name!r} token={self.token} held={self.held}>"

    @property
    def name(self) -> str:
        """The lock's name, the first of several names, or the name of the granted slot."""
        return self.grants[0].name

    @property
    def token(self) -> int:
        """The fencing token. It is higher than all earlier tokens for `name`."""
        return self.grants[0].token

    @property
    def grants(self) -> list[Grant]:
        """Each name with its token, in the order of the request."""
        service = self._client._service
        return [Grant(name, token, service) for name, token in _native.grants(self._handle)]

    @property
    def slot(self) -> int:
        """The granted slot of a semaphore, starting at 1, or 0 for a plain lock."""
        return _native.slot(self._handle)

    @property
    def held(self) -> bool:
        """Whether the lock is neither released nor known to be lost. Does no I/O."""
        return _native.remaining_ms(self._handle) > 0

    @property
    def remaining(self) -> float:
        """Seconds until the lock expires unless it is renewed, or infinity if it has no lease."""
        remaining_ms = _native.remaining_ms(self._handle)
        return math.inf if remaining_ms == FOREVER else remaining_ms / 1000

    def check(self) -> None:
        """Raise `LockLost` unless the lock is `held`. Does no I/O."""
        if not self.held:
            raise LockLost(f"the lock {self.name!r} is no longer held")

    def _mark_released(self) -> None:
        self._released = True
        unreleased.pop(self._id, None)


class OpenBlocks(Generic[T]):
    """The open blocks of one context manager, whose enter and exit methods call `push` and `pop`.

    Generators and coroutines can leave their blocks in any order, and in another thread or task.
    So a block is identified by the frame that runs its `with` statement.
    """

    def __init__(self) -> None:
        self._origins: dict[T, tuple[FrameType | None, object]] = {}

    def push(self, owner: object, block: T) -> None:
        self._origins[block] = (sys._getframe(1).f_back, owner)

    def pop(self, owner: object) -> T:
        block = self._find(sys._getframe(1).f_back, owner)
        del self._origins[block]
        return block

    def _find(self, frame: FrameType | None, owner: object) -> T:
        origins = self._origins.copy()
        for block, (entered_in, _) in reversed(origins.items()):
            if entered_in is frame:
                return block

        # A wrapper such as ExitStack enters and leaves in different frames.
        for block, (_, entered_by) in reversed(origins.items()):
            if entered_by == owner or len(origins) == 1:
                return block
        raise RuntimeError("this thread or task has not entered the lock")


def grants_of(lock: Fence) -> list[Grant]:
    if isinstance(lock, BaseLock):
        return lock.grants
    if isinstance(lock, Grant):
        return [lock]
    return [Grant(lock.name, lock.token)]


def check_on_lost(on_lost: OnLost) -> None:
    if on_lost and inspect.iscoroutinefunction(on_lost):
        raise TypeError("on_lost must be a plain function, such as the set method of an Event")


def refuse_deferred(result: T) -> T:
    """Refuse the result of a call whose body has not run yet. A wrapper can hide such a call."""
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise TypeError("an awaitable would run after the release; use AsyncClient and await it")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("a generator would run after the release; acquire the lock inside it")
    return result


def _reopen_in_child() -> None:
    """Close inherited descriptors at once, or an idle child would keep a dead parent's locks."""
    for lock in list(unreleased.values()):
        lock._mark_released()

    for client in list(_open_clients):
        client._finalize()
        try:
            client._open()
        except Error as error:
            logger.error("cannot reopen a client after fork: %s", error)


os.register_at_fork(after_in_child=_reopen_in_child)
