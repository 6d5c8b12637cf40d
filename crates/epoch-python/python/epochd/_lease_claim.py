"""`Claim`: finds the sessions for a block that begins."""

from __future__ import annotations

import threading
from collections.abc import Sequence

from ._calls import calls
from ._errors import Error, UsageError
from ._lease import Lease
from ._reply import Reply
from ._session import RELEASE_SECONDS, Session, left_sessions, open_sessions, when_closed
from ._threads import caller


class Claim:
    """Gives each lease of a block a session, or else settles their `granted` with an error.

    The block's own thread or task creates the claim. Its methods run in the results thread.
    """

    def __init__(self, leases: Sequence[Lease]) -> None:
        self._leases = leases
        self._cluster = leases[0].cluster
        #: The leases differ only in their scopes.
        self._arguments = leases[0].arguments
        self._caller = caller()
        # During the interpreter's exit, an exit handler may still acquire scopes. A daemon thread
        # may not, because nobody would release them.
        self._is_exit_handler = calls().is_exiting and not threading.current_thread().daemon

    def run(self) -> None:
        """Resumes the session that is kept for the caller, if there is one.

        Otherwise acquires the scopes, once this process's pending releases of them have finished.
        """
        wanted = self._arguments
        sessions = list({it for lease in self._leases for it in left_sessions(lease.arguments)})
        is_step = wanted.step is not None
        may_take_over = not self._has_left() and not is_step and not wanted.is_one_of_all
        for session in sessions:
            session.review()
            is_callers = session.caller == self._caller and session.is_kept_for(self._cluster)
            if is_callers and may_take_over and not self._is_other_attempt(session):
                self._take_over(session)
                return
        # A resume acquires nothing, so no release can be in its way. A wait for a set queues at
        # once, because a busy set nearly always has a pending release.
        is_unhindered = is_step or (wanted.any_of is not None and wanted.wait > 0)
        closing = [each for each in sessions if each.is_ended and not is_unhindered]
        if not closing:
            self._acquire()
            return
        turn = Reply()
        turn.then(self._acquire)
        when_closed(closing, turn.settle)
        if not turn.done():
            calls().post(turn.settle, int(RELEASE_SECONDS * 1000))

    def _has_left(self) -> bool:
        return any(lease.state.has_left for lease in self._leases)

    def _is_other_attempt(self, session: Session) -> bool:
        """Whether `session` belongs to another attempt of the same task.

        Such a session is not resumed: the cluster decides which attempt gets the scope.
        """
        kept, wanted = session.arguments, self._arguments
        return kept.task == wanted.task and kept.attempt != wanted.attempt

    def _take_over(self, session: Session) -> None:
        kept, wanted = session.arguments, self._arguments
        is_alike = (kept.signatures, kept.proof) == (wanted.signatures, wanted.proof)
        if is_alike and kept.task == wanted.task and set(kept.audience) == set(wanted.audience):
            session.resume()
            self._leases[0].use(session)
            return
        message = (
            f"{kept.scope!r} is still held for your open transaction, with audience="
            f"{kept.audience}, task={kept.task!r}, proof={kept.proof} and "
            f"signatures={kept.signatures}; give the same, or commit first"
        )
        self._leases[0].state.granted.settle(UsageError(message))

    def _acquire(self) -> None:
        try:
            if self._has_left() or (calls().is_exiting and not self._is_exit_handler):
                raise UsageError("the client was closed during the wait")
            grants = [lease.arguments for lease in self._leases]
            sessions = open_sessions(self._cluster, grants, self._caller)
        except Error as error:
            for lease in self._leases:
                lease.state.granted.settle(error)
        else:
            for lease, session in zip(self._leases, sessions):
                lease.use(session)
