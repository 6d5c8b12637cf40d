"""Cancels an `async with` block when one of its grants is lost."""

from __future__ import annotations

import asyncio
import functools
import sys
import time
import weakref
from collections.abc import Sequence
from typing import Any, Callable

from ._calls import when_done
from ._lease import Lease

#: After a loss, the cancellation waits this long for a running COMMIT. An interrupted COMMIT may be
#: stored or not, and only its answer tells which. The wait is bounded, since none may come.
_COMMIT_SECONDS_MAX = 5.0
_COMMIT_POLL_SECONDS = 0.005


class Canceller:
    """Cancels the current task once if a lease is lost, and recognises that cancellation."""

    def __init__(self, leases: Sequence[Lease]) -> None:
        task = asyncio.current_task()
        assert task is not None
        # The reference is weak, so that an unreachable task is freed together with its lease.
        self._task: Callable[[], asyncio.Task[Any] | None] = weakref.ref(task)
        self._leases = leases
        self._commits = leases[0].commits
        self._has_cancelled = False
        self._message = ""
        if sys.version_info >= (3, 11):
            self._earlier = task.cancelling()

    def start(self) -> None:
        self._commits.enter()
        for lease in self._leases:
            when_done(lease.state.lost, functools.partial(self._follow_loss, lease))

    def _follow_loss(self, lease: Lease) -> None:
        if self._task() is None or self._message:
            return
        self._message = f"the grant of {lease.arguments.scope!r} is lost"
        self._commits.doubt_own()
        deadline = time.monotonic() + _COMMIT_SECONDS_MAX
        if self._commits.has_own:
            # Let a task whose own COMMIT was just answered run first, so that it sees the answer.
            asyncio.get_running_loop().call_soon(self._cancel_after_commits, deadline)
        else:
            self._cancel_after_commits(deadline)

    def _cancel_after_commits(self, deadline: float) -> None:
        if self._commits.is_running and time.monotonic() < deadline:
            loop = asyncio.get_running_loop()
            loop.call_later(_COMMIT_POLL_SECONDS, self._cancel_after_commits, deadline)
        else:
            self._cancel()

    def _cancel(self) -> None:
        task = self._task()
        # An abandoned block never calls `stop`. Its task runs other code by now, and must not be
        # cancelled.
        if task is not None and not self._leases[0].state.is_abandoned:
            self._has_cancelled = task.cancel(self._message)

    def stop(self, error: BaseException | None) -> bool:
        """Stops watching.

        Returns whether `error` is a cancellation that only this object caused.
        """
        self._commits.leave()
        task, self._task = self._task(), lambda: None
        if task is None or not self._has_cancelled:
            return False
        if sys.version_info >= (3, 11):
            return task.uncancel() <= self._earlier and isinstance(error, asyncio.CancelledError)
        # Before Python 3.11, a task does not count cancellations. The message of the first
        # CancelledError in the exception chain shows who cancelled.
        first = None
        while isinstance(error, asyncio.CancelledError):
            first, error = error, error.__context__
        return first is not None and first.args == (self._message,)
