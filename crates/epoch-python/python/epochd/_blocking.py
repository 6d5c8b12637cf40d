"""Derives a blocking method and an async method from one coroutine.

The coroutine may suspend only in `result` and `file_io`, and must not use the event loop directly.
"""

from __future__ import annotations

import functools
import types
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import closing
from typing import TYPE_CHECKING, Any, TypeVar

from ._calls import awaitable
from ._reply import Reply
from ._threads import start_os_thread

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    P = ParamSpec("P")
T = TypeVar("T")


@types.coroutine
def result(future: Future[str]) -> Generator[object, None, str]:
    yield future
    return future.result()


@types.coroutine
def file_io(function: Callable[..., T], *arguments: object) -> Generator[object, None, T]:
    """Calls `function`. An async method does so in a thread."""
    returned = []
    yield lambda: returned.append(function(*arguments))
    return returned.pop()


def blocking(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    def run(*args: P.args, **kwargs: P.kwargs) -> Any:
        with closing(method(*args, **kwargs)) as steps:
            try:
                step = steps.send(None)
                while True:
                    try:
                        step.exception() if isinstance(step, Future) else step()
                    except BaseException as error:
                        step = steps.throw(error)
                    else:
                        step = steps.send(None)
            except StopIteration as stop:
                return stop.value

    return functools.update_wrapper(run, method)


def awaited(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    async def run(*args: P.args, **kwargs: P.kwargs) -> Any:
        with closing(method(*args, **kwargs)) as steps:
            try:
                step = steps.send(None)
                while True:
                    try:
                        await (awaitable(step) if isinstance(step, Future) else _in_thread(step))
                    except BaseException as error:
                        step = steps.throw(error)
                    else:
                        step = steps.send(None)
            except StopIteration as stop:
                return stop.value

    return functools.update_wrapper(run, method)


async def _in_thread(step: Callable[[], None]) -> None:
    """Runs `step` in a new daemon thread.

    The loop's executor is not used, because its shutdown would hang on a read from an idle pipe.
    """
    done = Reply()

    def run() -> None:
        try:
            step()
        except BaseException as error:
            done.settle(error)
        done.settle()

    start_os_thread(run)
    await awaitable(done)
    done.result()
