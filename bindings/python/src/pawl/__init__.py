"""Distributed locks with fencing tokens.

    with pawl.Client("redis://cache").lock("report") as lock:
        print(lock.token)

Start with `Client` or `AsyncClient`. `pawl.postgres` and `Guard` reject the writes of a holder that
has lost its lock. All durations are seconds or `datetime.timedelta` values.
"""
from . import _native, postgres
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
from ._guard import Guard, Record
from ._types import Entry, Fence, Grant, LockOptions

__version__ = _native.VERSION.split()[0]
__all__ = [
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
    "metrics",
    "postgres",
]


def metrics() -> str:
    """Return the metrics of all clients in this process, in Prometheus text format."""
    return _native.metrics()
