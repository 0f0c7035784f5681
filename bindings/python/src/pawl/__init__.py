"""Distributed locks with fencing tokens.

    with pawl.Client("redis://cache").lock("report") as lock:
        print(lock.token)

Start with `Client` or `AsyncClient`. `fence`, `fenced_eval` and `Guard` reject the writes of a
holder that has lost its lock. All durations are seconds or `datetime.timedelta` values.
"""
# A module that was built from source links OpenSSL by name, and the first library of that name
# serves the whole process. asyncio loads the interpreter's own, which may be newer.
import asyncio as _  # noqa: F401

from . import _native
from ._asyncio import AsyncClient, AsyncLock, AsyncLockContext
from ._blocking import Client, Lock, LockContext
from ._errors import (
    BadToken,
    Busy,
    ClientClosed,
    Denied,
    Error,
    InvalidArgument,
    LockLost,
    Overloaded,
    Refused,
    Skipped,
    StaleToken,
    Timeout,
    Unreachable,
    Unsafe,
    Unsupported,
    WrongLock,
)
from ._fence import (
    classify,
    fence,
    fence_async,
    fenced_eval,
    fenced_eval_async,
    install,
    install_async,
    install_sql,
    refusals,
    seal,
    seal_async,
)
from ._guard import Guard, Record
from ._libraries import Adapter, Store
from ._types import Duration, Entry, Fence, Grant, LockOptions, Names, OnLost

__version__ = _native.VERSION.split()[0]
__all__ = [
    "Adapter",
    "AsyncClient",
    "AsyncLock",
    "AsyncLockContext",
    "BadToken",
    "Busy",
    "Client",
    "ClientClosed",
    "Denied",
    "Duration",
    "Entry",
    "Error",
    "Fence",
    "Grant",
    "Guard",
    "InvalidArgument",
    "Lock",
    "LockContext",
    "LockLost",
    "LockOptions",
    "Names",
    "OnLost",
    "Overloaded",
    "Record",
    "Refused",
    "Skipped",
    "StaleToken",
    "Store",
    "Timeout",
    "Unreachable",
    "Unsafe",
    "Unsupported",
    "WrongLock",
    "classify",
    "fence",
    "fence_async",
    "fenced_eval",
    "fenced_eval_async",
    "install",
    "install_async",
    "install_sql",
    "metrics",
    "refusals",
    "seal",
    "seal_async",
]


def metrics() -> str:
    """Return the metrics of all clients in this process, in Prometheus text format."""
    return _native.metrics()
