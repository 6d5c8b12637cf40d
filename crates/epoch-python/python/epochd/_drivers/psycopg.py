"""psycopg 3, blocking and async."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from .base import PLACEHOLDER, Driver, Row, Values


class Psycopg(Driver):
    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.is_async = isinstance(connection, psycopg.AsyncConnection)

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        # A plain cursor, whatever factories the caller has set.
        kind: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
        async with self._entered(kind(self._connection, row_factory=tuple_row)) as cursor:
            async with self._synced():
                query = PLACEHOLDER.sub(r"%(\1)s", sql)
                # Behind a pooler, a prepared statement may be on another server connection.
                await self._done(cursor.execute(query, values, prepare=False))
            row: Row | None = await self._done(cursor.fetchone()) if cursor.description else None
            return row

    async def run(self, sql: str, values: Values | None = None) -> int:
        await self.row(sql, values)
        return 0

    async def in_transaction(self) -> bool:
        async with self._synced():
            status = self._connection.info.transaction_status
        # A closed connection has neither status; its next statement says so.
        return status not in (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)

    async def autocommits(self) -> bool:
        is_open = not self._connection.closed
        return is_open and self._connection.autocommit and not await self.in_transaction()

    def transaction(self) -> AbstractAsyncContextManager[object]:
        return self._entered(self._connection.transaction())

    async def savepoints(self) -> list[str]:
        # psycopg names a savepoint by its depth, and has no public way to ask for that. For a
        # savepoint that is missing here it logs a warning, and the transaction stays failed.
        depth = getattr(self._connection, "_num_transactions", 0)
        return [f"_pg3_{level}" for level in range(1, depth + 1)]

    @asynccontextmanager
    async def _synced(self) -> AsyncIterator[None]:
        """In pipeline mode, a nested pipeline waits for all results as it begins and ends."""
        if self._connection.closed or not self._connection.pgconn.pipeline_status:
            yield
        else:
            async with self._entered(self._connection.pipeline()):
                yield
