"""asyncpg."""

from __future__ import annotations

import gc
import weakref
from contextlib import AbstractAsyncContextManager
from typing import Any

from asyncpg.transaction import Transaction, TransactionState

from .base import PLACEHOLDER, Driver, IsOpen, Row, Values


class Asyncpg(Driver):
    is_async = True

    def __init__(self, connection: Any) -> None:
        self._connection = connection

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

    async def in_transaction(self) -> bool:
        return bool(self._connection.is_in_transaction())

    async def autocommits(self) -> bool:
        return not await self.in_transaction()

    def transaction(self) -> AbstractAsyncContextManager[object]:
        return self._entered(self._connection.transaction())

    async def savepoints(self) -> list[str]:
        # A nested block whose savepoint is gone raises an error that hides the refusal. Only the
        # block knows that name, and the connection keeps no list of blocks: so they are looked up.
        blocks: list[Any] = [
            found for found in gc.get_referrers(self._raw()) if isinstance(found, Transaction)
        ]
        names = [b._id for b in blocks if b._nested and b._state is TransactionState.STARTED]
        # The names end in a rising hexadecimal number.
        return sorted(names, key=lambda name: (len(name), name))

    async def watch(self) -> IsOpen:
        alive, block = weakref.ref(self._raw()), self._raw()._top_xact
        # The block holds the connection, and has no weak references. So it gets a mark, in a field
        # that only nested blocks use.
        if block is not None and block._id is None:
            block._id = object()
        mark = block and block._id

        def is_open() -> bool:
            connection = alive()
            if connection is None or connection.is_closed() or not connection.is_in_transaction():
                return False
            # There is no block while the COMMIT is in flight, or after a BEGIN in plain SQL.
            current = connection._top_xact
            return current is None or (mark is not None and current._id is mark)

        return is_open

    async def route(self) -> object:
        return self._raw()

    def _raw(self) -> Any:
        """Not a pool's proxy."""
        return getattr(self._connection, "_con", self._connection)
