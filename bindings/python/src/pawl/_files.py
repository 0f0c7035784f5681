"""Fenced writes of files."""

import asyncio
import inspect
import os
import weakref
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from . import _native
from ._base import grants_of
from ._errors import InvalidArgument
from ._scheduler import call, call_async
from ._steps import needs_await
from ._types import Duration, GrantLike, Path, absolute_path, to_ms

_PART_SIZE = 256 * 1024

# By ID, each stream that a call has read only in part, or a weak reference to it.
_unfinished: dict[int, object] = {}


class _Reader(Protocol):
    def read(self, size: int, /) -> bytes: ...


class _AsyncReader(Protocol):
    def read(self, size: int, /) -> Awaitable[bytes]: ...


_Bytes = bytes | bytearray | memoryview
_Content = _Bytes | _Reader | Iterable[_Bytes]


def fenced_replace(
    content: _Content,
    path: Path,
    lock: GrantLike,
    *,
    single_use: bool = False,
    timeout: Duration = 10,
    writer: str | None = None,
) -> None:
    """Replace the file `path` with `content`, unless the token is stale.

    Readers and a crash see the old content or the new. An existing file keeps its mode and ACL.

    Args:
        content: Bytes, an iterable of bytes, or a binary file, which is read from its position and
            stays open. If reading raises, `path` is unchanged. For an empty file, pass `b""`.
            If a call stops in the middle of a stream, later calls refuse that object.
        lock: A lock with one name, or a `Grant`. It must have sealed the file's directory, or an
            enclosing one.
        single_use: Refuse a token that has already replaced a file.
        timeout: How long to wait for other writers.
        writer: The name that refusals show. The default describes this process.

    Raises:
        StaleToken, WrongLock, BadToken: As for `fence`. The file is unchanged.
        InvalidArgument: The token has not sealed the directory, or a stream yields no bytes or
            has been read in part.
        Denied: A path is missing, or permission is denied.
        Unsafe: The fence is damaged, or `path` is not a regular file.
        Timeout: Other writers kept the fence locked.
    """
    draft = _Draft(content, path, lock)
    try:
        call(draft.open, timeout, writer, single_use)
        with _reading(content):
            for part in _parts(content):
                call(draft.write, part)
        call(draft.publish)
    finally:
        call(draft.close)


@needs_await
async def fenced_replace_async(
    content: _Content | _AsyncReader | AsyncIterable[_Bytes],
    path: Path,
    lock: GrantLike,
    *,
    single_use: bool = False,
    timeout: Duration = 10,
    writer: str | None = None,
) -> None:
    """Like `fenced_replace`, for asyncio. `content` can also be an asynchronous file or iterable.

    Other content is read in a thread. A call that is cancelled after the end of the content may
    still replace the file.
    """
    draft = _Draft(content, path, lock)
    try:
        await call_async(draft.open, timeout, writer, single_use)
        with _reading(content):
            async for part in _parts_async(content):
                await call_async(draft.write, part)
        await call_async(draft.publish)
    finally:
        await asyncio.shield(call_async(draft.close))


class _Draft:
    """Has the only lasting reference to a native draft.

    After a cancellation, `close` can run while another thread is still in a call. The draft is then
    discarded when that call returns.
    """

    def __init__(self, content: object, path: Path, lock: GrantLike) -> None:
        if isinstance(content, (str, os.PathLike)):
            raise TypeError('pass the content as text.encode(), or a file as open(path, "rb")')
        self._grant, *others = grants_of(lock)
        if others:
            raise InvalidArgument("one lock name protects a file; pass one of the lock's grants")
        self._path = absolute_path(path)
        self._handle: Any = None
        self._closed = False
        self._has_content = isinstance(content, _Bytes)

    def open(self, timeout: Duration, writer: str | None, single_use: bool) -> None:
        wait_ms = to_ms("timeout", timeout)
        self._handle = _native.draft_open(self._path, self._grant, wait_ms, writer, single_use)
        if self._closed:
            self.close()

    def write(self, part: object) -> None:
        if not isinstance(part, _Bytes):
            raise TypeError(f"the content must consist of bytes, not {type(part).__name__}")
        for start in range(0, len(part), _PART_SIZE):
            piece = bytes(part[start : start + _PART_SIZE])
            _native.draft_write(self._handle, self._grant.name, piece)
            self._has_content = True

    def publish(self) -> None:
        if not self._has_content:
            raise InvalidArgument(
                "the stream yields no bytes, perhaps because it has been read; open it again or "
                'call seek(0), and for an empty file, pass b""'
            )
        _native.draft_publish(self._handle, self._grant.name)

    def close(self) -> None:
        self._closed = True
        self._handle = None


@contextmanager
def _reading(content: Any) -> Iterator[None]:
    """Refuse a stream that an earlier block has not finished, because only its rest would be read.

    Rewinding does not lift the refusal. A cancelled read can still be running in a thread, and
    would take the first part.
    """
    is_iterable = isinstance(content, (Iterable, AsyncIterable))
    if not (hasattr(content, "read") or (is_iterable and not isinstance(content, Collection))):
        yield
        return

    key = id(content)
    if key in _unfinished:
        raise InvalidArgument(
            "an earlier call has read a part of this stream, so the file would be incomplete; "
            "open the stream again for each attempt, or pass bytes"
        )
    try:
        _unfinished[key] = weakref.ref(content, lambda _: _unfinished.pop(key, None))
    except TypeError:  # as for the result of map(), which must then keep its ID
        _unfinished[key] = content

    yield
    del _unfinished[key]  # an exception skips this


def _parts(content: Any) -> Iterator[object]:
    if isinstance(content, _Bytes):
        yield content
    elif not hasattr(content, "read"):
        yield from content
    else:
        yield from iter(lambda: content.read(_PART_SIZE), b"")


async def _parts_async(content: Any) -> AsyncIterator[object]:
    if isinstance(content, _Bytes):
        yield content
    elif inspect.iscoroutinefunction(getattr(content, "read", None)):
        while (part := await content.read(_PART_SIZE)) != b"":
            yield part
    elif isinstance(content, AsyncIterable):
        async for part in content:
            yield part
    else:
        parts, end = _parts(content), object()
        while (part := await asyncio.to_thread(next, parts, end)) is not end:
            yield part
