"""`Lease`: one block's use of a session, from the acquire until the block ends."""

from __future__ import annotations

import dataclasses
import functools
import os
import time
import weakref
from concurrent.futures import Future
from typing import Callable

from . import _native
from ._arguments import GrantArguments
from ._attempt import Attempt
from ._calls import calls
from ._cluster import Cluster
from ._commits import Commits
from ._errors import AttemptReplaced, GrantLost, UsageError, translated, upgrade_step
from ._gateway_calls import BlockCalls
from ._lease_job import JobWatch
from ._lease_state import LeaseState, Phase
from ._reply import Reply
from ._session import Session
from ._threads import refuse_eventlet
from ._transactions import Transactions


class Lease:
    """One `with` block's use of a session. The block's `Grant` works through this object.

    The lease ends with `end`, or when the object that `tripwire` returned is freed. `use`,
    `_leave` and the methods that they call run in the results thread.
    """

    # These two exist from `Phase.USING` on.
    _session: Session
    job: JobWatch

    #: The epoch with which the block began. Only a step moves on to later ones.
    first_epoch: int

    def __init__(
        self,
        cluster: Cluster,
        arguments: GrantArguments,
        attempt: Attempt | None,
        *,
        barriers: list[object] | None,
        commits: Commits,
    ) -> None:
        refuse_eventlet()
        if attempt is not None:
            attempt.require_current()
            arguments = _in_attempt(arguments, attempt)
            if arguments.step is None:
                attempt.add_cluster(cluster)
        #: The attempt that encloses the block. In a step, it does not name the grant's task.
        self.attempt = attempt
        self.cluster = cluster
        self.arguments = arguments
        #: Whether the application reads only inside guarded transactions, and so needs no barrier.
        self.waives_barriers = barriers == []
        self._named_barriers = barriers
        #: Whether the block's retry may get another task, as a local activity's can on Temporal.
        self.has_unstable_task = False
        #: The `user` of the block's intents (see `IntentUse`), unless they belong to an attempt.
        self.intent_user = object()
        #: If this block resumed a grant that was kept for open transactions, this holds the
        #: transactions that earlier blocks had admitted.
        self.earlier = Transactions()
        self.gateway_calls = BlockCalls()
        #: The leases of one block share this.
        self.commits = commits
        self.state = LeaseState()
        self._detaches = False

    def tripwire(self) -> _native.Tripwire:
        """Returns an object that ends this lease when it is freed.

        Call this before `start`, and store the result only in the object that owns the lease.
        """
        return self.state.arm(self._leave)

    def enter(self) -> None:
        """Begins the block, once the scope is granted. Raises if the job's attempt is over."""
        self.first_epoch = self.rank()[1]
        self.job.enter()

    @property
    def is_step(self) -> bool:
        """Whether this block has resumed a detached grant."""
        return self.arguments.step is not None

    @property
    def task(self) -> str | None:
        with translated():
            return self._session.native.task() if self.is_step else self.arguments.task

    @property
    def barriers(self) -> list[object]:
        """The barriers that have committed under this grant, also in an earlier block."""
        return self._session.barriers

    @property
    def fenced_databases(self) -> set[str]:
        """The databases (see `TransactionIdentity`) that have had a barrier under this grant."""
        return self._session.fenced_databases

    @property
    def routes(self) -> weakref.WeakSet[object]:
        """The connections and engines on which a guard has accepted this grant."""
        return self._session.routes

    @property
    def on_transaction_end(self) -> Callable[[], None]:
        """The function to call when a transaction ends.

        For all blocks of one grant, the returned functions compare equal.
        """
        return self._session.hurry

    @property
    def native(self) -> _native.Lease:
        return self._session.native

    def holder(self) -> str:
        with translated():
            return self._session.native.holder()

    def rank(self) -> tuple[str, int]:
        """The incarnation and the epoch."""
        with translated():
            return self._session.native.rank()

    def run_id(self) -> str:
        with translated():
            return self._session.native.run_id()

    def certificate(self) -> str:
        with translated():
            return self._session.native.certificate()

    def proof(self, method: str, url: str, certificate: str) -> str | None:
        """Signs a new proof of possession for a request. Returns None if the grant has no key."""
        now_s, unique = int(time.time()), os.urandom(16).hex()
        with translated():
            return self._session.native.proof(method, url, certificate, now_s, unique)

    def detach(self) -> str:
        """Returns the grant's handle, and makes a successful block leave the scope held."""
        self.check()
        if self._session.arguments.is_one_of_all:
            raise UsageError(
                f"the grant of {self.arguments.scope!r} cannot be detached: grant_all() takes its "
                "scopes in one session, and a handle stands for a whole session; take it with "
                "grant()"
            )
        with translated():
            handle = self._session.native.handle()
        require_named_barriers(self._named_barriers)
        self._detaches = True
        return handle

    def succeed(self) -> None:
        """Records that the block has ended without an error. Call it before `end`."""
        self._session.is_detached |= self._detaches

    def certify(self) -> Future[str]:
        return self._session.certify()

    def follow(self, refused_epoch: int) -> Reply:
        """Moves a step on to the run's current epoch, after a guard has refused `refused_epoch`.

        The reply is empty if the refusal stands. Otherwise the caller repeats its call.
        """
        reply = Reply()

        def refuse() -> None:
            # Keep this cause, which the guard's refusal would otherwise hide.
            if isinstance(loss := self.real_loss(), AttemptReplaced):
                self.lose(loss)
            reply.settle()

        def decide() -> None:
            if followed.exception() is None and self.rank()[1] > refused_epoch:
                reply.settle("followed")
            else:
                refuse()

        if not self.is_step:
            reply.settle()
        elif self.loss() is not None:
            refuse()
        else:
            followed = self._session.follow(refused_epoch)
            followed.then(decide)
        return reply

    def answer(self, challenge: str) -> Future[str]:
        """Requests a certificate that answers a guard's challenge.

        If the cluster replies that the grant is superseded, the grant is lost.
        """
        ticket, certificate = calls().expect()
        with translated():
            self.cluster.native.answer(self._session.native, challenge, ticket)
        return certificate

    def progress(self) -> None:
        with translated():
            self._session.native.progress()

    @property
    def transactions(self) -> Transactions:
        """The admitted transactions. While one is open, the scope is kept after the block's end."""
        return self._session.transactions

    def loss(self) -> GrantLost | None:
        """Returns the error for a lost or released grant, or None while the grant is held."""
        loss = self.real_loss()
        is_released = self.state.is_ended or self.state.is_abandoned or self._session.is_ended
        if loss is None and is_released:
            return GrantLost(
                f"the grant of {self.arguments.scope!r} was released when its block ended or its "
                "client was closed; take a new grant"
                if not self._session.is_detached
                else f"the block that had the grant of {self.arguments.scope!r} has ended, or its "
                "client was closed; resume the grant's handle"
            )
        return loss

    def real_loss(self) -> GrantLost | None:
        """Returns the error for a lost grant. Unlike `loss`, returns None for a released one."""
        outlived = self.job.loss()
        return self._session.loss() or outlived

    def commit_veto(self) -> GrantLost | None:
        """Returns the error that the commit of an admitted transaction must raise, or None.

        A commit fails if the scope was lost after the block's end, or if the attempt has ended.
        """
        is_kept = self.state.phase is Phase.KEPT and not self.state.is_inherited
        return self.real_loss() if is_kept else self.job.loss()

    def check(self) -> None:
        loss = self.loss()
        if loss is not None:
            raise loss

    def reveal_loss(self) -> None:
        """Like `check`, but also raises a loss that `epochd.testing` has hidden from the block."""
        self._session.make_aware()
        self.check()

    def explain(self, loss: GrantLost) -> None:
        self._session.explain(loss)

    def lose(self, cause: GrantLost) -> None:
        self._session.cause = self._session.cause or cause
        self.state.over.settle()

    def end(self, *, asks_cluster: bool = False) -> None:
        """With `asks_cluster`, first finds out whether the grant was lost, for `real_loss`."""
        self.state.is_ended = not self.state.is_abandoned
        if not self.state.is_inherited:
            calls().post(functools.partial(self._leave, asks_cluster=asks_cluster))

    def use(self, session: Session) -> None:
        """Takes the session that a `Claim` has found."""
        self._session = session
        self.job = JobWatch(self.attempt, session, self.state)
        self.earlier = session.transactions.copy()
        self.state.phase = Phase.USING
        session.granted.then(self._take_answer)
        session.lost.then(self.state.announce_loss)
        self.job.start()

    def _take_answer(self) -> None:
        error = self._session.granted.exception()
        if error is None and self.arguments.any_of is not None:
            scope = self._session.arguments.scope
            self.arguments = dataclasses.replace(self.arguments, scope=scope, any_of=None)
        self.state.granted.settle(error or "")

    def _leave(self, *, asks_cluster: bool = False) -> None:
        if self.state.has_left:
            return
        has_session = self.state.phase is Phase.USING
        self.state.phase = Phase.LEFT
        self.state.disarm()
        self.state.announce_loss()
        if not has_session:
            self.state.released.settle()
            return
        self.job.stop()
        if asks_cluster:
            self._session.certify().then(self._leave_session)
        else:
            self._leave_session()

    def _leave_session(self) -> None:
        self._session.lost.forget(self.state.announce_loss)
        self._session.leave()
        if self._session.is_ended:
            self._session.closed.then(self.state.released.settle)
        else:
            self.state.phase = Phase.KEPT
            self.state.released.settle()


def require_named_barriers(barriers: list[object] | None) -> None:
    """Applies to each step of a run. The check at a write would miss a step that only reads."""
    if barriers is None:
        raise UsageError(
            "each step of a run must name its barriers, or an earlier step or holder could write "
            "after its reads; give connect(), the block or Temporal's plugin barriers=[the pool], "
            "or barriers=[] if the run reads only inside guarded transactions "
            f"{upgrade_step('Name the barriers')}"
        )


def _in_attempt(arguments: GrantArguments, attempt: Attempt) -> GrantArguments:
    """Gives a new grant the attempt's task and number, and a step the default of its number."""
    if (step := arguments.step) is None:
        return dataclasses.replace(
            arguments,
            task=attempt.task,
            attempt=attempt.number,
            forget_attempt=not attempt.is_remembered,
        )
    numbered = dataclasses.replace(step, attempt=step.attempt or attempt.number)
    return dataclasses.replace(arguments, step=numbered)
