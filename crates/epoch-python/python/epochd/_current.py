"""Tracks the grants whose `with` blocks enclose the caller."""

from __future__ import annotations

import weakref
from contextvars import ContextVar

from ._errors import UsageError
from ._grant import Grant
from ._lease import Lease

#: The grant blocks that enclose the caller, the innermost first. Ctrl-C can leave a stale entry
#: here, so an entry holds its `Grant` weakly: a strong reference could keep the scope held.
_current: ContextVar[tuple[tuple[Lease, weakref.ref[Grant]], ...]] = ContextVar(
    "epochd.grants", default=()
)


def current_grant(scope: str | None = None) -> Grant:
    """The grant of the innermost `grant()` block or `@fenced` function, or the one for `scope`.

    Tasks of asyncio and `asyncio.to_thread` inherit the grant. A plain thread or greenlet does not.
    Without a grant, this raises `UsageError`. In a block of `grant_all()`, give the `scope`.
    """
    for lease, grant in _current.get():
        if scope in (None, lease.arguments.scope) and not lease.state.is_abandoned:
            if scope is None and lease.arguments.is_one_of_all:
                raise UsageError(
                    "the enclosing block of grant_all() may hold several grants; say which, as in "
                    f"current_grant({lease.arguments.scope!r})"
                )
            return grant() or Grant(lease)
    wanted = "grant" if scope is None else f"grant of {scope!r}"
    raise UsageError(
        f"no {wanted} is held here; call this inside `with client.grant(...)` or a @fenced "
        "function, and start threads with contextvars.copy_context().run. An activity must be "
        "started inside workflow_grant(), on a worker with EpochdPlugin"
    )


def current_leases(scope_prefix: str) -> list[Lease]:
    """Returns the enclosing leases whose scope begins with `scope_prefix`, innermost first."""
    leases = (lease for lease, _ in _current.get() if not lease.state.is_abandoned)
    return [lease for lease in leases if lease.arguments.scope.startswith(scope_prefix)]


def set_current(lease: Lease, grant: Grant) -> None:
    outer = [block for block in _current.get() if not block[0].state.is_abandoned]
    _current.set(((lease, weakref.ref(grant)), *outer))


def unset_current(lease: Lease) -> None:
    # ContextVar.reset would fail if a framework leaves the block in another asyncio task.
    _current.set(tuple(block for block in _current.get() if block[0] is not lease))
