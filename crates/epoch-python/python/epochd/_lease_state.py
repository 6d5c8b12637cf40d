"""`LeaseState`: how far a lease has come, as its block and the results thread both see it."""

from __future__ import annotations

import enum
import os
import weakref
from typing import Callable

from . import _native
from ._calls import calls
from ._reply import Reply


class Phase(enum.Enum):
    """A lease's relation to its session."""

    #: The lease has no session yet.
    CLAIMING = enum.auto()
    #: The lease uses a session, which may still wait for the scope.
    USING = enum.auto()
    #: The lease has left its session, or has stopped claiming one.
    LEFT = enum.auto()
    #: The lease has left its session, which is kept for an open transaction.
    KEPT = enum.auto()


class LeaseState:
    def __init__(self) -> None:
        #: Only the results thread changes the phase.
        self.phase = Phase.CLAIMING
        #: Whether `Lease.end` was called. The phase follows when the results thread gets to it.
        self.is_ended = False
        self.granted = Reply()
        #: This reply is settled when the cluster has ended the grant, or the lease has ended.
        self.lost = Reply()
        #: This reply is settled together with `lost`, and also when a guard refuses the grant.
        self.over = Reply()
        #: This reply is settled when the scope is released, or is kept for an open transaction.
        self.released = Reply()
        #: A weak reference. Ctrl-C may free the tripwire before `arm` has stored it here.
        self._tripwire: Callable[[], _native.Tripwire | None] = lambda: None
        self._process_id = os.getpid()

    @property
    def was_granted(self) -> bool:
        return self.granted.done() and self.granted.exception() is None

    @property
    def has_left(self) -> bool:
        return self.phase in (Phase.LEFT, Phase.KEPT)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child's copy, which must leave the parent's grant alone."""
        return self._process_id != os.getpid()

    @property
    def is_abandoned(self) -> bool:
        """Whether the block is gone without a call of `Lease.end`."""
        return self._tripwire() is None and not self.is_ended

    def arm(self, leave: Callable[[], None]) -> _native.Tripwire:
        """Returns an object that, when it is freed, runs `leave` in the results thread."""
        tripwire = calls().tripwire(leave)
        self._tripwire = weakref.ref(tripwire)
        return tripwire

    def disarm(self) -> None:
        if tripwire := self._tripwire():
            calls().disarm(tripwire)

    def announce_loss(self) -> None:
        self.over.settle()
        self.lost.settle()
