"""Adapts each driver's way to begin, nest and query, so that one test can run on all drivers."""

from __future__ import annotations

import inspect
import os
import sqlite3
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, nullcontext
from dataclasses import dataclass
from typing import Any, Callable

import asyncpg
import django
import psycopg
import psycopg2.extras
import sqlalchemy
from django.conf import settings
from django.db import connection, connections, transaction
from django.db.utils import ConnectionHandler
from psycopg.rows import dict_row
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from support import IS_LONG

POSTGRES = [
    "psycopg",
    "psycopg-async",
    "psycopg2",
    "asyncpg",
    "django",
    "sqlalchemy-psycopg-session",
    "sqlalchemy-pg8000-binds",
    "sqlalchemy-asyncpg-connection",
]
if IS_LONG:
    POSTGRES += [
        "psycopg-autocommit",
        "psycopg-pipeline",
        "asyncpg-pool",
        "sqlalchemy-psycopg2-connection",
        "sqlalchemy-asyncpg-session",
    ]
#: The drivers that are also tested through PgBouncer. Testing a few is enough: a pooler affects
#: only prepared statements, and the low-level driver handles those, not the framework above it.
POOLED = ["psycopg", "asyncpg"]
POOLED += ["psycopg2", "psycopg-async", "sqlalchemy-psycopg-session"] if IS_LONG else []
SQLITE = [
    "sqlite3",
    "django-sqlite",
    "sqlalchemy-pysqlite-connection",
    "sqlalchemy-pysqlite-session",
    "sqlalchemy-aiosqlite-session",
]

settings.configure()
django.setup()
# Django refuses blocking calls in an event loop by default, but these tests make them.
os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"
#: The table by which a session with `binds` looks up its engine.
BOUND = sqlalchemy.Table("bound", sqlalchemy.MetaData())


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


@asynccontextmanager
async def entered(manager: Any) -> AsyncIterator[Any]:
    async with AsyncExitStack() as stack:
        if hasattr(manager, "__aenter__"):
            yield await stack.enter_async_context(manager)
        else:
            yield stack.enter_context(manager)


@dataclass
class Connected:
    connection: Any
    begin: Callable[[], Any]
    nest: Callable[[], Any]
    execute: Callable[[str], Any]


@dataclass
class Database:
    driver: str
    #: A URL, or the path of a SQLite file.
    location: str
    #: Runs a query on another connection, and so sees only committed data.
    query: Callable[[str], list[Any]]

    @property
    def is_sqlite(self) -> bool:
        return self.driver in SQLITE

    def bodies(self, table: str, report_id: str) -> list[str]:
        return [row[0] for row in self.query(f"SELECT body FROM {table} WHERE id = '{report_id}'")]

    def refusals(self, scope: str) -> list[tuple[str, str, int, str | None]]:
        table = "epoch_refusal" if self.is_sqlite else "epoch_guard.refusals"
        columns = "operation, reason, epoch, intent"
        return self.query(f"SELECT {columns} FROM {table} WHERE scope = '{scope}' ORDER BY number")

    def fence(self, scope: str) -> list[tuple[int, int]]:
        table = "epoch_fence" if self.is_sqlite else "epoch_guard.fences"
        return self.query(f"SELECT epoch, revision FROM {table} WHERE scope = '{scope}'")

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Connected]:
        family = self.driver.split("-")[0]
        async with AsyncExitStack() as stack:
            yield await getattr(self, f"_{family}")(stack)

    async def _psycopg(self, stack: AsyncExitStack) -> Connected:
        kind: Any = psycopg.AsyncConnection if "async" in self.driver else psycopg.Connection
        options = {"autocommit": "autocommit" in self.driver, "prepare_threshold": None}
        opened = await done(kind.connect(self.location, row_factory=dict_row, **options))
        connection = await stack.enter_async_context(entered(opened))
        if "pipeline" in self.driver:
            stack.enter_context(connection.pipeline())
        begin = connection.transaction
        return Connected(connection, begin, begin, connection.execute)

    async def _psycopg2(self, stack: AsyncExitStack) -> Connected:
        opened = psycopg2.connect(self.location, cursor_factory=psycopg2.extras.RealDictCursor)
        stack.enter_context(closing(opened))
        # psycopg2 has no nested transaction blocks.
        return Connected(opened, lambda: opened, nullcontext, lambda sql: _run(opened, sql))

    async def _django(self, stack: AsyncExitStack) -> Connected:
        named = {"ENGINE": "django.db.backends.sqlite3", "NAME": self.location}
        handler = ConnectionHandler(
            {"default": named if self.is_sqlite else django_database(self.location)}
        )
        connections["default"] = stack.enter_context(closing(handler["default"]))
        begin = transaction.atomic
        return Connected(connection, begin, begin, lambda sql: _run(connection, sql))

    async def _asyncpg(self, stack: AsyncExitStack) -> Connected:
        connection: Any
        if "pool" in self.driver:
            pool = asyncpg.create_pool(self.location, min_size=1, max_size=1)
            pool = await stack.enter_async_context(pool)
            connection = await stack.enter_async_context(pool.acquire())
        else:
            # asyncpg needs its statement cache turned off behind PgBouncer.
            connection = await asyncpg.connect(self.location, statement_cache_size=0)
            stack.push_async_callback(connection.close)
        begin = connection.transaction
        return Connected(connection, begin, begin, connection.execute)

    async def _sqlalchemy(self, stack: AsyncExitStack) -> Connected:
        _, dbapi, kind = self.driver.split("-")
        url = self.location.replace("postgresql:", f"postgresql+{dbapi}:")
        url = f"sqlite+{dbapi}:///{self.location}" if self.is_sqlite else url
        is_async = dbapi in ("asyncpg", "aiosqlite")
        create: Any = create_async_engine if is_async else sqlalchemy.create_engine
        engine = create(url, connect_args={"prepare_threshold": None} if dbapi == "psycopg" else {})
        stack.push_async_callback(lambda: done(engine.dispose()))
        session: Any = AsyncSession if is_async else Session
        bound = {"binds": {BOUND: engine}} if kind == "binds" else {"bind": engine}
        opened = engine.connect() if kind == "connection" else session(**bound)
        options = {"bind_arguments": {"clause": BOUND}} if kind == "binds" else {}
        connection = await stack.enter_async_context(entered(opened))
        return Connected(
            connection,
            connection.begin,
            connection.begin_nested,
            lambda sql: connection.execute(sqlalchemy.text(sql), **options),
        )

    async def _sqlite3(self, stack: AsyncExitStack) -> Connected:
        connection = stack.enter_context(closing(sqlite3.connect(self.location)))
        connection.row_factory = lambda _, row: {"row": row}
        # sqlite3 has no nested blocks: an inner one ends the whole transaction.
        return Connected(connection, lambda: connection, lambda: connection, connection.execute)


def django_database(url: str) -> dict[str, Any]:
    """Converts a URL to an entry of Django's setting DATABASES."""
    parts = sqlalchemy.make_url(url)
    server = {"HOST": parts.host, "PORT": parts.port, "USER": parts.username}
    return {"ENGINE": "django.db.backends.postgresql", "NAME": parts.database, **server}


def engine_of(url: str, **options: Any) -> sqlalchemy.Engine:
    url = url.replace("postgresql:", "postgresql+psycopg:")
    return sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool, **options)


def insert(table: str, report_id: str, body: str) -> str:
    return f"INSERT INTO {table} VALUES ('{report_id}', '{body}')"


def _run(opened: Any, sql: str) -> None:
    with opened.cursor() as cursor:
        cursor.execute(sql)
