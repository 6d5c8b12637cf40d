"""The error with which a block ends, in a program that uses a gateway."""

from __future__ import annotations

import copy

from .._errors import CallInDoubt, Error, GrantLost, Superseded
from .._lease import Lease

#: A worker that wakes late is stopped by the gateway or by its own clock, whichever is first. Both
#: must raise the same error, also if the block is cancelled before its first call to the gateway.
_has_gateway = False


def note_gateway() -> None:
    global _has_gateway
    _has_gateway = True


def as_superseded(loss: GrantLost, **detail: object) -> GrantLost:
    """An expiry or a revocation as `Superseded`. The worker's own release has no reason."""
    kind = Superseded if type(loss) is GrantLost and loss.reason else type(loss)
    return kind(loss.args[0], {**loss.detail, **detail})


def ending_in(error: BaseException) -> Error | None:
    """The gateway's error that ends a run, among the causes of `error` and in its groups."""
    pending, seen = [error], set()
    while pending:
        found = pending.pop()
        if isinstance(found, (GrantLost, CallInDoubt)) and "gateway" in found.detail:
            return found
        seen.add(id(found))
        members = getattr(found, "exceptions", None)
        inner = [found.__cause__, *(members if isinstance(members, tuple) else ())]
        pending += [it for it in inner if isinstance(it, BaseException) and id(it) not in seen]
    return None


def raise_ending(lease: Lease, loss: GrantLost | None, error: BaseException | None) -> None:
    """Raises what an SDK or a framework has wrapped or swallowed within the block."""
    if error is None:
        if lease.call_in_doubt is not None:
            raise lease.call_in_doubt
        if _has_gateway and type(loss) is GrantLost:
            raise as_superseded(loss)
    elif isinstance(error, Exception) and (ending := ending_in(error)) and ending is not error:
        # The original would be its own cause.
        raise copy.copy(ending) from error
