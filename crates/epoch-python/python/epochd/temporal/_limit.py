"""Decides when Temporal has given up an activity's attempt."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import math
import time
from collections.abc import AsyncIterator
from typing import Callable

from temporalio import activity
from temporalio.client import Client

from .. import _native
from ._server import is_awaited

#: If the wall clock puts the deadline this much earlier than the lease clock does, the attempt may
#: have reached this worker late.
_LATE_SECONDS = 1.0
_PAST_DEADLINE = "its deadline in Temporal has passed"


class ActivityLimit:
    """An attempt's deadline and its cancellation. A process pool's child gets a pickled copy.

    The deadline is on the lease clock, and counts from when this worker got the attempt. So it is
    never earlier than Temporal's own, whatever the worker's wall clock says.
    """

    def __init__(self, info: activity.Info) -> None:
        seconds = (
            info.start_to_close_timeout.total_seconds() if info.start_to_close_timeout else None
        )
        if info.schedule_to_close_timeout:
            since = info.scheduled_time
            if info.attempt == 1:
                # A workflow's reset restarts this time-out, but keeps the first scheduled time.
                since = max(since, info.current_attempt_scheduled_time)
            left = since + info.schedule_to_close_timeout - info.started_time
            seconds = min(left.total_seconds(), seconds or math.inf)
        self._seconds = math.inf if seconds is None else seconds
        self._arrival = _native.lease_clock()
        self.deadline = self._arrival + self._seconds
        self._is_cancelled: Callable[[], bool] | None = None

    def bind(self) -> None:
        """Remembers the calling activity, so that any thread can check for its cancellation."""
        self._is_cancelled = cancellation_check()

    def reason(self) -> str | None:
        """Returns why Temporal has given the attempt up, or None if it has not."""
        if _native.lease_clock() >= self.deadline:
            return _PAST_DEADLINE
        if self._is_cancelled and self._is_cancelled():
            return "Temporal has cancelled it"
        return None

    def may_have_timed_out(self, info: activity.Info) -> bool:
        """Whether the attempt is old enough for Temporal to have timed it out and retried it."""
        age = max(_native.lease_clock() - self._arrival, _age_by_wall_clock(info))
        beat = info.heartbeat_timeout.total_seconds() if info.heartbeat_timeout else math.inf
        return age >= min(self._seconds, beat)

    @contextlib.asynccontextmanager
    async def corrected(self, temporal: Client | None, info: activity.Info) -> AsyncIterator[None]:
        """Brings the deadline forward if the attempt has reached this worker late.

        An attempt can wait in the socket of a paused worker. The wall clock shows that, but so does
        a wall clock that is ahead. So Temporal is asked when the wall clock says that time is up.
        """
        age = _age_by_wall_clock(info)

        async def ask_when_due() -> None:
            # Allow for the server's timer, which fires up to a second late.
            await asyncio.sleep(self._seconds - age + _LATE_SECONDS)
            if await is_awaited(temporal, info) is False:
                self.deadline = -math.inf

        if age <= _LATE_SECONDS:
            yield
            return
        asking = asyncio.create_task(ask_when_due())
        try:
            if age >= self._seconds:
                await asking
            yield
        finally:
            asking.cancel()


def cancellation_check() -> Callable[[], bool]:
    """Returns a check for the calling activity's cancellation, which any thread may call."""
    context = contextvars.copy_context()

    def is_cancelled() -> bool:
        # In a process pool, the SDK reads the cancellation from a manager, which may have exited.
        with contextlib.suppress(OSError, EOFError):
            return context.copy().run(_is_cancelled_by_temporal)
        return False

    return is_cancelled


def _is_cancelled_by_temporal() -> bool:
    """A worker's shutdown cancels its activities too, but Temporal still waits for them."""
    if not activity.is_cancelled():
        return False
    # A process pool's child gets no details.
    details = activity.cancellation_details()
    return not (details.worker_shutdown if details else activity.is_worker_shutdown())


def _age_by_wall_clock(info: activity.Info) -> float:
    return time.time() - info.started_time.timestamp()
