"""Tests that a scope stays held until the transaction that was admitted under it has ended."""

from __future__ import annotations

import asyncio
import gc
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, nullcontext
from typing import Any

import psycopg
import pytest
import sqlalchemy
from databases import POSTGRES, Database, done, engine_of, entered, insert
from sqlalchemy.orm import Session
from support import PATIENCE, Workers, epochctl, holder_of, in_event_loop, revoke, until
from test_postgres import install

import epochd


@in_event_loop
async def test_the_scope_is_kept_for_the_admitted_transaction_and_for_no_later_one(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db:
        async with entered(db.begin()):
            async with client.grant(scope) as g:
                await done(g.admit(db.connection))
            assert holder_of(scope) == "tester"
            await done(db.execute(insert("report", report_id, "after the block")))
        async with AsyncExitStack() as block:
            g = await block.enter_async_context(client.grant(scope, wait=30))
            async with entered(db.begin()):
                await done(g.admit(db.connection))
            # Begin no second transaction with Django on SQLite: the package could not tell it from
            # the admitted one, and would keep the scope.
            async with entered(nullcontext() if database.driver == "django-sqlite" else db.begin()):
                await done(db.execute("SELECT 1"))
                await block.aclose()
                assert holder_of(scope) is None
    assert database.bodies("report", report_id) == ["after the block"]


@pytest.mark.parametrize(
    "database", ["sqlalchemy-psycopg-session", "django", "psycopg"], indirect=True
)
def test_two_workers_that_commit_after_the_function_lose_no_increment(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    @epochd.fenced("reports/{id}", wait=30, client=client)
    def increment(db: Any, id: str) -> None:
        count = int(database.bodies("report", id)[0])
        epochd.current_grant().admit(db.connection)
        db.execute(f"UPDATE report SET body = '{count + 1}' WHERE id = '{id}'")

    async def work() -> None:
        async with database.connect() as db:
            for _ in range(10):
                with db.begin():
                    increment(db, report_id)
                    # A slow call widens the gap between the end of the grant's block and the
                    # commit.
                    epochctl("get", scope)

    with client.grant(scope) as g, psycopg.connect(database.location) as first:
        g.admit(first)
        first.execute("INSERT INTO report VALUES (%s, '0')", [report_id])
    with ThreadPoolExecutor() as threads:
        list(threads.map(asyncio.run, [work(), work()]))
    assert database.bodies("report", report_id) == ["20"]


@pytest.mark.parametrize("database", ["psycopg", "psycopg2", "sqlite3"], indirect=True)
def test_a_connection_that_is_dropped_frees_the_fence_and_the_scope(
    client: epochd.Client, database: Database, scope: str
) -> None:
    connect = __import__(database.driver).connect
    db = connect(database.location)
    with client.grant(scope) as g:
        g.admit(db)
    assert holder_of(scope) == "tester"
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        del db
        until(lambda: gc.collect() >= 0 and holder_of(scope) is None)
        # The package keeps a reference to a sqlite3 connection until the scope is released. So
        # collect garbage once more, to free that connection.
        gc.collect()
    assert database.fence(scope) == []


def test_a_session_does_not_commit_if_the_scope_was_lost_while_it_was_kept(
    client: epochd.Client,
    admin: psycopg.Connection[Any],
    database_url: str,
    scope: str,
    report_id: str,
) -> None:
    with engine_of(database_url).connect() as connection:
        with Session(connection) as session:
            with client.grant(scope) as g:
                g.admit(session)
                session.execute(sqlalchemy.text(insert("report", report_id, "lost")))
            revoke(g)
            until(g._lease.commit_veto)
            with pytest.raises(epochd.GrantLost):
                session.commit()
        connection.rollback()
        connection.execute(sqlalchemy.text("SELECT 1"))
        connection.commit()
    assert admin.execute("SELECT FROM report WHERE id = %s", [report_id]).fetchall() == []


# Django is left out: this test needs two connections, and Django gives a thread only one.
@pytest.mark.parametrize(
    "database", [*sorted(set(POSTGRES) - {"django"}), "psycopg pgbouncer"], indirect=True
)
@in_event_loop
async def test_a_block_does_not_wait_for_its_own_kept_transaction_on_another_connection(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    refused = pytest.raises(epochd.UsageError, match="earlier on another connection")
    async with database.connect() as db, database.connect() as other, entered(db.begin()):
        async with client.grant(scope) as g:
            await done(g.admit(db.connection))
        with refused:
            async with client.grant(scope) as g, entered(g.transaction(other.connection)):
                pass
        with refused:
            async with client.grant(scope, barriers=[other.connection]):
                pass
        async with client.grant(scope) as g:
            await done(g.admit(db.connection))
            await done(db.execute(insert("report", report_id, "first")))
    assert database.bodies("report", report_id) == ["first"]


def test_a_kept_grant_serves_another_database_and_waits_for_another_threads_commit(
    client: epochd.Client, database_url: str, empty_url: str, scope: str
) -> None:
    def commit_when_awaited() -> None:
        until(lambda: other.info.transaction_status.name == "INTRANS")
        db.commit()

    install(empty_url)
    with psycopg.connect(database_url) as db, psycopg.connect(database_url) as other:
        with client.grant(scope) as g:
            g.admit(db)
        with client.grant(scope) as g, psycopg.connect(empty_url) as elsewhere:
            assert g.admit(elsewhere).revision == 1
        with ThreadPoolExecutor() as threads, client.grant(scope, wait=PATIENCE) as g:
            threads.submit(commit_when_awaited)
            assert g.admit(other).revision == 2


@in_event_loop
async def test_another_task_is_told_that_this_process_keeps_the_scope(
    client: epochd.Client, database_url: str, scope: str
) -> None:
    async def admit() -> None:
        async with client.grant(scope) as g:
            g.admit(db)

    with psycopg.connect(database_url) as db:
        await asyncio.create_task(admit())
        with pytest.raises(epochd.ScopeHeld, match="another task or thread of this process"):
            await asyncio.create_task(admit())


@pytest.mark.parametrize("database", ["psycopg", "psycopg-async", "django"], indirect=True)
@in_event_loop
async def test_a_commit_that_the_driver_reports_frees_the_scope_without_a_poll(
    client: epochd.Client, database: Database, scope: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("epochd._session._POLL_MS_FIRST", 3_600_000)
    async with database.connect() as db:
        async with entered(db.begin()), client.grant(scope) as g:
            await done(g.admit(db.connection))
        until(lambda: holder_of(scope) is None)


@pytest.mark.usefixtures("database_url")
def test_a_child_of_multiprocessing_frees_a_kept_scope_as_it_ends(
    workers: Workers, scope: str
) -> None:
    assert workers.start("child_commits.py", scope).wait() == (0, "")
    assert holder_of(scope) is None
