"""Tests how entering and leaving a grant's block affect transactions and connections."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest
from support import IS_LONG, PATIENCE, holder_of, in_event_loop, revoke, until

import epochd

Connection = psycopg.Connection[Any]


@pytest.fixture
def db(database_url: str) -> Iterator[Connection]:
    with contextlib.closing(psycopg.connect(database_url)) as connection:
        yield connection


def admitted(client: epochd.Client, scope: str, db: Connection, **options: Any) -> epochd.Grant:
    """Admits a write, and leaves the grant's block while the transaction is still open."""
    with client.grant(scope, **options) as g:
        g.admit(db)
    return g


def fence_of(admin: Connection, scope: str) -> list[Any]:
    query = "SELECT epoch FROM epoch_guard.fences WHERE scope = %s"
    return [epoch for (epoch,) in admin.execute(query, [scope])]


@pytest.mark.parametrize("ending", ["commit", "rollback", "close"])
def test_the_scope_is_kept_until_the_admitted_transaction_ends(
    scope: str, db: Connection, ending: str
) -> None:
    with (
        pytest.raises(ZeroDivisionError),
        epochd.connect(holder="keeper", barriers=[]) as client,
        client.grant(scope) as g,
    ):
        g.admit(db)
        raise ZeroDivisionError
    assert holder_of(scope) == "keeper" and g.lost
    with pytest.raises(epochd.GrantLost, match="released"):
        g.check()
    getattr(db, ending)()
    until(lambda: holder_of(scope) is None)
    assert g._lease.commit_veto() is None


def test_workers_that_commit_after_their_block_lose_no_update(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    read = "SELECT body FROM report WHERE id = %s"
    write = "INSERT INTO report VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET body = excluded.body"

    def work(_: int) -> None:
        with psycopg.connect(database_url) as db, client.grant(scope, wait=PATIENCE) as g:
            (count,) = db.execute(read, [report_id]).fetchone() or ("0",)
            g.admit(db)
            db.execute(write, [report_id, str(int(count) + 1)])

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(work, range(20)))
    with psycopg.connect(database_url) as db:
        assert db.execute(read, [report_id]).fetchall() == [("20",)]


def test_a_grant_right_after_the_commit_needs_no_wait(
    client: epochd.Client, scope: str, db: Connection
) -> None:
    epochs = set()
    for _ in range(5):
        epochs.add(admitted(client, scope, db).epoch)
        db.commit()
    assert len(epochs) == 5


def test_only_the_same_thread_and_holder_take_a_kept_grant_over(
    client: epochd.Client, scope: str, db: Connection
) -> None:
    first = admitted(client, scope, db)
    with epochd.connect(holder="tester") as alike, alike.grant(scope) as second:
        assert second.epoch == first.epoch and first.lost and not second.lost
    with pytest.raises(epochd.UsageError, match="audience"):
        admitted(client, scope, db, audience="ledger")
    with epochd.connect(holder="other") as other, pytest.raises(epochd.ScopeHeld):
        admitted(other, scope, db)
    with ThreadPoolExecutor(1) as pool, pytest.raises(epochd.ScopeHeld):
        pool.submit(admitted, client, scope, db).result()
    with client.grant(scope) as third:
        db.commit()
        assert holder_of(scope) == "tester" and third.epoch == first.epoch
    assert holder_of(scope) is None


@in_event_loop
async def test_only_the_same_task_takes_a_kept_grant_over(
    client: epochd.Client, scope: str, db: Connection
) -> None:
    async def admit() -> int:
        async with client.grant(scope) as g:
            g.admit(db)
            await asyncio.sleep(0)
        return g.epoch

    assert await admit() == await admit()
    with pytest.raises(epochd.ScopeHeld):
        await asyncio.create_task(admit())


def test_a_loss_while_the_scope_is_kept_is_reported(
    client: epochd.Client, scope: str, db: Connection, caplog: pytest.LogCaptureFixture
) -> None:
    g = admitted(client, scope, db)
    assert g._lease.commit_veto() is None
    revoke(g)
    until(lambda: "lost before its transaction ended" in caplog.text)
    assert "revoked" in str(g._lease.commit_veto())


@pytest.mark.skipif(not IS_LONG, reason="takes a minute")
def test_a_scope_that_is_kept_for_long_is_renewed_and_reported(
    client: epochd.Client, scope: str, db: Connection, caplog: pytest.LogCaptureFixture
) -> None:
    admitted(client, scope, db)
    with contextlib.suppress(AssertionError):
        until(lambda: caplog.text)
    until(lambda: "is still held" in caplog.text)
    assert holder_of(scope) == "tester"


def test_a_long_block_forgets_its_ended_transactions(
    client: epochd.Client, scope: str, database_url: str, db: Connection
) -> None:
    with client.grant(scope) as g:
        with psycopg.connect(database_url) as earlier:
            g.admit(earlier)
        reference = weakref.ref(earlier)
        del earlier
        g.admit(db)
        gc.collect()
        assert reference() is None


@in_event_loop
async def test_a_block_is_entered_after_its_barriers_have_committed(
    client: epochd.Client, scope: str, database_url: str, db: Connection, admin: Connection
) -> None:
    with client.grant(scope, barriers=[db]) as g:
        assert fence_of(admin, scope) == [g.epoch]
        g.admit(db)
    with client.grant(scope, barriers=[db]) as again:
        assert again.epoch == g.epoch
    db.commit()
    async with (
        await psycopg.AsyncConnection.connect(database_url) as async_db,
        client.grant(scope, barriers=[async_db]) as later,
    ):
        assert fence_of(admin, scope) == [later.epoch]


def test_a_barrier_that_fails_frees_the_scope(
    client: epochd.Client, scope: str, db: Connection
) -> None:
    wrong: list[Any] = [db, "postgresql://", 7]
    for barriers in wrong:
        with pytest.raises(epochd.UsageError, match=r"barriers=\[db\]"):
            client.grant(scope, barriers=barriers)
    db.close()
    with pytest.raises(psycopg.OperationalError), client.grant(scope, barriers=[db]):
        pytest.fail("the block was entered")
    assert holder_of(scope) is None


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
@in_event_loop
async def test_a_terminated_connection_is_a_loss_only_if_the_grant_is_lost(
    client: epochd.Client,
    scope: str,
    db: Connection,
    admin: Connection,
    is_async: bool,
    is_lost: bool,
) -> None:
    def work(g: epochd.Grant) -> None:
        g.admit(db)
        admin.execute("SELECT pg_terminate_backend(%s)", [db.info.backend_pid])
        if is_lost:
            revoke(g)
        db.execute("SELECT pg_sleep(%s)", [PATIENCE])

    with pytest.raises(epochd.GrantLost if is_lost else psycopg.OperationalError) as raised:
        if is_async:
            async with client.grant(scope, ttl="1h") as g:
                work(g)
        else:
            with client.grant(scope, ttl="1h") as g:
                work(g)
    assert isinstance(raised.value.__cause__, psycopg.OperationalError) == is_lost
    assert holder_of(scope) is None


def test_a_block_that_nobody_can_resume_frees_its_scope(client: epochd.Client, scope: str) -> None:
    async def hold() -> None:
        async with client.grant(scope):
            asyncio.get_running_loop().stop()
            await asyncio.Event().wait()

    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.set_exception_handler(lambda *_: None)
        loop.create_task(hold())
        loop.run_forever()
    gc.collect()
    contextlib.ExitStack().enter_context(client.grant(scope))
    with client.grant(scope):
        pass
