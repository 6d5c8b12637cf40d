"""`Lease`: one block's use of a session, from the acquire until the block ends."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import os
import threading
import time
import weakref
from collections.abc import Iterable
from concurrent.futures import Future
from typing import Callable

from . import _native
from ._arguments import GrantArguments
from ._attempt import Attempt
from ._calls import awaitable, calls, can_wait
from ._calls import log as log
from ._cluster import Cluster
from ._commits import Commits
from ._errors import (
    AttemptReplaced,
    Error,
    GrantLost,
    ScopeHeld,
    UsageError,
    translated,
    upgrade_step,
)
from ._gateway_calls import BlockCalls
from ._intents import IntentUse, block_numbers, built_from_epoch, is_task_intent
from ._reply import Reply
from ._session import POLL_MS_LAST, RELEASE_SECONDS, Session, sessions_of, when_closed
from ._settings import Duration, seconds, text
from ._threads import Caller, caller, refuse_eventlet
from ._transactions import TransactionIdentity, Transactions
from ._write import Write

#: If a call was started inside a SQLite transaction that another task or thread may end, the call
#: waits this long for that transaction. The wait is bounded because a deadlock cannot be detected.
_NESTED_WAIT_SECONDS = 10.0
#: How often a lease checks whether the job system has given its attempt up.
_LIMIT_POLL_MS = 100

#: The leases of this process that have started, and whose scope has not yet been released or kept
#: for an open transaction.
_started: set[Lease] = set()


class Lease:
    """One `with` block's use of a session. The block's `Grant` works through this object.

    The lease ends with `end`, or when the object that `tripwire` returned is freed. `_begin`,
    `_leave` and the methods that they call run in the results thread.
    """

    _session: Session

    #: The epoch with which the block began. Only a step moves on to later ones.
    first_epoch: int

    def __init__(
        self,
        cluster: Cluster,
        arguments: GrantArguments,
        attempt: Attempt | None,
        *,
        barriers: list[object] | None,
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
        self._number = next(block_numbers)
        #: If this block resumed a grant that was kept for open transactions, this holds the
        #: transactions that earlier blocks had admitted.
        self.earlier = Transactions()
        self.gateway_calls = BlockCalls()
        self.commits = Commits()
        self._outlived: GrantLost | None = None
        self.granted = Reply()
        #: This reply is settled when the cluster has ended the grant, or the lease has ended.
        self.lost = Reply()
        #: This reply is settled together with `lost`, and also when a guard refuses the grant.
        self.over = Reply()
        #: This reply is settled when the scope is released, or is kept for an open transaction.
        self.released = Reply()
        #: A weak reference. Ctrl-C may free the tripwire before `tripwire` has stored it here.
        self._tripwire: Callable[[], _native.Tripwire | None] = lambda: None
        self._process_id = os.getpid()
        self._is_ended = self._is_in_doubt = self._has_left = self._was_kept = False
        self._has_session = self._detaches = False

    def tripwire(self) -> _native.Tripwire:
        """Returns an object that ends this lease when it is freed.

        Call this before `start`, and store the result only in the object that owns the lease.
        """
        tripwire = calls().tripwire(self._leave)
        self._tripwire = weakref.ref(tripwire)
        return tripwire

    def start(self) -> None:
        # During the interpreter's exit, an exit handler may still acquire scopes. A daemon thread
        # may not, because nobody would release them.
        is_exit_handler = calls().is_exiting and not threading.current_thread().daemon
        _started.add(self)
        calls().post(functools.partial(self._begin, caller(), is_exit_handler))

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child's copy, which must leave the parent's grant alone."""
        return self._process_id != os.getpid()

    @property
    def is_abandoned(self) -> bool:
        """Whether the block is gone without a call of `end`."""
        return self._tripwire() is None and not self._is_ended

    @property
    def outlived(self) -> GrantLost | None:
        """The error to raise if the job's attempt has ended, or was given up, during this block."""
        attempt, is_over = self.attempt, self._has_session and self._session.is_ended
        if self._outlived or is_over or self.is_inherited or not attempt or not attempt.review():
            return self._outlived
        error = GrantLost(
            f"the grant of {self.arguments.scope!r} has ended with {attempt}, because "
            f"{attempt.given_up}; stop"
        )
        if self.granted.done() and self.granted.exception() is None:
            self._lose_with_attempt(error)
        else:
            self._outlived = error
            self.granted.settle(error)
        return self._outlived

    @property
    def is_step(self) -> bool:
        """Whether this block has resumed a detached grant."""
        return self.arguments.step is not None

    @property
    def task(self) -> str | None:
        with translated():
            return self._session.native.task() if self.is_step else self.arguments.task

    def task_intent(self, name: str) -> str:
        if self.task is None:
            raise UsageError(
                f"the grant of {self.arguments.scope!r} has no task; give task= and attempt=, or "
                "take it inside epochd.attempt() or a Temporal worker with EpochdPlugin. A plain "
                "thread inherits no task, and a local activity has none"
            )
        with translated():
            return _native.task_intent(self.task, text("step", name))

    def require_stable(self, intent: object) -> None:
        """Refuses a step's intent id that is built from its epoch."""
        if not self.is_step or not isinstance(intent, str):
            return
        if str(self.first_epoch) in intent or str(self.rank()[1]) in intent:
            raise UsageError(built_from_epoch(intent))

    def use_of(self, write: Write, database: str) -> IntentUse | None:
        """Returns the write's use of its intent, or None if its payload tells actions apart."""
        if write.intent is None or write.presents_statement:
            return None
        if write.payload is not None and not (write.statement or is_task_intent(write.intent)):
            return None
        user: object = self._number
        number = (self.arguments.step or self.arguments).attempt
        if self.attempt is not None and self.attempt.number == number:
            user = self.attempt.intent_user
        elif self.is_step and number is not None:
            user = (self.task, number)
        return IntentUse(user, database, write.scope, write.intent)

    def require_granted(self) -> None:
        """Waits for the scope, and raises if it was not granted."""
        try:
            self.granted.result()
        except AttemptReplaced as refusal:
            if self.attempt is None or self.is_step:
                self.explain(refusal)
                raise
            self.attempt.replaced_by = refusal.replaced_by
            raise self.attempt.replacement(refusal) from None
        except ScopeHeld as held:
            # Replace the cluster's message, because the cluster does not know why this process may
            # be keeping the scope.
            is_delayed = held.reason == "LOCK_DELAYED"
            state = "is in its last holder's lock delay" if is_delayed else "has another holder"
            next_step = "try again later, or give more `wait`"
            if any(other.is_kept_for(self.cluster) for other in sessions_of(self.arguments.scope)):
                state = "is kept for an open transaction of another task or thread of this process"
                next_step = (
                    "commit that first, or take the scope in the same task both times: "
                    "asyncio.gather starts new tasks, and so does wait_for before Python 3.12"
                )
            elif any(
                step.is_step and self.attempt and step.attempt is self.attempt
                for step in held_leases()
                if step.arguments.scope == self.arguments.scope
            ):
                state = "is held by the grant that this step has resumed"
                next_step = "use current_grant() instead of a new grant"
            raise ScopeHeld(
                f"{self.arguments.scope!r} {state}, after a wait of {self.arguments.wait:g} s; "
                f"{next_step}",
                held.detail,
            ) from None
        except UsageError:
            if calls().is_exiting:
                # SystemExit ends a daemon thread without printing a traceback.
                raise SystemExit from None
            raise
        self.first_epoch = self.rank()[1]
        if self.attempt is not None:
            self.attempt.watch(self._outlive)
            if self.outlived is not None:
                raise self.outlived

    def _outlive(self) -> None:
        """Marks the grant as lost because its attempt has ended.

        The scope stays held until the block ends, since the block's work still runs.
        """
        if self._is_ended or self.is_inherited:
            return
        self._lose_with_attempt(
            GrantLost(
                f"the grant of {self.arguments.scope!r} has outlived {self.attempt}; wait for its "
                "thread or asyncio task in the job"
            )
        )

    def _lose_with_attempt(self, error: GrantLost) -> None:
        self._outlived = self._session.loss() or error
        self.lose(self._outlived)
        self.lost.settle()

    def _poll_limit(self) -> None:
        """Ends the session once the attempt is given up, because its block may hang forever."""
        assert self.attempt is not None
        if self._session.is_ended:
            return
        if self.attempt.review() and self.outlived:
            self._session.end(is_working=True)
        else:
            calls().post(self._poll_limit, _LIMIT_POLL_MS)

    def end_when(self, is_cancelled: Callable[[], bool]) -> None:
        """Like `_poll_limit`, for work that has no attempt. Call it in the results thread."""
        if self._session.is_ended:
            return
        if is_cancelled():
            message = (
                f"the grant of {self.arguments.scope!r} has ended with its cancelled work; stop"
            )
            self._lose_with_attempt(GrantLost(message))
            self._session.end(is_working=True)
        else:
            calls().post(functools.partial(self.end_when, is_cancelled), _LIMIT_POLL_MS)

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

    def unblocked(self, identity: TransactionIdentity) -> Future[str]:
        """Returns a future that completes when no earlier transaction blocks `identity`.

        An earlier transaction is one that a previous `with` block of this grant left open. Usually
        only the caller can end such a transaction, so a wait in the database would never end. But
        another thread of a pool may commit it, so the future fails only after the block's `wait`.
        """
        message = (
            f"{self.arguments.scope!r} is kept for a transaction that this thread or task admitted "
            "earlier on another connection to this database, and this call would wait for it; "
            "commit that transaction first, or use its connection and give no `barriers`"
        )
        return self._when_ended(self.earlier, identity, self.arguments.wait, message)

    def unnested(self, around: Transactions, identity: TransactionIdentity) -> Future[str]:
        """Like `unblocked`, but waits for `around`: the transactions that enclose the caller."""
        message = (
            f"this call runs inside a transaction that has admitted {self.arguments.scope!r} on "
            "another connection to this database, and would wait for it; write on that "
            "transaction's connection, or end it first"
        )
        wait = 0 if around.callers_blocks().blocker_of(identity) else _NESTED_WAIT_SECONDS
        return self._when_ended(around, identity, wait, message)

    def _when_ended(
        self, others: Transactions, identity: TransactionIdentity, wait: float, message: str
    ) -> Reply:
        reply = Reply()
        deadline = time.monotonic() + wait

        def poll() -> None:
            if not others.blocker_of(identity):
                reply.settle()
            elif self._has_left or time.monotonic() >= deadline:
                reply.settle(UsageError(message))
            else:
                calls().post(poll, POLL_MS_LAST)

        poll()
        return reply

    def loss(self) -> GrantLost | None:
        """Returns the error for a lost or released grant, or None while the grant is held."""
        loss = self.real_loss()
        if loss is None and (self._is_ended or self.is_abandoned or self._session.is_ended):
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
        outlived = self.outlived
        return self._session.loss() or outlived

    def commit_veto(self) -> GrantLost | None:
        """Returns the error that the commit of an admitted transaction must raise, or None.

        A commit fails if the scope was lost after the block's end, or if the attempt has ended.
        """
        return self.real_loss() if self._was_kept and not self.is_inherited else self.outlived

    def check(self) -> None:
        loss = self.loss()
        if loss is not None:
            raise loss

    def explain(self, loss: GrantLost) -> None:
        self._session.explain(loss)

    def lose(self, cause: GrantLost) -> None:
        self._session.cause = self._session.cause or cause
        self.over.settle()

    def doubt(self) -> None:
        """Makes `end` ask the cluster whether the grant was lost. `real_loss` gives the answer."""
        self._is_in_doubt = True

    def end(self) -> None:
        self._is_ended = not self.is_abandoned
        if not self.is_inherited:
            calls().post(self._leave)

    def _begin(self, caller: Caller, is_exit_handler: bool) -> None:
        """Resumes the session that is kept for this caller, if there is one.

        Otherwise acquires the scope, once this process's pending releases of it have finished.
        """
        sessions = sessions_of(self.arguments.scope)
        for session in sessions:
            session.review()
            is_callers = session.caller == caller and session.is_kept_for(self.cluster)
            is_wanted = not self._has_left and not self.is_step
            if is_callers and is_wanted and not self._is_other_attempt(session):
                self._take_over(session)
                return
        # A resume acquires nothing, so no release can be in its way.
        closing = [each for each in sessions if each.is_ended and not self.is_step]
        if not closing:
            self._acquire(caller, is_exit_handler)
            return
        turn = Reply()
        turn.then(functools.partial(self._acquire, caller, is_exit_handler))
        when_closed(closing, turn.settle)
        if not turn.done():
            calls().post(turn.settle, int(RELEASE_SECONDS * 1000))

    def _is_other_attempt(self, session: Session) -> bool:
        """Whether `session` belongs to another attempt of the same task.

        Such a session is not resumed: the cluster decides which attempt gets the scope.
        """
        kept, wanted = session.arguments, self.arguments
        return kept.task == wanted.task and kept.attempt != wanted.attempt

    def _take_over(self, session: Session) -> None:
        kept, wanted = session.arguments, self.arguments
        is_alike = (kept.signatures, kept.proof) == (wanted.signatures, wanted.proof)
        if is_alike and kept.task == wanted.task and set(kept.audience) == set(wanted.audience):
            session.resume()
            self.earlier = session.transactions.copy()
            self._use(session)
            return
        message = (
            f"{kept.scope!r} is still held for your open transaction, with audience="
            f"{kept.audience}, task={kept.task!r}, proof={kept.proof} and "
            f"signatures={kept.signatures}; give the same, or commit first"
        )
        self.granted.settle(UsageError(message))

    def _acquire(self, caller: Caller, is_exit_handler: bool) -> None:
        try:
            if self._has_left or (calls().is_exiting and not is_exit_handler):
                raise UsageError("the client was closed during the wait")
            self._use(Session(self.cluster, self.arguments, caller))
        except Error as error:
            self.granted.settle(error)

    def _use(self, session: Session) -> None:
        self._session, self._has_session = session, True
        session.granted.then(lambda: self.granted.settle(session.granted.exception() or ""))
        session.lost.then(self._announce_loss)
        if self.attempt is not None and self.attempt.limit is not None:
            calls().post(self._poll_limit, _LIMIT_POLL_MS)

    def _announce_loss(self) -> None:
        self.over.settle()
        self.lost.settle()

    def _leave(self) -> None:
        if self._has_left:
            return
        self._has_left = True
        if tripwire := self._tripwire():
            calls().disarm(tripwire)
        if self.attempt is not None:
            self.attempt.unwatch(self._outlive)
        self._announce_loss()
        if not self._has_session:
            self._finish()
        elif self._is_in_doubt:
            self._session.certify().then(self._leave_session)
        else:
            self._leave_session()

    def _leave_session(self) -> None:
        self._session.lost.forget(self._announce_loss)
        self._session.leave()
        self._was_kept = not self._session.is_ended
        if self._was_kept:
            self._finish()
        else:
            self._session.closed.then(self._finish)

    def _finish(self) -> None:
        _started.discard(self)
        self.released.settle()


class Lost:
    """Tells whether a grant is lost or released. Use it as a bool, or as a threading.Event."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    def is_set(self) -> bool:
        return self._lease.loss() is not None

    def wait(self, timeout: Duration | None = None) -> bool:
        """Blocks until the grant is lost, at most for `timeout`. Returns whether it is lost."""
        limit = None if timeout is None else seconds("timeout", timeout)
        return self.is_set() or self._lease.over.wait(limit) or self.is_set()

    def __bool__(self) -> bool:
        return self.is_set()

    def __repr__(self) -> str:
        return f"<epochd.Lost {self.is_set()}>"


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
        return dataclasses.replace(arguments, task=attempt.task, attempt=attempt.number)
    numbered = dataclasses.replace(step, attempt=step.attempt or attempt.number)
    return dataclasses.replace(arguments, step=numbered)


def held_leases() -> list[Lease]:
    return [lease for lease in _started.copy() if lease.granted.done() and not lease.over.done()]


def leases_of(cluster: Cluster) -> list[Lease]:
    return [lease for lease in _started.copy() if lease.cluster is cluster]


def release(leases: Iterable[Lease], timeout: float | None = None) -> None:
    """Ends the leases, and waits until each scope is free or is kept for a transaction."""
    wait_for_all(_end(leases), timeout)


async def release_async(leases: Iterable[Lease], timeout: float | None = None) -> None:
    """The async form of `release`. If cancelled, the scopes are still freed in the background."""
    await wait_for_all_async(_end(leases), timeout)


def wait_for_all(replies: list[Reply], timeout: float | None) -> None:
    started = time.monotonic()
    for reply in replies:
        if can_wait():
            reply.wait(None if timeout is None else started + timeout - time.monotonic())


async def wait_for_all_async(replies: list[Reply], timeout: float | None) -> None:
    if replies:
        await asyncio.wait([awaitable(reply) for reply in replies], timeout=timeout)


def _end(leases: Iterable[Lease]) -> list[Reply]:
    own = [lease for lease in leases if not lease.is_inherited]
    for lease in own:
        lease.end()
    return [lease.released for lease in own]


os.register_at_fork(after_in_child=_started.clear)
