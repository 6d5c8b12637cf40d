"""The interface through which the guards use a database driver.

The guards are written once, as coroutines. With a blocking driver they never suspend, so they run
to their end in the caller's thread without an event loop.
"""

from __future__ import annotations

import asyncio
import functools
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    closing,
    suppress,
)
from typing import Any, Generic, NamedTuple, Optional, TypeVar

from .._calls import awaitable

T = TypeVar("T")
Row = tuple[Any, ...]
Values = Mapping[str, Any]
#: A probe that returns whether one particular transaction is still open. Any thread may call it. It
#: does no I/O, and does not keep a connection alive that the caller has dropped.
IsOpen = Callable[[], bool]
#: A probe that returns whether an error has aborted a transaction without the caller noticing. The
#: abort counts as noticed if the caller has rolled back, or if its commit has failed. This probe
#: follows the same rules as `IsOpen`.
HasFailed = Callable[[], bool]
#: A check before a commit. It returns the error that the commit must raise, or None.
Veto = Callable[[], Optional[Exception]]

#: Matches a named parameter, such as `:scope`, in the guards' statements.
PLACEHOLDER = re.compile(r":([a-z]+)")
#: The setting that marks a transaction, so that its end shows without a query. It is turned on for
#: that transaction only, and has no effect, because PostgreSQL reads it only when a transaction
#: begins. From version 14 on, the server reports each change, even after `COMMIT AND CHAIN`.
MARK = "default_transaction_read_only"


class Statement(NamedTuple):
    """One of the application's statements, with the placeholders of its driver."""

    sql: Any
    params: Any


class Result(NamedTuple):
    """What a `Statement` has changed or returned."""

    rowcount: int
    rows: list[Any]

    @classmethod
    def of(cls, rowcount: int, rows: Sequence[Any]) -> Result:
        """Evens out the drivers, some of which count no returned rows, or report -1."""
        return cls(len(rows) or max(rowcount, 0), list(rows))


class NotAdmitted(Exception):  # noqa: N818 - the cause is the error
    """A pipeline has ended before the application's statement ran. `__cause__` has any error."""


class Driver(ABC):
    """Wraps one of the application's database connections."""

    is_async = False
    is_sqlite = False

    @abstractmethod
    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        """Runs a query, and returns its first row or None."""

    @abstractmethod
    async def run(self, sql: str, values: Values | None = None) -> int:
        """Runs a statement. On SQLite it returns how many rows were changed."""

    @abstractmethod
    async def execute(self, statement: Statement) -> Result:
        """Runs the application's statement, with the application's cursor and row factories."""

    def text_of(self, sql: Any) -> str:
        """Returns the application's statement as text, with `?` for what psycopg would quote."""
        if isinstance(sql, (str, bytes)):
            return sql if isinstance(sql, str) else sql.decode(errors="replace")
        # The classes are told by name, because psycopg and psycopg2 each have their own.
        kinds = {kind.__name__ for kind in type(sql).__mro__}
        if kinds & {"Composed", "Template"}:
            return "".join(map(self.text_of, sql))
        return str(sql.as_string(None)) if "SQL" in kinds else "?"

    def content_of(self, sql: Any) -> object:
        """Returns the application's statement in a form that `statement_digest` takes."""
        return sql

    def shape_of(self, sql: Any) -> str:
        """Returns the application's statement as text, with its names and without its values."""
        kinds = {kind.__name__ for kind in type(sql).__mro__}
        if kinds & {"Composed", "Template"}:
            return "".join(map(self.shape_of, sql))
        return repr(sql) if "Identifier" in kinds else self.text_of(sql)

    def can_pipeline(self) -> bool:
        """Whether `pipeline` works on this connection now. The connection must be idle."""
        return False

    async def pipeline(
        self,
        admission: Sequence[tuple[str, Values]],
        statement: Statement,
        committing: AbstractContextManager[None],
    ) -> tuple[Row, Result]:
        """Sends BEGIN, the queries of `admission`, `statement` and COMMIT in one round trip.

        Returns the row of the last admission query, and the statement's result. `committing`
        surrounds the time from sending the COMMIT to its answer.
        """
        raise NotImplementedError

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
        """Returns a probe for the open transaction, or None if nothing has to await its end."""

    async def watch_failure(self, is_open: IsOpen) -> HasFailed | None:
        """Returns a probe for an abort of the open transaction.

        Returns None if an abort cannot be detected with this driver.
        """
        return None

    def is_marked_for_rollback(self) -> bool:
        """Whether Django or SQLAlchemy will roll the transaction back without raising an error."""
        return False

    def is_rollback_requested(self) -> bool:
        """Whether the application has requested a rollback of the `transaction` block."""
        return False

    def has_committed(self) -> bool:
        """Whether the `transaction` block is known to be stored, even if a hook then raised."""
        return False

    async def runs_without_begin(self) -> bool:
        """Whether a statement after the transaction's end would commit by itself."""
        return False

    def can_mark(self) -> bool:
        """Whether the server reports `MARK` to this driver, and the setting is off."""
        return False

    def is_marked(self) -> bool:
        """Whether `MARK` is on, in a transaction that is idle and not aborted. It sends nothing."""
        return False

    def learn_backend(self, pid: int) -> None:
        """Tells the driver which server process has run its last query."""
        return

    async def connection_id(self) -> int:
        """Returns a number that distinguishes this connection from all other open ones."""
        return id(await self.route())

    async def is_implicit(self) -> bool:
        """Whether the driver began the transaction implicitly, and has no unflushed changes."""
        return False

    def take_over(self) -> AbstractAsyncContextManager[object]:
        """Returns a block that commits the implicit transaction, or rolls it back on an error."""
        return self._ended(self._owner().commit, self._owner().rollback)

    def is_joined(self) -> bool:
        """Whether this session has joined an outer transaction, so that it cannot really commit."""
        return False

    async def veto_commit(self, veto: Veto) -> None:
        """Calls `veto` before the open transaction commits, if the driver has a hook for that."""
        return

    async def notify_end(self, callback: Callable[[], None]) -> None:
        """Calls `callback` just before or after the transaction ends, if the driver has a hook."""
        return

    async def route(self) -> object:
        """Returns the connection or engine by which this PostgreSQL database is reached.

        This "route" is the key under which facts about the database are cached. It must always lead
        to the same database, and allow weak references.
        """
        return self._owner()

    async def reload(self) -> None:
        """Reloads the objects that an ORM has cached, and keeps their unflushed changes."""
        return

    def spare_test_transaction(self) -> bool:
        """Inside a test's transaction, marks only the application's own block for rollback.

        Returns whether there is such a transaction.
        """
        return False

    async def interpolator(self) -> Any:
        """Returns the psycopg connection if it writes parameters into the SQL text, else None."""
        return None

    async def can_begin(self) -> bool:
        """Whether `transaction` would begin a real transaction, and not a nested one."""
        return not await self.in_transaction()

    async def savepoints(self) -> list[str]:
        """The savepoints of the driver's nested blocks, the outermost first."""
        return []

    async def flush(self) -> None:
        """Sends an ORM's unflushed changes to the database."""
        return

    async def sqlite_is_in_transaction(self) -> bool:
        """Whether SQLite itself has an open transaction. A driver may delay its BEGIN."""
        raise NotImplementedError

    def call(self, steps: Coroutine[Any, Any, T]) -> T | Coroutine[Any, Any, T]:
        """Returns the coroutine for an async driver. For a blocking one, returns its result."""
        return steps if self.is_async else _run(steps)

    def block(self, manager: AbstractAsyncContextManager[T]) -> object:
        """Adapts `manager` to `with` for a blocking driver. An async driver gets it unchanged."""
        return manager if self.is_async else _Blocking(manager)

    async def result(self, future: Future[str]) -> str:
        if self.is_async:
            await awaitable(future)
        return future.result()

    async def shielded(self, steps: Coroutine[Any, Any, None]) -> None:
        """Runs the clean-up `steps` to the end, even if the calling task is cancelled.

        The clean-up uses the connection, so it must finish before the caller continues.
        """
        if not self.is_async:
            return await steps
        task = asyncio.ensure_future(steps)
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            await task
            raise

    def _owner(self) -> Any:
        """Returns the driver's object that has the methods commit() and rollback()."""
        raise NotImplementedError

    @asynccontextmanager
    async def _ended(
        self, commit: Callable[[], Any], rollback: Callable[[], Any]
    ) -> AsyncIterator[None]:
        try:
            yield
            await self.done(commit())
        except BaseException:
            # Ignore a failed rollback: a lost connection has rolled back already, and the original
            # error gives the cause.
            with suppress(Exception):
                await self.done(rollback())
            raise

    async def done(self, result: Any) -> Any:
        """Awaits `result` if the driver is async, and otherwise returns it as it is."""
        return await result if self.is_async else result

    def entered(self, manager: Any) -> AbstractAsyncContextManager[Any]:
        """Adapts one of the driver's context managers to `async with`."""
        adapted: AbstractAsyncContextManager[Any] = manager if self.is_async else _Async(manager)
        return adapted


@functools.lru_cache(maxsize=256)
def pyformat(sql: str) -> str:
    """Rewrites one of the guards' statements to the placeholders of psycopg and psycopg2."""
    return PLACEHOLDER.sub(r"%(\1)s", sql)


def execute_on(cursor: Any, statement: Statement) -> Result:
    """Runs `statement` on a blocking DB-API cursor, and closes the cursor."""
    with closing(cursor):
        cursor.execute(*(statement[:1] if statement.params is None else statement))
        rows = cursor.fetchall() if cursor.description else []
        return Result.of(cursor.rowcount, rows)


def _run(steps: Coroutine[Any, Any, T]) -> T:
    try:
        steps.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("a blocking driver has suspended")


class _Async:
    """Adapts a blocking context manager to an `async with` statement that never suspends."""

    def __init__(self, manager: AbstractContextManager[Any]) -> None:
        self._manager = manager

    async def __aenter__(self) -> Any:
        return self._manager.__enter__()

    async def __aexit__(self, *error: Any) -> bool | None:
        return self._manager.__exit__(*error)


class _Blocking(Generic[T]):
    """Adapts an async context manager that never suspends to a plain `with` statement."""

    def __init__(self, manager: AbstractAsyncContextManager[T]) -> None:
        self._manager = manager

    def __enter__(self) -> T:
        return _run(self._manager.__aenter__())

    def __exit__(self, *error: Any) -> bool | None:
        return _run(self._manager.__aexit__(*error))
