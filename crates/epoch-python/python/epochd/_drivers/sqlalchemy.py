"""SQLAlchemy 2: connections and sessions, blocking and async, on PostgreSQL and SQLite."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import sqlalchemy

from .._errors import UsageError
from .base import Driver, Row, Values
from .sqlite3 import sqlite_autocommits


class SqlAlchemy(Driver):
    def __init__(self, given: Any) -> None:
        # A scoped session is called for its session.
        self._given = given() if callable(given) else given
        self.is_async = hasattr(self._given, "run_sync")
        self._is_session = hasattr(self._given, "get_bind")
        dialect = (self._given.get_bind() if self._is_session else self._given).dialect.name
        if dialect not in ("postgresql", "sqlite"):
            raise UsageError(f"there is no guard for {dialect}; use PostgreSQL or SQLite")
        self.is_sqlite = dialect == "sqlite"

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        row = (await self._execute(sql, values)).first()
        return None if row is None else tuple(row)

    async def run(self, sql: str, values: Values | None = None) -> int:
        return int((await self._execute(sql, values)).rowcount)

    async def in_transaction(self) -> bool:
        return bool(self._given.in_transaction())

    async def sqlite_is_in_transaction(self) -> bool:
        return bool((await self._pooled()).driver_connection.in_transaction)

    async def autocommits(self) -> bool:
        if not self._given.in_transaction():
            # As the next statement would. On SQLite, a listener may send the BEGIN from here.
            await self._done(self._given.begin())
        pooled = await self._pooled()
        if self.is_sqlite:
            return sqlite_autocommits(pooled.driver_connection)
        return bool(pooled.dbapi_connection.autocommit)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        async with self._entered(self._given.begin()):
            if await self.autocommits():
                raise UsageError(
                    "with isolation_level AUTOCOMMIT, SQLAlchemy begins no transaction; use a "
                    "connection with another isolation level"
                )
            yield

    async def savepoints(self) -> list[str]:
        # SQLAlchemy has no public way to ask for their names.
        names: list[str] = []
        nested = (await self._blocking_connection()).get_nested_transaction()
        while nested is not None:
            names.insert(0, nested._savepoint)
            nested = nested._previous_nested
        return names

    async def flush(self) -> None:
        if self._is_session:
            await self._done(self._given.flush())

    async def _execute(self, sql: str, values: Values | None) -> Any:
        connection = await self._connection()
        if self.is_sqlite:
            return await self._done(connection.exec_driver_sql(sql, dict(values or {})))
        return await self._done(connection.execute(sqlalchemy.text(sql), values))

    async def _connection(self) -> Any:
        """Not the session itself, which would flush its changes before they are admitted."""
        return await self._done(self._given.connection()) if self._is_session else self._given

    async def _blocking_connection(self) -> Any:
        connection = await self._connection()
        return connection.sync_connection if self.is_async else connection

    async def _pooled(self) -> Any:
        return (await self._blocking_connection()).connection
