"""The `Driver` for asyncpg."""

from __future__ import annotations

import asyncio
import gc
import re
import weakref
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from asyncpg import Connection
from asyncpg.pool import PoolConnectionProxy
from asyncpg.transaction import Transaction

from .._errors import UsageError
from .._private_parts import require_parts, require_referrers
from .base import PLACEHOLDER, Driver, HasFailed, IsOpen, Result, Row, Statement, Values

#: Matches statements that cannot return rows.
_RETURNS_NOTHING = re.compile(r"\s*(INSERT|UPDATE|DELETE)\b(?!.*RETURNING)", re.I | re.S)
#: How long a cancelled call still waits for the answer to its BEGIN.
_BEGIN_GRACE_SECONDS = 1


class Asyncpg(Driver):
    is_async = True

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        require_parts("asyncpg.Connection", Connection)
        require_parts("asyncpg.PoolConnectionProxy", PoolConnectionProxy)
        require_parts("asyncpg.Transaction", Transaction)
        require_referrers()

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        values = values or {}
        names = list(values)
        query = PLACEHOLDER.sub(lambda name: f"${names.index(name[1]) + 1}", sql)
        record = await self._connection.fetchrow(query, *values.values())
        return None if record is None else tuple(record.values())

    async def run(self, sql: str, values: Values | None = None) -> int:
        assert values is None
        await self._connection.execute(sql)
        return 0

    async def execute(self, statement: Statement) -> Result:
        sql, params = statement.sql, statement.params or ()
        if isinstance(params, (Mapping, str, bytes)):
            raise UsageError("asyncpg takes a list or a tuple of parameters, for $1, $2 and so on")
        if _RETURNS_NOTHING.match(sql):
            rows, status = [], await self._connection.execute(sql, *params)
        else:
            # Only a prepared statement gives both rows and their count, for one more round trip. It
            # has no name, because a pooler shares the server's connection with other clients.
            prepared = await self._connection.prepare(sql, name="")
            rows, status = await prepared.fetch(*params), prepared.get_statusmsg()
        count = (status or "").rpartition(" ")[2]
        return Result.of(int(count) if count.isdecimal() else 0, rows)

    async def in_transaction(self) -> bool:
        return _is_in_transaction(self._connection)

    async def autocommits(self) -> bool:
        return not self._connection.is_closed() and not await self.in_transaction()

    async def runs_without_begin(self) -> bool:
        return True

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        # If a BEGIN or a ROLLBACK is cancelled, asyncpg stays in the transaction, and never commits
        # the caller's later writes. So both must run to their end, or the connection is closed.
        connection, stack, is_committing = self._raw(), AsyncExitStack(), False
        begin = asyncio.ensure_future(stack.enter_async_context(self._connection.transaction()))
        try:
            async with stack:
                try:
                    await asyncio.shield(begin)
                except asyncio.CancelledError:
                    await asyncio.wait([begin], timeout=_BEGIN_GRACE_SECONDS)
                    raise
                yield
                is_committing = True
        except asyncio.CancelledError:
            if begin.cancel() or (_is_in_transaction(connection) and not is_committing):
                connection.terminate()
            raise

    async def savepoints(self) -> list[str]:
        # After a refusal, the savepoints of nested transaction blocks must be recreated. Otherwise
        # those blocks raise an error that hides the refusal. Each savepoint's name is stored only
        # in its block, and the connection keeps no list of blocks. So use the garbage collector to
        # find the blocks.
        blocks: list[Any] = [
            found for found in gc.get_referrers(self._raw()) if isinstance(found, Transaction)
        ]
        # Only a nested block has a name as its `_id`.
        names = [b._id for b in blocks if isinstance(b._id, str) and b._state.name == "STARTED"]
        # The names end in a rising hexadecimal number, so this order puts the outermost first.
        return sorted(names, key=lambda name: (len(name), name))

    async def watch(self) -> IsOpen:
        alive, block = weakref.ref(self._raw()), self._raw()._top_xact
        # A reference to asyncpg's transaction block would keep the connection alive, and the block
        # allows no weak references. So the block is recognised by a marker in `_id`, a field that
        # asyncpg uses only for nested blocks.
        if block is not None and block._id is None:
            block._id = object()
        mark = block and block._id

        def is_open() -> bool:
            connection = alive()
            if connection is None or not _is_in_transaction(connection):
                return False
            # `_top_xact` is None while the COMMIT is in flight, and after a BEGIN in plain SQL.
            current = connection._top_xact
            return current is None or (mark is not None and current._id is mark)

        return is_open

    async def watch_failure(self, is_open: IsOpen) -> HasFailed:
        connection = self._raw()
        if connection not in _logs or not _logs[connection].is_open():
            _logs[connection] = _QueryLog(connection, is_open)
        return _logs[connection].has_failed

    async def route(self) -> object:
        return self._raw()

    def _raw(self) -> Any:
        """Returns the real connection, unwrapping a pool's proxy."""
        return getattr(self._connection, "_con", self._connection)


def _is_in_transaction(connection: Any) -> bool:
    # After `terminate`, asyncpg's own method raises AttributeError.
    return not connection.is_closed() and bool(connection.is_in_transaction())


class _QueryLog:
    """Watches a transaction's statements to detect an abort, which asyncpg does not report."""

    def __init__(self, connection: Any, is_open: IsOpen) -> None:
        self.is_open = is_open
        self._connection = weakref.ref(connection)
        self._is_aborted = False
        self._has_lost_commit = False
        connection.add_query_logger(self._record)

    def has_failed(self) -> bool:
        return self._has_lost_commit or (self._is_aborted and self.is_open())

    def _record(self, logged: Any) -> None:
        if logged.exception is None:
            # In an aborted transaction, only a rollback and a commit succeed.
            is_commit = logged.query.lstrip().upper().startswith(("COMMIT", "END"))
            self._has_lost_commit |= self._is_aborted and is_commit
            self._is_aborted = False
        elif getattr(logged.exception, "severity", None):
            # Only a server error has a severity. A client-side error does not abort the
            # transaction.
            self._is_aborted = True
        connection = self._connection()
        if connection is not None and not self.is_open():
            connection.remove_query_logger(self._record)
            if _logs.get(connection) is self:
                del _logs[connection]


#: Each connection has one `_QueryLog`, however many grants are admitted in its transaction.
_logs: weakref.WeakKeyDictionary[Any, _QueryLog] = weakref.WeakKeyDictionary()
