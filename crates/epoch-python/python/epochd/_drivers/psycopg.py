"""The `Driver` for psycopg 3, blocking and async."""

from __future__ import annotations

import gc
import select
import sys
import weakref
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any, Callable

import psycopg
import psycopg.sql
from psycopg.errors import InFailedSqlTransaction
from psycopg.pq import PipelineStatus, TransactionStatus

from .._errors import ABORTED, UsageError
from .._private_parts import require_parts, require_referrers
from .base import (
    MARK,
    Driver,
    HasFailed,
    IsOpen,
    NotAdmitted,
    Result,
    Row,
    Statement,
    Values,
    pyformat,
)
from .psycopg_exclusive import exclusively
from .psycopg_pipeline import Pipeline, has_rows, plain_cursor, result_of

# A closed connection has the status UNKNOWN. It counts as idle, and its next statement raises.
_NO_TRANSACTION = (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
#: Maps the id of each connection that is inside `Psycopg.transaction` or `Psycopg.pipeline` to the
#: `Driver` that uses it.
_blocks: dict[int, Driver] = {}
#: For each connection that was used, whether it is known to reach the server without a pooler.
_is_direct: weakref.WeakKeyDictionary[Any, bool] = weakref.WeakKeyDictionary()
_MARK = MARK.encode()


class Psycopg(Driver):
    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.is_async = isinstance(connection, psycopg.AsyncConnection)
        require_parts("psycopg.Connection", connection)
        if connection not in _is_direct:
            require_parts("psycopg.Transaction", psycopg.Transaction(connection))
            require_referrers()
            _is_direct[connection] = False

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        cursor = plain_cursor(self, self._connection)
        if values:
            await self._execute(cursor, pyformat(sql), values, prepare=self._prepare())
        else:
            await self._execute(cursor, sql, prepare=False)
        row: Row | None = await self.done(cursor.fetchone()) if has_rows(cursor) else None
        return row

    async def run(self, sql: str, values: Values | None = None) -> int:
        await self.row(sql, values)
        return 0

    async def execute(self, statement: Statement) -> Result:
        cursor = self._connection.cursor()
        await self._execute(cursor, *statement)
        return await result_of(self, cursor)

    def can_pipeline(self) -> bool:
        pgconn = self._connection.pgconn
        is_idle = pgconn.transaction_status == TransactionStatus.IDLE and not pgconn.pipeline_status
        return is_idle and psycopg.Pipeline.is_supported()

    async def pipeline(
        self,
        admission: Sequence[tuple[str, Values]],
        statement: Statement,
        committing: AbstractContextManager[None],
    ) -> tuple[Row, Result]:
        async def run() -> tuple[Row, Result]:
            if not self.can_pipeline():
                # Another task has begun a transaction during the wait for the connection.
                raise NotAdmitted
            pipeline = Pipeline(self, self._connection, self._prepare())
            return await pipeline.run(admission, statement, committing)

        with self._reserved():
            return await exclusively(self, self._connection, run)

    def can_mark(self) -> bool:
        connection = self._connection
        return not connection.closed and connection.pgconn.parameter_status(_MARK) == b"off"

    def is_marked(self) -> bool:
        pgconn = self._connection.pgconn
        is_idle = pgconn.transaction_status == TransactionStatus.INTRANS
        if not is_idle or pgconn.pipeline_status or pgconn.parameter_status(_MARK) != b"on":
            return False
        # Unread input may be the end of the session. A COMMIT would then be in doubt.
        poll = select.poll()
        poll.register(pgconn.socket, select.POLLIN)
        return not poll.poll(0)

    def learn_backend(self, pid: int) -> None:
        # A pooler makes up the process id that it gives its client.
        _is_direct[self._connection] = pid == self._connection.info.backend_pid

    async def can_begin(self) -> bool:
        return id(self._connection) not in _blocks and not await self.in_transaction()

    async def in_transaction(self) -> bool:
        if self._is_in_pipeline():
            # The end of a nested pipeline waits for all pending results.
            async with self.entered(self._connection.pipeline()):
                pass
        return self._connection.pgconn.transaction_status not in _NO_TRANSACTION

    async def is_implicit(self) -> bool:
        connection = self._connection
        is_in_block = connection._num_transactions or id(connection) in _blocks
        return not connection.autocommit and not is_in_block

    async def runs_without_begin(self) -> bool:
        return bool(self._connection.autocommit)

    async def autocommits(self) -> bool:
        is_open = not self._connection.closed
        return is_open and self._connection.autocommit and not await self.in_transaction()

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        with self._reserved():
            async with self.entered(self._connection.transaction()):
                yield

    @contextmanager
    def _reserved(self) -> Iterator[None]:
        # Refuse a second, concurrent block on the same connection. The connection's status does not
        # reveal the first block until the server has answered its BEGIN. The second block would
        # become a savepoint, and its end would commit nothing.
        if _blocks.setdefault(id(self._connection), self) is not self:
            raise UsageError(
                "the connection is in a transaction already, which another task began; give each "
                "task or thread a connection of its own"
            )
        try:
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
        kinds = (psycopg.Transaction, psycopg.AsyncTransaction)
        blocks = [vars(block) if isinstance(block, kinds) else block for block in found]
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

    def _prepare(self) -> bool | None:
        """Returns psycopg's `prepare` for the guard's queries. None leaves it to the connection.

        Behind a pooler nothing is prepared, because it may switch the server's connection.
        """
        return None if _is_direct[self._connection] else False

    async def _execute(self, cursor: Any, *arguments: Any, **options: Any) -> None:
        """Executes a query. In pipeline mode, waits for all pending results before and after it."""
        if self._is_in_pipeline():
            async with self.entered(self._connection.pipeline()):
                await self.done(cursor.execute(*arguments, **options))
        else:
            await self.done(cursor.execute(*arguments, **options))

    def _is_in_pipeline(self) -> bool:
        return not self._connection.closed and bool(self._connection.pgconn.pipeline_status)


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
        connection: Any = self._connection()
        was_in_failed_block = self.has_failed() and connection._num_transactions
        try:
            result = type(connection).wait(connection, *args, **kwargs)
        finally:
            self._note(connection)
        if was_in_failed_block:
            _require_noticed(connection)
        return result

    async def _wait_async(self, *args: Any, **kwargs: Any) -> Any:
        connection: Any = self._connection()
        was_in_failed_block = self.has_failed() and connection._num_transactions
        try:
            result = await type(connection).wait(connection, *args, **kwargs)
        finally:
            self._note(connection)
        if was_in_failed_block:
            _require_noticed(connection)
        return result

    def _note(self, connection: Any) -> None:
        if connection.pgconn.transaction_status in _NO_TRANSACTION:
            self._has_ended = True
            vars(connection).pop("wait", None)
            vars(connection).pop("commit", None)
            while self.callbacks:
                self.callbacks.pop()()


def _require_noticed(connection: Any) -> None:
    """Raises if the outermost block of an aborted transaction has ended without an exception.

    The application would otherwise assume a commit.
    """
    if not connection._num_transactions and sys.exc_info()[1] is None:
        raise InFailedSqlTransaction(ABORTED)
