"""Chooses the grant that a fenced client's calls carry."""

from __future__ import annotations

from typing import Union

from .._current import current_leases
from .._errors import UsageError
from .._grant import Grant
from .._lease import Lease, held_leases, log

#: Where a client gets its grant: from a fixed lease, or from the innermost enclosing block whose
#: scope has this prefix.
Source = Union[Lease, str]

_has_warned = False


def bound_to(grant: object) -> Lease:
    if not isinstance(grant, Grant):
        raise UsageError(
            f"a {type(grant).__name__} is no grant; give the g of `with client.grant(...) as g`"
        )
    return grant._lease


def lease_from(source: Source) -> Lease | None:
    if isinstance(source, Lease):
        return source
    enclosing = current_leases(source)
    if not enclosing:
        return None
    if not _has_warned:
        _warn_of_unrelated(source, enclosing)
    return enclosing[0]


def _warn_of_unrelated(prefix: str, enclosing: list[Lease]) -> None:
    """Warns once if this process holds another matching grant outside the caller's context.

    A queue's consumer runs every job's work in the context of the job that started it, so the
    context's grant may be the wrong one.
    """
    global _has_warned
    for other in held_leases():
        if other not in enclosing and other.arguments.scope.startswith(prefix):
            _has_warned = True
            # Log instead of `warnings.warn`, which a filter could turn into an error in a correct
            # program.
            log.warning(
                "a fenced client took the grant of %r from its context, while this process also "
                "holds %r; work that passes through a shared queue or pool can carry another "
                "job's grant, so use gateway.bind(g, client) or fence_tools(server, grant=g)",
                enclosing[0].arguments.scope,
                other.arguments.scope,
            )
            return
