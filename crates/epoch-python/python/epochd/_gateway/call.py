"""What a call to a gateway carries and what its refusal means, over HTTP and MCP alike."""

from __future__ import annotations

import time

from .._errors import CallInDoubt, Error, GrantLost
from .._lease import Lease
from .ending import as_superseded

#: How long a barrier is repeated by default: a route's default `timeout`, and time to record it.
BARRIER_WAIT_SECONDS = 65
BARRIER_PAUSE_SECONDS = 0.25
#: The last attempt at a barrier still outlasts the gateway's default `wait`.
_TRY_SECONDS_MIN = 5
#: No scope reaches this revision, and every JSON reader keeps it exact.
_REVISION_UNREACHABLE = 2**53 - 1


def credentials(lease: Lease | None, method: str, url: str) -> dict[str, str | int]:
    """The values of one call, by their names after `Epoch-` or `epochd/`."""
    if lease is None:
        return {}
    certificate = lease.certificate()
    values: dict[str, str | int] = {"certificate": certificate}
    if proof := lease.proof(method, url, certificate):
        values["proof"] = proof
    if lease.loss() is not None or lease.call_in_doubt is not None:
        # Only the gateway knows whether this is a write, and whether its intent took effect. But
        # until it has seen the successor, it would forward the write. This makes it refuse.
        values["expected-revision"] = _REVISION_UNREACHABLE
    return values


def refused(lease: Lease | None, refusal: Error) -> Error:
    """What to raise. A lost grant explains other refusals, but must not hide a doubt."""
    if lease is None:
        return refusal
    if isinstance(refusal, CallInDoubt):
        lease.call_in_doubt = refusal
    elif isinstance(refusal, GrantLost):
        lease.lose(refusal)
    elif lease.call_in_doubt is not None:
        return lease.call_in_doubt
    elif (loss := lease.loss()) is not None:
        return as_superseded(loss, gateway=refusal.detail["gateway"])
    return refusal


def raise_unless_retried(lease: Lease, refusal: Error, deadline: float) -> None:
    """Returns if a refused barrier should be sent again. `deadline` is on the monotonic clock."""
    error = refused(lease, refusal)
    if not error.retryable or time.monotonic() >= deadline:
        raise error
    # Waiting for the predecessor's call is not stalling.
    lease.progress()


def try_seconds(deadline: float) -> float:
    """How long one attempt at a barrier may take."""
    return max(deadline - time.monotonic(), _TRY_SECONDS_MIN)
