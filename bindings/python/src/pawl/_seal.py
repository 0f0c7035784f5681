"""Seals, which raise a store's fence: the lock option, and the manual call."""

import asyncio
import inspect
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from . import _native
from ._base import SHARED_REFUSAL, BaseLock, grants_of, refuse_deferred
from ._errors import InvalidArgument
from ._fence import open_blocks, refusals, refusals_of, root_cause
from ._libraries import Adapter, Link, Store
from ._scheduler import call, call_async, complete
from ._steps import invoke, needs_await, roll_back, run_and_commit, run_steps, run_steps_async
from ._types import UNKNOWN_BACKEND, GrantLike, Grant, LockOptions, Path, Sealable, absolute_path

_PATHS = (str, bytes, os.PathLike)
_REPEATABLE = 0  # in place of an acquisition's seal ID
_MAX_ATTEMPTS = 10
_MYSQL_DEADLOCK = 1213  # has SQLSTATE 40001, which not every driver shows

_sealing: dict[int, Grant] = {}  # by seal ID, the grants that applications' stores are sealing


def seal(db: Store | Path | Sealable, lock: GrantLike) -> None:
    """Raise the fence to a token from elsewhere, and commit. For your own lock, use its option.

    The store then refuses all earlier holders. Read only afterwards. A SQLAlchemy session loads its
    objects again. Unlike the option, this call can be repeated, so it cannot tell two grants with
    one token apart. If a store of your own passes the option's token on, that seal is strict.

    `db` is one store, as for `seal` in `LockOptions`. The errors are those of `fence` and
    `fenced_replace`, except that `InvalidArgument` refuses an open transaction.
    """
    _seal_store(db, lock, _seal_id_of(lock))


@needs_await
async def seal_async(db: Store | Path | Sealable, lock: GrantLike) -> None:
    """Like `seal`, for asyncio."""
    await _seal_store_async(db, lock, _seal_id_of(lock))


class Seals:
    """The stores of the lock option `seal`, which the constructor removes from `options`."""

    def __init__(self, options: LockOptions, must_reconnect: bool = False) -> None:
        stores: Any = options.pop("seal", None)
        if stores is None:
            stores = ()
        elif (
            not isinstance(stores, Sequence)
            or isinstance(stores, (Adapter, *_PATHS))
            or _is_own(stores)
        ):
            stores = (stores,)
        if stores and options.get("shared"):
            raise InvalidArgument(SHARED_REFUSAL)

        self._stores = tuple(stores)
        self._databases = [
            store for store in stores if not (_is_own(store) or isinstance(store, _PATHS))
        ]
        self._must_reconnect = must_reconnect

    def __bool__(self) -> bool:
        return bool(self._stores)

    def check(self) -> None:
        """Refuse a mistake before the wait, in which a transaction would occupy its connection."""
        for db in self._databases:
            run_steps(self._check, db)

    async def check_async(self) -> None:
        for db in self._databases:
            await run_steps_async(self._check, db)

    async def _check(self, link: Link) -> None:
        if self._must_reconnect and not link.reconnects:
            raise InvalidArgument(
                "lead() cannot seal on a single connection, which stays broken after an outage; "
                "pass a pool, a session, or an Adapter that connects for each statement"
            )
        await _require_idle(link)

    def apply(self, lock: BaseLock) -> None:
        """Seal strictly. After a failure, the caller must release the lock."""
        seal_id = _native.new_seal_id()
        for store in self._stores:
            _seal_store(store, lock, seal_id)
            lock.check()

    async def apply_async(self, lock: BaseLock) -> None:
        seal_id = _native.new_seal_id()
        for store in self._stores:
            await _seal_store_async(store, lock, seal_id)
            lock.check()

    def reset(self) -> None:
        """End what a leader's term has left open, which the next `check` would refuse."""
        for db in self._databases:
            run_steps(roll_back, db)

    async def reset_async(self) -> None:
        for db in self._databases:
            await run_steps_async(roll_back, db)


def _is_own(store: Any) -> bool:
    """PyMongo and Motor turn any attribute into a collection, which is callable."""
    seal = getattr(store, "seal", None)
    return callable(seal) and not type(seal).__module__.startswith(("pymongo.", "motor."))


def _check_own_result(result: object) -> None:
    """`False` or a count of 0 looks like a refusal, which must not pass for a seal."""
    if isinstance(refuse_deferred(result), int) and not result:
        raise TypeError(
            f"the store's seal returned {result}; it must raise pawl.StaleToken to refuse a token, "
            "and otherwise return None"
        )


@contextmanager
def _delegating(grant: Grant, seal_id: int) -> Iterator[None]:
    """Keep the option's seal strict if the application's store passes the token on to `seal`."""
    if seal_id == _REPEATABLE or seal_id in _sealing:
        yield
        return
    _sealing[seal_id] = grant
    try:
        yield
    finally:
        del _sealing[seal_id]


def _seal_id_of(lock: GrantLike) -> int:
    """Return the ID for a manual seal. A store may rebuild a grant, or pass it to another thread.

    So while the option seals a token, every seal of that token is strict. A chance match could only
    refuse a repeated seal.
    """
    sealing = _sealing.copy()
    for seal_id, grant in sealing.items():
        if grant is lock:
            return seal_id
    tokens = {grant.token for grant in sealing.values()}
    is_delegated = any(grant.token in tokens for grant in grants_of(lock))
    return _native.new_seal_id() if is_delegated else _REPEATABLE


def _seal_store(store: Any, lock: GrantLike, seal_id: int) -> None:
    if _is_own(store):
        for grant in grants_of(lock):
            with _delegating(grant, seal_id):
                _check_own_result(store.seal(grant))
    elif isinstance(store, _PATHS):
        call(_seal_directory, absolute_path(store), grants_of(lock), seal_id)
    else:
        run_steps(_seal_database, store, grants_of(lock), seal_id)


async def _seal_store_async(store: Any, lock: GrantLike, seal_id: int) -> None:
    if _is_own(store):
        for grant in grants_of(lock):
            with _delegating(grant, seal_id):
                await _seal_own_async(store, grant)
    elif isinstance(store, _PATHS):
        await call_async(_seal_directory, absolute_path(store), grants_of(lock), seal_id)
    else:
        await run_steps_async(_seal_database, store, grants_of(lock), seal_id)


async def _seal_own_async(store: Any, grant: Grant) -> None:
    if inspect.iscoroutinefunction(store.seal):
        result = store.seal(grant)
    else:
        # A thread cannot be cancelled, and the caller must not use its connection meanwhile.
        result = await complete(asyncio.to_thread(store.seal, grant))
    _check_own_result(await result if inspect.isawaitable(result) else result)


def _seal_directory(directory: bytes, grants: list[Grant], seal_id: int) -> None:
    for grant in grants:
        _native.seal_directory(directory, grant, seal_id)


async def _seal_database(link: Link, grants: list[Grant], seal_id: int) -> None:
    await _require_idle(link)
    is_adapter = isinstance(link.db, Adapter)
    if is_adapter:
        # An adapter has no rollback. A commit also ends a transaction with only a failed seal.
        link.rollback = link.commit

    for grant in grants:
        with refusals_of(grant.name):
            if link.dialect == "redis":
                script, key, argument = _native.seal_lua(grant, seal_id)
                await invoke(link, link.run, script, 1, key, argument)
                continue

            statement, probe = _native.seal_sql(link.dialect, grant, seal_id)
            await _commit_despite_conflicts(link, statement)
            if is_adapter and not link.commit:  # the seal itself may have begun a transaction
                await invoke(link, link.run, probe)
    link.refresh()


async def _require_idle(link: Link) -> None:
    if id(link.db) in open_blocks:
        raise InvalidArgument(
            "a transaction is open, so a rollback would undo the seal; acquire all locks before "
            "pawl.transaction, as in lock([first, second], seal=db)"
        )

    is_idle = link.is_idle()
    if is_idle is False:
        raise InvalidArgument(
            f"a transaction is open, so a rollback would undo the seal; {link.advice}"
        )
    if is_idle is None:
        _, probe = _native.seal_sql(link.dialect, Grant("any", 1, UNKNOWN_BACKEND), _REPEATABLE)
        with refusals():
            await run_and_commit(link, probe)


async def _commit_despite_conflicts(link: Link, statement: str) -> None:
    """After SQLSTATE 40001, nothing was stored. So even a strict seal can run again."""
    for attempt in range(1, _MAX_ATTEMPTS + 1):
        try:
            return await run_and_commit(link, statement)
        except Exception as error:
            cause = root_cause(error)
            state = getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None)
            is_conflict = state == "40001" or cause.args[:1] == (_MYSQL_DEADLOCK,)
            if not is_conflict or attempt == _MAX_ATTEMPTS:
                raise
