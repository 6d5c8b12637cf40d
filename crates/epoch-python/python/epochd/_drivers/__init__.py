"""One interface over the database drivers. A driver is imported only if the caller uses it."""

from __future__ import annotations

import functools
from collections.abc import Awaitable
from typing import Protocol

from .._errors import UsageError
from .base import Driver, NotAdmitted, Row, Statement
from .errors import diagnose, is_aborted, is_disconnect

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
    "kinds_of",
]


class Connection(Protocol):
    """A connection of psycopg, psycopg2, sqlite3, Django or SQLAlchemy, or a Session."""

    def close(self) -> None: ...


class AsyncConnection(Protocol):
    """An async connection of psycopg or asyncpg, or an async SQLAlchemy Connection or Session."""

    def close(self) -> Awaitable[None]: ...


def kinds_of(value: object) -> frozenset[tuple[str, str]]:
    """Returns the package and the name of each class that `value` is an instance of."""
    return _kinds_in(type(value).__mro__)


@functools.lru_cache(maxsize=64)
def _kinds_in(classes: tuple[type, ...]) -> frozenset[tuple[str, str]]:
    return frozenset((kind.__module__.split(".")[0], kind.__name__) for kind in classes)


def driver_for(connection: object) -> Driver:
    # Unwrap the proxy that OpenTelemetry puts around a sqlite3 connection.
    connection = getattr(connection, "__wrapped__", connection)
    kinds = kinds_of(connection)
    if kinds & {("psycopg", "Connection"), ("psycopg", "AsyncConnection")}:
        from .psycopg import Psycopg

        return Psycopg(connection)
    if kinds & {("asyncpg", "Connection"), ("asyncpg", "PoolConnectionProxy")}:
        from .asyncpg import Asyncpg

        return Asyncpg(connection)
    if ("psycopg2", "connection") in kinds:
        from .psycopg2 import Psycopg2

        return Psycopg2(connection)
    if kinds & {("django", "BaseDatabaseWrapper"), ("django", "ConnectionProxy")}:
        from .django import Django

        return Django(connection)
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
        "psycopg 3, psycopg2, asyncpg, sqlite3 or Django, or a SQLAlchemy Connection or Session: "
        "not a pool, an engine or a cursor. For a barrier in a bucket or a folder, give an "
        "epochd.ObjectStore"
    )
