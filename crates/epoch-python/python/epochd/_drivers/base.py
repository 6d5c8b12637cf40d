"""What a guard needs of a driver.

The guards are written once, as coroutines. With a blocking driver they never suspend, so they run
to their end in the caller's thread without an event loop.
"""

from __future__ import annotations

import asyncio
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Generic, Optional, TypeVar

from .._calls import awaitable

T = TypeVar("T")
Row = tuple[Any, ...]
Values = Mapping[str, Any]
#: Whether one particular transaction has not ended yet. Any thread may call it. It does no I/O, and
#: does not keep a connection alive that the caller has dropped.
IsOpen = Callable[[], bool]
#: Whether an error has aborted that transaction, and no rollback or failed commit has shown that
#: the caller knows. It has the same constraints.
HasFailed = Callable[[], bool]
#: The error that a commit must raise, if any.
Veto = Callable[[], Optional[Exception]]

#: How the guards' statements name a value.
PLACEHOLDER = re.compile(r":([a-z]+)")


class Driver(ABC):
    """One connection of the caller's."""

    is_async = False
    is_sqlite = False

    @abstractmethod
    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        """The first row of a query."""

    @abstractmethod
    async def run(self, sql: str, values: Values | None = None) -> int:
        """Runs a statement. On SQLite it returns how many rows were changed."""

    @abstractmethod
    async def in_transaction(self) -> bool:
        """Whether the caller has begun a transaction."""

    @abstractmethod
    async def autocommits(self) -> bool:
        """Whether the next statement would be a transaction of its own."""

    @abstractmethod
    def transaction(self) -> AbstractAsyncContextManager[object]:
        """Begins a transaction, and commits it or rolls it back."""

    @abstractmethod
    async def watch(self) -> IsOpen | None:
        """Watches the open transaction. None if nothing needs to wait for its end."""

    async def watch_failure(self, is_open: IsOpen) -> HasFailed | None:
        """Watches a transaction that the caller will commit, for an error that aborts it."""
        return None

    def is_marked_for_rollback(self) -> bool:
        """Whether a framework will roll the transaction back at its block's end, in silence."""
        return False

    def is_rollback_requested(self) -> bool:
        """Whether the caller itself has marked the block of `transaction` for rollback."""
        return False

    async def runs_without_begin(self) -> bool:
        """Whether a statement after the transaction's end would commit by itself."""
        return False

    async def connection_id(self) -> int:
        """Tells the open transaction's connection from all others that are open."""
        return id(await self.route())

    async def is_implicit(self) -> bool:
        """Whether the driver began the open transaction by itself, and holds no changes back."""
        return False

    def take_over(self) -> AbstractAsyncContextManager[object]:
        """Commits an implicit transaction at the block's end, or rolls it back."""
        return self._ended(self._owner().commit, self._owner().rollback)

    def is_joined(self) -> bool:
        """Whether the driver's commits stay inside somebody else's transaction."""
        return False

    async def veto_commit(self, veto: Veto) -> None:
        """Asks `veto` before the open transaction commits, if the driver has a hook for that."""
        return

    async def notify_end(self, callback: Callable[[], None]) -> None:
        """Calls `callback` about when the watched transaction ends, if the driver has a hook."""
        return

    async def route(self) -> object:
        """An object that always leads to this PostgreSQL database. It allows weak references."""
        return self._owner()

    async def reload(self) -> None:
        """Reads again what an ORM has cached, and keeps the changes that it has held back."""
        return

    def spare_test_transaction(self) -> bool:
        """Inside a test framework's transaction, marks only the caller's block for rollback."""
        return False

    async def interpolator(self) -> Any:
        """The psycopg connection, if it writes values into the text of statements."""
        return None

    async def can_begin(self) -> bool:
        """Whether `transaction` would be the outermost one."""
        return not await self.in_transaction()

    async def savepoints(self) -> list[str]:
        """The savepoints of the driver's nested blocks, the outermost first."""
        return []

    async def flush(self) -> None:
        """Sends the changes that an ORM has held back."""
        return

    async def sqlite_is_in_transaction(self) -> bool:
        """What SQLite itself says, which a driver that begins lazily may not."""
        raise NotImplementedError

    def call(self, steps: Coroutine[Any, Any, T]) -> T | Coroutine[Any, Any, T]:
        """What the caller gets: the result, or the coroutine to await."""
        return steps if self.is_async else _run(steps)

    def block(self, manager: AbstractAsyncContextManager[T]) -> object:
        """What the caller gets: a manager for `with`, or for `async with`."""
        return manager if self.is_async else _Blocking(manager)

    async def result(self, future: Future[str]) -> str:
        if self.is_async:
            await awaitable(future)
        return future.result()

    async def shielded(self, steps: Coroutine[Any, Any, None]) -> None:
        """Delays a cancellation until a clean-up has finished, since that uses the connection."""
        if not self.is_async:
            return await steps
        task = asyncio.ensure_future(steps)
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            await task
            raise

    def _owner(self) -> Any:
        """What has the methods commit() and rollback()."""
        raise NotImplementedError

    @asynccontextmanager
    async def _ended(
        self, commit: Callable[[], Any], rollback: Callable[[], Any]
    ) -> AsyncIterator[None]:
        try:
            yield
            await self._done(commit())
        except BaseException:
            # A connection that is lost has rolled back, and the first error says why.
            with suppress(Exception):
                await self._done(rollback())
            raise

    async def _done(self, result: Any) -> Any:
        """The result of a method that is a coroutine in the driver's async flavour only."""
        return await result if self.is_async else result

    @asynccontextmanager
    async def _entered(self, manager: Any) -> AsyncIterator[Any]:
        if self.is_async:
            async with manager as entered:
                yield entered
        else:
            with manager as entered:
                yield entered


def _run(steps: Coroutine[Any, Any, T]) -> T:
    try:
        steps.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("a blocking driver has suspended")


class _Blocking(Generic[T]):
    """An async context manager that never suspends, for `with`."""

    def __init__(self, manager: AbstractAsyncContextManager[T]) -> None:
        self._manager = manager

    def __enter__(self) -> T:
        return _run(self._manager.__aenter__())

    def __exit__(self, *error: Any) -> bool | None:
        return _run(self._manager.__aexit__(*error))
