"""Tests that an intent id names one action, so that no second write is skipped in silence."""

from __future__ import annotations

import datetime
import decimal
import enum
import ipaddress
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import psycopg
import psycopg2.extras
import psycopg2.sql
import pytest
import sqlalchemy
from databases import Database, done, engine_of, entered, insert
from psycopg.types.json import Jsonb
from psycopg.types.range import Range
from support import TESTS, in_event_loop
from test_postgres import install

import epochd
from epochd._statement_digest import statement_digest
from epochd._transactions import Admitted

Db = psycopg.Connection[Any]
NOTE = "INSERT INTO note VALUES (%s, %s)"
OWN_INTENT = 'upgrade step "Give each action its own intent"'


def reused() -> Any:
    return pytest.raises(epochd.IntentReused, match=OWN_INTENT)


@pytest.fixture
def db(database_url: str) -> Iterator[Db]:
    with psycopg.connect(database_url) as connection:
        yield connection


def notes(admin: Db, report_id: str) -> list[str]:
    return [body for (body,) in admin.execute("SELECT body FROM note WHERE id = %s", [report_id])]


@in_event_loop
async def test_a_credit_under_the_debits_intent_is_refused_in_every_attempt(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    debit, credit = (insert("note", report_id, body) for body in ("debit", "credit"))
    async with database.connect() as db:
        for is_retry in (False, True):
            async with client.grant(scope) as g:
                written = await done(g.execute(db.connection, debit, intent="job"))
                assert written.replayed == is_retry
                with reused():
                    await done(g.execute(db.connection, credit, intent="job"))
    assert database.bodies("note", report_id) == ["debit"]
    assert [row[1] for row in database.refusals(scope)] == ["INTENT_REUSED"] * 2


@in_event_loop
async def test_a_tasks_intent_names_one_write_in_each_attempt(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async with database.connect() as db:
        for attempt in (1, 2):
            debit = insert("note", report_id, f"debit {attempt}")
            async with client.grant(scope, task=scope, attempt=attempt) as g:
                await done(g.advance(db.connection))
                intent = g.task_intent()
                written = await done(g.execute(db.connection, debit, intent=intent))
                assert written.replayed == (attempt == 2)
                with reused():
                    await done(g.execute(db.connection, debit, intent=intent))
                with reused():
                    async with entered(g.transaction(db.connection, intent=intent)):
                        pytest.fail("the block has run")
                with reused():
                    async with entered(db.begin()):
                        await done(g.admit(db.connection, intent=intent))
    assert database.bodies("note", report_id) == ["debit 1"]


def test_a_second_use_is_refused_before_the_first_has_its_answer(
    client: epochd.Client, db: Db, admin: Db, database_url: str, scope: str, report_id: str
) -> None:
    def credit_then_end(debit: Admitted) -> None:
        patch.stop()
        debit.end()
        with psycopg.connect(database_url) as other, reused():
            g.execute(other, NOTE, [report_id, "credit"], intent=g.task_intent())

    with client.grant(scope, task=scope, attempt=1, barriers=[db]) as g:
        patch = mock.patch.object(Admitted, "end", credit_then_end)
        patch.start()
        g.execute(db, NOTE, [report_id, "debit"], intent=g.task_intent())
    assert notes(admin, report_id) == ["debit"]


def test_a_steps_blocks_in_one_attempt_share_its_intent_unless_they_have_their_own_numbers(
    client: epochd.Client, db: Db, admin: Db, scope: str, report_id: str
) -> None:
    def write(body: str, attempt: int | None = None) -> bool:
        with client.resume(handle, step=1, attempt=attempt) as g:
            return g.execute(db, NOTE, [report_id, body], intent=g.task_intent()).replayed

    with client.grant(scope, ttl="1h") as first:
        handle = first.detach()
    with epochd.attempt(scope, 1):
        write("debit")
        with reused():
            write("credit")
        assert write("debit", attempt=2)
    with reused():
        write("credit", attempt=2)
    client.release(handle)
    assert notes(admin, report_id) == ["debit"]


def test_a_steps_intent_may_be_built_from_the_runs_id_and_not_from_the_epoch(
    client: epochd.Client, db: Db, admin: Db, scope: str, report_id: str, tmp_path: Path
) -> None:
    def refused() -> Any:
        return pytest.raises(epochd.UsageError, match='"Number the steps of a run"')

    with client.grant(scope, ttl="1h") as first:
        handle = first.detach()
    for attempt in (1, 2):
        with client.resume(handle, step=1, attempt=attempt) as g:
            intent = f"{g.epoch}:1"
            with refused():
                g.execute(db, NOTE, [report_id, "doubled"], intent=intent)
            with refused():
                g.put_record("doubled", intent=intent)
            with refused():
                g.objects(epochd.ObjectStore(tmp_path)).put("a", b"doubled", intent=intent)
            g.execute(db, NOTE, [report_id, "once"], intent=f"{g.run_id}:1")
    client.release(handle)
    assert notes(admin, report_id) == ["once"]


def test_other_parameters_are_another_action_unless_a_payload_says_otherwise(
    client: epochd.Client, db: Db, scope: str, report_id: str
) -> None:
    with client.grant(scope) as g:
        g.execute(db, NOTE, [report_id, "-5"], intent="a")
        assert g.execute(db, NOTE, (report_id, "-5"), intent="a").replayed
        with reused():
            g.execute(db, NOTE, [report_id, "+5"], intent="a")
        tries = [g.execute(db, NOTE, [report_id, now], intent="b", payload="") for now in "12"]
        assert [it.replayed for it in tries] == [False, True]


@pytest.mark.parametrize("payload", ["", "the job"])
@in_event_loop
async def test_a_payload_does_not_make_another_statement_a_retry(
    client: epochd.Client, database: Database, scope: str, report_id: str, payload: str
) -> None:
    async with database.connect() as db:

        async def write(g: epochd.Grant, body: str) -> bool:
            sql = insert("note", report_id, body)
            written = await done(g.execute(db.connection, sql, intent="job", payload=payload))
            return bool(written.replayed)

        for attempt in (1, 2):
            with epochd.attempt(scope, attempt):
                async with client.grant(scope) as g:
                    await done(g.advance(db.connection))
                    assert [await write(g, "debit") for _ in range(2)] == [attempt == 2, True]
                    with reused():
                        await write(g, "credit")
                async with client.grant(scope) as g:
                    with reused():
                        await write(g, "credit")
    assert database.bodies("note", report_id) == ["debit"]


def test_with_a_payload_a_built_statement_is_compared_without_its_values(
    client: epochd.Client, db: Db, database_url: str, scope: str
) -> None:
    def composed(name: str, value: int) -> object:
        parts = psycopg.sql.Literal(value), psycopg.sql.Identifier(name)
        return psycopg.sql.SQL("SELECT {} AS {}").format(*parts)

    def selected(name: str, value: int) -> object:
        return sqlalchemy.select(sqlalchemy.literal(value).label(name))

    with client.grant(scope) as g, engine_of(database_url).connect() as orm:
        for connection, build in list[Any]([(db, composed), (orm, selected)]):
            named: Any = {"intent": build.__name__, "payload": ""}
            assert not g.execute(connection, build("debit", 1), **named).replayed
            assert g.execute(connection, build("debit", 2), **named).replayed
            with reused():
                g.execute(connection, build("credit", 1), **named)


def test_an_intent_that_is_stored_without_a_payload_replays_one_statement(
    client: epochd.Client, admin: Db, db: Db, scope: str, report_id: str
) -> None:
    with client.grant(scope) as g:
        with g.transaction(db, intent="job"):
            db.execute(NOTE, [report_id, "debit"])
        with reused():
            g.execute(db, NOTE, [report_id, "credit"], intent="job")
    with client.grant(scope) as g:
        for _ in range(2):
            assert g.execute(db, NOTE, [report_id, "debit"], intent="job").replayed
        with reused():
            g.execute(db, NOTE, [report_id, "credit"], intent="job")
    assert notes(admin, report_id) == ["debit"]
    assert not admin.execute("SELECT FROM epoch_guard.refusals WHERE scope = %s", [scope]).rowcount


@pytest.mark.parametrize("in_block", [False, True])
def test_an_attempts_grants_share_its_intents(
    client: epochd.Client, db: Db, scope: str, in_block: bool
) -> None:
    @epochd.fenced(scope, client=client, task=scope, attempt=1)
    def write() -> None:
        g = epochd.current_grant()
        with g.transaction(db, intent=g.task_intent("pay")):
            pass

    with reused(), epochd.attempt(scope if in_block else f"{scope}/other", 1):
        write()
        write()


def test_a_tasks_intent_serves_once_in_each_scope_and_database(
    client: epochd.Client, db: Db, empty_url: str, scope: str
) -> None:
    install(empty_url)
    with psycopg.connect(empty_url) as other:
        for attempt in (1, 2):
            with epochd.attempt(scope, attempt):
                for name, connection in [(scope, db), (scope, other), (f"{scope}/2", db)]:
                    with client.grant(name) as g:
                        written = g.execute(connection, "SELECT", intent=g.task_intent())
                    assert written.replayed == (attempt == 2)


def test_a_tasks_write_may_be_repeated_after_a_rollback_or_a_commit_in_doubt(
    client: epochd.Client, admin: Db, db: Db, scope: str, report_id: str
) -> None:
    class LosesAnswer(psycopg.Connection[Any]):
        def commit(self) -> None:
            super().commit()
            raise psycopg.OperationalError("the connection is lost")

    with client.grant(scope, task=scope, attempt=1) as g:
        intent = g.task_intent()
        g.admit(db, intent=intent)
        db.rollback()
        with pytest.raises(ZeroDivisionError), g.transaction(db, intent=intent):
            raise ZeroDivisionError
        with LosesAnswer.connect(db.info.dsn) as flaky:
            # After this read, the block ends with the connection's own commit().
            flaky.execute("SELECT")
            with pytest.raises(psycopg.OperationalError), g.transaction(flaky, intent=intent):
                flaky.execute(NOTE, [report_id, "once"])
            flaky.close()
        assert g.in_doubt == 1
        assert g.execute(db, NOTE, [report_id, "twice"], intent=intent).replayed
    assert notes(admin, report_id) == ["once"]


def test_a_sqlalchemy_statement_is_compared_with_its_bound_values(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    note = sqlalchemy.table("note", sqlalchemy.column("id"), sqlalchemy.column("body"))

    def write(body: str) -> bool:
        statement = sqlalchemy.insert(note).values(id=report_id, body=body)
        return g.execute(connection, statement, intent="job").replayed

    with client.grant(scope) as g, engine_of(database_url).connect() as connection:
        assert [write("debit"), write("debit")] == [False, True]
        with reused():
            write("credit")


def test_a_value_without_a_stable_form_needs_a_payload(
    client: epochd.Client, db: Db, scope: str
) -> None:
    with client.grant(scope) as g, pytest.raises(epochd.UsageError, match=OWN_INTENT):
        g.execute(db, "SELECT %s", [[object()]], intent="job")
    assert g.committed == 0


class Colour(enum.Enum):
    RED = "red"


def distinct_values() -> list[object]:
    noon = datetime.datetime(2027, 1, 1, 12)
    return [
        *(
            None,
            True,
            1,
            1.0,
            "1",
            b"1",
            decimal.Decimal(1),
            [1],
            {1},
            {"1": 1},
            {1: 1},
            ["a", "b"],
        ),
        *("ab", {"a", "b", "c", "d"}, Colour.RED, uuid.UUID(int=1), Path("a"), "\ud800"),
        *(noon, noon.date(), noon.time(), datetime.timedelta(1), ipaddress.ip_address("::1")),
        datetime.datetime.fromtimestamp(0, datetime.timezone.utc).astimezone(),
        *(Jsonb({"a": 1}), Jsonb({"a": 2}), psycopg.Binary(b"1"), Range(1, 2), Range(1, 2, "[]")),
        *(psycopg2.extras.Json([3]), psycopg2.Binary(b"2"), psycopg2.extras.NumericRange(1, 3)),
        *(
            sql.SQL("SELECT {}, {}").format(sql.Identifier(name), sql.Literal(value))
            for sql in list[Any]([psycopg.sql, psycopg2.sql])
            for name, value in [("a", 1), ("a", 2), ("b", 1)]
        ),
    ]


def digests() -> str:
    return " ".join(statement_digest("SELECT", [value]).hex() for value in distinct_values())


def test_different_values_have_different_digests_which_every_process_shares() -> None:
    assert len(set(digests().split())) == len(distinct_values())
    elsewhere = {**os.environ, "TZ": "Asia/Tokyo", "PYTHONHASHSEED": "1"}
    program = [sys.executable, "-c", "import test_intents; print(test_intents.digests(), end='')"]
    assert subprocess.check_output(program, cwd=TESTS, env=elsewhere, text=True) == digests()


def test_a_statements_digest_never_changes() -> None:
    # This is the SHA-256 of ["SELECT", {"map": [["a", 1], ["b", "x"]]}].
    stored = "00a86e689bbfb000d6812d550907f459e97d8aa8de6b2471b2d47fcef70b50fe"
    assert statement_digest("SELECT", {"b": "x", "a": 1}).hex() == stored
