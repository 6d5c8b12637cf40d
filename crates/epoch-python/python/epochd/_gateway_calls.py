"""What a grant's block remembers of its calls to gateways."""

from __future__ import annotations

import asyncio
import weakref

from ._errors import Error


class BlockCalls:
    """The state of one block's gateway calls. All views that are bound to the block share it."""

    def __init__(self) -> None:
        #: The error that the block must end with, even if an SDK or a framework catches it. Once it
        #: is set, the gateway refuses the block's writes.
        self.failure: Error | None = None
        #: The digests of the calls that got no answer.
        self.unanswered: set[str] = set()
        #: The names of the tools whose answers a step needs before it may succeed, by digest.
        self.awaited: dict[str, str] = {}
        #: The digests of the calls that a gateway has reported as done under the step's name.
        self.done_as_step: set[str] = set()
        #: The digest of a call that took the step's name and failed.
        self.failed_as_step: str | None = None
        task = _current_task()
        self._task = weakref.ref(task) if task else None

    def is_in_own_task(self) -> bool:
        """Whether the caller is the asyncio task that entered the block, and not one it started."""
        task = _current_task()
        return task is not None and self._task is not None and self._task() is task


def _current_task() -> asyncio.Task[object] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
