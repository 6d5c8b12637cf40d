"""Tests that guarded writes behave the same with every driver.

The tests run on PostgreSQL, PgBouncer and SQLite.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

import pytest
from databases import Database, done, entered, insert
from support import former_grant, in_event_loop

import epochd


@in_event_loop
async def test_a_write_is_undone_by_a_rollback_admitted_once_and_replayed_with_its_outcome(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    intent = "it's 100% :new; --"
    async with database.connect() as db, client.grant(scope) as g:
        with pytest.raises(ZeroDivisionError):
            async with entered(g.transaction(db.connection, intent=intent)):
                await done(db.execute(insert("report", report_id, "undone")))
                raise ZeroDivisionError
        assert (database.bodies("report", report_id), database.fence(scope)) == ([], [])
        async with entered(db.begin()):
            first = await done(g.admit(db.connection, intent=intent, payload="é"))
            await done(db.execute(insert("report", report_id, "one")))
            await done(g.finish(db.connection, intent, b"\x00stored"))
        async with entered(g.transaction(db.connection, intent=intent, payload="é".encode())) as a:
            assert a == epochd.Admission(replayed=True, revision=1, outcome=b"\x00stored")
        # Repeat often enough that psycopg would prepare the statement.
        for revision in range(1, 8):
            async with entered(g.transaction(db.connection, expected_revision=revision)):
                pass
    assert first == epochd.Admission(replayed=False, revision=1)
    assert database.bodies("report", report_id) == ["one"]
    assert database.fence(scope) == [(g.epoch, 8)]


@in_event_loop
async def test_a_late_write_in_nested_blocks_is_refused_and_recorded(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    old = former_grant(client, scope)
    async with database.connect() as db, client.grant(scope) as new:
        assert await done(new.advance(db.connection)) is True
        assert await done(new.advance(db.connection)) is False
        with pytest.raises(epochd.Superseded, match="save its content") as refused:
            async with entered(db.begin()):
                await done(db.execute(insert("note", report_id, "earlier")))
                async with entered(db.nest()), entered(db.nest()):
                    await done(old.admit(db.connection, intent="late", payload="draft"))
        with pytest.raises(epochd.Superseded):
            await done(old.advance(db.connection))
        # The connection is still usable after the refusals.
        async with entered(new.transaction(db.connection)):
            await done(db.execute(insert("report", report_id, "new")))
    error = refused.value
    assert (error.recorded, error.retryable, error.intent_recorded) == (True, False, False)
    assert (error.intent, error.payload, error.detail["fence_epoch"]) == (
        "late",
        "draft",
        new.epoch,
    )
    assert database.bodies("note", report_id) == []
    assert database.bodies("report", report_id) == ["new"]
    assert database.refusals(scope) == [
        ("write", "EPOCH_SUPERSEDED", old.epoch, "late"),
        ("barrier", "EPOCH_SUPERSEDED", old.epoch, None),
    ]


def commit_fails(database: Database) -> AbstractContextManager[object]:
    if database.driver == "sqlite3":
        # With plain sqlite3, foreign keys are off, so the package cannot make the commit fail.
        return nullcontext()
    is_by_key = database.driver == "django-sqlite"
    return pytest.raises(Exception, match="FOREIGN KEY" if is_by_key else "guard refused this")


@in_event_loop
async def test_the_commit_after_a_caught_refusal_raises_and_stores_nothing(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        with commit_fails(database):
            async with entered(db.begin()):
                await done(db.execute(insert("note", report_id, "in the same block")))
                with pytest.raises(epochd.RevisionMismatch):
                    await done(g.admit(db.connection, expected_revision=7))
        with commit_fails(database):
            async with entered(db.begin()):
                await done(db.execute(insert("note", report_id, "in the outer block")))
                with pytest.raises(epochd.RevisionMismatch):
                    async with entered(db.nest()):
                        await done(g.admit(db.connection, expected_revision=7))
        # The next transaction commits, without storing any write of the refused transactions.
        async with entered(g.transaction(db.connection)):
            pass
    assert database.bodies("note", report_id) == []
    assert [reason for _, reason, _, _ in database.refusals(scope)] == ["REVISION_MISMATCH"] * 2


@pytest.mark.parametrize("database", ["psycopg", "sqlite3"], indirect=True)
class TestDecisions:
    """Tests of the guard's decisions, which do not depend on the driver."""

    @in_event_loop
    async def test_a_refused_write_of_a_new_holder_still_raises_the_fence(
        self, client: epochd.Client, database: Database, scope: str
    ) -> None:
        async with database.connect() as db:
            with client.grant(scope) as old, old.transaction(db.connection, intent="a"):
                pass
            with client.grant(scope) as new, pytest.raises(epochd.IntentReused), db.begin():
                new.admit(db.connection, intent="a", payload="other")
            with pytest.raises(epochd.Superseded, match="already stored") as refused, db.begin():
                old.admit(db.connection, intent="a")
        assert refused.value.intent_recorded
        assert database.fence(scope) == [(new.epoch, 1)]

    @in_event_loop
    async def test_a_lost_grant_writes_nothing_even_where_the_guard_would_admit_it(
        self, client: epochd.Client, database: Database, scope: str, report_id: str
    ) -> None:
        old = former_grant(client, scope)
        async with database.connect() as db:
            db.execute(insert("note", report_id, "earlier"))
            with pytest.raises(epochd.GrantLost) as lost:
                old.admit(db.connection)
            with commit_fails(database):
                db.connection.commit()
        assert not isinstance(lost.value, epochd.Refused)
        assert (database.bodies("note", report_id), database.fence(scope)) == ([], [])

    @in_event_loop
    async def test_the_resources_scope_counts_and_not_the_grants(
        self, client: epochd.Client, database: Database, scope: str
    ) -> None:
        async with database.connect() as db, client.grant(f"{scope}/other") as g:
            with pytest.raises(epochd.CertificateInvalid, match="scope"), db.begin():
                g.admit(db.connection, scope=scope)
        assert database.refusals(scope) == [("write", "CERTIFICATE_INVALID", g.epoch, None)]
        assert database.fence(scope) == []

    @in_event_loop
    async def test_an_outcome_needs_its_admitted_intent_and_has_a_bound(
        self, client: epochd.Client, database: Database, scope: str
    ) -> None:
        async with database.connect() as db, client.grant(scope) as g:
            for intent, outcome, words in [("b", "x", "admitted"), ("a", "x" * 70_000, "at most")]:
                failing = pytest.raises(epochd.UsageError, match=words)
                with failing, g.transaction(db.connection, intent="a"):
                    g.finish(db.connection, intent, outcome)
        assert database.fence(scope) == []
