"""Builds a gateway call's credentials and handles its refusal, for both HTTP and MCP."""

from __future__ import annotations

import time

from .._errors import CallInDoubt, Error, GrantLost
from .._lease import Lease
from .ending import as_superseded

#: How long a barrier is retried by default. This is long enough for an earlier holder's call to use
#: up a gateway route's default `timeout`, and for the gateway to record that call's outcome.
BARRIER_WAIT_SECONDS = 65
BARRIER_PAUSE_SECONDS = 0.25
#: The shortest time-out of one try of a barrier. It is longer than the gateway's default `wait`.
_TRY_SECONDS_MIN = 5
#: An expected revision that never matches. JSON parsers that use doubles still read it exactly.
_REVISION_UNREACHABLE = 2**53 - 1


def credentials(lease: Lease | None, method: str, url: str) -> dict[str, str | int]:
    """Returns a call's credentials, named without their prefix `Epoch-` or `epochd/`."""
    if lease is None:
        return {}
    certificate = lease.certificate()
    values: dict[str, str | int] = {"certificate": certificate}
    if proof := lease.proof(method, url, certificate):
        values["proof"] = proof
    if lease.loss() is not None or lease.gateway_calls.failure is not None:
        # This call must not write any more. It is still sent, because only the gateway knows
        # whether the call is a write, and whether its intent took effect earlier. But a gateway
        # that has not seen the successor yet would forward the write. So set an expected revision
        # that the scope cannot have, which forces a refusal.
        values["expected-revision"] = _REVISION_UNREACHABLE
    return values


def refused(lease: Lease | None, refusal: Error) -> Error:
    """Records a refusal on the lease, and returns the error to raise.

    If the lease has a call in doubt or has lost its grant, that error is returned in place of an
    ordinary refusal. A call in doubt takes precedence over a loss.
    """
    if lease is None:
        return refusal
    if isinstance(refusal, CallInDoubt):
        lease.gateway_calls.failure = refusal
    elif isinstance(refusal, GrantLost):
        lease.lose(refusal)
    elif lease.gateway_calls.failure is not None:
        return lease.gateway_calls.failure
    elif (loss := lease.loss()) is not None:
        return as_superseded(loss, gateway=refusal.detail["gateway"])
    return refusal


def raise_unless_retried(lease: Lease, refusal: Error, deadline: float) -> None:
    """Raises unless a refused barrier should be retried. `deadline` is on the monotonic clock."""
    error = refused(lease, refusal)
    if not error.retryable or time.monotonic() >= deadline:
        raise error
    # Report progress, so that a wait for the previous holder's call does not hit `stall_limit`.
    lease.progress()


def try_seconds(deadline: float) -> float:
    """Returns the time-out for one try of a barrier."""
    return max(deadline - time.monotonic(), _TRY_SECONDS_MIN)
