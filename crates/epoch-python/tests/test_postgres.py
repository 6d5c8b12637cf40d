"""What is particular to PostgreSQL: installation, trust bundles, autocommit and the ORM."""

from __future__ import annotations

import asyncio
import os
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column, scoped_session, sessionmaker
from support import TESTS, former_grant, in_event_loop, revoke, until

import epochd

STEPS = sorted((TESTS.parents[1] / "epoch-guard/sql/postgres").iterdir())


class Base(DeclarativeBase):
    pass


class Report(Base):
    __tablename__ = "report"
    id = mapped_column(sqlalchemy.Text, primary_key=True)
    body = mapped_column(sqlalchemy.Text)


def engine_of(url: str, **options: Any) -> sqlalchemy.Engine:
    url = url.replace("postgresql:", "postgresql+psycopg:")
    return sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool, **options)


def test_a_guard_in_another_schema_says_what_it_lacks_and_is_given_its_bundles(
    admin: psycopg.Connection[Any], database_url: str, scope: str
) -> None:
    with (
        epochd.connect(guard_schema="User") as client,
        client.grant(scope) as g,
        psycopg.connect(database_url) as db,
    ):

        def fails(kind: type[epochd.Error], words: str) -> None:
            with pytest.raises(kind, match=words), db.transaction():
                g.admit(db, expected_revision=7)

        fails(epochd.NotReady, "epochctl guard install")
        for step in STEPS:
            admin.execute(step.read_text().replace("epoch_guard", '"user"').encode())
        fails(epochd.NotReady, "allow")
        admin.execute("""SELECT "user".allow('app')""")
        fails(epochd.NotReady, "pin")
        admin.execute('SELECT "user".pin(%s)', [os.environ["EPOCHD_TEST_PIN"]])

        # The refusal undoes the import, and the fence must rise all the same.
        fails(epochd.RevisionMismatch, "revision 0")
        assert admin.execute('SELECT epoch FROM "user".fences').fetchall() == [(g.epoch,)]
        assert g.admit(db).revision == 1


@in_event_loop
async def test_autocommit_outside_of_a_transaction_is_an_error(
    client: epochd.Client, database_url: str, scope: str
) -> None:
    refused = pytest.raises(epochd.UsageError, match="(?i)autocommit")
    async with client.grant(scope) as g:
        with psycopg.connect(database_url, autocommit=True) as db, refused:
            g.admit(db)
        engine = engine_of(database_url, isolation_level="AUTOCOMMIT")
        with engine.begin() as connection, refused:
            g.admit(connection)
        with Session(engine) as session, refused, g.transaction(session):
            pass
        raw = await asyncpg.connect(database_url)
        with refused:
            await g.admit(raw)
        await raw.close()


def test_a_session_is_admitted_before_it_flushes(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    session = scoped_session(sessionmaker(engine_of(database_url)))
    old = former_grant(client, scope)
    with client.grant(scope) as g:
        session.add(Report(id=report_id, body="new"))
        g.admit(session)
        session.commit()
    session.get_one(Report, report_id).body = "late"
    with pytest.raises(epochd.Superseded):
        old.admit(session)
    with pytest.raises(sqlalchemy.exc.DBAPIError, match="aborted"):
        session.commit()
    session.rollback()
    assert session.get_one(Report, report_id).body == "new"
    session.remove()


def test_a_refusal_is_recorded_at_any_isolation_level_and_under_a_named_savepoint(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    with client.grant(scope) as g, psycopg.connect(database_url) as db:
        db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        with pytest.raises(psycopg.errors.InFailedSqlTransaction), db.transaction():
            db.execute("INSERT INTO note VALUES (%s, 'earlier')", [report_id])
            with pytest.raises(epochd.RevisionMismatch) as refused, db.transaction("mine"):
                g.admit(db, expected_revision=7)
            db.execute("SELECT 1")
        assert refused.value.recorded
        assert db.execute("SHOW transaction_isolation").fetchall() == [("serializable",)]
        assert db.execute("SELECT FROM note WHERE id = %s", [report_id]).fetchall() == []


@in_event_loop
async def test_a_loss_does_not_break_off_the_recording_of_a_refusal(
    client: epochd.Client, admin: psycopg.Connection[Any], database_url: str, scope: str
) -> None:
    async def write() -> None:
        async with (
            client.grant(scope) as g,
            await psycopg.AsyncConnection.connect(database_url) as db,
        ):
            grants.append(g)
            await g.admit(db, expected_revision=7)

    grants: list[epochd.Grant] = []
    is_blocked = "SELECT FROM pg_locks WHERE NOT granted"
    with admin.transaction():
        admin.execute("LOCK epoch_guard.refusal")
        task = asyncio.create_task(write())
        await asyncio.to_thread(until, lambda: admin.execute(is_blocked).fetchall())
        revoke(grants[0])
        await asyncio.to_thread(grants[0].lost.wait)
    with pytest.raises(epochd.GrantLost):
        await task
    kept = admin.execute("SELECT reason FROM epoch_guard.refusals WHERE scope = %s", [scope])
    assert kept.fetchall() == [("REVISION_MISMATCH",)]
