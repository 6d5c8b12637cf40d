"""The package's exceptions, and the one mapping from reasons to them."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from . import _native

#: The error message for an aborted transaction. PostgreSQL answers the COMMIT of such a transaction
#: with a rollback and no error, so this package has to raise the error itself.
ABORTED = (
    "an error that was caught has aborted the transaction, and nothing of it is stored; let the "
    "error leave the block, or run the statement that may fail in a savepoint"
)
_SAVE_WORK = "stop, and save unwritten work outside the scope"


class Error(Exception):
    """The base class of epochd's errors. The text says what happened and what to do next."""

    #: Whether the same call can succeed later.
    retryable = False

    def __init__(self, message: str, detail: Mapping[str, Any] | None = None) -> None:
        super().__init__(message)
        #: The error's fields from the cluster or the guard, such as `scope` and `epoch`.
        self.detail: dict[str, Any] = dict(detail or {})
        #: The stable name of the cause, such as `EPOCH_SUPERSEDED`, if there is one.
        self.reason: str | None = self.detail.get("reason")


class UsageError(Error, ValueError):
    """An argument, or the state of a connection, does not fit the call."""


class Unavailable(Error):
    """The cluster did not answer within the deadline, or is at one of its limits."""

    retryable = True


class ScopeHeld(Error):
    """Another holder had the scope for the whole wait, or every scope of a set was taken."""

    retryable = True

    @property
    def holder(self) -> str | None:
        """Who holds the scope.

        It is None after a wait, for a set, in a lock delay, or if you may not read the scope.
        """
        return self.detail.get("holder")


class EventsMissed(Error):
    """The cluster no longer has a watch's next events: the reader was too slow, or it was restored.

    List the scopes again, and watch after that list's cursor.
    """


class Denied(Error):
    """The cluster could not authenticate this client, or does not permit it to use the scope."""


class NotReady(Error):
    """The database's guard is not installed, not pinned, outdated, or closed to this role."""


class GrantLost(Error, RuntimeError):
    """Another worker may hold the scope now. Stop, and write nothing more under this grant."""

    @property
    def committed(self) -> int:
        """How many `Grant.transaction` blocks had committed before the grant's block raised.

        Those writes stay stored. Your own commits after `Grant.admit` are not counted.
        """
        return int(self.detail.get("committed", 0))

    @property
    def in_doubt(self) -> int:
        """How many transactions may or may not be stored, because their COMMIT got no answer.

        This includes an async transaction of your own that was open, after `Grant.admit`, when the
        loss cancelled the block. To find out, read the data or repeat the write's intent.
        """
        return int(self.detail.get("in_doubt", 0))

    def __str__(self) -> str:
        text = super().__str__()
        if not self.committed and not self.in_doubt:
            return text
        parts = [text.replace(f"; {_SAVE_WORK}", "")]
        if self.committed:
            stored = f"{self.committed} of its transactions had committed, and that work is stored"
            parts.append(f"before the block ended, {stored}")
        if self.in_doubt:
            parts.append(
                f"the outcome of {self.in_doubt} of its transactions is unknown, and that work may "
                "be stored: check before you repeat it"
            )
        if _SAVE_WORK in text:
            parts.append("stop, and save any other work outside the scope")
        return "; ".join(parts)


@dataclass(frozen=True)
class HttpAnswer:
    """A refusal as an HTTP answer, from which a worker's `Gateway` rebuilds the error."""

    status: int
    headers: dict[str, str]
    #: The body, to be sent as JSON.
    problem: dict[str, Any]


class Refused(Error):
    """A guard refused the write, and the whole transaction was rolled back.

    `Verifier` and `admit` raise this error too. A resource answers its caller with `http`.
    """

    #: Whether the refusal is in the guard's table of refusals.
    recorded = False
    #: The intent id and the payload of the refused write.
    intent: str | None = None
    payload: bytes | str | None = None

    # Not a `property`, so that a subclass can assign its own `http`.
    @cached_property
    def http(self) -> HttpAnswer:
        """The answer that `epoch-gateway` sends for this refusal."""
        reason = self.reason or "INTERNAL"
        status = _native.http_status(reason) or 500
        headers = {"content-type": "application/problem+json", "epoch-reason": reason}
        if self.retryable:
            headers["retry-after"] = "1"
        # The worker's client adds its own advice to the original message.
        detail = self.detail.get("message") or str(self).removeprefix(f"{reason}: ")
        problem = {"status": status, "reason": reason, "detail": detail}
        if reason == "EPOCH_SUPERSEDED":
            problem["intent_recorded"] = bool(self.detail.get("intent_recorded"))
        return HttpAnswer(status, headers, problem)


class Superseded(Refused, GrantLost):
    """A guard has seen a later holder. Save the unwritten work elsewhere; do not retry."""

    @property
    def intent_recorded(self) -> bool:
        """Whether the refused write's intent had taken effect earlier, so that no work is lost."""
        return bool(self.detail.get("intent_recorded"))


class AttemptReplaced(Superseded):
    """A higher attempt or a later step has started. Stop, and do not acknowledge the job."""

    @property
    def replaced_by(self) -> int | None:
        """The higher attempt's number. For a step, it is None if the cluster names none."""
        return self.detail.get("replaced_by")


class IncarnationVoid(Refused, GrantLost):
    """The cluster was restored from a backup after it issued this grant."""


class EpochForked(Refused, GrantLost):
    """Two grants carry one epoch: disks were rolled back. Call an operator."""


class CertificateInvalid(Refused):
    """The certificate does not verify, or is for another scope."""


class IntentReused(Refused):
    """The intent id was used before for another action."""


class RevisionMismatch(Refused):
    """The scope is not at the expected revision. Read again and redo the change."""


class CallInFlight(Refused):
    """A call with the same intent, or from an earlier holder, is still running at the gateway."""

    retryable = True


class CallInDoubt(Error):
    """The outcome of this call, or of an earlier one that blocks it, is unknown.

    The call may have taken effect, so do not repeat it under another intent id, and do not bypass
    the gateway to repeat it.
    """

    @property
    def call(self) -> str | None:
        """The call's id, to pass to `epoch-gateway resolve`."""
        return self.detail.get("call")


class NotForwarded(Unavailable):
    """The gateway cannot serve now, and has sent nothing to its upstream."""


class CannotVerify(Refused, NotForwarded):
    """A `Verifier` lacks the trust bundle to judge a certificate, which may well be valid."""


class FenceDamaged(Error):
    """A stored fence is not a text that `admit` has returned. Repair the store; do not write."""


class ObjectNotFound(Error, LookupError):
    """The scope has no object with this key, or below this prefix."""


_BY_KIND: dict[str | None, type[Error]] = {
    "damaged fence": FenceDamaged,
    "in doubt": CallInDoubt,
    "lost": GrantLost,
    "no bundle": CannotVerify,
    "no object": ObjectNotFound,
    "not ready": NotReady,
    "refused": Refused,
    "unavailable": Unavailable,
}
_BY_REASON: dict[str | None, type[Error]] = {
    "ATTEMPT_REPLACED": AttemptReplaced,
    "CALL_IN_DOUBT": CallInDoubt,
    "CALL_IN_FLIGHT": CallInFlight,
    "CERTIFICATE_INVALID": CertificateInvalid,
    "EPOCH_FORKED": EpochForked,
    "EPOCH_SUPERSEDED": Superseded,
    "INCARNATION_VOID": IncarnationVoid,
    "INTENT_REQUIRED": UsageError,
    "INTENT_REUSED": IntentReused,
    "INVALID_ARGUMENT": UsageError,
    "LOCK_DELAYED": ScopeHeld,
    "NOT_FORWARDED": NotForwarded,
    "NOT_READY": NotReady,
    "PERMISSION_DENIED": Denied,
    "REVISION_MISMATCH": RevisionMismatch,
    "SCOPE_HELD": ScopeHeld,
    "TOO_LARGE": UsageError,
    "UNAUTHENTICATED": Denied,
    "WAIT_EXPIRED": ScopeHeld,
    "WATCH_COMPACTED": EventsMissed,
    "WRONG_CLUSTER": Unavailable,
    **dict.fromkeys(["GRANT_LIMIT", "QUEUE_FULL", "SESSION_LIMIT", "WAIT_LIMIT"], Unavailable),
    **dict.fromkeys(["CLOCK_UNTRUSTED", "OVERLOADED", "RATE_LIMITED", "RECORD_LIMIT"], Unavailable),
}


def upgrade_step(title: str) -> str:
    """Returns the closing words of an error for a setup that needs one of the upgrade steps."""
    return f'(upgrade step "{title}" in the changelog of 0.3.0)'


def from_json(text: str) -> Error:
    """Builds the exception for a JSON error from the native module or the PostgreSQL guard."""
    detail = json.loads(text)
    kind = _BY_KIND.get(detail.pop("kind", None)) or _BY_REASON.get(detail.get("reason"), Error)
    parts = [detail["message"]]
    if (detail.get("next_step") or "") not in detail["message"]:
        parts.append(detail["next_step"])
    if kind is GrantLost:
        parts.append(_SAVE_WORK)
    elif kind is Superseded and detail.get("intent_recorded"):
        parts.append("this write is already stored: save only what came after it")
    elif kind is Superseded:
        parts.append("nothing of this transaction is stored: save its content outside the scope")
    message = "; ".join(parts)
    return kind(f"{detail['reason']}: {message}" if issubclass(kind, Refused) else message, detail)


def from_gateway(gateway: str, reason: str, message: object, **detail: object) -> Error:
    """Builds the exception for a gateway's refusal. No other error has `detail["gateway"]`."""
    kind = _BY_REASON.get(reason, Error)
    return kind(f"{reason}: {message}", {**detail, "reason": reason, "gateway": gateway})


@contextmanager
def translated() -> Iterator[None]:
    """Converts the native module's `Failed` into this package's exceptions.

    The native module cannot raise them itself, because it must not run Python code.
    """
    try:
        yield
    except _native.Failed as failure:
        raise from_json(str(failure)) from None
