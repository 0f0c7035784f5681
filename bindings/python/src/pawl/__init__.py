"""Distributed locks with fencing tokens.

    with pawl.Client("redis://cache").lock("report") as lock:
        print(lock.token)

Start with `Client` or `AsyncClient`. `fence`, `fenced_eval` and `Guard` reject the writes of a
holder that has lost its lock. All durations are seconds or `datetime.timedelta` values.
"""
from . import _native
from ._asyncio import AsyncClient, AsyncLock
from ._blocking import Client, Lock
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
from ._libraries import Adapter
from ._types import Entry, Fence, Grant, LockOptions

__version__ = _native.VERSION.split()[0]
__all__ = [
    "Adapter",
    "AsyncClient",
    "AsyncLock",
    "BadToken",
    "Busy",
    "Client",
    "ClientClosed",
    "Denied",
    "Entry",
    "Error",
    "Fence",
    "Grant",
    "Guard",
    "InvalidArgument",
    "Lock",
    "LockLost",
    "LockOptions",
    "Overloaded",
    "Record",
    "Refused",
    "Skipped",
    "StaleToken",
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
