"""Ends a grant's block with a gateway's error that an SDK or a framework has hidden."""

from __future__ import annotations

import copy
from collections.abc import Iterator

from .._errors import CallInDoubt, GrantLost, from_gateway
from .._lease import Lease


def causes_of(error: BaseException) -> Iterator[BaseException]:
    """Yields `error`, its causes, and the members of its groups."""
    pending, seen = [error], set()
    while pending:
        found = pending.pop()
        yield found
        seen.add(id(found))
        members = getattr(found, "exceptions", None)
        inner = [found.__cause__, *(members if isinstance(members, tuple) else ())]
        causes = [cause for cause in inner if isinstance(cause, BaseException)]
        pending += [cause for cause in causes if id(cause) not in seen]


def raise_ending(lease: Lease, loss: GrantLost | None, error: BaseException | None) -> None:
    """Raises the gateway's error that the block has wrapped in `error`, or has swallowed."""
    failure = lease.gateway_calls.failure
    if error is None:
        if failure is not None:
            raise failure
        if loss is None:
            _require_answers(lease)
    elif isinstance(error, Exception):
        ending = next(filter(_is_ending, causes_of(error)), failure)
        if ending is not None and ending is not error:
            # Raise a copy, because the original may be among the causes of `error`.
            raise copy.copy(ending) from error


def _is_ending(error: BaseException) -> bool:
    return isinstance(error, (GrantLost, CallInDoubt)) and "gateway" in error.detail


def _require_answers(lease: Lease) -> None:
    """Fails a step that has left a tool call without an answer.

    The step's retry repeats the call under the same intent. If the step succeeded, the model would
    repeat the call in another step, as a new action.
    """
    if tools := list(lease.gateway_calls.awaited.values()):
        raise from_gateway(
            "mcp",
            "CALL_IN_FLIGHT",
            f"the step's call of the tool {tools[0]!r} got no answer, and may still run; retry the "
            "step, and raise the call's time-out if this recurs",
        )
