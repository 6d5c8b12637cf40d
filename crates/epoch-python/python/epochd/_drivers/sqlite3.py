"""The `Driver` for the standard library's sqlite3."""

from __future__ import annotations

import functools
import sqlite3
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any

from .._private_parts import other_references
from .base import Driver, IsOpen, Result, Row, Statement, Values, execute_on

#: The ids of the connections that are inside `Sqlite3.transaction`. A nested block is refused,
#: because its end would commit the outer block's transaction.
_in_block: set[int] = set()


class Sqlite3(Driver):
    is_sqlite = True

    def __init__(self, connection: Any) -> None:
        self._connection: sqlite3.Connection = connection
        # The attribute `autocommit` exists from Python 3.12 on. Its value is True, False or -1. The
        # value -1 means that `isolation_level` controls transactions.
        self._autocommit = getattr(connection, "autocommit", -1)

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        with closing(self._connection.cursor()) as cursor:
            cursor.row_factory = None
            row: Row | None = cursor.execute(sql, values or {}).fetchone()
            return row

    async def run(self, sql: str, values: Values | None = None) -> int:
        with closing(self._connection.cursor()) as cursor:
            return cursor.execute(sql, values or {}).rowcount

    async def execute(self, statement: Statement) -> Result:
        return execute_on(self._connection.cursor(), statement)

    async def in_transaction(self) -> bool:
        return self._connection.in_transaction

    async def sqlite_is_in_transaction(self) -> bool:
        return self._connection.in_transaction

    async def can_begin(self) -> bool:
        if id(self._connection) in _in_block:
            return False
        # With autocommit=False a transaction is always open, and `transaction` continues it.
        return self._autocommit is False or not self._connection.in_transaction

    async def autocommits(self) -> bool:
        return sqlite_autocommits(self._connection)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        if not self._connection.in_transaction:
            await self.run("BEGIN")
        try:
            _in_block.add(id(self._connection))
            yield
            await self._end("COMMIT")
        except BaseException:
            await self._end("ROLLBACK")
            raise
        finally:
            _in_block.discard(id(self._connection))

    async def watch(self) -> IsOpen | None:
        if self._autocommit is False:
            # With autocommit=False, reads are part of the transaction. SQLite itself then refuses a
            # write that follows a stale read, so the scope need not be kept.
            return None
        # This call raises if the interpreter is not supported. Make the call now, because the
        # application would never see the error if the probe raised it later.
        _references_if_dropped()
        return _watches.setdefault(id(self._connection), _Watch(self._connection))

    def _owner(self) -> Any:
        return self._connection

    async def _end(self, statement: str) -> None:
        # Send SQL, because commit() and rollback() do nothing with autocommit=True.
        if self._connection.in_transaction:
            await self.run(statement)
        if self._autocommit is False:
            await self.run("BEGIN")


class _Watch:
    """Probes whether a connection is in a transaction and is still used by the application.

    A sqlite3 connection allows no weak references, so it counts as dropped when only this object
    refers to it.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection

    def __call__(self) -> bool:
        try:
            return self._connection.in_transaction and self.references() > _references_if_dropped()
        except sqlite3.ProgrammingError:
            # The connection is closed.
            return False

    def references(self) -> int:
        return other_references(lambda: self._connection)


#: One watch for each connection, by its id.
_watches: weakref.WeakValueDictionary[int, _Watch] = weakref.WeakValueDictionary()


@functools.cache
def _references_if_dropped() -> int:
    """Returns the reference count of a connection that the application no longer uses.

    The count is measured, because in some versions of Python a connection refers to itself.
    """
    watch = _Watch(sqlite3.connect(":memory:"))
    with closing(watch._connection):
        # Subtract the reference that `closing` holds.
        return watch.references() - 1


def sqlite_autocommits(connection: Any) -> bool:
    """Whether a write would be committed at once. Otherwise sqlite3 begins a transaction for it."""
    begins = getattr(connection, "autocommit", -1) == -1 and connection.isolation_level is not None
    return not begins and not connection.in_transaction
