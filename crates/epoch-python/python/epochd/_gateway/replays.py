"""Logs a warning when a gateway's replay may have skipped an action that the job intended.

SDKs hide the headers and metadata that mark a replay, so the application would not notice it.
"""

from __future__ import annotations

from .._lease import Lease, log

_SEND_AGAIN = "to send it again, give it another intent id, or run `epoch-gateway reopen`"


def warn_of_guess(lease: Lease | None, call: str) -> None:
    _warn(
        lease,
        call,
        "the gateway guessed that it repeats an earlier call, and replayed that call's answer; if "
        "it is a new action, name it with an intent of your own (Idempotency-Key, or "
        "epochd/intent for a tool), on a route without {digest}",
    )


def warn_of_failure(lease: Lease | None, call: str, detail: object) -> None:
    _warn(lease, call, f"the gateway replayed an earlier call's error; {detail or _SEND_AGAIN}")


def _warn(lease: Lease | None, call: str, cause: str) -> None:
    """Logs the warning. `call` must omit URL paths, queries and arguments, which can be secret."""
    scope = f" in {lease.arguments.scope!r}" if lease else ""
    message = f"{call}{scope} was not sent: {cause}"
    log.warning("%s", "".join(char if char.isprintable() else " " for char in message))
