"""The database drivers behind one interface. None of them is imported unless the caller uses it."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Protocol

from .._errors import UsageError
from .base import Driver, Row

__all__ = ["AsyncConnection", "Connection", "Driver", "Row", "driver_for"]


class Connection(Protocol):
    """A connection of psycopg or sqlite3, or a SQLAlchemy Connection or Session."""

    def close(self) -> None: ...


class AsyncConnection(Protocol):
    """An async connection of psycopg or asyncpg, or an async SQLAlchemy Connection or Session."""

    def close(self) -> Awaitable[None]: ...


def driver_for(connection: object) -> Driver:
    kinds = {(kind.__module__.split(".")[0], kind.__name__) for kind in type(connection).__mro__}
    if kinds & {("psycopg", "Connection"), ("psycopg", "AsyncConnection")}:
        from .psycopg import Psycopg

        return Psycopg(connection)
    if kinds & {("asyncpg", "Connection"), ("asyncpg", "PoolConnectionProxy")}:
        from .asyncpg import Asyncpg

        return Asyncpg(connection)
    if ("sqlite3", "Connection") in kinds:
        from .sqlite3 import Sqlite3

        return Sqlite3(connection)
    names = ("Connection", "AsyncConnection", "Session", "AsyncSession")
    if kinds & {
        ("sqlalchemy", name) for name in (*names, "scoped_session", "async_scoped_session")
    }:
        from .sqlalchemy import SqlAlchemy

        return SqlAlchemy(connection)
    kind = type(connection)
    raise UsageError(
        f"{kind.__module__}.{kind.__qualname__} is not a connection that epochd knows; give one of "
        "psycopg 3, asyncpg or sqlite3, or a SQLAlchemy Connection or Session: not a pool, an "
        "engine or a cursor"
    )
