"""The `Driver` for psycopg 3, blocking and async."""

from __future__ import annotations

import gc
import sys
import weakref
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Callable

import psycopg
import psycopg.sql
from psycopg.errors import InFailedSqlTransaction
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row
from psycopg.transaction import BaseTransaction

from .._errors import ABORTED, UsageError
from .._supported import require_parts, require_referrers
from .base import PLACEHOLDER, Driver, HasFailed, IsOpen, Row, Values

# A closed connection has the status UNKNOWN. It counts as idle, and its next statement raises.
_NO_TRANSACTION = (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
#: Maps the id of each connection that is inside `Psycopg.transaction` to the `Driver` that entered
#: that block.
_blocks: dict[int, Driver] = {}


class Psycopg(Driver):
    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.is_async = isinstance(connection, psycopg.AsyncConnection)
        require_parts("psycopg", connection, "wait", "_num_transactions")
        require_parts("psycopg", psycopg.Transaction(connection), "_stack_index", "_savepoint_name")
        require_referrers()

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        # Use a plain cursor, whatever cursor and row factories the application has set.
        kind: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
        async with self._entered(kind(self._connection, row_factory=tuple_row)) as cursor:
            async with self._synced():
                query = PLACEHOLDER.sub(r"%(\1)s", sql) if values else sql
                # Do not prepare the statement: a pooler may run it on another server connection.
                await self._done(cursor.execute(query, values, prepare=False))
            row: Row | None = await self._done(cursor.fetchone()) if cursor.description else None
            return row

    async def run(self, sql: str, values: Values | None = None) -> int:
        await self.row(sql, values)
        return 0

    async def in_transaction(self) -> bool:
        async with self._synced():
            status = self._connection.info.transaction_status
        return status not in _NO_TRANSACTION

    async def is_implicit(self) -> bool:
        return not self._connection.autocommit and not self._connection._num_transactions

    async def runs_without_begin(self) -> bool:
        return bool(self._connection.autocommit)

    async def autocommits(self) -> bool:
        is_open = not self._connection.closed
        return is_open and self._connection.autocommit and not await self.in_transaction()

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        # Refuse a second, concurrent block on the same connection. The connection's status does not
        # reveal the first block until the server has answered its BEGIN. The second block would
        # become a savepoint, and its end would commit nothing.
        if _blocks.setdefault(id(self._connection), self) is not self:
            raise UsageError(
                "the connection is in a transaction already, which another task began; give each "
                "task or thread a connection of its own"
            )
        try:
            async with self._entered(self._connection.transaction()):
                yield
        finally:
            del _blocks[id(self._connection)]

    async def savepoints(self) -> list[str]:
        # After a refusal, the savepoints of nested transaction blocks must be recreated. Otherwise
        # leaving those blocks aborts the transaction, and its COMMIT then raises no error. Each
        # savepoint's name is stored only in its block, and the connection keeps no list of blocks.
        # So use the garbage collector to find the blocks.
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

    async def watch_failure(self, is_open: IsOpen) -> HasFailed:
        return (await self.watch()).has_failed

    async def notify_end(self, callback: Callable[[], None]) -> None:
        (await self.watch()).callbacks.add(callback)

    def _owner(self) -> Any:
        return self._connection

    @asynccontextmanager
    async def _synced(self) -> AsyncIterator[None]:
        """In pipeline mode, waits for all pending results before and after the block."""
        connection = self._connection
        if connection.closed or not connection.pgconn.pipeline_status:
            yield
        else:
            async with self._entered(self._connection.pipeline()):
                yield


class _Watch:
    """Detects a transaction's end by wrapping `connection.wait`, which runs for every exchange.

    psycopg has no hook for a commit, and its status cannot distinguish one transaction from the
    next. It also reports the commit of an aborted transaction as a success, so this class makes
    such a commit raise. The error has one of psycopg's own types, because Django discards its
    `on_commit` hooks only after a database error.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = weakref.ref(connection)
        self._has_ended = False
        self.callbacks: set[Callable[[], None]] = set()
        is_async = isinstance(connection, psycopg.AsyncConnection)
        connection.wait = self._wait_async if is_async else self._wait
        connection.commit = self._commit_async if is_async else self._commit

    def __call__(self) -> bool:
        connection = self._connection()
        return not self._has_ended and connection is not None and not connection.closed

    def has_failed(self) -> bool:
        connection: Any = self._connection()
        return self() and (
            connection.pgconn.transaction_status == TransactionStatus.INERROR
            or connection.pgconn.pipeline_status == PipelineStatus.ABORTED
        )

    def _commit(self) -> None:
        connection: Any = self._connection()
        has_failed = self.has_failed()
        type(connection).commit(connection)
        if has_failed:
            raise InFailedSqlTransaction(ABORTED)

    async def _commit_async(self) -> None:
        connection: Any = self._connection()
        has_failed = self.has_failed()
        await type(connection).commit(connection)
        if has_failed:
            raise InFailedSqlTransaction(ABORTED)

    def _wait(self, *args: Any, **kwargs: Any) -> Any:
        with self._exchange() as connection:
            return type(connection).wait(connection, *args, **kwargs)

    async def _wait_async(self, *args: Any, **kwargs: Any) -> Any:
        with self._exchange() as connection:
            return await type(connection).wait(connection, *args, **kwargs)

    @contextmanager
    def _exchange(self) -> Iterator[Any]:
        connection: Any = self._connection()
        was_in_failed_block = self.has_failed() and connection._num_transactions
        try:
            yield connection
        finally:
            self._note(connection)
        # The outermost block of an aborted transaction has ended without an exception, so the
        # application would wrongly assume a commit.
        if was_in_failed_block and not connection._num_transactions and sys.exc_info()[1] is None:
            raise InFailedSqlTransaction(ABORTED)

    def _note(self, connection: Any) -> None:
        if connection.pgconn.transaction_status in _NO_TRANSACTION:
            self._has_ended = True
            vars(connection).pop("wait", None)
            vars(connection).pop("commit", None)
            while self.callbacks:
                self.callbacks.pop()()
