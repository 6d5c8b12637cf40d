"""Chooses the error that a grant's block raises in a program that uses a gateway."""

from __future__ import annotations

import copy

from .._errors import CallInDoubt, Error, GrantLost, Superseded, from_gateway
from .._lease import Lease

#: Whether this program uses a gateway. If so, every expiry is raised as `Superseded`. After a
#: pause, either the gateway's refusal or the worker's own clock can detect the loss first, and both
#: must give the same error, even before the block's first call to the gateway.
_has_gateway = False


def note_gateway() -> None:
    global _has_gateway
    _has_gateway = True


def as_superseded(loss: GrantLost, **detail: object) -> GrantLost:
    """Copies `loss`, turning an expiry or a revocation into `Superseded`.

    The worker's own release has no `reason`, and stays a plain `GrantLost`.
    """
    kind = Superseded if type(loss) is GrantLost and loss.reason else type(loss)
    return kind(loss.args[0], {**loss.detail, **detail})


def ending_in(error: BaseException, *also: type[Error]) -> Error | None:
    """Finds a gateway's `GrantLost` or `CallInDoubt` in `error`, its causes and its groups.

    `also` names further kinds of a gateway's errors to look for.
    """
    kinds: tuple[type[Error], ...] = (GrantLost, CallInDoubt, *also)
    pending, seen = [error], set()
    while pending:
        found = pending.pop()
        if isinstance(found, kinds) and "gateway" in found.detail:
            return found
        seen.add(id(found))
        members = getattr(found, "exceptions", None)
        inner = [found.__cause__, *(members if isinstance(members, tuple) else ())]
        pending += [it for it in inner if isinstance(it, BaseException) and id(it) not in seen]
    return None


def raise_ending(lease: Lease, loss: GrantLost | None, error: BaseException | None) -> None:
    """Raises the gateway error that an SDK or a framework has wrapped or swallowed in the block."""
    if error is None:
        if lease.gateway_calls.failure is not None:
            raise lease.gateway_calls.failure
        if _has_gateway and type(loss) is GrantLost:
            raise as_superseded(loss)
        if loss is None:
            _require_answers(lease)
    elif isinstance(error, Exception) and (ending := ending_in(error)) and ending is not error:
        # Raise a copy, because the original is already among the causes of `error`.
        raise copy.copy(ending) from error


def _require_answers(lease: Lease) -> None:
    """Fails a step that has left a tool call without an answer.

    The step's retry repeats the call under the same intent. If the step succeeded, the model would
    repeat the call in another step, as a new action.
    """
    if lease.is_step and (tools := list(lease.gateway_calls.unanswered.values())):
        raise from_gateway(
            "mcp",
            "CALL_IN_FLIGHT",
            f"the step's call of the tool {tools[0]!r} got no answer, and may still run; retry the "
            "step, and raise the call's time-out if this recurs",
        )
