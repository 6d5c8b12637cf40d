"""The `Driver` for psycopg2."""

from __future__ import annotations

import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import psycopg2
from psycopg2 import extensions

from .._private_parts import require_parts, unsupported
from .base import Driver, HasFailed, IsOpen, Result, Row, Statement, Values, execute_on, pyformat

_NO_TRANSACTION = (extensions.TRANSACTION_STATUS_IDLE, extensions.TRANSACTION_STATUS_UNKNOWN)


class Psycopg2(Driver):
    def __init__(self, connection: Any) -> None:
        require_parts("psycopg2.connection", connection)
        self._connection = connection

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        # Use a plain cursor, whatever cursor factory the application has set.
        with extensions.cursor(self._connection) as cursor:
            cursor.execute(pyformat(sql), values)
            return cursor.fetchone() if cursor.description else None

    async def run(self, sql: str, values: Values | None = None) -> int:
        await self.row(sql, values)
        return 0

    async def execute(self, statement: Statement) -> Result:
        return execute_on(self._connection.cursor(), statement)

    async def interpolator(self) -> Any:
        return self._connection

    async def in_transaction(self) -> bool:
        return self._connection.info.transaction_status not in _NO_TRANSACTION

    async def is_implicit(self) -> bool:
        return not self._connection.autocommit

    async def runs_without_begin(self) -> bool:
        # After a COMMIT in plain SQL, psycopg2 believes that its transaction is still open.
        has_begun = self._connection.status == extensions.STATUS_BEGIN
        return bool(self._connection.autocommit or (has_begun and not await self.in_transaction()))

    async def autocommits(self) -> bool:
        is_open = not self._connection.closed
        return is_open and self._connection.autocommit and not await self.in_transaction()

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        if not self._connection.autocommit:
            async with self.take_over():
                yield
            return
        # In autocommit mode, commit() and rollback() do nothing.
        await self.run("BEGIN")
        async with self._ended(lambda: self._execute("COMMIT"), lambda: self._execute("ROLLBACK")):
            yield

    def _execute(self, statement: str) -> None:
        with extensions.cursor(self._connection) as cursor:
            cursor.execute(statement)

    def _owner(self) -> Any:
        return self._connection

    async def watch(self) -> IsOpen:
        return _Watch(self._connection)

    async def watch_failure(self, is_open: IsOpen) -> HasFailed:
        connection = weakref.proxy(self._connection)
        failed = extensions.TRANSACTION_STATUS_INERROR
        return lambda: is_open() and connection.info.transaction_status == failed


class _Watch:
    """Detects a transaction's end by a named cursor, which a commit or a rollback invalidates."""

    def __init__(self, connection: Any) -> None:
        self._connection = weakref.ref(connection)
        if not connection.autocommit:
            # A cursor keeps its connection alive, so the cursor is stored on the connection and not
            # here. The only place to store it there is the dict `binary_types`. psycopg2 looks up
            # only numbers in that dict, so a text key is harmless.
            connection.binary_types[self._key] = extensions.cursor(connection, "epochd_watch")
            if not _is_valid(connection.binary_types[self._key]):
                raise unsupported("psycopg2", "does not show when a transaction ends")

    def __call__(self) -> bool:
        connection = self._connection()
        if connection is None or connection.closed:
            return False
        cursor = connection.binary_types.get(self._key)
        is_same = cursor is None or _is_valid(cursor)
        status = connection.info.transaction_status
        # psycopg2 invalidates the cursor before it sends COMMIT. So while a statement is in flight,
        # which may be that COMMIT, the transaction counts as open.
        is_in_flight = status == extensions.TRANSACTION_STATUS_ACTIVE
        return is_in_flight or (is_same and status not in _NO_TRANSACTION)

    def __del__(self) -> None:
        if (connection := self._connection()) is not None:
            connection.binary_types.pop(self._key, None)

    @property
    def _key(self) -> str:
        return f"epochd {id(self)}"


def _is_valid(cursor: Any) -> bool:
    """Whether the named cursor is still valid. This sends nothing to the server.

    `execute` checks the cursor first, and only then rejects the argument's type.
    """
    with suppress(psycopg2.Error):
        try:
            cursor.execute(1)
        except TypeError:
            return True
    return False
