"""Tests `Grant.execute`: the same results on every driver, and one round trip on psycopg."""

from __future__ import annotations

import asyncio
import collections
import os
import random
import re
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import psycopg2.sql
import pytest
import report_worker
import sqlalchemy
from databases import POSTGRES, Database, done, entered, insert
from psycopg.rows import dict_row
from sqlalchemy.orm import DeclarativeBase, mapped_column
from support import (
    LAST_RELEASES_GUARD,
    PATIENCE,
    former_grant,
    holder_of,
    in_event_loop,
    revoke,
    until,
)
from test_commits import Gate, gate, losing
from test_postgres import install

import epochd
from epochd._one_statement import statement_starts

__all__ = ["gate"]
Db = psycopg.Connection[Any]
INSERT = "INSERT INTO report VALUES (%s, %s)"
on_pipelines = pytest.mark.parametrize(
    "database", ["psycopg", "psycopg-async", "psycopg pgbouncer"], indirect=True
)


async def use_once(client: epochd.Client, connection: Any) -> None:
    """Makes the client's first call on this connection, which finds out what the guard can do."""
    async with client.grant(f"first/{uuid.uuid4().hex}") as g:
        await done(g.advance(connection))


async def settle(g: epochd.Grant, connection: Any) -> None:
    """Makes sure that the grant's next write is pipelined, even if the guard challenges the grant.

    The guard does that within `skew` of the server's start.
    """
    await done(g.advance(connection))


@pytest.fixture
def db(client: epochd.Client, database_url: str) -> Iterator[Db]:
    with psycopg.connect(database_url) as connection:
        asyncio.run(use_once(client, connection))
        yield connection


@contextmanager
def round_trips(db: Db, folder: Path) -> Iterator[list[str]]:
    """Lists the server's ReadyForQuery messages, each of which ends a round trip."""
    ends: list[str] = []
    with (folder / "trace").open("w+") as trace:
        db.pgconn.trace(trace.fileno())
        yield ends
        db.pgconn.untrace()
        ends += re.findall("ReadyForQuery", (folder / "trace").read_text(errors="replace"))


def wait_until_blocked(admin: Db, db: Db) -> None:
    blockers = f"SELECT unnest(pg_blocking_pids({db.info.backend_pid}))"
    until(lambda: admin.execute(blockers).fetchone())


@in_event_loop
async def test_a_write_gives_its_rows_and_its_replay_changes_nothing(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    marks = {"asyncpg": "$1", "sqlalchemy": ":id", "sqlite3": "?"}
    mark = marks.get(database.driver.split("-")[0], "%s")
    params = {"id": report_id} if mark == ":id" else [report_id]
    # The table `note` is not protected, so only the package keeps a replay from writing.
    add = f"INSERT INTO note VALUES ({mark}, 'a')"
    change = f"UPDATE note SET body = 'b' WHERE id = {mark} RETURNING body"
    async with database.connect() as db, client.grant(scope) as g:
        results = [
            await done(g.execute(db.connection, sql, params, intent=intent))
            for sql, intent in [(add, "one"), (add, "two"), (add, "two"), (change, None)]
        ]
    assert [(it.replayed, it.revision, it.rowcount, len(it.rows)) for it in results] == [
        (False, 1, 1, 0),
        (False, 2, 1, 0),
        (True, 2, 0, 0),
        (False, 3, 2, 2),
    ]
    assert database.bodies("note", report_id) == ["b", "b"]
    assert (g.committed, g.in_doubt) == (4, 0)


@in_event_loop
async def test_a_refused_write_changes_no_unprotected_table_and_is_recorded(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    late = insert("note", report_id, "late")
    async with database.connect() as db:
        old = former_grant(client, scope)
        async with client.grant(scope) as g:
            await done(g.execute(db.connection, insert("report", report_id, "new")))
            with pytest.raises(epochd.RevisionMismatch):
                await done(g.execute(db.connection, late, expected_revision=7))
            with pytest.raises(epochd.Superseded):
                await done(old.execute(db.connection, late))
    assert database.bodies("note", report_id) == []
    assert [row[1] for row in database.refusals(scope)] == ["REVISION_MISMATCH", "EPOCH_SUPERSEDED"]


@pytest.mark.parametrize("has_written", [False, True])
def test_a_holder_that_has_not_noticed_its_successor_is_refused(
    client: epochd.Client, admin: Db, db: Db, scope: str, report_id: str, has_written: bool
) -> None:
    with pytest.raises(epochd.Superseded) as refused, client.grant(scope) as old:
        if has_written:
            old.execute(db, "SELECT")
        old._lease._session.is_unaware = True
        revoke(old)
        with epochd.connect(holder="next") as other, other.grant(scope, barriers=[admin]):
            assert not old.lost
            old.execute(db, insert("note", report_id, "late"))
    assert refused.value.recorded and (old.committed, old.in_doubt) == (has_written, 0)
    assert admin.execute("SELECT FROM note WHERE id = %s", [report_id]).fetchall() == []


def test_a_lost_grant_does_not_write_even_before_a_successor_has(
    client: epochd.Client, admin: Db, db: Db, scope: str, report_id: str
) -> None:
    with pytest.raises(epochd.GrantLost):
        former_grant(client, scope).execute(db, INSERT, [report_id, "late"])
    assert admin.execute("SELECT FROM report WHERE id = %s", [report_id]).fetchall() == []


@pytest.mark.parametrize(("autocommit", "is_step"), [(False, False), (True, False), (False, True)])
def test_a_grants_first_and_later_writes_take_one_round_trip(
    client: epochd.Client,
    empty_url: str,
    scope: str,
    tmp_path: Path,
    autocommit: bool,
    is_step: bool,
) -> None:
    install(empty_url, LAST_RELEASES_GUARD)
    with psycopg.connect(empty_url, autocommit=True, row_factory=dict_row) as db:
        # Set `skew` to 0, because the guard challenges grants made within `skew` of the server's
        # start.
        db.execute("SELECT epoch_guard.configure('skew', '0')")
        db.autocommit = autocommit
        asyncio.run(use_once(client, db))
        hold = client.grant(scope)
        if is_step:
            with hold as first:
                hold = client.resume(first.detach(), step=1, barriers=[db])
        with hold as g, round_trips(db, tmp_path) as trips:
            # psycopg prepares a statement at its sixth use.
            results = [g.execute(db, "SELECT %s AS n", [n], intent=str(n)) for n in range(8)]
        assert [result.rows for result in results] == [[{"n": n}] for n in range(8)]
        assert len(trips) == 8 and db.autocommit == autocommit


def test_a_write_reads_the_previous_holders_last_commit(
    client: epochd.Client, admin: Db, db: Db, database_url: str, scope: str, report_id: str
) -> None:
    append = "UPDATE report SET body = (SELECT body FROM report WHERE id = %(id)s) || '+new'"
    with psycopg.connect(database_url) as previous, ThreadPoolExecutor() as pool:
        with client.grant(scope) as old:
            old.execute(db, INSERT, [report_id, "first"])
        previous.execute("SELECT epoch_guard.admit(%s, %s)", [old.certificate, scope])
        previous.execute("UPDATE report SET body = 'last' WHERE id = %s", [report_id])
        with client.grant(scope) as g:
            sql = f"{append} WHERE id = %(id)s RETURNING body"
            write = pool.submit(g.execute, db, sql, {"id": report_id})
            wait_until_blocked(admin, db)
            previous.commit()
            assert write.result().rows == [("last+new",)]


def test_a_write_that_waits_in_the_pipeline_reads_what_it_waited_for(
    client: epochd.Client, admin: Db, db: Db, database_url: str, scope: str, report_id: str
) -> None:
    copy = "INSERT INTO note SELECT * FROM report WHERE id = %s RETURNING body"
    with psycopg.connect(database_url) as other, client.grant(scope) as g:
        g.execute(db, INSERT, [report_id, "first"])
        other.execute("SELECT epoch_guard.admit(%s, %s)", [g.certificate, scope])
        other.execute("UPDATE report SET body = 'last' WHERE id = %s", [report_id])
        with ThreadPoolExecutor() as pool:
            write = pool.submit(g.execute, db, copy, [report_id])
            wait_until_blocked(admin, db)
            other.commit()
            assert write.result().rows == [("last",)]


@pytest.mark.parametrize(
    ("sql", "params", "rows"),
    [
        ("WITH n AS (INSERT INTO note VALUES ('x', %s) RETURNING body) TABLE n;", ["a"], [("a",)]),
        ("SELECT '100%', ':scope' -- a comment", None, [("100%", ":scope")]),
        ("SELECT %(scope)s || '%%'; /* $1 */", {"scope": "own"}, [("own%",)]),
        (psycopg.sql.SQL("SELECT upper({})").format("a"), None, [("A",)]),
        ("SELECT 'a; b'; -- c; d", None, [("a; b",)]),
        (psycopg.sql.SQL("SELECT {};").format("a; b"), None, [("a; b",)]),
        ("DO $$ BEGIN NULL; END $$", None, []),
    ],
)
def test_the_statement_is_the_drivers_as_it_is(
    client: epochd.Client, db: Db, scope: str, sql: Any, params: Any, rows: list[Any]
) -> None:
    with client.grant(scope, barriers=[db]) as g:
        result = g.execute(db, sql, params)
    assert (result.revision, result.rowcount, result.rows) == (1, len(rows), rows)


@on_pipelines
@in_event_loop
async def test_a_statement_that_fails_or_is_never_sent_leaves_no_intent_and_no_doubt(
    client: epochd.Client,
    database: Database,
    scope: str,
    report_id: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    failures: list[tuple[str, Any, str]] = [
        (INSERT, [report_id, object()], "cannot adapt"),
        (INSERT, [report_id], "2 placeholders"),
        (INSERT, ["of another scope", ""], "has not admitted"),
        ("SELECT 1 / %s", [0], "division by zero"),
        ("SELEKT", None, "syntax error"),
    ]
    async with database.connect() as db, client.grant(scope) as g:
        await settle(g, db.connection)
        for sql, params, words in failures:
            with pytest.raises(psycopg.Error, match=words):
                await done(g.execute(db.connection, sql, params, intent="one", payload=""))
        result = await done(g.execute(db.connection, INSERT, [report_id, "a"], intent="one"))
        assert not db.connection.autocommit
    assert (result.replayed, g.committed, g.in_doubt) == (False, 1, 0)
    assert caplog.messages == []


@in_event_loop
async def test_a_text_that_is_not_one_statement_is_refused_before_it_runs(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    text = f"{insert('note', report_id, 'admitted')}; COMMIT; {insert('note', report_id, 'bare')}"
    forms: list[Any] = [text, text.encode(), "", "-- later\n;", "COMMIT"]
    forms += ["/* undo */ rollback and chain;", f"SELECT E'a' -- goes on\n'\\''; {text}"]
    forms += [sql.SQL("{}").format(sql.SQL(text)) for sql in (psycopg.sql, psycopg2.sql)]
    if database.driver.startswith("sqlalchemy"):
        forms += [sqlalchemy.text(text), sqlalchemy.text(text).columns()]
        forms += [sqlalchemy.DDL(text)]  # type: ignore[no-untyped-call]
    async with database.connect() as db, client.grant(scope) as g:
        for form in forms:
            with pytest.raises(epochd.UsageError, match="one statement"):
                await done(g.execute(db.connection, form, intent="one"))
        await done(g.execute(db.connection, insert("note", report_id, "a; b") + ";", intent="one"))
    assert database.bodies("note", report_id) == ["a; b"]


@pytest.mark.parametrize("database", ["sqlalchemy-psycopg-session"], indirect=True)
@in_event_loop
async def test_sqlalchemys_constructs_run_as_in_the_session(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    class Base(DeclarativeBase):
        pass

    class Note(Base):
        __tablename__ = "note"
        id = mapped_column(sqlalchemy.Text, primary_key=True)
        body = mapped_column(sqlalchemy.Text)

    chosen = sqlalchemy.text("id = :id").bindparams(id=report_id)
    statements = [
        (sqlalchemy.insert(Note), [{"id": report_id, "body": "a"}]),
        (Base.metadata.tables["note"].update().where(chosen), {"body": "b"}),
        (sqlalchemy.select(Note.body).where(chosen), None),
    ]
    async with database.connect() as db, client.grant(scope) as g:
        results = [g.execute(db.connection, sql, params) for sql, params in statements]
    assert [(it.rowcount, it.rows) for it in results] == [(-1, []), (1, []), (1, [("b",)])]


def test_statements_are_counted_as_the_server_counts_them(db: Db) -> None:
    pieces = ["'", "E'", '"', "\\", "$$", "$a$", "$1", "/*", "*/", "--", "\n", "\r", " ", "a", "é"]
    pieces += ["'\n'", ";", ";", "; SELECT ", "; SELECT "]
    choose, verdicts = random.Random(1), collections.Counter[bool]()
    for _ in range(20_000):
        text = "SELECT " + "".join(choose.choices(pieces, k=choose.randint(1, 8)))
        is_several = len(list(statement_starts(text))) > 1
        # This only parses the text. Most texts are no valid SQL, and then any verdict is right.
        parsed = db.pgconn.prepare(b"", text.encode())
        if parsed.status == psycopg.pq.ExecStatus.COMMAND_OK or b"multiple" in parsed.error_message:
            assert is_several == bool(parsed.error_message), text
            verdicts[is_several] += 1
    assert min(verdicts[True], verdicts[False]) > 500


@pytest.mark.parametrize("database", [name for name in POSTGRES if "async" in name], indirect=True)
@in_event_loop
async def test_a_call_that_is_cancelled_at_any_await_leaves_no_transaction_open(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    for turns in (1, 2, 3, 4, 6, 9, 15, 30, 60, 120):
        async with database.connect() as db, client.grant(scope) as g:
            await settle(g, db.connection)
            call = asyncio.ensure_future(g.execute(db.connection, "SELECT 1"))
            for _ in range(turns):
                await asyncio.sleep(0)
            call.cancel()
            with suppress(asyncio.CancelledError):
                await call
            # In a transaction that was left open, this block would be a savepoint.
            async with entered(db.begin()):
                await done(db.execute(insert("note", report_id, str(turns))))
            assert str(turns) in database.bodies("note", report_id)


@pytest.mark.parametrize("database", ["asyncpg"], indirect=True)
@in_event_loop
async def test_a_call_that_is_cancelled_again_and_again_swallows_no_later_write(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    for turns in (1, 2, 3, 4, 6, 9, 15, 30, 60, 120):
        async with database.connect() as db, client.grant(scope) as g:
            call = asyncio.ensure_future(g.execute(db.connection, "SELECT pg_sleep(60)"))
            for _ in range(turns):
                await asyncio.sleep(0)
            # anyio's time-outs cancel a task at each of its awaits.
            while call.cancel():
                await asyncio.sleep(0)
            assert call.cancelled()
            if db.connection.is_closed():
                with pytest.raises(asyncpg.InterfaceError, match="closed"):
                    await g.execute(db.connection, "SELECT")
            else:
                await db.execute(insert("note", report_id, str(turns)))
                assert str(turns) in database.bodies("note", report_id)


def test_a_connection_is_restored_or_closed_after_a_statement_that_no_pipeline_takes(
    client: epochd.Client, db: Db, scope: str
) -> None:
    with client.grant(scope, barriers=[db]) as g, pytest.raises(psycopg.Error):
        g.execute(db, "COPY (SELECT 1) TO STDOUT")
    assert db.closed or (not db.autocommit and db.execute("SELECT 1").fetchone() == (1,))


def test_a_block_whose_session_has_ended_before_its_commit_is_not_in_doubt(
    client: epochd.Client, admin: Db, db: Db, scope: str
) -> None:
    pid = [db.info.backend_pid]
    with client.grant(scope) as g, pytest.raises(psycopg.OperationalError), g.transaction(db):
        admin.execute("SELECT pg_terminate_backend(%s)", pid)
        until(
            lambda: not admin.execute("SELECT FROM pg_stat_activity WHERE pid = %s", pid).rowcount
        )
    assert (g.committed, g.in_doubt) == (0, 0)


def test_the_example_appends_once(
    client: epochd.Client, db: Db, scope: str, report_id: str
) -> None:
    with client.grant(scope) as g:
        g.execute(db, INSERT, [report_id, "text"])
        assert [report_worker.append(g, db, report_id, ".", "job") for _ in "ab"] == [True, False]


def test_the_connections_isolation_level_applies(client: epochd.Client, db: Db, scope: str) -> None:
    db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
    with client.grant(scope, barriers=[db]) as g:
        assert g.execute(db, "SHOW transaction_isolation").rows == [("repeatable read",)]
        db.read_only = True
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            g.execute(db, "SELECT")


def test_open_transactions_count_as_for_a_block(
    client: epochd.Client, db: Db, database_url: str, scope: str
) -> None:
    with client.grant(scope) as g, psycopg.connect(database_url) as other:
        db.execute("SELECT 1")
        assert g.execute(db, "SELECT").revision == 1
        with db.transaction(), pytest.raises(epochd.UsageError, match="in a transaction already"):
            g.execute(db, "SELECT")
        with g.transaction(other), pytest.raises(epochd.UsageError, match="would wait for it"):
            g.execute(db, "SELECT")


def test_the_scope_is_kept_until_the_commit(
    client: epochd.Client, db: Db, gate: Gate, scope: str, report_id: str
) -> None:
    with ThreadPoolExecutor() as pool:
        with client.grant(scope, barriers=[db]) as g:
            write = pool.submit(g.execute, db, insert("gated", report_id, "mine"))
            gate.wait_for_commit()
        holder = holder_of(scope)
        gate.open()
    assert (holder, write.result().rowcount) == ("tester", 1)
    until(lambda: holder_of(scope) is None)


def test_a_connection_that_breaks_leaves_the_write_in_doubt(
    client: epochd.Client, db: Db, gate: Gate, scope: str, report_id: str
) -> None:
    with client.grant(scope, barriers=[db]) as g, ThreadPoolExecutor() as pool:
        write = pool.submit(g.execute, db, insert("gated", report_id, "mine"))
        gate.wait_for_commit()
        gate.terminate_commit()
        assert isinstance(write.exception(PATIENCE), psycopg.OperationalError)
    assert (g.committed, g.in_doubt) == (0, 1)


@pytest.mark.parametrize("database", ["psycopg-async"], indirect=True)
@in_event_loop
async def test_a_loss_lets_the_write_finish(
    client: epochd.Client, database: Database, gate: Gate, scope: str, report_id: str
) -> None:
    with pytest.raises(epochd.GrantLost, match="that work is stored"):
        async with database.connect() as db, client.grant(scope) as g, losing(gate, g):
            await settle(g, db.connection)
            await g.execute(db.connection, insert("gated", report_id, "mine"))
            await asyncio.Event().wait()
    assert database.bodies("gated", report_id) == ["mine"]


@pytest.mark.parametrize("database", ["psycopg-async"], indirect=True)
@in_event_loop
async def test_a_write_keeps_other_tasks_off_its_connection_and_can_be_cancelled(
    client: epochd.Client, admin: Db, database: Database, gate: Gate, scope: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        await settle(g, db.connection)
        write = asyncio.create_task(g.execute(db.connection, "SELECT pg_advisory_xact_lock(7)"))
        await asyncio.to_thread(gate.wait_for_commit)
        with pytest.raises(epochd.UsageError, match="another task"):
            await g.execute(db.connection, "SELECT")
        write.cancel()
        await asyncio.wait([write])
        assert write.cancelled() and g.in_doubt == 1 and not db.connection.autocommit
        async with entered(g.transaction(db.connection)) as admission:
            assert admission.revision == 1


@pytest.mark.parametrize("database", ["psycopg-async"], indirect=True)
@in_event_loop
async def test_another_tasks_query_waits_for_the_write_and_gets_its_own_transaction(
    client: epochd.Client, database: Database, gate: Gate, scope: str
) -> None:
    async with database.connect() as db, client.grant(scope) as g:
        connection = db.connection
        await settle(g, connection)
        write = asyncio.create_task(g.execute(connection, "SELECT pg_advisory_xact_lock(7)"))
        await asyncio.to_thread(gate.wait_for_commit)
        other = asyncio.create_task(connection.execute("SELECT 42 AS answer"))
        await asyncio.to_thread(gate.open)
        assert (await write).rowcount == 1
        assert await (await other).fetchone() == {"answer": 42}
        assert not connection.autocommit
        assert connection.info.transaction_status == psycopg.pq.TransactionStatus.INTRANS


def test_no_statement_that_waits_has_the_certificate(
    client: epochd.Client, admin: Db, gate: Gate, database_url: str, scope: str
) -> None:
    with (
        psycopg.connect(admin.info.dsn) as first,
        psycopg.connect(admin.info.dsn) as second,
        client.grant(scope) as g,
        Path(os.environ["EPOCHD_TEST_POSTGRES_LOG"]).open() as log,
        ThreadPoolExecutor() as pool,
    ):
        for db in (first, second):
            g.execute(db, "SET log_min_duration_statement = 0")
        log.read()
        writes = [pool.submit(g.execute, first, "SELECT pg_advisory_xact_lock(%s)", [7])]
        gate.wait_for_commit()
        writes.append(pool.submit(g.execute, second, "SELECT"))
        wait_until_blocked(admin, second)
        gate.open()
        assert [write.result().revision for write in writes] == [3, 4]
        entries = [entry for entry in log.read().split("LOG: ") if " execute " in entry]
    waiting = [entry for entry in entries if re.search("xact_lock|current_setting", entry)]
    assert len(waiting) == 2 and not any("'eyJ" in entry for entry in waiting)
