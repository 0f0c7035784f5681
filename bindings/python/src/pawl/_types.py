"""Options and results, and their conversion for libpawl."""
import math
import os
import re
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import NamedTuple, Protocol, TypedDict
from urllib.parse import quote

from ._errors import InvalidArgument

Duration = float | timedelta
Names = str | Iterable[str]
OnLost = Callable[[], object] | None
Request = tuple[tuple[str, ...], int, int, int, bool, int, bool, str | None]

FOREVER = 2**63 - 1


class LockOptions(TypedDict, total=False):
    """The keyword arguments of `lock`, `acquire` and `once`.

    Attributes:
        timeout: How long to wait. 0 tries once. By default, there is no limit.
        ttl: Replaces the client's TTL. PostgreSQL refuses that.
        max_hold: After this time, the lock is reported lost and then released.
        shared: Admits other shared holders at the same time.
        slots: Makes the name a semaphore for 1 to 1024 holders. A token fences only its own slot.
        fixed: Turns renewal off. The lock is lost after its TTL, unless it is extended.
        label: Replaces the client's label. On PostgreSQL, this needs `?pooler=transaction`.
    """

    timeout: Duration | None
    ttl: Duration | None
    max_hold: Duration | None
    shared: bool
    slots: int
    fixed: bool
    label: str | None


class Fence(Protocol):
    """The name and token that a store checks: a `Lock`, an `AsyncLock` or a `Grant`."""

    @property
    def name(self) -> str: ...

    @property
    def token(self) -> int: ...


class Grant(NamedTuple):
    """A lock name and its fencing token. Unlike a lock, it can be sent to another process.

    Attributes:
        service: The scheme of the lock's URL, if known. A fence that a server's lock has raised
            refuses the tokens of "file" and "mem".
    """

    name: str
    token: int
    service: str | None = None


class Entry(NamedTuple):
    """A holder or waiter. Unknown values are None or 0.

    Attributes:
        position: The position in the queue, starting at 1, or 0 for a holder.
        since: Seconds since 1970.
        remaining: Seconds until the lease expires.
    """

    name: str | None
    held: bool
    shared: bool
    position: int
    token: int
    label: str | None
    host: str | None
    user: str | None
    command: str | None
    pid: int
    since: float
    remaining: float


def absolute_url(url: str) -> str:
    """Resolve a relative path, so that handles opened after a chdir use the same files."""
    if not re.match(r"(file|dir):(?![/:?]|%2[Ff]|$)", url):
        return url

    directory = quote(os.getcwdb()).rstrip("/")
    return url.replace(":", f":{directory}/", 1)


def to_ms(option: str, duration: Duration) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if math.isnan(seconds) or seconds < 0:
        raise InvalidArgument(f"{option} must be 0 or more seconds, not {seconds}")
    return math.ceil(min(seconds * 1000, FOREVER))


def to_positive_ms(option: str, duration: Duration) -> int:
    """Refuse 0, which libpawl would replace with its default."""
    if not duration:
        raise InvalidArgument(f"{option} must be more than 0 seconds")
    return to_ms(option, duration)


def lock_request(
    name: Names,
    timeout: Duration | None = None,
    ttl: Duration | None = None,
    max_hold: Duration | None = None,
    shared: bool = False,
    slots: int = 1,
    fixed: bool = False,
    label: str | None = None,
) -> Request:
    if slots < 1:
        raise InvalidArgument(f"slots must be at least 1, not {slots}")

    return (
        (name,) if isinstance(name, (str, bytes)) else tuple(name),
        FOREVER if timeout is None else to_ms("timeout", timeout),
        0 if ttl is None else to_positive_ms("ttl", ttl),
        0 if max_hold is None else to_positive_ms("max_hold", max_hold),
        shared,
        slots,
        fixed,
        label,
    )
