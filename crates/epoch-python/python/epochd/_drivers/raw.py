"""Picks the `Driver` for a raw connection, such as the one beneath Django or SQLAlchemy."""

from __future__ import annotations

from .._errors import UsageError
from .._kinds import kinds_of
from .base import Driver


def raw_driver_for(connection: object) -> Driver:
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
    if ("sqlite3", "Connection") in kinds:
        from .sqlite3 import Sqlite3

        return Sqlite3(connection)
    kind = type(connection)
    raise UsageError(
        f"{kind.__module__}.{kind.__qualname__} is not a connection that epochd knows; give one of "
        "psycopg 3, psycopg2, asyncpg, sqlite3 or Django, or a SQLAlchemy Connection or Session: "
        "not a pool, an engine or a cursor. For a barrier in a bucket or a folder, give an "
        "epochd.ObjectStore"
    )
