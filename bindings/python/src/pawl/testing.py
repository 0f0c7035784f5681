"""Faults for an application's tests. They need a `Client` or `AsyncClient` with a mem: URL.

All clients of a process with the same URL share one service, so give each test its
own, such as f"mem:{uuid.uuid4()}".
"""

from . import _native
from ._base import BaseClient
from ._errors import LockLost

__all__ = ["lose", "set_reachable"]

_LOSS, _OUTAGE, _RECOVERY = 1, 2, 3  # see pawl.h


def lose(client: BaseClient, name: str) -> None:
    """Make every holder of `name` lose it. The name becomes free.

    On return, `client` has logged the loss, and a `Client` has called `on_lost`.

    Raises:
        InvalidArgument: Nobody holds `name`.
        Unsupported: The backend is not mem:.
    """
    session = client._session()
    # Hide the locks from the background reader, which could report them after this call.
    hidden = []
    for lock in session.held.copy().values():
        if any(name in (each, each.rpartition("#")[0]) for each, *_ in lock.grants):  # or a slot
            if session.held.pop(lock._id, None):
                hidden.append(lock)
    try:
        _native.simulate(session.handle, _LOSS, name)
    finally:
        for lock in hidden:
            try:
                lock.check()
                session.held[lock._id] = lock
            except LockLost as error:
                if error.reason:  # otherwise another thread has released it
                    lock._announce_loss(error)


def set_reachable(client: BaseClient, reachable: bool) -> None:
    """Start or end an outage. Requests fail with `Unreachable`, and leases are not renewed."""
    _native.simulate(client._session().handle, _RECOVERY if reachable else _OUTAGE, None)
