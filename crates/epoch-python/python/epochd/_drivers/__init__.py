"""One interface over the database drivers. A driver is imported only if the caller uses it."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Protocol

from .._kinds import kinds_of
from .base import Driver, NotAdmitted, Row, Statement
from .errors import diagnose, is_aborted, is_disconnect
from .raw import raw_driver_for

__all__ = [
    "AsyncConnection",
    "Connection",
    "Driver",
    "NotAdmitted",
    "Row",
    "Statement",
    "diagnose",
    "driver_for",
    "is_aborted",
    "is_disconnect",
]


class Connection(Protocol):
    """A connection of psycopg, psycopg2, sqlite3, Django or SQLAlchemy, or a Session."""

    def close(self) -> None: ...


class AsyncConnection(Protocol):
    """An async connection of psycopg or asyncpg, or an async SQLAlchemy Connection or Session."""

    def close(self) -> Awaitable[None]: ...


def driver_for(connection: object) -> Driver:
    kinds = kinds_of(connection)
    if kinds & {("django", "BaseDatabaseWrapper"), ("django", "ConnectionProxy")}:
        from .django import Django

        return Django(connection)
    names = ("Connection", "AsyncConnection", "Session", "AsyncSession")
    if kinds & {
        ("sqlalchemy", name) for name in (*names, "scoped_session", "async_scoped_session")
    }:
        from .sqlalchemy import SqlAlchemy

        return SqlAlchemy(connection)
    return raw_driver_for(connection)
