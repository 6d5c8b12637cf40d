"""The intent ids of calls for which the caller gives none. TypeScript's `guesses.ts` is the same.

A model repeats a call that timed out, and says nothing of that. With the first call's intent id,
the tool runs only once. But after another write, the same call is a new action: a replay of
`scale(3)` after `scale(0)` would report 3 and leave 0.

The retry of a whole task repeats calls too. So under a task, the n-th equal call has the same id in
each attempt. No id may be skipped, or the task's retry would run the call under it. If it is
unknown whether a call has used its id, the next equal call borrows it. A replay shows that it was
used, and that call is then sent again with the next id.

`tests/guesses.txt` has the cases.
"""

from __future__ import annotations

import itertools
import uuid
from dataclasses import dataclass, replace
from typing import Literal

Outcome = Literal[
    # The call has used its id.
    "written",
    "replayed",
    # It has not. Unlike a read, a refusal or a call that was not done, a failed one may have acted.
    "no_effect",
    "failed",
    # An error without the gateway's mark, which has used the id if it is stored as done. After
    # `error` the upstream may have acted, unlike after `rejected`.
    "error",
    "rejected",
    # The call has started an MCP task, and the caller sees to its result.
    "delegated",
    "unanswered",
]


@dataclass(frozen=True)
class Sending:
    """One sending of a call. Its times are ticks of its `Guesses`."""

    #: The server and the digest. None if the call needs no id.
    call: tuple[str, str] | None
    intent: str
    begun_at: int
    #: For a retry, when the first sending went unanswered.
    unanswered_at: int | None = None
    #: The replays that answer an earlier call, whose id this one has borrowed.
    foreign: Literal["none", "errors", "all"] = "none"

    def owns_replay(self, *, is_error: bool) -> bool:
        return self.foreign == "none" or (self.foreign == "errors" and not is_error)


class Guesses:
    """The tool calls or the HTTP requests of one block, or of one attempt in one scope.

    Threads share it without a lock: `pop` and `setdefault` decide which of them gets an id.
    """

    def __init__(self, task_prefix: str | None) -> None:
        self._task_prefix = task_prefix
        self._ticks = itertools.count()
        #: The task's ids that are used, or may be.
        self._taken: dict[str, int] = {}
        #: For each call, the sendings that may have used their id, by that id.
        self._unclear: dict[tuple[str, str], dict[str, Sending]] = {}
        #: When the new calls began that are still running. Each may turn out to be a write.
        self._running: set[int] = set()
        #: When the latest call began that has written, or that may have.
        self._written_at = -1

    def begin(self, server: str, digest: str | None) -> Sending:
        """Ids do not cover `server`, because a server has no name that workers share."""
        now = next(self._ticks)
        call = None if digest is None else (server, digest)
        unclear = self._unclear.get(call, {}) if call else {}
        written_at = max([self._written_at, *self._running])
        for first in list(unclear.values()):
            is_retry = first.unanswered_at is not None and first.unanswered_at > written_at
            if is_retry and unclear.pop(first.intent, None) is not None:
                return replace(first, begun_at=now)
        self._running.add(now)
        if call is None or self._task_prefix is None:
            return Sending(call, f"guess:{uuid.uuid4().hex}", now)
        count = 0
        while True:
            count += 1
            intent = f"{self._task_prefix}:{digest}:{count}"
            if lender := unclear.pop(intent, None):
                foreign = lender.foreign if lender.unanswered_at is None else "all"
                return Sending(call, intent, now, foreign=foreign)
            if self._taken.setdefault(intent, now) == now:
                return Sending(call, intent, now)

    def end(self, sending: Sending, outcome: Outcome) -> None:
        """A call that has started an MCP task can end twice. The later outcome counts."""
        is_retry = sending.unanswered_at is not None
        if outcome in ("written", "failed", "error", "delegated") or (
            outcome == "unanswered" and not is_retry
        ):
            self._written_at = max(self._written_at, sending.begun_at)
        self._running.discard(sending.begun_at)
        if sending.call is None or outcome in ("written", "replayed"):
            return
        is_all_foreign = sending.foreign == "all"
        if outcome == "unanswered":
            # A replayed error may now be its own.
            since = sending.unanswered_at if is_retry else next(self._ticks)
            left = replace(
                sending, unanswered_at=since, foreign="all" if is_all_foreign else "none"
            )
        elif outcome == "delegated":
            left = replace(sending, unanswered_at=None, foreign="all")
        elif outcome == "error" or (outcome == "rejected" and not is_retry):
            left = replace(
                sending, unanswered_at=None, foreign="all" if is_all_foreign else "errors"
            )
        elif is_retry or sending.foreign != "none":
            # This outcome says nothing about the earlier sending with this id.
            left = sending
        else:
            # The call must not count, since another attempt of the task may not make it.
            self._taken.pop(sending.intent, None)
            return
        if self._task_prefix is not None or left.unanswered_at is not None:
            self._unclear.setdefault(sending.call, {})[sending.intent] = left
        else:
            self._unclear.get(sending.call, {}).pop(sending.intent, None)
