"""`JobWatch`: ends a grant together with the job that took it."""

from __future__ import annotations

import functools
from typing import Callable

from ._attempt import Attempt
from ._calls import calls
from ._errors import GrantLost
from ._lease_state import LeaseState
from ._session import Session

#: The pause between two checks of whether the job system has given the job up.
_POLL_MS = 100


class JobWatch:
    """Marks a lease's grant as lost when its attempt ends or is given up, or its work is cancelled.

    `start`, `stop` and `end_when` run in the results thread.
    """

    def __init__(self, attempt: Attempt | None, session: Session, state: LeaseState) -> None:
        self._attempt = attempt
        self._session = session
        self._state = state
        self._loss: GrantLost | None = None

    @property
    def _scope(self) -> str:
        return self._session.arguments.scope

    def start(self) -> None:
        """Begins to poll the attempt's limit, which also bounds the wait for the scope."""
        if self._attempt is not None and self._attempt.limit is not None:
            calls().post(self._poll_limit, _POLL_MS)

    def enter(self) -> None:
        """Follows the attempt's end, once the scope is granted. Raises if the attempt is over."""
        if self._attempt is not None:
            self._attempt.watch(self._outlive)
            if (loss := self.loss()) is not None:
                raise loss

    def stop(self) -> None:
        if self._attempt is not None:
            self._attempt.unwatch(self._outlive)

    def loss(self) -> GrantLost | None:
        """Returns the error to raise if the job has ended, or was given up, during the block."""
        attempt = self._attempt
        is_decided = self._loss is not None or self._session.is_ended or self._state.is_inherited
        if is_decided or attempt is None or not attempt.review():
            return self._loss
        error = GrantLost(
            f"the grant of {self._scope!r} has ended with {attempt}, because "
            f"{attempt.given_up}; stop"
        )
        if self._state.was_granted:
            self._lose(error)
        else:
            self._loss = error
            self._state.granted.settle(error)
        return self._loss

    def end_when(self, is_cancelled: Callable[[], bool]) -> None:
        """Like `_poll_limit`, for work that has no attempt."""
        if self._session.is_ended:
            return
        if is_cancelled():
            message = f"the grant of {self._scope!r} has ended with its cancelled work; stop"
            self._lose(GrantLost(message))
            self._session.end(is_working=True)
        else:
            calls().post(functools.partial(self.end_when, is_cancelled), _POLL_MS)

    def _poll_limit(self) -> None:
        """Ends the session once the attempt is given up, because its block may hang forever."""
        assert self._attempt is not None
        if self._session.is_ended:
            return
        if self._attempt.review() and self.loss():
            self._session.end(is_working=True)
        else:
            calls().post(self._poll_limit, _POLL_MS)

    def _outlive(self) -> None:
        """Marks the grant as lost because its attempt has ended.

        The scope stays held until the block ends, since the block's work still runs.
        """
        if self._state.is_ended or self._state.is_inherited:
            return
        self._lose(
            GrantLost(
                f"the grant of {self._scope!r} has outlived {self._attempt}; wait for its thread "
                "or asyncio task in the job"
            )
        )

    def _lose(self, error: GrantLost) -> None:
        self._loss = self._session.loss() or error
        self._session.cause = self._session.cause or self._loss
        self._state.announce_loss()
