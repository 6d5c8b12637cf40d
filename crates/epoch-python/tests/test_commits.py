"""Tests what a block is told about a transaction whose COMMIT is interrupted."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import psycopg
import pytest
from databases import Connected, Database, done, entered, insert
from sqlalchemy import event
from support import PATIENCE, in_event_loop, revoke, until

import epochd

ASYNC = [
    "psycopg-async",
    "asyncpg",
    "asyncpg-pool",
    "sqlalchemy-asyncpg-connection",
    "sqlalchemy-asyncpg-session",
]
on_async_drivers = pytest.mark.parametrize("database", ASYNC, indirect=True)
#: A deferred trigger makes the COMMIT of a row in `gated` wait for an advisory lock. Like a COMMIT
#: whose answer is on its way, it cannot be cancelled.
GATED = """CREATE TABLE IF NOT EXISTS gated (id text, body text);
    GRANT INSERT ON gated TO app;
    CREATE OR REPLACE FUNCTION pass_gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        LOOP BEGIN
            PERFORM pg_advisory_xact_lock(7);
            IF NEW.body = 'bad' THEN RAISE 'the row is bad'; END IF;
            RETURN NULL;
        EXCEPTION WHEN query_canceled THEN END; END LOOP;
    END $$;
    DROP TRIGGER IF EXISTS gate ON gated;
    CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON gated INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION pass_gate()"""
WAITING = "FROM pg_locks WHERE locktype = 'advisory' AND objid = 7 AND NOT granted"


class Gate:
    """Holds back each COMMIT that follows an insert into `gated`."""

    def __init__(self, admin: psycopg.Connection[Any]) -> None:
        self._admin = admin
        admin.execute(GATED)
        admin.execute("SELECT pg_advisory_lock(7)")

    def wait_for_commit(self) -> None:
        until(lambda: self._admin.execute(f"SELECT 1 {WAITING}").fetchall())

    def terminate_commit(self) -> None:
        self._admin.execute(f"SELECT pg_terminate_backend(pid) {WAITING}")

    def open(self) -> None:
        self._admin.execute("SELECT pg_advisory_unlock_all()")

    def lose_during_commit(self, grant: epochd.Grant) -> None:
        self.wait_for_commit()
        revoke(grant)
        assert grant._lease.state.lost.wait(PATIENCE)


@pytest.fixture
def gate(admin: psycopg.Connection[Any], database_url: str) -> Iterator[Gate]:
    closed = Gate(admin)
    yield closed
    closed.open()


@asynccontextmanager
async def losing(gate: Gate, grant: epochd.Grant) -> AsyncIterator[None]:
    """Revokes `grant` during the block's COMMIT, and lets that COMMIT finish after the loss."""

    async def lose() -> None:
        await asyncio.to_thread(gate.lose_during_commit, grant)
        await asyncio.to_thread(gate.open)

    task = asyncio.create_task(lose())
    try:
        yield
    finally:
        await task


async def write(grant: epochd.Grant, db: Connected, report_id: str, body: str = "mine") -> None:
    async with entered(grant.transaction(db.connection)):
        await done(db.execute(insert("gated", report_id, body)))


@on_async_drivers
@pytest.mark.parametrize("is_in_child", [False, True])
@in_event_loop
async def test_a_loss_lets_the_commit_finish_and_then_cancels_the_block(
    client: epochd.Client,
    database: Database,
    gate: Gate,
    scope: str,
    report_id: str,
    is_in_child: bool,
) -> None:
    async def write_and_return() -> None:
        await write(g, db, report_id)
        returned.append(True)

    returned: list[bool] = []
    with pytest.raises(epochd.GrantLost, match="that work is stored") as lost:
        async with database.connect() as db, client.grant(scope) as g, losing(gate, g):
            await (asyncio.gather(write_and_return()) if is_in_child else write_and_return())
            await asyncio.Event().wait()
    assert returned and database.bodies("gated", report_id) == ["mine"]
    assert (lost.value.committed, lost.value.in_doubt) == (1, 0)
    assert "unwritten" not in str(lost.value)


@pytest.mark.parametrize("database", ["asyncpg"], indirect=True)
@in_event_loop
async def test_the_loss_of_an_outer_grant_lets_an_inner_grants_commit_finish(
    client: epochd.Client, database: Database, gate: Gate, scope: str, report_id: str
) -> None:
    with pytest.raises(epochd.GrantLost):
        async with (
            database.connect() as db,
            client.grant(f"{scope}/outer") as outer,
            client.grant(scope) as g,
            losing(gate, outer),
        ):
            await write(g, db, report_id)
    assert (g.committed, g.in_doubt) == (1, 0)


@on_async_drivers
@in_event_loop
async def test_a_commit_that_the_server_refuses_is_not_in_doubt(
    client: epochd.Client, database: Database, gate: Gate, scope: str, report_id: str
) -> None:
    with pytest.raises(epochd.GrantLost, match="save unwritten work") as lost:
        async with database.connect() as db, client.grant(scope) as g, losing(gate, g):
            with pytest.raises(Exception, match="the row is bad"):
                await write(g, db, report_id, "bad")
    assert (lost.value.committed, lost.value.in_doubt) == (0, 0)


@pytest.mark.parametrize("database", ["asyncpg"], indirect=True)
@in_event_loop
async def test_a_commit_that_hangs_after_a_loss_is_cancelled_and_in_doubt(
    client: epochd.Client,
    database: Database,
    gate: Gate,
    scope: str,
    report_id: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("epochd._canceller._COMMIT_SECONDS_MAX", 0.1)
    async with database.connect() as db:
        with pytest.raises(epochd.GrantLost, match="may be stored") as lost:
            async with client.grant(scope) as g:
                loss = asyncio.create_task(asyncio.to_thread(gate.lose_during_commit, g))
                await write(g, db, report_id)
        await loss
        gate.open()
    assert (lost.value.committed, lost.value.in_doubt) == (0, 1)


@on_async_drivers
@in_event_loop
async def test_the_callers_own_commit_that_a_loss_interrupts_is_in_doubt(
    client: epochd.Client, database: Database, gate: Gate, scope: str, report_id: str
) -> None:
    with pytest.raises(epochd.GrantLost, match="may be stored") as lost:
        async with (
            database.connect() as db,
            client.grant(scope) as g,
            losing(gate, g),
            entered(db.begin()),
        ):
            await g.admit(db.connection)
            await db.execute(insert("gated", report_id, "mine"))
    assert (lost.value.committed, lost.value.in_doubt) == (0, 1)
    assert "unwritten" not in str(lost.value)


@on_async_drivers
@in_event_loop
async def test_the_callers_cancellation_stays_one_and_leaves_the_commit_in_doubt(
    client: epochd.Client, database: Database, gate: Gate, scope: str, report_id: str
) -> None:
    with pytest.raises(epochd.GrantLost, match="may be stored"):
        async with database.connect() as db, client.grant(scope) as g:
            task = asyncio.create_task(write(g, db, report_id))
            await asyncio.to_thread(gate.wait_for_commit)
            task.cancel()
            await asyncio.to_thread(gate.open)
            await asyncio.wait([task])
            assert task.cancelled() and (g.committed, g.in_doubt) == (0, 1)
            revoke(g)
            await asyncio.Event().wait()


@pytest.mark.parametrize("database", ["psycopg", "psycopg2", "django", "asyncpg"], indirect=True)
@in_event_loop
async def test_a_connection_that_breaks_during_the_commit_leaves_it_in_doubt(
    client: epochd.Client, database: Database, gate: Gate, scope: str, report_id: str
) -> None:
    def lose_and_terminate() -> None:
        gate.lose_during_commit(g)
        gate.terminate_commit()

    async with database.connect() as db:
        with pytest.raises(epochd.GrantLost) as lost, client.grant(scope) as g:
            loss = asyncio.get_running_loop().run_in_executor(None, lose_and_terminate)
            with pytest.raises(epochd.GrantLost, match="may be stored") as inside:
                await write(g, db, report_id)
            raise inside.value
    await loss
    assert (lost.value.committed, lost.value.in_doubt) == (0, 1)


@pytest.mark.parametrize("database", ["django", "sqlalchemy-asyncpg-session"], indirect=True)
@in_event_loop
async def test_a_commit_is_counted_as_stored_although_a_hook_raises_after_it(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    def lose_and_check(*_: object) -> None:
        revoke(g)
        assert g.lost.wait(PATIENCE)
        g.check()

    async with database.connect() as db:
        with pytest.raises(epochd.GrantLost, match="is stored") as lost, client.grant(scope) as g:
            async with entered(g.transaction(db.connection)):
                await done(db.execute(insert("note", report_id, "mine")))
                if session := getattr(db.connection, "sync_session", None):
                    event.listen(session, "after_commit", lose_and_check)
                else:
                    db.connection.on_commit(lose_and_check)
    assert database.bodies("note", report_id) == ["mine"]
    assert (lost.value.committed, lost.value.in_doubt) == (1, 0)
