"""Says, in any thread or process, whether Temporal has given up an activity's attempt."""

from __future__ import annotations

import contextlib
import contextvars
import math
import struct
import tempfile
import time
from collections.abc import Iterator
from typing import Callable

from temporalio import activity

from .. import _native
from ._server import Terms

_STORED_DEADLINE = struct.Struct("d")


class ActivityLimit:
    """An attempt's deadline and its cancellation. A process pool's child gets a pickled copy.

    The deadline is on the lease clock, and counts from when this worker got the attempt. So it is
    never earlier than Temporal's own, whatever the worker's wall clock says.
    """

    def __init__(self, info: activity.Info) -> None:
        self.arrival = _native.lease_clock()
        #: How long the attempt may run, by the latest time-outs that this worker knows.
        self.seconds = Terms.at_start(info).seconds_for(info)
        self._deadline = self.arrival + self.seconds
        #: The SDK cancels an attempt soon after this many seconds, even if the time-out was raised.
        #: From then on, only Temporal's answers count.
        self.sdk_seconds = Terms(info.start_to_close_timeout, None).seconds_for(info)
        #: The file through which a process pool's child follows the deadline.
        self._path: str | None = None
        self._is_cancelled: Callable[[], bool] | None = None

    def bind(self) -> None:
        """Remembers the calling activity, so that any thread can check for its cancellation."""
        self._is_cancelled = cancellation_check()

    def reason(self) -> str | None:
        """Returns why Temporal has given the attempt up, or None if it has not."""
        if self._path is not None:
            # The parent removes the file when the activity's function has returned.
            with contextlib.suppress(FileNotFoundError), open(self._path, "rb") as file:
                (self._deadline,) = _STORED_DEADLINE.unpack(file.read())
        if self._deadline == -math.inf:
            return "Temporal no longer waits for it, as after its deadline"
        now = _native.lease_clock()
        if now >= self._deadline:
            return "its deadline in Temporal has passed"
        if now < self.arrival + self.sdk_seconds and self._is_cancelled and self._is_cancelled():
            return "Temporal has cancelled it"
        return None

    def move_deadline(self, deadline: float) -> None:
        if self._path is not None:
            with open(self._path, "r+b") as file:
                file.write(_STORED_DEADLINE.pack(deadline))
        self._deadline = deadline

    @contextlib.contextmanager
    def shared_with_child(self) -> Iterator[None]:
        """Makes pickled copies follow `move_deadline`. The SDK's own channels carry only events."""
        with tempfile.NamedTemporaryFile(prefix="epochd-deadline-") as file:
            self._path = file.name
            try:
                self.move_deadline(self._deadline)
                yield
            finally:
                self._path = None

    def may_have_timed_out(self, info: activity.Info) -> bool:
        """Whether the attempt is old enough for Temporal to have timed it out and retried it."""
        age = max(_native.lease_clock() - self.arrival, age_by_wall_clock(info))
        beat = info.heartbeat_timeout.total_seconds() if info.heartbeat_timeout else math.inf
        return age >= min(self.seconds, beat)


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


def age_by_wall_clock(info: activity.Info) -> float:
    return time.time() - info.started_time.timestamp()
