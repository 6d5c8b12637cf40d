"""Generates intent ids for gateway calls that have none. TypeScript's `guesses.ts` matches this.

A model repeats a call that timed out, without marking it as a retry. If the repetition gets the
first call's intent id, the tool runs only once. But after another write, the same call is a new
action: a replay of `scale(3)` after `scale(0)` would report 3 and leave 0.

A retry of the whole job repeats calls too. So if the grant has a task, the n-th equal call gets the
same id in each attempt. That holds only if calls use their ids without a gap: the next attempt
would run a call again under an id that this attempt left unused. So if a call's outcome is unknown,
the next equal call reuses ("borrows") its id. A replay then shows that the first call did use the
id, and the second call is sent again with a new one.

`tests/guesses.txt` has the cases.
"""

from __future__ import annotations

import itertools
import uuid
import weakref
from dataclasses import dataclass, replace
from typing import Any, Literal, cast

Outcome = Literal[
    # These outcomes use up the call's intent id.
    "written",
    "replayed",
    # These outcomes leave the id unused. `no_effect` is a read, a refusal or a call that was not
    # done. A `failed` call may have had an effect.
    "no_effect",
    "failed",
    # These are errors that the gateway has not marked as failed. They use up the id if the gateway
    # stored them as done. After `error` the upstream may have acted; after `rejected` it has not.
    "error",
    "rejected",
    # The call has started an MCP task, whose result the application fetches itself.
    "delegated",
    "unanswered",
]


@dataclass(frozen=True)
class Sending:
    """One try of a call. Its times are values of the logical clock in `Guesses`."""

    #: The server and the digest. None if the call needs no id.
    call: tuple[str, str] | None
    intent: str
    begun_at: int
    #: If this try is a retry, this is the time at which the first try turned out to be unanswered.
    unanswered_at: int | None = None
    #: If this try reuses an earlier call's id, a replay may return the earlier call's result. This
    #: field says which replays are attributed to the earlier call.
    foreign: Literal["none", "errors", "all"] = "none"

    def owns_replay(self, *, is_error: bool) -> bool:
        return self.foreign == "none" or (self.foreign == "errors" and not is_error)


class Guesses:
    """Assigns ids to the tool calls or HTTP requests of one block, or of one attempt and scope.

    Threads share this object without a lock: the atomic `pop` and `setdefault` decide which thread
    gets an id.
    """

    def __init__(self, task_prefix: str | None) -> None:
        self._task_prefix = task_prefix
        self._ticks = itertools.count()
        #: The task's intent ids that are used up, or may be.
        self._taken: dict[str, int] = {}
        #: For each call, this holds the tries of which it is unknown whether they used up their
        #: intent id. They are keyed by that id.
        self._unclear: dict[tuple[str, str], dict[str, Sending]] = {}
        #: The start times of the running calls, except retries. Each may turn out to be a write.
        self._running: set[int] = set()
        #: The start time of the latest call that has written, or may have.
        self._written_at = -1

    def begin(self, server: str, digest: str | None) -> Sending:
        """Starts a try, and picks its id.

        The id does not depend on `server`, because different workers may know the same server by
        different names.
        """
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
        """Records a try's outcome.

        For a call that starts an MCP task, this method can be called twice. The second outcome then
        counts.
        """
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
            # The gateway may have stored an error for this try. So an error that is replayed later
            # may belong to this call, and not to an earlier call with the same id.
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
            # This outcome does not show whether the earlier try with the same id used it up.
            left = sending
        else:
            # The call had no effect, so free its id for the next equal call. The job's next attempt
            # may not make this call, and its ids would otherwise differ from this attempt's.
            self._taken.pop(sending.intent, None)
            return
        if self._task_prefix is not None or left.unanswered_at is not None:
            self._unclear.setdefault(sending.call, {})[sending.intent] = left
        else:
            self._unclear.get(sending.call, {}).pop(sending.intent, None)


_by_owner: Any = weakref.WeakKeyDictionary()


def guesses_of(lease: Any, kind: str) -> Guesses:
    attempt = lease.attempt
    guesses = Guesses(attempt.intent(kind) if attempt else None)
    known = _by_owner.setdefault(attempt or lease, {})
    return cast(Guesses, known.setdefault((kind, lease.arguments.scope), guesses))
