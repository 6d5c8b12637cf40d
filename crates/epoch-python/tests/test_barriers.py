"""Tests that a barrier is committed when its call returns."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any

import asyncpg
import psycopg
import pytest
from databases import Database, done, engine_of, entered, insert
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session
from support import holder_of, in_event_loop
from test_postgres import Report

import epochd


def refused(advice: str = r"barriers=\[\].*admit\(\)") -> Any:
    message = f"in a transaction already.*commit or roll.*{advice}"
    return pytest.raises(epochd.UsageError, match=message)


@in_event_loop
async def test_a_transaction_that_a_read_began_is_taken_over(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        await done(db.execute("SELECT count(*) FROM report"))
        assert await done(g.advance(db.connection)) is True
        assert database.fence(scope) == [(g.epoch, 0)]
        await done(db.execute("SELECT count(*) FROM report"))
        with pytest.raises(ZeroDivisionError):
            async with entered(g.transaction(db.connection)):
                await done(db.execute(insert("report", report_id, "undone")))
                raise ZeroDivisionError
        await done(db.execute("SELECT count(*) FROM report"))
        async with entered(g.transaction(db.connection)):
            await done(db.execute(insert("report", report_id, "stored")))
        assert database.bodies("report", report_id) == ["stored"]


@in_event_loop
async def test_the_callers_own_transaction_is_left_as_it_is(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async def is_left_alone() -> None:
        with refused():
            await done(g.advance(db.connection))
        with refused("call admit"):
            async with entered(g.transaction(db.connection)):
                pass

    async with database.connect() as db, client.grant(scope) as g, entered(db.begin()):
        # With psycopg2 and sqlite3, entering `db.begin()` does not begin a transaction yet.
        if database.driver not in ("psycopg2", "sqlite3"):
            await is_left_alone()
        await done(db.execute(insert("note", report_id, "mine")))
        await is_left_alone()
        assert database.bodies("note", report_id) == []
    assert (database.bodies("note", report_id), database.fence(scope)) == (["mine"], [])


def test_an_implicit_transaction_with_changes_or_a_refusal_is_not_taken_over(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    with client.grant(scope) as g, engine_of(database_url).connect() as connection:
        with Session(connection) as session, refused():
            session.add(Report(id=report_id))
            g.advance(session)
        with connection.begin(), Session(connection) as joined, refused():
            g.advance(joined)
        connection.exec_driver_sql(insert("note", report_id, "mine"))
        with refused():
            g.advance(connection)
        with pytest.raises(epochd.RevisionMismatch):
            g.admit(connection, expected_revision=7)
        with refused():
            g.advance(connection)


@in_event_loop
async def test_a_block_begins_after_the_barrier_in_a_connection_an_engine_or_a_pool(
    client: epochd.Client, admin: psycopg.Connection[Any], database_url: str, scope: str
) -> None:
    def is_raised() -> bool:
        fence = admin.execute("SELECT epoch FROM epoch_guard.fences WHERE scope = %s", [scope])
        return fence.fetchall() == [(epochd.current_grant().epoch,)]

    async with AsyncExitStack() as stack:
        engine = create_async_engine(database_url.replace("postgresql:", "postgresql+asyncpg:"))
        stack.push_async_callback(engine.dispose)
        enter = stack.enter_async_context
        blocking = [
            stack.enter_context(psycopg.connect(database_url)),
            stack.enter_context(ConnectionPool(database_url, min_size=1, open=False)),
            engine_of(database_url),
        ]
        awaited = [
            await enter(await psycopg.AsyncConnection.connect(database_url)),
            await enter(AsyncConnectionPool(database_url, min_size=1, open=False)),
            await enter(asyncpg.create_pool(database_url, min_size=1)),
            engine,
        ]
        for target in [*blocking, *awaited]:
            async with client.grant(scope, barriers=[target]):
                assert is_raised()
        for target in blocking:
            assert epochd.fenced(scope, barriers=[target])(is_raised)()
        for target in awaited:
            wrong = pytest.raises(epochd.UsageError, match="async with")
            with wrong, client.grant(scope, barriers=[target]):
                pass
    assert holder_of(scope) is None
