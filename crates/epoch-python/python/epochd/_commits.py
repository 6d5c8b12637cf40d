"""Counts a block's commits, so that the error for a lost grant can say what is stored."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Callable

from ._errors import GrantLost

#: The `Commits` of the `async with` blocks that enclose the caller. The loss of any of their grants
#: cancels the caller, so each of them must wait for the caller's COMMIT.
_enclosing: ContextVar[tuple[Commits, ...]] = ContextVar("epochd.commits", default=())
_numbers = itertools.count()


class Commits:
    """The outcomes of the transactions that one block has admitted."""

    def __init__(self) -> None:
        #: How many blocks of `Grant.transaction` and calls of `Grant.execute` have committed.
        self.stored = 0
        self._number = next(_numbers)
        #: One token for each COMMIT that has no answer: it is still running, or was interrupted.
        self._unanswered: set[object] = set()
        #: One token for each running COMMIT in this block, also under the grant of an inner block.
        self._running: set[object] = set()
        #: For each async connection, whether the transaction that the application commits is open.
        self._own: dict[int, Callable[[], bool]] = {}

    @property
    def in_doubt(self) -> int:
        """How many transactions may or may not be stored."""
        return len(self._unanswered)

    @property
    def is_running(self) -> bool:
        """Whether a cancellation of the block would interrupt a COMMIT."""
        return bool(self._running)

    @property
    def has_own(self) -> bool:
        """Whether the block has admitted an async transaction that the application commits."""
        return bool(self._own)

    def enter(self) -> None:
        """Makes `is_running` cover the commits of the calling task, and of tasks that it starts."""
        _enclosing.set((*_enclosing.get(), self))

    def leave(self) -> None:
        _enclosing.set(tuple(commits for commits in _enclosing.get() if commits is not self))

    @contextmanager
    def committing(self, is_stored: Callable[[BaseException], bool | None]) -> Iterator[None]:
        """Surrounds a COMMIT. After an error, `is_stored` gives the outcome, if it is known."""
        token, blocks = object(), {self, *_enclosing.get()}
        self._unanswered.add(token)
        try:
            for block in blocks:
                block._running.add(token)
            yield
            self.stored += 1
            self._unanswered.discard(token)
        except BaseException as error:
            if (outcome := is_stored(error)) is not None:
                self.stored += outcome
                self._unanswered.discard(token)
            raise
        finally:
            for block in blocks:
                block._running.discard(token)

    def watch_own(self, connection_id: int, is_open: Callable[[], bool]) -> None:
        """Remembers a transaction that the application commits itself, after `Grant.admit`."""
        still_open = {key: probe for key, probe in self._own.items() if _is_open(probe)}
        self._own = {**still_open, connection_id: is_open}

    def doubt_own(self) -> None:
        """Counts the application's open transactions as in doubt, before the block is cancelled.

        Their COMMIT may be running, which not every driver shows.
        """
        self._unanswered.update(probe for probe in self._own.values() if _is_open(probe))

    def report_in(self, error: BaseException | None) -> None:
        """Adds the counts to a `GrantLost`, which may have those of an inner block already."""
        if not isinstance(error, GrantLost):
            return
        # One error can pass through both `Grant.transaction` and the block's end.
        reported = vars(error).setdefault("_reported", {})
        for name, count in (("committed", self.stored), ("in_doubt", self.in_doubt)):
            if added := count - reported.get((self._number, name), 0):
                error.detail[name] = error.detail.get(name, 0) + added
                reported[self._number, name] = count


def _is_open(probe: Callable[[], bool]) -> bool:
    try:
        return probe()
    except Exception:
        # Drivers raise for a closed connection, which has no transaction.
        return False
