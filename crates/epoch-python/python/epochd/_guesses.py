"""Which tool call is the retry of one that got no answer.

A model repeats a call that timed out, and says nothing of that. With the first call's intent id,
the tool runs only once. But after another write, the same call is a new wish: a replay of
`scale(3)` after `scale(0)` would report 3 and leave 0.
"""

from __future__ import annotations

import itertools
import uuid
from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Attempt:
    """One sending of a call. Its times are ticks of its `Guesses`."""

    #: A hash of the server, the tool and the arguments. None if the caller chose the intent.
    call: bytes | None
    intent: str
    begun_at: int
    #: For a retry, when the first attempt went unanswered.
    unanswered_at: int | None = None


class Guesses:
    """The tool calls of one block."""

    def __init__(self) -> None:
        self._ticks = itertools.count()
        #: For each call, when its attempts went unanswered, and their intent ids.
        self._unanswered: dict[bytes, list[tuple[int, str]]] = {}
        #: When the new calls began that are still running. Each may turn out to be a write.
        self._running: set[int] = set()
        #: When the latest call began that has written, or that may have.
        self._written_at = -1

    def begin(self, call: bytes | None) -> Attempt:
        attempt = Attempt(call, uuid.uuid4().hex, next(self._ticks))
        earlier = self._unanswered.get(call) if call else None
        if earlier and earlier[-1][0] > max([self._written_at, *self._running]):
            unanswered_at, intent = earlier.pop()
            return replace(attempt, intent=intent, unanswered_at=unanswered_at)
        self._running.add(attempt.begun_at)
        return attempt

    def answered(self, attempt: Attempt, *, has_written: bool) -> None:
        if has_written:
            self._written_at = max(self._written_at, attempt.begun_at)
        self._running.discard(attempt.begun_at)

    def refused(self, attempt: Attempt) -> None:
        """The refusal of a retry is no answer to the first attempt, which may still run."""
        self.answered(attempt, has_written=False)
        if attempt.unanswered_at is not None:
            self.unanswered(attempt)

    def unanswered(self, attempt: Attempt) -> None:
        since = attempt.unanswered_at
        self.answered(attempt, has_written=since is None)
        if attempt.call is not None:
            earlier = self._unanswered.setdefault(attempt.call, [])
            earlier.append((next(self._ticks) if since is None else since, attempt.intent))
            earlier.sort()
