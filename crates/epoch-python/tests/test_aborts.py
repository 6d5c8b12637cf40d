"""Tests that an aborted transaction never counts as a success, and none waits for itself."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import Any

import psycopg
import pytest
import sqlalchemy
from databases import POSTGRES, SQLITE, Connected, Database, done, engine_of, entered, insert
from django.db import transaction
from sqlalchemy.orm import Session
from support import IS_LONG, PATIENCE, in_event_loop
from test_postgres import Report

import epochd


def on(*drivers: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("database", drivers, indirect=True)


async def catch_an_error(database: Database, db: Connected, report_id: str) -> None:
    """Aborts the transaction with a duplicate insert. SQLite needs OR ROLLBACK for that."""
    statement = insert("report", report_id, "lost")
    await done(db.execute(statement))
    if database.is_sqlite:
        statement = statement.replace("INSERT", "INSERT OR ROLLBACK")
    with pytest.raises(Exception, match="(?i)unique"):
        cursor = await done(db.execute(statement))
        # In pipeline mode, the error is raised only when the result is fetched.
        cursor.fetchall()


@in_event_loop
async def test_a_block_raises_after_a_caught_error_or_a_rollback_but_not_after_a_savepoints(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        with pytest.raises(epochd.UsageError, match="error that was caught"):
            async with entered(g.transaction(db.connection, intent="one")):
                await catch_an_error(database, db, report_id)
        for rollback in ["ROLLBACK"] if database.is_sqlite else ["ROLLBACK", "ROLLBACK AND CHAIN"]:
            with pytest.raises(epochd.UsageError, match="has ended.*rollback"):
                async with entered(g.transaction(db.connection, intent="one")):
                    await done(db.execute(insert("report", report_id, "undone")))
                    await done(db.execute(rollback))
        async with entered(g.transaction(db.connection, intent="one")) as admission:
            await done(db.execute(insert("report", report_id, "stored")))
            has_savepoints = database.driver not in ("psycopg2", "sqlite3")
            await done(db.execute("SAVEPOINT own"))
            with pytest.raises(Exception, match="(?i)unique"):
                async with entered(db.nest() if has_savepoints else nullcontext()):
                    await done(db.execute(insert("report", report_id, "twice")))
            if not has_savepoints:
                db.execute("ROLLBACK TO own")
    assert not admission.replayed
    assert database.bodies("report", report_id) == ["stored"]


@on("psycopg2", "sqlalchemy-psycopg2-connection", "sqlalchemy-asyncpg-session")
@in_event_loop
async def test_the_callers_commit_at_the_end_of_a_block_counts_only_if_it_stored(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        for end in (db.connection.commit, db.connection.rollback):
            with pytest.raises(epochd.UsageError, match="not stored"):
                async with entered(g.transaction(db.connection)):
                    await catch_an_error(database, db, report_id)
                    await done(end())
        async with entered(g.transaction(db.connection)):
            await done(db.execute(insert("report", report_id, "stored")))
            await done(db.connection.commit())
    assert database.bodies("report", report_id) == ["stored"]


@on("psycopg", "psycopg-autocommit", "psycopg2", "asyncpg", "django", "sqlalchemy-asyncpg-session")
@in_event_loop
async def test_a_write_after_a_commit_inside_the_block_is_reported(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        with pytest.raises(epochd.UsageError, match="what came before is stored"):
            async with entered(g.transaction(db.connection)):
                await done(db.execute(insert("report", report_id, "before")))
                await done(db.execute("COMMIT"))
                await done(db.execute(insert("note", report_id, "not admitted")))
    assert database.bodies("report", report_id) == ["before"]


@on("psycopg", "psycopg-async", "psycopg pgbouncer")
@in_event_loop
async def test_a_chained_commit_is_reported_and_no_block_changes_the_next_transaction(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        with pytest.raises(epochd.UsageError, match="what came before is stored"):
            async with entered(g.transaction(db.connection)):
                await done(db.execute("COMMIT AND CHAIN"))
                await done(db.execute(insert("note", report_id, "not admitted")))
        async with entered(g.transaction(db.connection)):
            await done(db.execute(insert("note", report_id, "admitted")))
        async with entered(db.begin()):
            await done(db.execute(insert("note", report_id, "later")))
    assert sorted(database.bodies("note", report_id)) == ["admitted", "later"]


@on("django", "django-sqlite", "psycopg")
@in_event_loop
async def test_a_rollback_that_the_caller_requests_of_the_block_is_no_error(
    client: epochd.Client, database: Database, scope: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        with g.transaction(db.connection):
            if database.driver == "psycopg":
                raise psycopg.Rollback
            transaction.set_rollback(True)
    assert database.fence(scope) == []


@on("django", "django-sqlite")
@in_event_loop
async def test_a_request_that_has_ended_does_not_hide_a_caught_error(
    client: epochd.Client, database: Database, scope: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        with pytest.raises(epochd.UsageError, match="was caught"), g.transaction(db.connection):
            transaction.set_rollback(True)
            transaction.set_rollback(False)
            with transaction.atomic():
                transaction.set_rollback(True)
            # Fail inside an atomic block without a savepoint, as a failing `Model.delete` does.
            with suppress(ZeroDivisionError), transaction.atomic(savepoint=False):
                raise ZeroDivisionError


@on(*POSTGRES)
@in_event_loop
async def test_an_error_that_is_caught_after_admit_is_raised_unless_the_caller_rolls_back(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async def write() -> None:
        await done(epochd.current_grant().admit(db.connection))
        await catch_an_error(database, db, report_id)

    async with database.connect() as db:
        with pytest.raises(epochd.UsageError, match="has aborted"):
            async with entered(db.begin()):
                await epochd.fenced(scope)(write)()
        # With psycopg2, the package cannot detect an abort once the transaction has ended.
        if database.driver != "psycopg2":
            with pytest.raises(Exception, match="has aborted"):
                async with client.grant(scope), entered(db.begin()):
                    await write()
        async with client.grant(scope):
            with suppress(ZeroDivisionError):
                async with entered(db.begin()):
                    await write()
                    raise ZeroDivisionError
    assert database.bodies("report", report_id) == []


def test_a_flush_that_failed_and_was_caught_is_reported(
    client: epochd.Client, database_url: str, scope: str
) -> None:
    def flush() -> None:
        session.add(Report(id="of another scope"))
        with pytest.raises(sqlalchemy.exc.DBAPIError):
            session.flush()

    with Session(engine_of(database_url)) as session:
        aborted = pytest.raises(epochd.UsageError, match="error that was caught")
        with client.grant(scope) as g, aborted, g.transaction(session):
            flush()
        with aborted, session.begin(), client.grant(scope) as g:
            g.admit(session)
            flush()


# Django is left out: this test needs two connections, and Django gives a thread only one.
@on(*(name for name in (*POSTGRES, *SQLITE, "psycopg pgbouncer") if "django" not in name))
@in_event_loop
async def test_a_block_inside_another_is_refused_and_the_outer_one_commits(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db, database.connect() as other, client.grant(scope) as g:
        async with entered(g.transaction(db.connection)):
            for inner, words in [(db, "in a transaction already"), (other, "would wait for it")]:
                with pytest.raises(epochd.UsageError, match=words):
                    async with entered(g.transaction(inner.connection)):
                        pytest.fail("the block has begun")
            await done(g.admit(db.connection))
            await done(db.execute(insert("report", report_id, "outer")))
        async with entered(g.transaction(other.connection)) as admission:
            assert admission.revision == 3
    assert database.bodies("report", report_id) == ["outer"]


@on("psycopg-async")
@in_event_loop
async def test_a_task_started_inside_a_transaction_waits_for_it_but_not_for_good(
    client: epochd.Client, database: Database, scope: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def write() -> Any:
        async with entered(g.transaction(other.connection)) as admission:
            return admission.revision

    async with database.connect() as db, database.connect() as other, client.grant(scope) as g:
        async with entered(g.transaction(db.connection)):
            background = asyncio.create_task(write())
            while other.connection.info.transaction_status.name != "INTRANS":
                await asyncio.sleep(0)
        assert await background == 2
        monkeypatch.setattr("epochd._fence_wait._IDLE_SECONDS_AROUND", 0)
        async with db.begin():
            await done(g.admit(db.connection))
            with pytest.raises(epochd.UsageError, match="would wait for it"):
                await write()
            with pytest.raises(epochd.UsageError, match="would wait for it"):
                await asyncio.gather(write())


@on(*([*POSTGRES, "psycopg pgbouncer"] if IS_LONG else ["psycopg", "sqlalchemy-asyncpg-session"]))
def test_a_thread_waits_for_a_busy_transaction_but_not_for_one_that_waits_for_it(
    client: epochd.Client, database: Database, scope: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def write() -> Any:
        async with database.connect() as db, entered(g.transaction(db.connection)) as admission:
            # Check that the wait for the fence has reset statement_timeout. If it has not, this
            # query divides by zero.
            await done(db.execute("SELECT 1 / (current_setting('statement_timeout') = '0')::int"))
            return admission.revision

    monkeypatch.setattr("epochd._fence_wait._IDLE_SECONDS_BESIDE", 1)
    outer = psycopg.connect(database.location)
    with client.grant(scope) as g, ThreadPoolExecutor() as threads, outer:
        with g.transaction(outer):
            with pytest.raises(epochd.UsageError, match="has sent nothing"):
                threads.submit(asyncio.run, write()).result(PATIENCE)
            beside = threads.submit(asyncio.run, write())
            outer.execute("SELECT pg_sleep(1.5)")
        assert beside.result(PATIENCE) == 2
