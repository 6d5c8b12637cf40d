"""psycopg 3, blocking and async."""

from __future__ import annotations

import gc
import weakref
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from typing import Any, Callable

import psycopg
import psycopg.sql
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row
from psycopg.transaction import BaseTransaction

from .base import PLACEHOLDER, Driver, Row, Values

# A closed connection has no status; its next statement says so.
_NO_TRANSACTION = (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
_HELD: ContextVar[_HeldLock | None] = ContextVar("epochd_held_lock", default=None)


class Psycopg(Driver):
    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.is_async = isinstance(connection, psycopg.AsyncConnection)
        #: What ends the transaction whose BEGIN goes out with the next statement.
        self._unsent: AsyncExitStack | None = None

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        # A plain cursor, whatever factories the caller has set.
        kind: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
        async with self._entered(kind(self._connection, row_factory=tuple_row)) as cursor:
            block, self._unsent = self._unsent, None
            async with self._synced() if block is None else self._after_begin(block):
                query = PLACEHOLDER.sub(r"%(\1)s", sql) if values else sql
                # Behind a pooler, a prepared statement may be on another server connection.
                await self._done(cursor.execute(query, values, prepare=False))
            row: Row | None = await self._done(cursor.fetchone()) if cursor.description else None
            return row

    async def run(self, sql: str, values: Values | None = None) -> int:
        await self.row(sql, values)
        return 0

    async def in_transaction(self) -> bool:
        if self._is_beginning():
            return True
        async with self._synced():
            status = self._connection.info.transaction_status
        return self._unsent is not None or status not in _NO_TRANSACTION

    async def is_implicit(self) -> bool:
        is_explicit = self._is_beginning() or self._connection._num_transactions
        return not self._connection.autocommit and not is_explicit

    async def autocommits(self) -> bool:
        is_open = not self._connection.closed
        return is_open and self._connection.autocommit and not await self.in_transaction()

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        async with AsyncExitStack() as block:
            if self._can_pipeline():
                self._unsent = block
            else:
                await block.enter_async_context(self._entered(self._connection.transaction()))
            try:
                yield
            finally:
                self._unsent = None

    async def savepoints(self) -> list[str]:
        # A block whose savepoint is gone leaves the transaction failed, and its COMMIT silent. Only
        # the block knows the name, and the connection keeps no list of blocks: they are looked up.
        depth = self._connection._num_transactions
        found = gc.get_referrers(self._connection) if depth else []
        blocks = [vars(block) if isinstance(block, BaseTransaction) else block for block in found]
        levels = [
            (block["_stack_index"], block["_savepoint_name"])
            for block in blocks
            if type(block) is dict and block.get("_savepoint_name")
        ]
        names = [name for level, name in sorted(levels) if 0 <= level < depth]
        return [psycopg.sql.Identifier(name).as_string(self._connection) for name in names]

    async def watch(self) -> _Watch:
        watch = getattr(self._connection.wait, "__self__", None)
        return watch if isinstance(watch, _Watch) else _Watch(self._connection)

    async def notify_end(self, callback: Callable[[], None]) -> None:
        (await self.watch()).callbacks.add(callback)

    def _owner(self) -> Any:
        return self._connection

    def _is_beginning(self) -> bool:
        """Whether some thread or task is in `_after_begin`."""
        return isinstance(self._connection.lock, _HeldLock)

    def _can_pipeline(self) -> bool:
        pgconn = self._connection.pgconn
        is_idle = pgconn.transaction_status == TransactionStatus.IDLE
        return is_idle and not pgconn.pipeline_status and psycopg.Pipeline.is_supported()

    @asynccontextmanager
    async def _after_begin(self, block: AsyncExitStack) -> AsyncIterator[None]:
        """Sends BEGIN and the statement inside in one round trip."""
        connection = self._connection
        # In a pipeline, connection.transaction() would wait for the answer to BEGIN.
        kind: Any = psycopg.AsyncTransaction if self.is_async else psycopg.Transaction
        async with self._alone(), self._pipeline():
            await block.enter_async_context(self._entered(kind(connection)))
            # The connection still looks idle, so a cursor would send a second BEGIN.
            autocommit, connection._autocommit = connection.autocommit, True
            try:
                yield
            finally:
                connection._autocommit = autocommit

    @asynccontextmanager
    async def _pipeline(self) -> AsyncIterator[None]:
        """psycopg's own pipeline drops the server's error if the connection ends after it."""
        errors: list[psycopg.Error] = []

        def noting(*results: Any) -> None:
            try:
                type(pipeline)._process_results(pipeline, *results)
            except psycopg.Error as error:
                errors.append(error)
                raise

        try:
            async with self._entered(self._connection.pipeline()) as pipeline:
                pipeline._process_results = noting
                yield
        except psycopg.OperationalError as error:
            raise next(iter(errors), error) from None
        finally:
            # A cycle would keep a forgotten connection open.
            pipeline = None

    @asynccontextmanager
    async def _alone(self) -> AsyncIterator[None]:
        """Keeps the statements of other threads and tasks out, until several calls have ended."""
        async with self._entered(self._connection.lock):
            held = self._connection.lock = _HeldLock(self._connection.lock)
            token = _HELD.set(held)
            try:
                yield
            finally:
                self._connection.lock = held.lock
                _HELD.reset(token)

    @asynccontextmanager
    async def _synced(self) -> AsyncIterator[None]:
        """In pipeline mode, a nested pipeline waits for all results as it begins and ends."""
        connection = self._connection
        if connection.closed or self._is_beginning() or not connection.pgconn.pipeline_status:
            yield
        else:
            async with self._entered(self._connection.pipeline()):
                yield


class _HeldLock:
    """Stands in for the connection's lock, which is not reentrant, and lets its holder pass."""

    def __init__(self, lock: Any) -> None:
        self.lock = lock

    def __enter__(self) -> None:
        if _HELD.get() is not self:
            self.lock.acquire()

    def __exit__(self, *_: object) -> None:
        if _HELD.get() is not self:
            self.lock.release()

    async def __aenter__(self) -> None:
        if _HELD.get() is not self:
            await self.lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()


class _Watch:
    """Stands in for the connection's `wait`, which ends every exchange, until the transaction ends.

    psycopg has no hook for a commit, and its status cannot tell one transaction from the next.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = weakref.ref(connection)
        self._has_ended = False
        self.callbacks: set[Callable[[], None]] = set()
        is_async = isinstance(connection, psycopg.AsyncConnection)
        connection.wait = self._wait_async if is_async else self._wait

    def __call__(self) -> bool:
        connection = self._connection()
        return not self._has_ended and connection is not None and not connection.closed

    def _wait(self, *args: Any, **kwargs: Any) -> Any:
        connection: Any = self._connection()
        try:
            return type(connection).wait(connection, *args, **kwargs)
        finally:
            self._note(connection)

    async def _wait_async(self, *args: Any, **kwargs: Any) -> Any:
        connection: Any = self._connection()
        try:
            return await type(connection).wait(connection, *args, **kwargs)
        finally:
            self._note(connection)

    def _note(self, connection: Any) -> None:
        if connection.pgconn.transaction_status in _NO_TRANSACTION:
            self._has_ended = True
            vars(connection).pop("wait", None)
            while self.callbacks:
                self.callbacks.pop()()
