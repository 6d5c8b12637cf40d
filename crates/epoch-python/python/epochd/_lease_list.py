"""The leases of this process. A forked child has none of its parent's, and never ends one."""

from __future__ import annotations

import functools
import os
from collections.abc import Iterable, Sequence

from ._calls import calls, wait_for_all, wait_for_all_async
from ._cluster import Cluster
from ._lease import Lease
from ._lease_claim import Claim
from ._reply import Reply

#: The leases that have started, and whose scope has not yet been released or kept for an open
#: transaction.
_started: set[Lease] = set()


def start(leases: Sequence[Lease]) -> None:
    """Begins to get a block's scopes. Each lease's `granted` is settled with the outcome."""
    for lease in leases:
        # Arrange the removal first, so that Ctrl-C cannot leave the lease listed forever.
        lease.state.released.then(functools.partial(_started.discard, lease))
        _started.add(lease)
    calls().post(Claim(leases).run)


def held_leases() -> list[Lease]:
    return [
        lease
        for lease in _started.copy()
        if lease.state.granted.done() and not lease.state.over.done()
    ]


def leases_of(cluster: Cluster) -> list[Lease]:
    return [lease for lease in _started.copy() if lease.cluster is cluster]


def release(leases: Iterable[Lease], timeout: float | None = None) -> None:
    """Ends the leases, and waits until each scope is free or is kept for a transaction."""
    wait_for_all(_end(leases), timeout)


async def release_async(leases: Iterable[Lease], timeout: float | None = None) -> None:
    """The async form of `release`. If cancelled, the scopes are still freed in the background."""
    await wait_for_all_async(_end(leases), timeout)


def _end(leases: Iterable[Lease]) -> list[Reply]:
    own = [lease for lease in leases if not lease.state.is_inherited]
    for lease in own:
        lease.end()
    return [lease.state.released for lease in own]


os.register_at_fork(after_in_child=_started.clear)
