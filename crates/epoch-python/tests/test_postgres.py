"""Tests PostgreSQL's specifics: installation, trust bundles, autocommit and the ORM."""

from __future__ import annotations

import asyncio
import gc
import os
import re
import traceback
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy
from databases import BOUND, POOLED, POSTGRES, Database, done, engine_of, entered
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column, scoped_session, sessionmaker
from support import LAST_RELEASES_GUARD, former_grant, guard_sql, in_event_loop, revoke, until

import epochd
from epochd._drivers import is_disconnect


def install(url: str, version: int | None = None) -> None:
    with psycopg.connect(url, autocommit=True) as db:
        db.execute(guard_sql(version).encode())
        db.execute("SELECT epoch_guard.pin(%s)", [os.environ["EPOCHD_TEST_PIN"]])


class Base(DeclarativeBase):
    pass


class Report(Base):
    __tablename__ = "report"
    id = mapped_column(sqlalchemy.Text, primary_key=True)
    body = mapped_column(sqlalchemy.Text)


def test_a_guard_in_another_schema_says_what_it_lacks_and_is_given_its_bundles(
    admin: psycopg.Connection[Any], database_url: str, scope: str
) -> None:
    with (
        epochd.connect(guard_schema="User", barriers=[]) as client,
        client.grant(scope) as g,
        psycopg.connect(database_url) as db,
    ):

        def fails(kind: type[epochd.Error], words: str) -> None:
            with pytest.raises(kind, match=words), db.transaction():
                g.admit(db, expected_revision=7)

        fails(epochd.NotReady, "epochctl guard install")
        admin.execute(guard_sql().replace("epoch_guard", '"user"').encode())
        fails(epochd.NotReady, "allow")
        admin.execute("""SELECT "user".allow('app')""")
        fails(epochd.NotReady, "pin")
        admin.execute('SELECT "user".pin(%s)', [os.environ["EPOCHD_TEST_PIN"]])

        # This refusal rolls back the transaction that imported the cluster's keys. The guard must
        # still raise the fence.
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
    committed: list[object] = []
    sqlalchemy.event.listen(session(), "after_commit", committed.append)
    session.get_one(Report, report_id).body = "late"
    with pytest.raises(epochd.Superseded):
        old.admit(session)
    session.expire_all()
    with pytest.raises(sqlalchemy.exc.DBAPIError, match="guard refused this transaction"):
        session.commit()
    assert committed == []
    session.rollback()
    assert session.get_one(Report, report_id).body == "new"
    session.remove()


def test_a_refusal_is_recorded_at_any_isolation_level_and_under_a_named_savepoint(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    with client.grant(scope) as g, psycopg.connect(database_url) as db:
        db.execute("SELECT 1", prepare=True)
        db.commit()
        db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        with pytest.raises(psycopg.Error, match="guard refused this transaction"), db.transaction():
            db.execute("INSERT INTO note VALUES (%s, 'earlier')", [report_id])
            with pytest.raises(epochd.RevisionMismatch) as refused, db.transaction("My own"):
                g.admit(db, expected_revision=7)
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


def test_a_session_with_several_engines_is_admitted_by_its_connection(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    binds: Any = {Report: engine_of(database_url), BOUND: engine_of(database_url)}
    with client.grant(scope) as g, Session(binds=binds) as session:
        with pytest.raises(epochd.UsageError, match="2 engines.*bind_arguments"):
            g.admit(session)
        connection = session.connection(bind_arguments={"mapper": Report})
        # A barrier on the session's connection must not commit the session's transaction.
        with pytest.raises(epochd.UsageError, match="in a transaction already"):
            g.advance(connection)
        g.admit(connection)
        session.add(Report(id=report_id, body="bound"))
        session.commit()
        assert session.get_one(Report, report_id).body == "bound"


def test_the_guard_of_the_last_release_admits_and_refuses(
    client: epochd.Client, empty_url: str, scope: str
) -> None:
    old = former_grant(client, scope)
    install(empty_url, LAST_RELEASES_GUARD)
    with psycopg.connect(empty_url, autocommit=True) as db, client.grant(scope) as g:
        with g.transaction(db) as admission:
            assert admission.revision == 1
        with pytest.raises(epochd.Superseded) as refused:
            old.advance(db)
    assert refused.value.recorded


# Version 14 lacks a function that the package calls. Version 18 has all, and refuses by itself.
@pytest.mark.parametrize("version", [14, 18])
def test_a_guard_before_the_last_release_is_refused_until_its_upgrade(
    client: epochd.Client, empty_url: str, scope: str, version: int
) -> None:
    def transact() -> None:
        with g.transaction(db):
            pass

    install(empty_url, version)
    with psycopg.connect(empty_url, autocommit=True) as db, client.grant(scope) as g:
        for call in (transact, lambda: g.advance(db), lambda: g.execute(db, "SELECT")):
            with pytest.raises(epochd.NotReady, match=r"guard install.*0\.2\.0.*upgrade step"):
                call()
        db.execute(guard_sql().encode())
        assert g.execute(db, "SELECT").revision == 1


@pytest.mark.parametrize("database", POSTGRES, indirect=True)
@in_event_loop
async def test_no_error_shows_the_certificate_or_logs_it(
    client: epochd.Client, admin: psycopg.Connection[Any], database: Database, scope: str
) -> None:
    async def fails(kind: type[Exception], first: str, **arguments: Any) -> None:
        with pytest.raises(kind) as failure:
            async with entered(db.begin()):
                with suppress(Exception):
                    await done(db.execute(first))
                await done(g.admit(db.connection, **arguments))
        texts.extend(traceback.format_exception(failure.type, failure.value, failure.tb))

    texts: list[str] = []
    async with database.connect() as db, client.grant(scope) as g:
        await fails(epochd.RevisionMismatch, "SELECT 1", expected_revision=7)
        await fails(Exception, "SELECT 1 / 0")
        await fails(Exception, "SET TRANSACTION READ ONLY")
        # Search for the certificate's end, which SQLAlchemy keeps when it shortens a long
        # parameter.
        signature = g.certificate[-40:]
    log = Path(os.environ["EPOCHD_TEST_POSTGRES_LOG"]).read_text()
    assert scope in log
    assert [text for text in (*texts, *log.splitlines()) if signature in text] == []


@pytest.mark.parametrize("database", POSTGRES, indirect=True)
@in_event_loop
async def test_a_terminated_session_is_told_from_other_errors(database: Database) -> None:
    async def error_of(sql: str) -> Exception:
        with pytest.raises(Exception) as failure:  # noqa: B017 - each driver has its own
            async with database.connect() as db, entered(db.begin()):
                await done(db.execute(sql))
        return failure.value

    assert not is_disconnect(await error_of("SELECT 1 / 0"))
    # Ignore a ResourceWarning: pg8000 leaves a terminated session's socket to the garbage
    # collector.
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        assert is_disconnect(await error_of("SELECT pg_terminate_backend(pg_backend_pid())"))
        gc.collect()


def test_one_grant_writes_to_two_databases_in_turn(
    client: epochd.Client, database_url: str, empty_url: str, scope: str
) -> None:
    install(empty_url)
    with psycopg.connect(database_url) as one, psycopg.connect(empty_url) as other:
        with client.grant(scope) as g:
            revisions = [g.admit(db).revision for db in (one, other, one, other)]
        assert revisions == [1, 1, 2, 2]


@pytest.mark.parametrize("database", [f"{driver} pgbouncer" for driver in POOLED], indirect=True)
@in_event_loop
async def test_behind_a_pooler_a_terminated_holders_commit_raises_the_loss(
    client: epochd.Client, admin: psycopg.Connection[Any], database: Database, scope: str
) -> None:
    holders = "SELECT pid FROM pg_locks WHERE locktype = 'advisory'"
    with pytest.raises(epochd.GrantLost) as lost:
        async with database.connect() as db:
            with client.grant(scope) as g:
                async with entered(g.transaction(db.connection)):
                    revoke(g)
                    admin.execute(f"SELECT pg_terminate_backend(pid) FROM ({holders}) h".encode())
                    until(lambda: not admin.execute(holders).fetchall())
    assert lost.value.__cause__ is not None


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg", "sqlalchemy-pg8000-binds"])
@in_event_loop
async def test_a_first_call_is_one_statement_unless_it_waits_and_then_it_has_no_certificate(
    client: epochd.Client, admin: psycopg.Connection[Any], empty_url: str, scope: str, driver: str
) -> None:
    def statements() -> list[tuple[str, bool]]:
        """Lists the guard's statements that the server has logged since the last call.

        Each entry has the called function, and whether the certificate was logged. The function is
        empty for the statement that only stores the certificate.
        """
        own = re.compile(r".*execute (?s:.*)(guard|epochd\.certificate)")
        entries = [e for e in log.read().split("LOG: ") if own.match(e)]
        return [("".join(re.findall(r"FROM \S+guard\W+(\w+)", e)), "'eyJ" in e) for e in entries]

    async def write(g: epochd.Grant) -> None:
        async with entered(g.transaction(db.connection)):
            pass

    install(empty_url)
    with closing(psycopg.connect(empty_url, autocommit=True)) as other:
        # Set `skew` to 0, because the guard challenges grants made within `skew` of the server's
        # start.
        other.execute("SELECT epoch_guard.configure('skew', '0')")
        other.execute("SELECT epoch_guard.configure('patience', '10 ms')")
        name = empty_url.rpartition("/")[2]
        admin.execute(f"ALTER DATABASE {name} SET log_min_duration_statement = 0".encode())
        with Path(os.environ["EPOCHD_TEST_POSTGRES_LOG"]).open() as log:
            async with Database(driver, empty_url, lambda _: []).connect() as db:
                async with client.grant(scope, barriers=[db.connection]) as g:
                    stalled = g.certificate
                statements()
                async with client.grant(f"{scope}/new") as g:
                    await write(g)
                    await write(g)
                assert statements() == [("admit_at_once", True), ("admit", True)]
                async with client.grant(f"{scope}/new", barriers=[db.connection]):
                    assert statements() == [("advance_at_once", True)]

                other.execute("BEGIN")
                other.execute("SELECT epoch_guard.admit(%s, %s)", [stalled, scope])
                async with client.grant(scope) as g:
                    await write(g)
                assert statements() == [("admit_at_once", True), ("", True), ("admit", False)]


@in_event_loop
async def test_two_tasks_never_share_a_transaction_or_hide_its_abort(
    client: epochd.Client, pooler_url: str, scope: str
) -> None:
    connecting = psycopg.AsyncConnection.connect(pooler_url, autocommit=True)
    async with await connecting as db, client.grant(scope) as g:

        async def write() -> None:
            async with g.transaction(db):
                pass

        # Hold the connection's lock, as a statement in flight does, so that neither block can send
        # its BEGIN.
        async with db.lock:
            first = asyncio.create_task(write())
            with pytest.raises(epochd.UsageError, match="another task"):
                await asyncio.create_task(write())
        await first
        with pytest.raises(Exception, match="has aborted"):
            async with g.transaction(db):
                failing = asyncio.create_task(db.execute("SELECT 1 / 0"))
                await asyncio.sleep(0)
        assert isinstance(failing.exception(), psycopg.errors.DivisionByZero)


def test_comments_that_a_tracer_adds_to_statements_change_nothing(
    client: epochd.Client, database_url: str, scope: str
) -> None:
    def comment(*event: Any) -> tuple[str, Any]:
        statement, values = event[2:4]
        return f"{statement} /*traceparent='00-1-2-01'*/", values

    engine = engine_of(database_url)
    sqlalchemy.event.listen(engine, "before_cursor_execute", comment, retval=True)
    with client.grant(scope) as g, engine.connect() as db:
        for revision in (1, 2):
            with g.transaction(db) as admission:
                assert admission.revision == revision


def test_a_serializable_barrier_outlasts_the_commit_that_it_waits_for(
    client: epochd.Client, database_url: str, scope: str
) -> None:
    with (
        psycopg.connect(database_url) as writer,
        psycopg.connect(database_url) as db,
        client.grant(scope, barriers=[db]) as g,
        ThreadPoolExecutor() as pool,
    ):
        db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        blockers = f"SELECT unnest(pg_blocking_pids({db.info.backend_pid}))"
        with g.transaction(writer):
            barrier = pool.submit(g.advance, db)
            until(lambda: writer.execute(blockers).fetchone())
        assert barrier.result() is False


def test_after_its_barriers_a_batch_verifies_no_signature(
    client: epochd.Client, empty_url: str, scope: str
) -> None:
    calls = "SELECT funcname, calls FROM pg_stat_xact_user_functions"
    install(empty_url)
    with psycopg.connect(empty_url, autocommit=True) as db, ExitStack() as held:
        # Set `skew` to 0. Within `skew` of the server's start, a barrier would present the answer
        # to a challenge instead of the grant's certificate.
        db.execute("SELECT epoch_guard.configure('skew', '0')")
        grants = [held.enter_context(client.grant(f"{scope}/{n}", barriers=[db])) for n in range(3)]
        with db.transaction():
            db.execute("SET LOCAL track_functions = 'pl'")
            for g in grants:
                g.admit(db)
            called: dict[str, int] = dict(db.execute(calls).fetchall())
    assert called["admit"] == 3
    assert not {"ed25519_verify", "needs_bundles", "challenge"} & set(called)
