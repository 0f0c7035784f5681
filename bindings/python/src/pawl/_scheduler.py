"""How the blocking interface waits: in a thread, or in a greenlet of gevent or eventlet.

Each call asks again, because a server such as gunicorn patches the process after it has imported
the application.
"""
from __future__ import annotations

import functools
import select
import sys
import threading
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")

_poll: Any = getattr(select, "poll", None)  # eventlet removes it, perhaps while a thread needs it


class Scheduler(NamedTuple):
    """What pawl needs from a concurrency library."""

    current: Callable[[], Any]  # identifies the event loop
    spawn: Callable[[Callable[[], None]], object]
    wait_read: Callable[[int], object]
    event: Callable[[], threading.Event]
    run_in_thread: Callable[[Callable[[], Any]], Any]


def _wait_read(fd: int) -> None:
    poller = _poll()
    poller.register(fd, select.POLLIN)
    poller.poll()


THREADS = Scheduler(
    lambda: Scheduler,
    lambda function: threading.Thread(target=function, name="pawl", daemon=True).start(),
    _wait_read,
    threading.Event,
    lambda function: function(),
)


def scheduler() -> Scheduler:
    modules = sys.modules
    if "gevent.monkey" in modules and modules["gevent.monkey"].is_module_patched("socket"):
        import gevent.event
        import gevent.socket

        hub = gevent.get_hub
        apply = hub().threadpool.apply
        return Scheduler(hub, gevent.spawn, gevent.socket.wait_read, gevent.event.Event, apply)

    if "eventlet.patcher" in modules and modules["eventlet.patcher"].is_monkey_patched("socket"):
        from eventlet import hubs, spawn, tpool
        from eventlet.green.threading import Event

        wait_read = functools.partial(hubs.trampoline, read=True)
        return Scheduler(hubs.get_hub, spawn, wait_read, Event, tpool.execute)
    return THREADS


def call(function: Callable[..., T], *args: Any) -> T:
    """Call a function that blocks in libpawl, and let other greenlets run."""

    def capture() -> T | Exception:
        try:
            return function(*args)
        except Exception as error:  # a thread pool would print it
            return error

    result: T | Exception = scheduler().run_in_thread(capture)
    if isinstance(result, Exception):
        raise result
    return result
