"""Turns the native runtime's answers into futures, which threads and tasks can both wait for."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future

from . import _native
from ._errors import from_json


class Calls:
    """The native runtime of this process, and the calls that it has not answered yet."""

    def __init__(self) -> None:
        self.runtime = _native.Runtime()
        self._tickets = itertools.count()
        self._futures: dict[int, Future[str]] = {}
        self._thread = threading.Thread(target=self._deliver, name="epochd-results", daemon=True)
        self._thread.start()

    def expect(self) -> tuple[int, Future[str]]:
        """A ticket for the native module, and the future of its answer."""
        future: Future[str] = Future()
        # A waiter that is cancelled must not cancel the future for the others.
        future.set_running_or_notify_cancel()
        ticket = next(self._tickets)
        self._futures[ticket] = future
        return ticket, future

    def can_wait(self) -> bool:
        """False where no answer could arrive: the garbage collector can end a block anywhere."""
        return not sys.is_finalizing() and threading.current_thread() is not self._thread

    def _deliver(self) -> None:
        while os.read(self.runtime.bell, 64):
            for ticket, succeeded, text in self.runtime.collect():
                if succeeded:
                    self._futures.pop(ticket).set_result(text)
                else:
                    self._futures.pop(ticket).set_exception(from_json(text))


_calls: Calls | None = None
_starting = threading.Lock()


def calls() -> Calls:
    """Starts the runtime when this process first needs it."""
    global _calls
    with _starting:
        if _calls is None:
            _calls = Calls()
        return _calls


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
    global _calls, _starting
    _calls, _starting = None, threading.Lock()


os.register_at_fork(after_in_child=_forget_parent)
