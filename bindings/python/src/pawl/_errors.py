"""Exceptions."""

import re


class Error(Exception):
    """The base class of pawl's exceptions. An attribute that does not apply is None.

    Attributes:
        name: The lock's name.
        holder: For `Busy`, a description of the holder, if it is known.
        reason: For `LockLost`, "expired", "revoked", "session", "max_hold" or "closed".
    """

    name: str | None = None
    holder: str | None = None
    reason: str | None = None


class Busy(Error):
    """Another holder has the lock. With a timeout other than 0, the class is `Timeout`."""


class Timeout(Busy, TimeoutError):
    """The lock or resource stayed busy until the timeout."""


class Deadlock(Error):
    """The thread or task would wait for a lock that one of its own open blocks holds."""


class InvalidTicket(Error):
    """The ticket has been used, has expired, or its lock was broken. Nothing has changed."""


class LockLost(Error):
    """The lock is no longer held. Another process may have acquired it."""


class Unreachable(Error, ConnectionError):
    """The service is down or did not reply in time. pawl never raises this after a block."""


class Denied(Error, PermissionError):
    """The service or the file system denies access."""


class Unsafe(Error):
    """The configuration cannot provide the required guarantee."""


class InvalidArgument(Error, ValueError):
    """A name, URL, option or connection is invalid, or the token has not sealed the store."""


class Unsupported(Error):
    """The backend lacks the feature."""


class Overloaded(Error):
    """The client already has `max_pending` acquisitions in progress."""


class ClientClosed(Error):
    """The client has been closed."""


class Skipped(Error):
    """`once` was too late: it began more than a period ago, or a later period is done."""


class Refused(Error):
    """A fence refused a write."""


class StaleToken(Refused):
    """Another holder has sealed the store, or `single_use` forbids a second write.

    Roll back. To try again, acquire the lock again and read again.
    """


class WrongLock(Refused):
    """The lock is local, but a server's lock has raised its fence."""


class BadToken(Refused):
    """The token is out of range or too far ahead, or a protected table was written unfenced."""


# The stable codes of pawl.h.
_BY_CODE: dict[int, type[Error]] = {
    1: Busy,
    2: Timeout,
    4: LockLost,
    5: Unreachable,
    6: Denied,
    7: Unsafe,
    8: InvalidArgument,
    9: Unsupported,
    11: Overloaded,
    12: ClientClosed,
    14: Skipped,
    15: Deadlock,
    16: InvalidTicket,
    101: StaleToken,
    102: WrongLock,
    103: BadToken,
    104: BadToken,
}
_REASONS = dict(enumerate(["expired", "revoked", "session", "max_hold", "closed"]))


_PASSWORD = re.compile(
    r"[:/]/[^/:]*:[^@]*@|@(tcp\(|unix\(|/)|(^|[^\w-])(ssl)?(password|pwd)\s?=", re.I
)
_UNPRINTABLE = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")


def shown(name: str) -> str:
    """Return a name for a message. It may be a misplaced connection string, or a user's input."""
    return "***" if _PASSWORD.search(name) else _UNPRINTABLE.sub("?", name)


def from_code(
    code: int, message: str, name: str | None = None, holder: str = "", reason: int = -1
) -> Error:
    error = _BY_CODE.get(code, Error)(f'lock "{shown(name)}": {message}' if name else message)
    error.name = name
    error.holder = holder or None
    error.reason = _REASONS.get(reason) if isinstance(error, LockLost) else None
    return error
