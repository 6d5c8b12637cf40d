"""Moves an attempt's deadline to where Temporal has it.

An operator can raise a time-out, a reset restarts one, and an attempt can wait in the socket of a
paused worker. The worker hears of none of these, so it asks whenever the attempt seems to be due.
The npm package's `temporal/deadline.ts` has the same schedule.

Invariant: only an answer moves the deadline. So without one, as in a blocked event loop or a paused
process, the attempt is still given up.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import math
import weakref

from temporalio import activity
from temporalio.client import Client

from .. import _native
from ._limit import ActivityLimit, age_by_wall_clock
from ._server import ASK_SECONDS, awaited_terms

#: If the wall clock puts the deadline this much earlier than the lease clock does, the attempt may
#: have reached this worker late. But the wall clock may be wrong, so it only causes a question.
_LATE_SECONDS = 1.0
#: The bounds of the pause between two questions about an attempt that seems overdue.
_PAUSE_SECONDS_MIN = 0.5
_PAUSE_SECONDS_MAX = 10.0


class DeadlineWatch:
    """Asks until `stop`, or until the limit is freed. So it can follow work in the background."""

    def __init__(self, limit: ActivityLimit, temporal: Client | None, info: activity.Info) -> None:
        self._loop = asyncio.get_running_loop()
        self._limit = weakref.ref(limit, self._stop_from_any_thread)
        self._temporal = temporal
        self._info = info
        age = age_by_wall_clock(info)
        self._late_seconds = age if age > _LATE_SECONDS else 0
        self._next: asyncio.TimerHandle | asyncio.Task[None] | None = None

    async def start(self, limit: ActivityLimit) -> None:
        """Returns after the first question, if the attempt seems overdue already."""
        if limit.seconds <= self._late_seconds:
            await self._ask()
        else:
            self._schedule(limit)

    def stop(self) -> None:
        if self._next is not None:
            self._next.cancel()

    def _stop_from_any_thread(self, _limit: object) -> None:
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self.stop)

    async def _ask(self) -> None:
        terms = await awaited_terms(self._temporal, self._info)
        if (limit := self._limit()) is None:
            return
        is_past_sdk = _native.lease_clock() >= limit.arrival + limit.sdk_seconds
        if terms is False or (terms and terms.should_stop and is_past_sdk):
            limit.move_deadline(-math.inf)
        elif terms is not None:
            limit.seconds = terms.seconds_for(self._info)
            # Temporal may still wait at the next question, so keep the grants until its answer.
            answered = self._schedule(limit) + ASK_SECONDS
            limit.move_deadline(max(limit.arrival + limit.seconds, answered))
        elif limit.reason() is None:
            self._schedule(limit)

    def _schedule(self, limit: ActivityLimit) -> float:
        """Schedules the next question, and returns its time on the lease clock."""
        now = _native.lease_clock()
        delay = _seconds_to_question(limit, now - limit.arrival, self._late_seconds)
        if delay < math.inf:
            # The caller's context would keep the activity's arguments alive.
            self._next = self._loop.call_later(delay, self._begin, context=contextvars.Context())
        return now + delay

    def _begin(self) -> None:
        self._next = self._loop.create_task(self._ask())


def _seconds_to_question(limit: ActivityLimit, age: float, late_seconds: float) -> float:
    seconds = limit.seconds
    # The question before the deadline is answered in time to move it.
    ahead = seconds - min(ASK_SECONDS, seconds / 2)
    by_wall_clock = seconds - late_seconds
    delays = [due - age for due in (by_wall_clock, ahead, seconds) if due > age]
    # Once the SDK has cancelled an attempt, it reports no later cancellation or terminate.
    delays.append(max(limit.sdk_seconds - age, _PAUSE_SECONDS_MAX))
    if age >= by_wall_clock:
        overdue = age - max(seconds if age >= seconds else by_wall_clock, 0)
        delays.append(min(max(overdue, _PAUSE_SECONDS_MIN), _PAUSE_SECONDS_MAX))
    return min(delays)
