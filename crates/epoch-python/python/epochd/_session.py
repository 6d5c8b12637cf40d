"""A session holds one grant in the cluster.

The grant stays held after its `with` block ends, for as long as an admitted transaction is open.
"""

from __future__ import annotations

import atexit
import dataclasses
import functools
import os
import sys
import time
import weakref
from collections.abc import Sequence
from typing import Callable

from . import _native
from ._arguments import GrantArguments
from ._calls import calls, has_started, warn
from ._cluster import Cluster
from ._errors import AttemptReplaced, GrantLost, translated
from ._per_process import PerProcess
from ._reply import Reply
from ._threads import Caller
from ._transactions import Transactions

#: How long an interrupt or the interpreter's exit waits for scopes to be released, in seconds.
#: A scope that is not released by then is freed when its TTL ends.
RELEASE_SECONDS = 3.0
#: The first and the longest pause between polls for a transaction's end. The pause doubles each
#: time. A session that is kept for an open transaction has to poll, because few drivers report a
#: commit.
_POLL_MS_FIRST, POLL_MS_LAST = 2, 50
#: When a driver's hook reports that a transaction is ending, the session polls after each of these
#: delays. One poll is not enough, because the hook may run just before the commit is sent.
_HURRY_MS = (0, 1, 2, 4, 8, 16)
#: A warning is logged if a transaction stays open this long after its block, since it was probably
#: forgotten.
_KEPT_WARNING_SECONDS = 60

#: The sessions of this process that are not closed yet.
_open: PerProcess[set[Session]] = PerProcess(set)
#: Those of `_open` whose block has ended, by scope. A new block looks only at these, so its cost
#: does not grow with the number of waiters. An abandoned wait for a set is under `_ANY_SCOPE`.
_left: PerProcess[dict[str, set[Session]]] = PerProcess(dict)
_ANY_SCOPE = ""


class Session:
    """Owns a native lease. A session is in use by a block, kept for a transaction, or ended.

    Only the results thread calls `open_sessions`, or `resume`, `leave`, `review` and `end`.
    """

    def __init__(
        self, cluster: Cluster, arguments: GrantArguments, caller: Caller, secret: bytes | None
    ) -> None:
        self.cluster = cluster
        self.arguments = arguments
        #: The thread, greenlet or task that may resume the session while it is kept.
        self.caller = caller
        self.transactions = Transactions()
        #: The barriers that have committed under this grant.
        self.barriers: list[object] = []
        #: The databases in which those barriers, or `Grant.advance`, have committed.
        self.fenced_databases: set[str] = set()
        #: The connections and engines on which a guard has accepted this grant.
        self.routes: weakref.WeakSet[object] = weakref.WeakSet()
        #: A loss that the cluster did not report, such as a guard's refusal.
        self.cause: GrantLost | None = None
        self.kept_since: float | None = None
        self.is_ended = False
        #: Whether the scope stays held for a later step when this session ends here.
        self.is_detached = arguments.handle is not None
        #: Set by `epochd.testing` to hide a loss from the block, so that only a guard's refusal
        #: reveals it.
        self.is_unaware = False
        self._loss_at_end: GrantLost | None = None
        #: The session's key in `_left`, once it is listed there.
        self._left_as: str | None = None
        self.native = _native.Lease(secret)
        granted, answer = calls().expect()
        self.granted = Reply()
        answer.then(functools.partial(self._take_answer, answer))
        lost, notice = calls().expect()
        self.lost = Reply()
        notice.then(self._pass_notice_on)
        closed, self.closed = calls().expect()
        #: This reply is settled after `closed`. If the request to open the session got no answer,
        #: it is settled only once that request has been undone. Leaving a `with` block never waits
        #: for this reply.
        self.gone = Reply()
        # Keep this native client, because `cluster.native` changes when a test cluster starts.
        self._client = cluster.native
        self.endpoints = cluster.endpoints
        self.tickets = (granted, lost, closed)

    def may_hold(self, scope: str) -> bool:
        """Whether the session has this scope, or has asked for a set that contains it."""
        any_of = self.arguments.any_of
        return self.arguments.scope == scope if any_of is None else any_of.contains(scope)

    def loss(self) -> GrantLost | None:
        """Returns why the grant was lost before its release. Prefers `cause`, which has details."""
        try:
            with translated():
                self.native.check()
        except GrantLost as lost:
            if not self.is_ended and not self.is_unaware:
                self.explain(lost)
                return self.cause or lost
        return self.cause or self._loss_at_end

    def explain(self, loss: GrantLost) -> None:
        """Gives a step's `AttemptReplaced` the advice for a step, in place of that for a task."""
        step = self.arguments.step
        if step is None or not isinstance(loss, AttemptReplaced):
            return
        message = (
            f"ATTEMPT_REPLACED: step {step.number} of the run that holds "
            f"{self.arguments.scope!r} is over: its retry or a later step has begun, or it was "
            "given up; stop, and leave the run to them; if steps run side by side, give them "
            "beside_from"
        )
        loss.args = (message,)

    def make_aware(self) -> None:
        if self.is_unaware:
            self.is_unaware = False
            self.lost.settle()

    def certify(self) -> Reply:
        self.make_aware()
        ticket, certificate = calls().expect()
        with translated():
            self.cluster.native.certify(self.native, ticket)
        return certificate

    def follow(self, refused_epoch: int) -> Reply:
        """Asks the cluster for the run's current epoch, unless the lease has a newer one."""
        self.make_aware()
        ticket, followed = calls().expect()
        with translated():
            self.cluster.native.follow(self.native, refused_epoch, ticket)
        return followed

    def resume(self) -> None:
        """Hands the kept session to a new block."""
        self.kept_since = None
        self.native.progress()

    def leave(self) -> None:
        """Ends the session after its block, or keeps it while an admitted transaction is open.

        The next holder must not read before this holder's writes are committed.
        """
        if self.is_ended or calls().is_exiting or not self.transactions.any_open() or self.loss():
            self.end()
        else:
            self.kept_since = time.monotonic()
            self._list_as_left()
            self._poll_later(_POLL_MS_FIRST, has_warned=False)
            _child_exit_watch.own()

    def is_kept_for(self, cluster: Cluster) -> bool:
        is_kept = self.kept_since is not None and not self.is_detached
        return is_kept and self.cluster.is_like(cluster)

    def hurry(self) -> None:
        """Polls at once if the session is kept, because one of its transactions is ending."""
        # The second test skips a forked child's copy of the session, which is not in `_open`.
        if self.kept_since is not None and self in _open.own():
            for delay_ms in _HURRY_MS:
                calls().post(self.review, delay_ms)

    def review(self) -> None:
        """Ends a kept session that is lost, or whose transactions have ended."""
        if self.kept_since is None:
            return
        loss = self.loss()
        if loss is not None:
            warn("%r was lost before its transaction ended: %s", self.arguments.scope, loss)
        if loss is not None or not self.transactions.any_open():
            self.end()

    def end(self, *, is_working: bool = False) -> None:
        """Cancels the wait, or releases the grant unless it is detached.

        If the block's work may go on, a grant with a lock delay is left to expire instead, because
        a release would skip the delay.
        """
        if self.granted.done() and self.granted.exception() is None:
            self._loss_at_end = self.loss()
        self.is_ended, self.kept_since = True, None
        self._list_as_left()
        self.transactions, self.barriers = Transactions(), []
        expires = is_working and self.arguments.lock_delay > 0
        # Signal the loss before the release, after which another worker may hold the scope.
        self._pass_notice_on()
        self.native.end("detach" if self.is_detached else "expire" if expires else "release")

    def _take_answer(self, answer: Reply) -> None:
        """Settles `granted`, once `arguments` names the scope that a set's wait has got."""
        error = answer.exception()
        if error is None and self.arguments.any_of is not None:
            self.arguments = dataclasses.replace(self.arguments, scope=answer.result(), any_of=None)
        self.granted.settle(error or "")

    def _list_as_left(self) -> None:
        if self._left_as is None and self in _open.own():
            self._left_as = self.arguments.scope if self.arguments.any_of is None else _ANY_SCOPE
            _left.own().setdefault(self._left_as, set()).add(self)

    def _pass_notice_on(self) -> None:
        if not self.is_unaware:
            self.lost.settle()

    def _poll_later(self, pause_ms: int, has_warned: bool) -> None:
        since = self.kept_since

        def poll() -> None:
            self.review()
            if since is None or self.kept_since != since:
                return
            is_long = time.monotonic() - since > _KEPT_WARNING_SECONDS
            if is_long and not has_warned:
                warn(
                    "%r is still held %d s after its block ended, because a transaction that it "
                    "admitted is open; commit that transaction or roll it back",
                    self.arguments.scope,
                    _KEPT_WARNING_SECONDS,
                )
            self._poll_later(min(pause_ms * 2, POLL_MS_LAST), is_long)

        calls().post(poll, pause_ms)

    def _follow_close(self) -> None:
        if error := self.closed.exception():
            warn("%r may stay held until its TTL ends: %s", self.arguments.scope, error)
        elif self.closed.result():
            # The request that opened the session got no answer, but may have acquired the scope.
            # Wait until the native client has undone it.
            ticket, undone = calls().expect()
            self._client.finish_closes(ticket)
            undone.then(self._forget)
            # All waiters share one time-out, because a retry, `Client.close` and the exit handler
            # may wait one after another.
            calls().post(undone.settle, int(RELEASE_SECONDS * 1000))
            return
        self._forget()

    def _forget(self) -> None:
        _open.own().remove(self)
        if self._left_as is not None:
            left = _left.own()
            left[self._left_as].remove(self)
            if not left[self._left_as]:
                del left[self._left_as]
        self.gone.settle()


def open_sessions(
    cluster: Cluster, grants: Sequence[GrantArguments], caller: Caller
) -> list[Session]:
    """Starts to acquire the grants, all or none. They differ only in their scopes."""
    first = grants[0]
    secret = os.urandom(32) if first.proof else None
    sessions = [Session(cluster, arguments, caller, secret) for arguments in grants]
    client = sessions[0]._client
    with translated():
        if first.handle is None or first.step is None:
            client.hold([(it.native, it.arguments.scope, it.tickets) for it in sessions], first)
        else:
            client.resume(sessions[0].native, first.handle, first.step, sessions[0].tickets)
    for session in sessions:
        _open.own().add(session)
        session.closed.then(session._follow_close)
    return sessions


def left_sessions(wanted: GrantArguments) -> list[Session]:
    """Returns the sessions whose block has ended, and which may still hold a wanted scope."""
    left = _left.own()
    unnamed = list(left.get(_ANY_SCOPE, ()))
    if wanted.any_of is None:
        named = list(left.get(wanted.scope, ()))
        return named + [session for session in unnamed if session.may_hold(wanted.scope)]
    scopes = filter(wanted.any_of.contains, list(left))
    return [session for scope in scopes for session in list(left.get(scope, ()))] + unnamed


def all_sessions() -> list[Session]:
    return list(_open.own().copy())


def when_closed(sessions: list[Session], step: Callable[[], None]) -> None:
    """Runs `step` once all of the sessions are closed."""
    remaining = set(sessions)

    def count(session: Session) -> None:
        remaining.remove(session)
        if not remaining:
            step()

    for session in sessions:
        session.gone.then(functools.partial(count, session))
    if not sessions:
        step()


def undos_of(cluster: Cluster | None) -> list[Reply]:
    """Returns a reply for each session whose opening is still being undone.

    The native client undoes a request to open a session if that request got no answer. Each reply
    is settled when the undo has finished, or after `RELEASE_SECONDS`.
    """
    own = [session for session in all_sessions() if session.cluster is cluster]
    return [session.gone for session in own if session.closed.done()]


def _watch_child_exit() -> None:
    """Registers a finalizer in a child of multiprocessing, whose `os._exit` skips exit handlers."""
    util = sys.modules.get("multiprocessing.util")
    if util is not None and sys.modules["multiprocessing"].parent_process() is not None:
        util.Finalize(None, _release_committed, exitpriority=-sys.maxsize)


_child_exit_watch = PerProcess(_watch_child_exit)


def _release_committed() -> None:
    """Releases the kept scopes whose transactions have ended.

    Unlike `_release_all`, this leaves other scopes held, since the child's threads may still run.
    """
    released = Reply()

    def review_all() -> None:
        sessions = all_sessions()
        for session in sessions:
            session.review()
        when_closed([session for session in sessions if session.is_ended], released.settle)

    calls().post(review_all)
    released.wait(RELEASE_SECONDS)


@atexit.register
def _release_all() -> None:
    released = Reply()

    def end_all() -> None:
        sessions = all_sessions()
        for session in sessions:
            if session.kept_since is not None:
                # Mark the grant as lost, because a later exit handler might still try to commit.
                session.cause = GrantLost(f"{session.arguments.scope!r} was released at exit")
            session.end()
        when_closed(sessions, released.settle)

    if has_started():
        calls().is_exiting = True
        if calls().has_thread:
            calls().post(end_all)
            released.wait(RELEASE_SECONDS)
