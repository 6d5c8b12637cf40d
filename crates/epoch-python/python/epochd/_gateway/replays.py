"""Logs a warning when a gateway replays an error, because SDKs hide the marks of a replay."""

from __future__ import annotations

from .._calls import log
from .._lease import Lease

_SEND_AGAIN = "to send it again, give it another intent id, or run `epoch-gateway reopen`"


def warn_of_failure(lease: Lease, call: str, detail: object) -> None:
    """`call` must omit URL paths, queries and arguments, which can be secret."""
    message = (
        f"{call} in {lease.arguments.scope!r} was not sent: the gateway replayed an earlier call's "
        f"error; {detail or _SEND_AGAIN}"
    )
    log.warning("%s", "".join(char if char.isprintable() else " " for char in message))
