"""How an `async with` block learns that its grant is lost."""

from __future__ import annotations

import asyncio
import sys
import weakref
from typing import Any, Callable

from ._calls import when_done
from ._lease import Lease


class Canceller:
    """Cancels the current task when a lease is lost, and tells that from other cancellations."""

    def __init__(self, lease: Lease) -> None:
        task = asyncio.current_task()
        assert task is not None
        # Weak, so that a task that nobody can resume is freed, and its lease with it.
        self._task: Callable[[], asyncio.Task[Any] | None] = weakref.ref(task)
        self._lease = lease
        self._has_cancelled = False
        self._message = f"the grant of {lease.arguments.scope!r} is lost"
        if sys.version_info >= (3, 11):
            self._earlier = task.cancelling()

    def start(self) -> None:
        when_done(self._lease.lost, self._cancel)

    def _cancel(self) -> None:
        task = self._task()
        # An abandoned block never calls `stop`, and its task has moved on.
        if task is not None and not self._has_cancelled and not self._lease.is_abandoned:
            self._has_cancelled = task.cancel(self._message)

    def stop(self, error: BaseException | None) -> bool:
        """Returns whether `error` is this cancellation and nobody else's."""
        task, self._task = self._task(), lambda: None
        if task is None or not self._has_cancelled:
            return False
        if sys.version_info >= (3, 11):
            return task.uncancel() <= self._earlier and isinstance(error, asyncio.CancelledError)
        # Older tasks do not count cancellations. The first one of the chain tells whose it was.
        first = None
        while isinstance(error, asyncio.CancelledError):
            first, error = error, error.__context__
        return first is not None and first.args == (self._message,)
