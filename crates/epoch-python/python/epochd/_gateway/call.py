"""Keeps a block from repeating an unnamed write, and from losing one to a replay.

Only the gateway knows whether a call is a write, and whether its route names it. So the library
reports each repetition of an unanswered call, and the gateway ignores that for all other calls.
"""

from __future__ import annotations

from .._calls import log
from .._errors import UsageError, from_gateway
from .._intents import require_stable
from .._lease import Lease
from .tries import NAME_EACH_WRITE, Fields, Tries

_SEND_AGAIN = "to send it again, give it another intent id, or run `epoch-gateway reopen`"


class Call(Tries):
    """One call of a block. Calls that are equal have the same `digest`."""

    def __init__(self, lease: Lease, wait: float, digest: str, intent: object) -> None:
        super().__init__(lease, wait)
        self.digest = digest
        self._calls = lease.gateway_calls
        try:
            require_stable(lease, intent)
        except UsageError as error:
            # An SDK or a framework may hide the error, so the block ends with it.
            self._calls.failure = self._calls.failure or error
            raise

    def fields(self, method: str, url: str) -> Fields:
        fields = super().fields(method, url)
        if self.lease.task is None and self.digest in self._calls.unanswered:
            fields["unanswered"] = True
        if "step" in fields and self._calls.failed_as_step not in (None, self.digest):
            # If this call took the step's name too, the step would pass, and its retry's first
            # write would be refused for good.
            fields["task"] = fields.pop("step")
        return fields

    def record_no_answer(self) -> None:
        self._calls.unanswered.add(self.digest)

    def record_answer(self, gateway: str, step_mark: object) -> None:
        """Raises if the gateway has taken one of a step's two equal writes for a retry."""
        if step_mark == "taken":
            self._calls.failed_as_step = self.digest
        if step_mark != "done":
            return
        if self.digest in self._calls.done_as_step:
            message = (
                "this step has made two equal writes, and only one was sent; a step names only "
                f"one write, so give each of them an intent of its own {NAME_EACH_WRITE}"
            )
            raise self.error_for(from_gateway(gateway, "INTENT_REUSED", message))
        self._calls.done_as_step.add(self.digest)


def warn_of_failure(lease: Lease, call: str, detail: object) -> None:
    """Logs that a gateway has replayed an error, because SDKs hide the marks of a replay.

    `call` must omit URL paths, queries and arguments, which can be secret.
    """
    message = (
        f"{call} in {lease.arguments.scope!r} was not sent: the gateway replayed an earlier call's "
        f"error; {detail or _SEND_AGAIN}"
    )
    log.warning("%s", "".join(char if char.isprintable() else " " for char in message))
