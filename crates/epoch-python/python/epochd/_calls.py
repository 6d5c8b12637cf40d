"""The results thread, which turns the native runtime's answers into replies.

Architecture invariant: only this thread changes which sessions are open. Python runs signal
handlers in the main thread, so Ctrl-C never leaves a step half done here. Other threads hand it
work in one native call, and share no lock with it.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import os
import posix
import sys
from collections.abc import Callable
from concurrent.futures import Future

from . import _native
from ._errors import Error, from_json
from ._reply import Reply
from ._threads import is_in_hub, os_thread_id, refuse_eventlet, start_os_thread

log = logging.getLogger("epochd")

#: The results thread's id under "id", once it runs.
_thread: dict[str, int] = {}
#: This process's one instance under "own". `setdefault` decides a race without a lock.
_calls: dict[str, Calls] = {}


class Calls:
    """The native runtime of this process, and the calls that it has not answered yet."""

    def __init__(self) -> None:
        refuse_eventlet()
        try:
            self.runtime = _native.Runtime()
        except OSError as error:
            raise Error(f"the client cannot start: {error}") from error
        #: Whether the interpreter's exit has released all scopes.
        self.is_exiting = False
        self._tickets = itertools.count()
        self._replies: dict[int, Reply] = {}

    def expect(self) -> tuple[int, Reply]:
        """A ticket for the native module, and the reply to it."""
        ticket, reply = next(self._tickets), Reply()
        self._replies[ticket] = reply
        return ticket, reply

    def post(self, step: Callable[[], None], delay_ms: int = 0) -> None:
        """Runs `step` in the results thread. Steps without a delay run in order."""
        self.runtime.post(self._ticket_for(step), delay_ms)

    def tripwire(self, step: Callable[[], None]) -> _native.Tripwire:
        """An object that posts `step` when it is freed."""
        return self.runtime.tripwire(self._ticket_for(step))

    def _ticket_for(self, step: Callable[[], None]) -> int:
        ticket, reply = self.expect()
        reply.then(step)
        return ticket

    def _run(self) -> None:
        own = os_thread_id()
        if _thread.setdefault("id", own) != own:
            return
        # Not `os.read`, which gevent may patch.
        while posix.read(self.runtime.bell, 64):
            for ticket, succeeded, text in self.runtime.collect():
                self._replies.pop(ticket).settle(text if succeeded else from_json(text))


def calls() -> Calls:
    """Starts the runtime when this process first needs it."""
    own = _calls.get("own") or _calls.setdefault("own", Calls())
    if not _thread:
        # Of several, all but one end at once.
        start_os_thread(own._run)
    return own


def has_started() -> bool:
    return bool(_calls)


def can_wait() -> bool:
    """False where no reply could arrive: the garbage collector can end a block anywhere."""
    return not (sys.is_finalizing() or is_in_hub() or os_thread_id() == _thread.get("id"))


def warn(message: str, *values: object) -> None:
    """Logs for the results thread, which must not wait for a handler or for its lock."""
    if calls().is_exiting:
        log.warning(message, *values)
    else:
        with contextlib.suppress(RuntimeError):
            start_os_thread(log.warning, message, *values)


def when_done(future: Future[str], callback: Callable[[], None]) -> None:
    """Calls `callback` in the running event loop once `future` is done, if the loop is open."""
    loop = asyncio.get_running_loop()

    def schedule(_: Future[str]) -> None:
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(callback)

    future.add_done_callback(schedule)


def awaitable(future: Future[str]) -> asyncio.Future[None]:
    """Done when `future` is. Unlike `asyncio.wrap_future`, it may outlive its event loop."""
    done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def settle() -> None:
        if not done.done():
            done.set_result(None)

    when_done(future, settle)
    return done


def _forget_parent() -> None:
    _calls.clear()
    _thread.clear()


os.register_at_fork(after_in_child=_forget_parent)
