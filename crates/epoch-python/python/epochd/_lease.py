"""One grant, from its acquire until it is lost or released."""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures
import logging
import os
import threading
from collections.abc import Iterable
from concurrent.futures import Future

from . import _native
from ._calls import awaitable, calls
from ._cluster import Cluster
from ._errors import GrantLost, ScopeHeld, UsageError, translated
from ._settings import Duration, GrantArguments, seconds

#: How long an interrupt or the interpreter's exit waits for scopes to be released, in seconds.
#: A scope that is not released by then is freed when its TTL ends.
RELEASE_SECONDS = 3.0

log = logging.getLogger("epochd")

#: The leases of this process whose session may still be open, by the future of its close.
_open: dict[Future[str], Lease] = {}
_is_exiting = False
#: Held while a lease begins, so that the exit either sees it or prevents it.
_starting = threading.RLock()


class Lease:
    """A native lease with the futures of its three events."""

    def __init__(self, cluster: Cluster, arguments: GrantArguments) -> None:
        self.cluster = cluster
        self.arguments = arguments
        self._native = _native.Lease()
        self.is_over = threading.Event()
        self._process_id = os.getpid()
        self._cause: GrantLost | None = None
        self._is_ended = False
        #: Whether a database was already given the chance to import this grant's key.
        self.has_offered_keys = False
        granted, self.granted = calls().expect()
        lost, self.lost = calls().expect()
        closed, self.closed = calls().expect()
        self._tickets = (granted, lost, closed)

    def start(self) -> None:
        with _starting:
            if _is_exiting and threading.current_thread().daemon:
                # Nobody would release this scope. It ends the thread without a traceback.
                raise SystemExit
            # First, so that nobody waits for the close of a lease that never began.
            with translated():
                self.cluster.native.hold(self._native, self.arguments, self._tickets)
            _open[self.closed] = self
        # No callback refers to the lease: a cycle would keep a closed client's connections open.
        is_over = self.is_over
        self.lost.add_done_callback(lambda _: is_over.set())
        self.closed.add_done_callback(_forget)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child's copy, which must leave the parent's grant alone."""
        return self._process_id != os.getpid()

    def require_granted(self) -> None:
        """Waits for the scope, and raises if it was not granted."""
        try:
            self.granted.result()
        except ScopeHeld as held:
            # The cluster's message is about request ids, and does not name the scope.
            is_delayed = held.reason == "LOCK_DELAYED"
            state = "is in its last holder's lock delay" if is_delayed else "has another holder"
            raise ScopeHeld(
                f"{self.arguments.scope!r} {state}, after a wait of {self.arguments.wait:g} s; "
                "try again later, or give more `wait`",
                held.detail,
            ) from None
        except UsageError:
            if _is_exiting:
                # It ends a daemon thread without a traceback.
                raise SystemExit from None
            raise

    def rank(self) -> tuple[str, int]:
        """The incarnation and the epoch."""
        with translated():
            return self._native.rank()

    def certificate(self) -> str:
        with translated():
            return self._native.certificate()

    def certify(self) -> Future[str]:
        ticket, certificate = calls().expect()
        with translated():
            self.cluster.native.certify(self._native, ticket)
        return certificate

    def progress(self) -> None:
        with translated():
            self._native.progress()

    def loss(self) -> GrantLost | None:
        """Why the grant is lost. A guard's refusal counts most, since it says what to save."""
        try:
            with translated():
                self._native.check()
        except GrantLost as lost:
            if not self._is_ended:
                return self._cause or lost
        if self._cause is None and self._is_ended:
            return GrantLost(
                f"the grant of {self.arguments.scope!r} was released when its block ended or its "
                "client was closed; take a new grant"
            )
        return self._cause

    def check(self) -> None:
        loss = self.loss()
        if loss is not None:
            raise loss

    def lose(self, cause: GrantLost) -> None:
        self._cause = self._cause or cause
        self.is_over.set()

    def end(self) -> None:
        self._is_ended = True
        if not self.is_inherited:
            self._native.end()


def _forget(closed: Future[str]) -> None:
    scope, error = _open.pop(closed).arguments.scope, closed.exception()
    if error is not None:
        log.warning("%r was not released, and is freed when its TTL ends: %s", scope, error)


class Lost:
    """Whether a grant is lost or released. Test it as a bool, or use it as a threading.Event."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    def is_set(self) -> bool:
        return self._lease.loss() is not None

    def wait(self, timeout: Duration | None = None) -> bool:
        """Blocks until the grant is lost, at most for `timeout`. Returns whether it is."""
        limit = None if timeout is None else seconds("timeout", timeout)
        return self.is_set() or self._lease.is_over.wait(limit) or self.is_set()

    def __bool__(self) -> bool:
        return self.is_set()

    def __repr__(self) -> str:
        return f"<epochd.Lost {self.is_set()}>"


def leases_of(cluster: Cluster) -> list[Lease]:
    return [lease for lease in _open.copy().values() if lease.cluster is cluster]


def release(leases: Iterable[Lease], timeout: float | None = None) -> None:
    """Ends the leases and waits until the cluster has freed their scopes."""
    closes = []
    for lease in leases:
        lease.end()
        closes.append(lease.closed)
    if closes and calls().can_wait():
        concurrent.futures.wait(closes, timeout)


async def release_async(leases: Iterable[Lease], timeout: float | None = None) -> None:
    """As `release`. If it is cancelled, the scopes are still freed in the background."""
    closes = []
    for lease in leases:
        lease.end()
        closes.append(awaitable(lease.closed))
    if closes:
        await asyncio.wait(closes, timeout=timeout)


@atexit.register
def _release_all() -> None:
    global _is_exiting
    with _starting:
        _is_exiting = True
    release(_open.copy().values(), RELEASE_SECONDS)


def _after_fork() -> None:
    global _starting
    _open.clear()
    _starting = threading.RLock()


os.register_at_fork(after_in_child=_after_fork)
