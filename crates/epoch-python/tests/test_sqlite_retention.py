"""Tests intent expiry and forgotten scopes from Python.

The crate `epoch-guard` tests the SQL that both share.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta

import pytest
from databases import SQLITE, Database, done, entered
from support import former_grant, in_event_loop

import epochd
from epochd import _native
from epochd.sqlite import Forgetting, Retention

DAY = timedelta(days=1)


@pytest.fixture
def db() -> Iterator[sqlite3.Connection]:
    """A database that has the guard's base tables, but not its retention tables."""
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(_native.SQLITE_STATEMENTS["TABLES"])
        yield connection


@pytest.mark.parametrize("days", [7, 40])
def test_an_intent_runs_again_after_its_lifetime(
    client: epochd.Client, db: sqlite3.Connection, scope: str, days: int
) -> None:
    if days != 7:
        epochd.sqlite.set_intent_age(db, f"{days}d")
    with client.grant(scope) as g, db:
        for outcome in (b"May", b"June", b"July"):
            assert not g.admit(db, intent="mail").replayed
            g.finish(db, "mail", outcome)
            for passed in (days - 1, 1):
                assert g.admit(db, intent="mail").outcome == outcome
                age = "UPDATE epoch_intent SET recorded_at_ms = recorded_at_ms - ? * 86400000"
                db.execute(age, [passed])


@pytest.mark.parametrize("database", SQLITE, indirect=True)
@in_event_loop
async def test_a_forgotten_scope_refuses_old_grants_and_admits_a_new_one(
    client: epochd.Client, database: Database, scope: str
) -> None:
    writer, barrier = former_grant(client, scope), former_grant(client, scope)
    async with database.connect() as db:
        await done(epochd.sqlite.forget(db.connection, "reports/", after="30d"))
        async with client.grant(scope) as last:
            await done(last.advance(db.connection))
        async with client.grant(f"{scope}/next") as g:
            async with entered(db.begin()):
                await done(db.execute("UPDATE epoch_use SET used_at_ms = 0"))
            async with entered(g.transaction(db.connection)):
                pass
        await done(epochd.sqlite.stop_forgetting(db.connection, "reports/"))
        kept = await done(epochd.sqlite.retention(db.connection))
        assert kept.forgetting == [Forgetting("reports/", None, (last.incarnation, last.epoch))]

        with pytest.raises(epochd.Superseded, match="acquire the scope again"):
            await done(barrier.advance(db.connection))
        with pytest.raises(epochd.Superseded, match="acquire the scope again") as refused:
            async with entered(writer.transaction(db.connection)):
                pytest.fail("the block has begun")
        assert refused.value.recorded
        assert database.fence(scope) == []
        async with client.grant(scope) as g:
            assert await done(g.advance(db.connection))


def test_a_bad_setting_is_refused_and_changes_nothing(db: sqlite3.Connection) -> None:
    for prefix, after, cause in [
        ("", "30d", "not a prefix"),
        ("jobs/*", "30d", "pattern"),
        ("jobs/", "soon", "not a duration"),
        ("jobs/", "0s", "out of range"),
        ("jobs/", "1d", "intents would last 7 days"),
    ]:
        with pytest.raises(epochd.UsageError, match=cause):
            epochd.sqlite.forget(db, prefix, after)
    epochd.sqlite.forget(db, "runs/", 30 * DAY)
    with pytest.raises(epochd.UsageError, match="runs/"):
        epochd.sqlite.set_intent_age(db, "31 days")
    with pytest.raises(epochd.UsageError, match="no rule"):
        epochd.sqlite.stop_forgetting(db, "runs")
    assert epochd.sqlite.retention(db) == Retention(7 * DAY, [Forgetting("runs/", 30 * DAY, None)])


def test_ending_a_rule_does_not_hand_its_scopes_to_a_shorter_one(db: sqlite3.Connection) -> None:
    epochd.sqlite.forget(db, "jobs/", "7d")
    epochd.sqlite.forget(db, "jobs/kept/", "365d")
    before = epochd.sqlite.retention(db)
    with pytest.raises(epochd.UsageError, match="'jobs/' would go on"):
        epochd.sqlite.stop_forgetting(db, "jobs/kept/")
    assert epochd.sqlite.retention(db) == before
    for prefix in ("jobs/", "jobs/kept/"):
        epochd.sqlite.stop_forgetting(db, prefix)


@pytest.mark.parametrize("days", [7, 40])
def test_a_read_only_connection_shows_the_retention(db: sqlite3.Connection, days: int) -> None:
    if days != 7:
        epochd.sqlite.set_intent_age(db, days * DAY)
    db.execute("PRAGMA query_only = ON")
    assert epochd.sqlite.retention(db) == Retention(days * DAY, [])
