"""A future that stays usable when Ctrl-C interrupts one of its methods."""

from __future__ import annotations

import concurrent.futures
import math
import time
import traceback
from concurrent.futures import Future
from typing import Callable

from ._threads import alarm

#: The longest single sleep. A signal that arrives just before a thread sleeps does not wake the
#: thread, so this bounds how late the signal is handled.
_SLEEP_SECONDS_MAX = 0.5


class Reply(Future[str]):
    """A result that threads, greenlets and tasks can all wait for. It cannot be cancelled.

    Ctrl-C can leave the lock of a plain `Future` held, and the results thread would then block
    forever. So a reply has no such lock. As a consequence, a callback may run twice.
    """

    def __init__(self) -> None:
        # Skip `Future.__init__`: it only makes the lock and the state that this class replaces, and
        # each grant needs a dozen replies.
        self._outcome: str | BaseException | None = None
        self._callbacks: set[Callable[[], object]] = set()

    def settle(self, outcome: str | BaseException = "") -> None:
        """Sets the outcome, unless one is set already, and runs the callbacks."""
        if self._outcome is None:
            self._outcome = outcome
        for callback in self._callbacks.copy():
            try:
                callback()
            except Exception:
                # A failing callback must not stop the other callbacks or the results thread.
                traceback.print_exc()
        self._callbacks.clear()

    def then(self, callback: Callable[[], object]) -> None:
        """Calls `callback` in the thread that settles this reply, or now if it is settled."""
        self._callbacks.add(callback)
        if self.done():
            self.forget(callback)
            callback()

    def forget(self, callback: Callable[[], object]) -> None:
        self._callbacks.discard(callback)

    def wait(self, timeout: float | None = None) -> bool:
        """Blocks this thread or greenlet. Returns whether the reply is settled."""
        if self.done():
            return True
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        sleep, wake = alarm()
        try:
            self.then(wake)
            while not self.done() and (left := deadline - time.monotonic()) > 0:
                sleep(min(left, _SLEEP_SECONDS_MAX))
        finally:
            self.forget(wake)
        return self.done()

    def cancel(self) -> bool:
        return False

    def cancelled(self) -> bool:
        return False

    def running(self) -> bool:
        return not self.done()

    def __repr__(self) -> str:
        return f"<Reply {'settled' if self.done() else 'pending'}>"

    def done(self) -> bool:
        return self._outcome is not None

    def add_done_callback(self, fn: Callable[[Future[str]], object]) -> None:
        self.then(lambda: fn(self))

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if not self.wait(timeout):
            raise concurrent.futures.TimeoutError
        return self._outcome if isinstance(self._outcome, BaseException) else None

    def result(self, timeout: float | None = None) -> str:
        error = self.exception(timeout)
        if error is not None:
            raise error
        return str(self._outcome)
