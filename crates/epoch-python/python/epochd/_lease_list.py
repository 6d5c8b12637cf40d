"""The leases of this process. A forked child has none of its parent's, and never ends one."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence

from ._calls import calls, wait_for_all, wait_for_all_async
from ._cluster import Cluster
from ._lease import Lease
from ._lease_claim import Claim
from ._per_process import PerProcess
from ._reply import Reply

#: The leases that have started, and whose scope has not yet been released or kept for an open
#: transaction.
_started: PerProcess[set[Lease]] = PerProcess(set)


def start(leases: Sequence[Lease]) -> None:
    """Begins to get a block's scopes. Each lease's `granted` is settled with the outcome."""
    started = _started.own()
    for lease in leases:
        # Arrange the removal first, so that Ctrl-C cannot leave the lease listed forever.
        lease.state.released.then(functools.partial(started.discard, lease))
        started.add(lease)
    calls().post(Claim(leases).run)


def held_leases() -> list[Lease]:
    return [
        lease
        for lease in _started.own().copy()
        if lease.state.granted.done() and not lease.state.over.done()
    ]


def leases_of(cluster: Cluster) -> list[Lease]:
    return [lease for lease in _started.own().copy() if lease.cluster is cluster]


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
