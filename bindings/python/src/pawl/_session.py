"""A client's state in one process, and the delivery of its events and passwords."""
from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import os
import socket
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from . import _native
from ._errors import Error, InvalidArgument, from_code
from ._scheduler import Scheduler, in_reader, scheduler
from ._types import Event, Password

if TYPE_CHECKING:
    from ._base import BaseLock

logger = logging.getLogger("pawl")

# The stable event types of pawl.h.
_GRANTED, _FAILED, _LOST, _RELEASED, _CLOSED = 1, 2, 3, 6, 13
_PROBLEMS = {4: "degraded", 5: "recovered", 9: "renewal_late", 10: "warning"}
_LEVELS = {"granted": logging.DEBUG, "released": logging.DEBUG, "recovered": logging.INFO}


class Session:
    """Owns a libpawl client, and reads its event descriptor.

    Each event loop that uses the client reads the descriptor, as does one thread for callers
    without a loop. Whichever reader gets an event delivers it, so waiters must be thread-safe.
    """

    def __init__(
        self, settings: Any, password: Password, on_event: Callable[[Event], object] | None
    ) -> None:
        self.pid = os.getpid()
        self._password = serve_password(password)
        self.handle = _native.open(settings, self._password)
        self.service = _native.scheme(self.handle)
        self.on_event = on_event
        self._may_block = self.service in ("file", "mem") or password is not None
        # Both by lock ID. A waiter receives the result of an acquisition or release.
        self.held: dict[int, BaseLock] = {}
        self.waiters: dict[int, Callable[[Error | None], object]] = {}
        self._readers: weakref.WeakKeyDictionary[Any, object] = weakref.WeakKeyDictionary()

    def can_send_directly(self) -> bool:
        """Whether an event loop's thread should send the request of the only waiter itself.

        The server then works while libpawl's thread wakes up. Several requests are better left to
        that thread, which batches them. So are local locks, and logins that wait for a password.
        """
        return len(self.waiters) == 1 and not self._may_block

    def report(self, event: Event) -> None:
        level = _LEVELS.get(event.type, logging.WARNING)
        run_callback("logging", lambda: logger.log(level, event.message, extra={"pawl": event}))
        if self.on_event:
            run_callback("on_event", self.on_event, event)

    def read_in_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        def read() -> None:
            if not self._dispatch():
                asyncio.get_running_loop().remove_reader(fd)

        if loop not in self._readers:
            fd = _native.event_fd(self.handle)
            # Otherwise every loss would be logged with the trace ID of the first caller.
            contextvars.Context().run(loop.add_reader, fd, read)
            self._readers[loop] = True

    def read_in_background(self, tasks: Scheduler) -> None:
        def read() -> None:
            in_reader.set(True)
            while os.getpid() == self.pid:  # a greenlet survives fork
                if not self._dispatch():
                    return os.close(fd)
                tasks.wait_read(fd)

        # A mutex could freeze the process if gevent patched it later.
        key = tasks.current()
        if self._readers.setdefault(key, read) is not read:
            return
        try:
            # A forked child closes the original, which its event loop would still be polling.
            fd = os.dup(_native.event_fd(self.handle))
            self._readers[key] = True
            tasks.spawn(read)
        except BaseException as error:
            del self._readers[key]
            if not isinstance(error, RuntimeError):  # Python 3.12 starts no thread at exit
                raise
            logger.warning("losses are reported only at the release: %s", error)

    def _dispatch(self) -> bool:
        """Deliver the pending events. Returns False after the last one."""
        for kind, lock_id, token, details in _native.events(self.handle):
            if kind in (_GRANTED, _FAILED, _RELEASED):
                if waiter := self.waiters.pop(lock_id, None):
                    waiter(from_code(*details) if details[0] else None)
                if kind == _RELEASED and (lock := self.held.get(lock_id)) and lock._abandoned:
                    lock._abandon()
            elif kind == _CLOSED:
                return False
            elif kind == _LOST and (lock := self.held.get(lock_id)):
                lock._notice_loss()
            elif kind in _PROBLEMS:
                _, message, name, *_ = details
                text = str(from_code(0, message or "the service replies again", name))
                self.report(Event(_PROBLEMS[kind], name, token, None, text))
        return True


def run_callback(what: str, callback: Callable[..., object], *args: object) -> None:
    try:
        callback(*args)
    except (Exception, SystemExit, asyncio.CancelledError):
        with contextlib.suppress(Exception):  # a faulty log handler must not end a reader
            logger.exception("%s failed", what)


def serve_password(function: Password) -> _native.Password | None:
    """Answer the requests of native/password.c until the result is garbage."""
    if function is None:
        return None

    def fetch() -> bytes:
        password = function()
        if not isinstance(password, str) or "\0" in password or len(password.encode()) > 8191:
            raise InvalidArgument("password must return a str of at most 8191 bytes without NUL")
        return password.encode()

    def serve() -> None:
        with ours, contextlib.suppress(ConnectionError):
            while True:
                tasks.wait_read(ours.fileno())
                if os.getpid() != pid or not ours.recv(1):
                    return
                try:
                    reply = fetch() + b"\0"
                except Exception:
                    logger.exception("password failed, so this login uses its last result")
                    reply = b"!"
                ours.sendall(reply)

    first, pid, tasks = fetch(), os.getpid(), scheduler()
    ours, theirs = socket.socketpair()
    handle = _native.password_open(theirs.detach(), first)
    tasks.spawn(serve)
    return handle
