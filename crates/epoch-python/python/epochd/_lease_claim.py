"""`Claim`: finds the session for a block that begins."""

from __future__ import annotations

import threading
from typing import Callable

from ._arguments import GrantArguments
from ._calls import calls
from ._cluster import Cluster
from ._errors import Error, UsageError
from ._lease_state import LeaseState
from ._reply import Reply
from ._session import RELEASE_SECONDS, Session, sessions_of, when_closed
from ._threads import caller


class Claim:
    """Passes a session to `use`, or else settles the lease's `granted` with an error.

    The block's own thread or task creates the claim. Its methods run in the results thread.
    """

    def __init__(
        self,
        cluster: Cluster,
        arguments: GrantArguments,
        state: LeaseState,
        use: Callable[[Session], None],
    ) -> None:
        self._cluster = cluster
        self._arguments = arguments
        self._state = state
        self._use = use
        self._caller = caller()
        # During the interpreter's exit, an exit handler may still acquire scopes. A daemon thread
        # may not, because nobody would release them.
        self._is_exit_handler = calls().is_exiting and not threading.current_thread().daemon

    def run(self) -> None:
        """Resumes the session that is kept for the caller, if there is one.

        Otherwise acquires the scope, once this process's pending releases of it have finished.
        """
        sessions = sessions_of(self._arguments.scope)
        is_step = self._arguments.step is not None
        for session in sessions:
            session.review()
            is_callers = session.caller == self._caller and session.is_kept_for(self._cluster)
            is_wanted = not self._state.has_left and not is_step
            if is_callers and is_wanted and not self._is_other_attempt(session):
                self._take_over(session)
                return
        # A resume acquires nothing, so no release can be in its way.
        closing = [each for each in sessions if each.is_ended and not is_step]
        if not closing:
            self._acquire()
            return
        turn = Reply()
        turn.then(self._acquire)
        when_closed(closing, turn.settle)
        if not turn.done():
            calls().post(turn.settle, int(RELEASE_SECONDS * 1000))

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
            self._use(session)
            return
        message = (
            f"{kept.scope!r} is still held for your open transaction, with audience="
            f"{kept.audience}, task={kept.task!r}, proof={kept.proof} and "
            f"signatures={kept.signatures}; give the same, or commit first"
        )
        self._state.granted.settle(UsageError(message))

    def _acquire(self) -> None:
        try:
            if self._state.has_left or (calls().is_exiting and not self._is_exit_handler):
                raise UsageError("the client was closed during the wait")
            self._use(Session(self._cluster, self._arguments, self._caller))
        except Error as error:
            self._state.granted.settle(error)
