"""Derives a task's intent ids, and notices ids that would lose a write or repeat one.

The guard would skip a second action under one intent id as a replay. Without a payload, it cannot
tell a retry from another action. But one attempt of a job does not retry a write that it knows to
be stored.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from . import _native
from ._errors import IntentReused, UsageError, translated, upgrade_step
from ._lease import Lease
from ._settings import text
from ._write import Write

#: How many uses this process remembers. A partition's worker may use intents without end.
_USES_MAX = 16_384
_TASK_INTENT = re.compile(r"task:[0-9a-f]{32}(:|$)")
_STEP = upgrade_step("Give each action its own intent")
#: The advice for a write without a payload, whose intent the guard has refused.
OTHER_STATEMENT = (
    "execute() takes its statement and parameters as the payload, so if the parameters differ "
    f'between the retries of one action, give payload="" {_STEP}'
)

#: The uses that are stored, or whose transaction is open, with the digest of their statement if
#: they had one. The oldest comes first.
_uses: OrderedDict[IntentUse, bytes | None] = OrderedDict()
#: The uses whose pipeline is under way. Another write can see its commit before its answer arrives.
_in_pipelines: list[tuple[IntentUse, bytes | None]] = []


def task_intent(lease: Lease, name: str) -> str:
    if lease.task is None:
        raise UsageError(
            f"the grant of {lease.arguments.scope!r} has no task; give task= and attempt=, or "
            "take it inside epochd.attempt() or a Temporal worker with EpochdPlugin. A plain "
            "thread inherits no task, and a local activity has none"
        )
    with translated():
        return _native.task_intent(lease.task, text("step", name))


def is_task_intent(intent: str) -> bool:
    """Whether the id has the form that `Grant.task_intent` returns."""
    return _TASK_INTENT.match(intent) is not None


class IntentUse(NamedTuple):
    """The use of an intent id by one attempt or block."""

    user: object
    database: str
    scope: str
    intent: str

    def is_reused_by(self, statement: bytes | None) -> bool:
        """Whether a replayed write, with this digest of its statement, is a second action.

        A block may repeat an id of its own, as for a job that is delivered to it again.
        """
        earlier = [digest for use, digest in _in_pipelines.copy() if use == self]
        if is_task_intent(self.intent):
            return bool(earlier) or self in _uses
        earlier.append(_uses.get(self, statement))
        return any(digest != statement for digest in earlier)

    @contextmanager
    def in_pipeline(self, statement: bytes | None) -> Iterator[None]:
        """Counts the use during the block. If the write is stored, call `remember` inside it."""
        _in_pipelines.append((self, statement))
        try:
            yield
        finally:
            _in_pipelines.remove((self, statement))

    def remember(self, statement: bytes | None) -> None:
        _uses[self] = statement
        if len(_uses) > _USES_MAX:
            _uses.popitem(last=False)

    def forget(self) -> None:
        _uses.pop(self, None)

    def refusal(self) -> IntentReused:
        return IntentReused(
            f"INTENT_REUSED: this worker has already stored a write to {self.scope!r} under the "
            f"intent {self.intent!r}, so this write would be skipped; give each action its own "
            f'intent id, as in task_intent("credit") {_STEP}',
            {"reason": "INTENT_REUSED", "scope": self.scope, "intent": self.intent},
        )


def use_of(lease: Lease, write: Write, database: str) -> IntentUse | None:
    """Returns the write's use of its intent, or None if its payload tells actions apart."""
    if write.intent is None or write.presents_statement:
        return None
    if write.payload is not None and not (write.statement or is_task_intent(write.intent)):
        return None
    user = lease.intent_user
    number = (lease.arguments.step or lease.arguments).attempt
    if lease.attempt is not None and lease.attempt.number == number:
        user = lease.attempt.intent_user
    elif lease.is_step and number is not None:
        user = (lease.task, number)
    return IntentUse(user, database, write.scope, write.intent)


def require_stable(lease: Lease, intent: object) -> None:
    """Refuses a step's intent id that is built from its epoch."""
    if not lease.is_step or not isinstance(intent, str):
        return
    if str(lease.first_epoch) in intent or str(lease.rank()[1]) in intent:
        raise UsageError(
            f"the intent {intent!r} contains this step's epoch, which differs in the step's retry, "
            "so the retry would repeat the write; use g.task_intent(), or build the id from "
            f"g.run_id {upgrade_step('Number the steps of a run')}"
        )


def needs_payload(kind: type) -> str:
    """Returns the error message for a parameter that `execute` cannot take as a payload."""
    return (
        "execute() takes its statement and parameters as the intent's payload, but a "
        f"{kind.__qualname__} has no form that is equal in every process; give payload= a text "
        f"that describes this action {_STEP}"
    )
