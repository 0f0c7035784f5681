"""Distributed locks with fencing tokens.

    with pawl.Client("redis://cache").lock("report") as lock:
        print(lock.token)

Start with `Client` or `AsyncClient`. Name a store in the lock option `seal`. Then `transaction`,
`fence`, `fenced_eval` and `fenced_replace` reject the writes of a holder that has been replaced.
All durations are seconds or `datetime.timedelta` values.
"""

# A module that was built from source links OpenSSL by name, and the first library of that name
# serves the whole process. asyncio loads the interpreter's own, which may be newer.
import asyncio as _  # noqa: F401
import importlib as _importlib
import typing as _typing

from . import _native
from ._asyncio import AsyncClient, AsyncLock, AsyncLockContext
from ._base import current_lock
from ._blocking import Client, Lock, LockContext
from ._errors import (
    BadToken,
    Busy,
    ClientClosed,
    Deadlock,
    Denied,
    Error,
    InvalidArgument,
    InvalidTicket,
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
    transaction,
)
from ._files import fenced_replace, fenced_replace_async
from ._libraries import Adapter, Store
from ._seal import seal, seal_async
from ._types import (
    UNKNOWN_BACKEND,
    BreakResult,
    Duration,
    Entry,
    Event,
    GrantLike,
    Grant,
    LockOptions,
    Name,
    Names,
    OnLost,
    Outcome,
    Password,
    Sealable,
)

__version__ = _native.VERSION.split()[0]
__all__ = [
    "Adapter",
    "AsyncClient",
    "AsyncLock",
    "AsyncLockContext",
    "BadToken",
    "BreakResult",
    "Busy",
    "Client",
    "ClientClosed",
    "Collector",
    "Deadlock",
    "Denied",
    "Duration",
    "Entry",
    "Error",
    "Event",
    "GrantLike",
    "Grant",
    "InvalidArgument",
    "InvalidTicket",
    "Lock",
    "LockContext",
    "LockLost",
    "LockOptions",
    "Name",
    "Names",
    "OnLost",
    "Outcome",
    "Overloaded",
    "Password",
    "Refused",
    "Sealable",
    "Skipped",
    "StaleToken",
    "Store",
    "Timeout",
    "UNKNOWN_BACKEND",
    "Unreachable",
    "Unsafe",
    "Unsupported",
    "WrongLock",
    "classify",
    "current_lock",
    "fence",
    "fence_async",
    "fenced_eval",
    "fenced_eval_async",
    "fenced_replace",
    "fenced_replace_async",
    "install",
    "install_async",
    "install_sql",
    "metrics",
    "refusals",
    "seal",
    "seal_async",
    "transaction",
]


def metrics() -> str:
    """Return the metrics of all clients in this process, in Prometheus text format."""
    return _native.metrics()


class Collector:
    """Exports `metrics`: `prometheus_client.REGISTRY.register(pawl.Collector())`."""

    def collect(self) -> _typing.Iterable[_typing.Any]:
        parser = _importlib.import_module("prometheus_client.parser")
        return list(parser.text_string_to_metric_families(metrics()))


# Tracebacks and Celery's stored results then show the public names.
for _name in __all__:
    if isinstance(_class := globals()[_name], type) and issubclass(_class, Error):
        _class.__module__ = __name__
