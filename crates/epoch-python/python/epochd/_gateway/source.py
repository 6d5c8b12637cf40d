"""Chooses the grant that a client's calls carry."""

from __future__ import annotations

import sys
from typing import Union

from .._current import current_leases
from .._errors import UsageError, upgrade_step
from .._grant import Grant
from .._lease import Lease

#: Where a client gets its grant. A view has a fixed lease. A client that Temporal's activities
#: share has a prefix, and takes the calling activity's innermost grant whose scope begins with it.
Source = Union[Lease, str]


def bound_to(grant: object) -> Lease:
    if not isinstance(grant, Grant):
        raise UsageError(
            f"a {type(grant).__name__} is no grant; give the g of `with client.grant(...) as g`"
        )
    return grant._lease


def unbound(cause: str) -> UsageError:
    return UsageError(
        f"{cause}; in each block, use gateway.bind(g, client) or fence_tools(server, grant=g), and "
        f"list the plain client in `barriers` {upgrade_step('Bind each client to its grant')}"
    )


def is_in_activity() -> bool:
    activity = sys.modules.get("temporalio.activity")
    return activity is not None and bool(activity.in_activity())


def lease_from(source: Source) -> Lease | None:
    """Returns None for the call of an activity that has no grant."""
    if isinstance(source, Lease):
        return source
    lease = next(iter(current_leases(source)), None)
    # A queue's consumer inherits the context of the job that started it, but serves all jobs.
    if not is_in_activity() or (lease is not None and not lease.gateway_calls.is_in_own_task()):
        raise unbound("this tool call is not made by an activity's own task, so its job is unknown")
    return lease
