"""Which call to a gateway is the retry of one that got no answer.

A model repeats a call that timed out, and says nothing of that. With the first call's intent id,
the tool runs only once. But after another write, the same call is a new wish: a replay of
`scale(3)` after `scale(0)` would report 3 and leave 0.

The retry of a whole task repeats calls too. So under a task, a new call's intent id is not random.
And no id may be skipped, or the task's retry would run the call under it. If it is unknown whether
a call has used its id, the next equal call borrows it. A replay shows that it was used, and that
call is then sent again with the next id.
"""

from __future__ import annotations

import contextlib
import itertools
import operator
import uuid
from dataclasses import dataclass, replace
from typing import Literal

#: The ends of a call that do not show whether it has used its intent id.
UnclearEnd = Literal["failed", "unanswered"]


@dataclass(frozen=True)
class Sending:
    """One sending of a call. Its times are ticks of its `Guesses`."""

    #: A hash of the server, the tool and the arguments. None if the caller chose the intent.
    call: bytes | None
    intent: str
    begun_at: int
    #: For a retry, when the first sending went unanswered.
    unanswered_at: int | None = None
    #: For a borrowed intent id, how the earlier call ended.
    borrowed_from: UnclearEnd | None = None

    def owns_replay(self, *, is_failure: bool) -> bool:
        """Whether a replay answers this call, and not the one whose id it has borrowed."""
        return self.borrowed_from is None or (self.borrowed_from == "failed" and not is_failure)


class TaskIntents:
    """Gives the n-th equal write of one attempt the intent id that it has in every other."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._taken: dict[str, object] = {}

    def take(self, digest: str) -> str:
        """`digest` covers the tool and its arguments. A server has no name that workers share."""
        intents = (f"{self._prefix}:{digest}:{count}" for count in itertools.count(1))
        # `setdefault` decides a race without a lock.
        own = object()
        return next(intent for intent in intents if self._taken.setdefault(intent, own) is own)

    def give_back(self, intent: str) -> None:
        self._taken.pop(intent, None)


class Guesses:
    """The tool calls or the HTTP requests of one block, or of one attempt in one scope."""

    def __init__(self, of_task: TaskIntents | None) -> None:
        self._of_task = of_task
        self._ticks = itertools.count()
        #: For each call, its sendings without an answer, and since when.
        self._unanswered: dict[bytes, list[tuple[int, Sending]]] = {}
        #: For each call, the intent ids that it can borrow.
        self._unclear: dict[bytes | None, dict[str, UnclearEnd]] = {}
        #: When the new calls began that are still running. Each may turn out to be a write.
        self._running: set[int] = set()
        #: When the latest call began that has written, or that may have.
        self._written_at = -1

    def begin(self, call: bytes | None, digest: str) -> Sending:
        now = next(self._ticks)
        earlier = self._unanswered.get(call) if call else None
        unclear = self._unclear.get(call, {})
        # Another thread can take the last sending first.
        with contextlib.suppress(IndexError):
            if earlier and earlier[-1][0] > max([self._written_at, *self._running]):
                unanswered_at, first = earlier.pop()
                unclear.pop(first.intent, None)
                return replace(first, begun_at=now, unanswered_at=unanswered_at)
        self._running.add(now)
        for intent in sorted(unclear):
            if end := unclear.pop(intent, None):
                return Sending(call, intent, now, borrowed_from=end)
        intent = self._of_task.take(digest) if call and self._of_task else uuid.uuid4().hex
        return Sending(call, intent, now)

    def answered(self, sending: Sending, *, has_written: bool) -> None:
        if has_written:
            self._written_at = max(self._written_at, sending.begun_at)
        self._running.discard(sending.begun_at)

    def ended_unclearly(self, sending: Sending, end: UnclearEnd, *, has_written: bool) -> None:
        self.answered(sending, has_written=has_written)
        if self._of_task and sending.call is not None:
            self._unclear.setdefault(sending.call, {})[sending.intent] = end

    def had_no_effect(self, sending: Sending) -> None:
        """Such a call must not count, since another attempt of the task may not make it."""
        self.answered(sending, has_written=False)
        if self._of_task:
            self._of_task.give_back(sending.intent)

    def refused(self, sending: Sending) -> None:
        """The refusal of a retry is no answer to the first sending, which may still run."""
        if sending.unanswered_at is not None:
            self.unanswered(sending)
        elif sending.borrowed_from:
            self.ended_unclearly(sending, sending.borrowed_from, has_written=False)
        else:
            self.had_no_effect(sending)

    def unanswered(self, sending: Sending) -> None:
        since = sending.unanswered_at
        self.ended_unclearly(sending, "unanswered", has_written=since is None)
        if sending.borrowed_from == "failed":
            # A replayed failure may now be its own.
            sending = replace(sending, borrowed_from=None)
        if sending.call is not None:
            earlier = self._unanswered.setdefault(sending.call, [])
            earlier.append((next(self._ticks) if since is None else since, sending))
            earlier.sort(key=operator.itemgetter(0))
