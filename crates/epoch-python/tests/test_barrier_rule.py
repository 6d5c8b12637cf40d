"""Tests that a write needs a barrier in its database, unless the grant waives that."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, nullcontext, suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest
from databases import Database, done, engine_of, entered, insert
from psycopg_pool import ConnectionPool
from servers import Servers
from support import epochctl, former_grant, holder_of, in_event_loop
from test_execute import round_trips, wait_until_blocked
from test_postgres import install

import epochd

Db = psycopg.Connection[Any]


def refused() -> Any:
    return pytest.raises(epochd.UsageError, match='no barrier.*upgrade step "Name the barriers"')


def unnamed() -> Any:
    return pytest.raises(epochd.UsageError, match='each step.*upgrade step "Name the barriers"')


@pytest.fixture
def client() -> Iterator[epochd.Client]:
    """A client with the defaults."""
    with epochd.connect() as connected:
        yield connected


@pytest.fixture
def db(database_url: str) -> Iterator[Db]:
    with psycopg.connect(database_url) as connection:
        yield connection


def test_a_read_after_the_takeover_sees_the_paused_holders_commit(
    admin: Db, db: Db, database_url: str, scope: str, report_id: str
) -> None:
    read, write = (
        "SELECT body FROM report WHERE id = %s",
        "UPDATE report SET body = %s WHERE id = %s",
    )

    def add_ten(**options: Any) -> None:
        with epochd.connect(**options) as client, client.grant(scope) as g:
            [(count,)] = db.execute(read, [report_id]).fetchall()
            with g.transaction(db):
                db.execute(write, [int(count) + 10, report_id])

    with epochd.connect(barriers=[db]) as client, client.grant(scope) as first:
        first.execute(db, insert("report", report_id, "0"))
    with psycopg.connect(database_url) as paused, ThreadPoolExecutor() as pool:
        paused.execute("SELECT epoch_guard.admit(%s, %s)", [first.certificate, scope])
        paused.execute(write, [1, report_id])
        with refused():
            add_ten()
        successor = pool.submit(add_ten, barriers=[db])
        wait_until_blocked(admin, db)
        paused.commit()
        successor.result()
    assert admin.execute(read, [report_id]).fetchall() == [("11",)]


@in_event_loop
async def test_no_kind_of_write_passes_until_a_barrier_has_committed(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    note = insert("note", report_id, "mine")
    async with database.connect() as db, client.grant(scope) as g:
        with refused():
            await done(g.execute(db.connection, note))
        with refused():
            async with entered(g.transaction(db.connection)):
                pytest.fail("the block has run")
        with refused():
            async with entered(db.begin()):
                await done(db.execute(note))
                await done(g.admit(db.connection))
        assert (database.bodies("note", report_id), database.fence(scope)) == ([], [])
        await done(g.advance(db.connection))
        await done(g.execute(db.connection, note))
    assert database.bodies("note", report_id) == ["mine"]


@pytest.mark.parametrize(
    ("of_client", "of_grant", "passes"),
    [
        (None, None, False),
        ("db", None, True),
        (None, "db", True),
        ("db", "store", True),
        (None, "store", False),
        (None, "empty", True),
        ("store", "empty", True),
        ("empty", None, True),
        ("empty", "store", False),
    ],
)
def test_a_grants_list_adds_to_the_clients_and_an_empty_one_waives_the_rule(
    db: Db, scope: str, tmp_path: Path, of_client: str, of_grant: str, passes: bool
) -> None:
    lists: dict[str, Any] = {"db": [db], "store": [epochd.ObjectStore(tmp_path)], "empty": []}
    with epochd.connect(barriers=lists.get(of_client)) as client:

        @epochd.fenced(scope, client=client, barriers=lists.get(of_grant))
        def write() -> None:
            epochd.current_grant().execute(db, "SELECT")

        with nullcontext() if passes else refused():
            write()
    assert any(tmp_path.iterdir()) == ("store" in (of_client, of_grant))


def test_a_barrier_counts_for_every_way_to_its_database_and_for_no_other_database(
    client: epochd.Client, db: Db, database_url: str, pooler_url: str, empty_url: str, scope: str
) -> None:
    install(empty_url)
    with ExitStack() as stack:
        pool = stack.enter_context(ConnectionPool(database_url, min_size=1, open=False))
        pooled = stack.enter_context(psycopg.connect(pooler_url, prepare_threshold=None))
        other = stack.enter_context(psycopg.connect(empty_url))
        with client.grant(scope, barriers=[other]) as g:
            # The client now knows this connection, and could send its next write in one pipeline.
            g.execute(other, "SELECT")
        for target in (pool, pooled, engine_of(database_url)):
            with client.grant(scope, barriers=[target]) as g:
                g.execute(db, "SELECT")
                g.execute(pooled, "SELECT")
                with refused():
                    g.execute(other, "SELECT")


def test_the_rule_adds_no_round_trip(
    client: epochd.Client, empty_url: str, scope: str, tmp_path: Path
) -> None:
    def count(barriers: list[Db]) -> int:
        with psycopg.connect(empty_url) as db, client.grant(scope, barriers=barriers) as g:
            g.advance(first)
            with round_trips(db, tmp_path) as trips:
                with g.transaction(db):
                    pass
                g.execute(db, "SELECT")
        return len(trips)

    install(empty_url)
    with psycopg.connect(empty_url, autocommit=True) as first:
        first.execute("SELECT epoch_guard.configure('skew', '0')")
        count([first])
        assert count([first]) == count([])


def test_a_namesake_is_another_database_but_a_restarted_or_restored_one_is_not(
    client: epochd.Client, scope: str
) -> None:
    def write(server: Any) -> None:
        with psycopg.connect(server.url("app")) as db:
            g.execute(db, "SELECT")

    with closing(Servers()) as servers:
        primary = servers.guarded()
        clone = servers.base_backup(primary)
        with client.grant(scope, ttl="1h") as g:
            with psycopg.connect(primary.url("app")) as db:
                g.advance(db)
            with refused():
                write(clone)
            write(primary.stop().start())
            write(clone.stop().start())


@pytest.mark.parametrize("in_memory", [False, True])
def test_a_barrier_counts_for_one_sqlite_database(
    client: epochd.Client, scope: str, tmp_path: Path, in_memory: bool
) -> None:
    with ExitStack() as stack:
        fenced, other = (
            stack.enter_context(closing(sqlite3.connect(":memory:" if in_memory else path)))
            for path in (tmp_path / "a.db", tmp_path / "b.db")
        )
        for db in (fenced, other):
            epochd.sqlite.install(db)
        with client.grant(scope, barriers=[other]):
            pass
        with client.grant(scope, barriers=[fenced]) as g:
            g.execute(fenced, "SELECT 1")
            with refused():
                g.execute(other, "SELECT 1")


def test_a_lost_grant_reports_its_loss_and_not_the_barrier(
    client: epochd.Client, db: Db, scope: str
) -> None:
    with pytest.raises(epochd.GrantLost):
        former_grant(client, scope).execute(db, "SELECT")


def test_each_step_needs_a_barrier_of_its_own(
    client: epochd.Client, db: Db, scope: str, tmp_path: Path
) -> None:
    with client.grant(scope, ttl="1h", barriers=[db]) as g:
        handle = g.detach()
    with client.resume(handle, step=1, barriers=[db]) as g:
        g.execute(db, "SELECT")
    store = epochd.ObjectStore(tmp_path)
    step = client.resume(handle, step=2, beside_from=1, barriers=[store])
    with step as g, refused() as refusal:
        g.execute(db, "SELECT")
    refusal.match(r"give connect\(\) barriers=.*every step.*start the run again")
    client.release(handle)


def test_a_step_that_only_reads_loses_no_update_to_a_stuck_step(
    client: epochd.Client, admin: Db, db: Db, database_url: str, scope: str, report_id: str
) -> None:
    read = "SELECT body FROM report WHERE id = %s"
    write = "UPDATE report SET body = %s WHERE id = %s"
    with client.grant(scope, ttl="1h", barriers=[db]) as g:
        g.execute(db, insert("report", report_id, "0"))
        handle = g.detach()
    with client.resume(handle, step=1, barriers=[db]) as g:
        stuck, epoch = g.certificate, g.epoch
    added: list[int] = []

    def add_ten(**reading: Any) -> None:
        with client.resume(handle, step=2, **reading):
            [(count,)] = admin.execute(read, [report_id]).fetchall()
        with suppress(psycopg.DatabaseError), psycopg.connect(database_url) as late:
            late.execute("SELECT epoch_guard.admit(%s, %s)", [stuck, scope])
            late.execute(write, [1, report_id])
            late.commit()
            added.append(1)
        with client.resume(handle, step=3, barriers=[db]) as g:
            g.execute(db, write, [str(int(count) + 10), report_id])
        added.append(10)
        assert admin.execute(read, [report_id]).fetchall() == [(str(sum(added)),)]

    with unnamed():
        add_ten()
    assert epochctl("get", scope)["epoch"] == epoch
    add_ten(barriers=[db])
    client.release(handle)


def test_a_first_step_names_its_barriers_too(client: epochd.Client, scope: str) -> None:
    with unnamed(), client.grant(scope, ttl="1h") as g:
        g.detach()
    assert holder_of(scope) is None
    with client.grant(scope, ttl="1h", barriers=[]) as g:
        handle = g.detach()
    with pytest.raises(epochd.UsageError, match="Number the steps of a run"):
        client.resume(handle)
    assert client.release(handle)
