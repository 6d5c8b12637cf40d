"""The results thread, which settles a `Reply` for each answer of the native runtime.

Architecture invariant: only this thread changes which sessions are open. Python runs signal
handlers in the main thread, so Ctrl-C never interrupts a step of this thread. Other threads post
work to it with a single native call, and share no lock with it.

Architecture invariant: the thread starts with the first call to the cluster, and sleeps without the
interpreter lock while it has no result. uWSGI forks without that lock, and if this thread had it
then, the child would never get it.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import logging
import posix
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future

from . import _native
from ._errors import Error, from_json
from ._per_process import PerProcess
from ._reply import Reply
from ._threads import is_in_hub, os_thread_id, refuse_eventlet, start_os_thread

log = logging.getLogger("epochd")

#: The longest wait of `Calls.let_thread_sleep`, and the pause between two of its checks.
_YIELD_SECONDS_MAX, _YIELD_SECONDS = 0.1, 0.000_01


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
        self.has_thread = False
        self._is_thread_awake = False
        self._tickets = itertools.count()
        self._replies: dict[int, Reply] = {}
        #: Holds the results thread's id under the key "id", once that thread runs. It is a dict,
        #: because `setdefault` lets exactly one of several racing threads win, without a lock.
        self._thread: dict[str, int] = {}

    def expect(self) -> tuple[int, Reply]:
        """Returns a new ticket for a native call, and the `Reply` that will get the result."""
        if not self.has_thread:
            # If racing callers start several threads, every thread but the first returns from
            # `_run` at once.
            start_os_thread(self._run)
            self.has_thread = True
        ticket, reply = next(self._tickets), Reply()
        self._replies[ticket] = reply
        return ticket, reply

    def post(self, step: Callable[[], None], delay_ms: int = 0) -> None:
        """Runs `step` in the results thread. Steps without a delay run in order."""
        self.runtime.post(self._ticket_for(step), delay_ms)

    def tripwire(self, step: Callable[[], None]) -> _native.Tripwire:
        """Returns an object that, when it is freed, schedules `step` in the results thread."""
        return self.runtime.tripwire(self._ticket_for(step))

    def disarm(self, tripwire: _native.Tripwire) -> None:
        """Drops the tripwire's step, so that freeing the tripwire wakes no thread."""
        del self._replies[tripwire.disarm()]

    def let_thread_sleep(self) -> None:
        """If no call is under way, waits until the results thread sleeps.

        That thread gives up the interpreter lock to wake an event loop. It must not still want the
        lock back when the loop's program forks.
        """
        deadline = time.monotonic() + _YIELD_SECONDS_MAX
        while self._is_thread_awake and not self._replies and time.monotonic() < deadline:
            time.sleep(_YIELD_SECONDS)

    def _ticket_for(self, step: Callable[[], None]) -> int:
        ticket, reply = self.expect()
        reply.then(step)
        return ticket

    def _run(self) -> None:
        own = os_thread_id()
        if self._thread.setdefault("id", own) != own:
            return
        # `posix.read` is used because gevent may patch `os.read`.
        while posix.read(self.runtime.bell, 64):
            self._is_thread_awake = True
            for ticket, succeeded, text in self.runtime.collect():
                self._replies.pop(ticket).settle(text if succeeded else from_json(text))
            self._is_thread_awake = False


_calls = PerProcess(Calls)


def calls() -> Calls:
    """Returns this process's `Calls`. The first call starts the runtime."""
    return _calls.own()


def has_started() -> bool:
    return _calls.peek() is not None


def can_wait() -> bool:
    """Whether the caller may block on a reply.

    The garbage collector can run the exit code of a `with` block in the results thread, in gevent's
    hub, or during the interpreter's shutdown. In those places, a wait for a reply would never end.
    """
    own = _calls.peek()
    is_results_thread = own is not None and os_thread_id() == own._thread.get("id")
    return not (sys.is_finalizing() or is_in_hub() or is_results_thread)


def warn(message: str, *values: object) -> None:
    """Logs a warning from a new thread, so that a slow handler cannot block the results thread."""
    if calls().is_exiting:
        log.warning(message, *values)
    else:
        with contextlib.suppress(RuntimeError):
            start_os_thread(log.warning, message, *values)


def when_done(future: Future[str], callback: Callable[[], None]) -> Callable[[], None]:
    """Calls `callback` in the running event loop once `future` is done, if the loop is open.

    Returns a function that withdraws the callback from a `Reply`.
    """
    loop = asyncio.get_running_loop()

    def schedule(*_: object) -> None:
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(callback)

    if isinstance(future, Reply):
        future.then(schedule)
        return functools.partial(future.forget, schedule)
    future.add_done_callback(schedule)
    return lambda: None


def awaitable(future: Future[str]) -> asyncio.Future[None]:
    """Wraps `future` for `await`. Unlike with `asyncio.wrap_future`, the loop may close first."""
    done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def settle() -> None:
        calls().let_thread_sleep()
        if not done.done():
            done.set_result(None)

    # A quiet watch's reply can outlast any number of waits that time out.
    withdraw = when_done(future, settle)
    done.add_done_callback(lambda _: withdraw())
    return done


def wait_for_all(replies: list[Reply], timeout: float | None) -> None:
    started = time.monotonic()
    for reply in replies:
        if can_wait():
            reply.wait(None if timeout is None else started + timeout - time.monotonic())


async def wait_for_all_async(replies: list[Reply], timeout: float | None) -> None:
    if replies:
        await asyncio.wait([awaitable(reply) for reply in replies], timeout=timeout)
