"""What Python 3.10 lacks."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from typing import TYPE_CHECKING, Any

__all__ = ["Cancellation", "Self", "Unpack", "add_note"]

if sys.version_info >= (3, 11):
    from typing import Self, Unpack

    def add_note(error: BaseException, note: str) -> None:
        error.add_note(note)

    class Cancellation:
        """Cancels a task, and tells that request apart from those of others."""

        def __init__(self, task: asyncio.Task[Any]) -> None:
            self._earlier = task.cancelling()

        def request(self, task: asyncio.Task[Any]) -> bool:
            self._task = task
            return task.cancel()

        def withdraw(self) -> bool:
            """Return whether nobody else has cancelled the task."""
            return self._task.uncancel() <= self._earlier

else:
    if TYPE_CHECKING:
        from typing_extensions import Self, Unpack
    else:
        Self = Unpack = Any  # only annotations use them

    def add_note(error: BaseException, note: str) -> None:
        logging.getLogger("pawl").warning("%s, while handling %r", note, error)

    class Cancellation:
        """A task does not count its cancellations, so this watches for one after its own."""

        def __init__(self, task: asyncio.Task[Any]) -> None:
            self._alone = True

        def request(self, task: asyncio.Task[Any]) -> bool:
            self._task = task
            cancel = task.cancel

            def watch(msg: object = None) -> bool:
                self._alone = False
                return cancel(msg)

            setattr(self._task, "cancel", watch)
            return type(self._task).cancel(self._task)  # unseen by the watches of other locks

        def withdraw(self) -> bool:
            with contextlib.suppress(AttributeError):  # an inner block has removed the watches
                delattr(self._task, "cancel")
            return self._alone
