"""Tests that only the current holder can change a LangGraph thread.

This must hold even if the tables are not protected.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable

import psycopg
import pytest

if sys.version_info < (3, 11):
    pytest.skip("LangGraph needs Python 3.11", allow_module_level=True)

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.postgres import PostgresSaver
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from psycopg.rows import dict_row
from savers import KINDS, SaverWorker, config_of, rows, tables, team, tips
from support import IS_LONG, PATIENCE, in_event_loop, revoke, until

import epochd
from epochd.langgraph import AsyncFencedSaver, FencedSaver

both_kinds = pytest.mark.parametrize("kind", ["sync", "async"])


@pytest.fixture
def url() -> str:
    return tables("unprotected")


@pytest.fixture
def thread() -> str:
    return uuid.uuid4().hex


def history(worker: SaverWorker, thread: str) -> RunnableConfig:
    """Saves two checkpoints, with the thread's name as their run id, and one pending write."""
    tip = worker.puts(worker.puts(config_of(thread), "one", thread), "two", thread)
    worker.does("put_writes", tip, [("notes", "pending")], "task")
    return tip


def changes(worker: SaverWorker, thread: str, tip: RunnableConfig) -> list[Callable[[], object]]:
    """Every call that changes a thread."""
    return [
        lambda: worker.puts(tip, "late"),
        lambda: worker.does("put_writes", tip, [("notes", "late"), ("more", 1)], "late task"),
        lambda: worker.does("put_writes", tip, [("__error__", "late")], "task"),
        lambda: worker.does("prune", [thread]),
        lambda: worker.does("delete_for_runs", [thread]),
        lambda: worker.does("prune", [thread], strategy="delete"),
        lambda: worker.does("delete_thread", thread),
        lambda: worker.does("copy_thread", "any", thread),
    ]


def test_a_saver_needs_no_barrier_and_its_own_does_not_count_for_other_writes(
    url: str, thread: str
) -> None:
    with (
        epochd.connect() as client,
        FencedSaver.from_conn_string(url) as saver,
        psycopg.connect(url) as db,
        client.grant(saver.scope_of(thread)) as g,
    ):
        saver.put(config_of(thread), empty_checkpoint(), {}, {})
        assert saver.get_tuple(config_of(thread))
        with pytest.raises(epochd.UsageError, match="no barrier"):
            g.execute(db, "SELECT")


# The short run uses only pools here, because the next test covers single connections.
@pytest.mark.parametrize("kind", KINDS if IS_LONG else ["sync-pool", "async-pool"])
def test_a_replaced_worker_is_refused_and_stores_nothing(
    client: epochd.Client, admin: psycopg.Connection[Any], url: str, thread: str, kind: str
) -> None:
    with team(kind, url, 2) as (a, b):
        old = a.holds(client, thread)
        tip = history(a, thread)
        revoke(old)
        b.holds(client, thread)
        # B has only read, which must already fence A out. Otherwise A could add a checkpoint that B
        # does not know of.
        assert b.does("get_tuple", config_of(thread)).config == tip
        before, late = rows(url, thread), changes(a, thread, tip)
        for change in late:
            with pytest.raises(epochd.Superseded):
                change()
            assert rows(url, thread) == before
        kept = "SELECT reason, epoch FROM epoch_guard.refusals WHERE scope = %s"
        refusals = admin.execute(kept, [old.scope]).fetchall()
        assert refusals == [("EPOCH_SUPERSEDED", old.epoch)] * len(late)
        for change in changes(b, thread, tip):
            change()
        assert rows(url, thread) == [[], [], []]


@both_kinds
def test_after_several_takeovers_only_the_last_owner_writes_and_one_tip_remains(
    client: epochd.Client, url: str, thread: str, kind: str
) -> None:
    with team(kind, url, 4) as workers:
        tip = config_of(thread)
        earlier: list[tuple[SaverWorker, RunnableConfig]] = []
        for number, worker in enumerate(workers):
            grant = worker.holds(client, thread)
            tip = worker.puts(tip, str(number))
            worker.does("put_writes", tip, [("notes", number)], "task")
            for replaced, its_tip in earlier:
                with pytest.raises(epochd.Superseded):
                    replaced.puts(its_tip, "late")
            earlier.append((worker, tip))
            revoke(grant)
        assert tips(url, thread) == [tip["configurable"]["checkpoint_id"]]
        assert [len(table) for table in rows(url, thread)] == [4, 4, 4]


@both_kinds
def test_a_takeover_leaves_the_workers_other_threads_alone(
    client: epochd.Client, url: str, thread: str, kind: str
) -> None:
    other = f"{thread}' OR true; {{é}}"
    with team(kind, url, 2) as (a, b):
        old = a.holds(client, thread)
        a.holds(client, other)
        history(a, thread)
        tip = history(a, other)
        before = rows(url, other)
        revoke(old)
        b.holds(client, thread)
        b.does("get_tuple", config_of(thread))
        for method in ("prune", "delete_for_runs"):
            with pytest.raises(epochd.Superseded):
                a.does(method, [other, thread])
        b.does("delete_thread", thread)
        assert rows(url, other) == before
        tip = a.puts(tip, "three")
        assert tips(url, other) == [tip["configurable"]["checkpoint_id"]]


class Stalling(JsonPlusSerializer):
    """Pauses a `put` while it serialises its blobs: after the admission, before the commit."""

    def __init__(self) -> None:
        super().__init__()
        self.reached, self.resume = threading.Event(), threading.Event()

    def dumps_typed(self, obj: Any) -> tuple[str, bytes]:
        if obj == ["stalls"]:
            self.reached.set()
            assert self.resume.wait(PATIENCE)
        return super().dumps_typed(obj)


@pytest.mark.parametrize("kind", KINDS)
def test_a_takeover_between_check_and_commit_does_not_fork_the_thread(
    client: epochd.Client, admin: psycopg.Connection[Any], url: str, thread: str, kind: str
) -> None:
    serde = Stalling()
    blocked = "SELECT FROM pg_locks WHERE NOT granted"
    with team(kind, url, 2, serde=serde) as (a, b), ThreadPoolExecutor() as threads:
        old = a.holds(client, thread)
        admitted = threads.submit(a.puts, history(a, thread), "stalls")
        try:
            assert serde.reached.wait(PATIENCE)
            revoke(old)
            b.holds(client, thread)
            read = threads.submit(b.does, "get_tuple", config_of(thread))
            until(lambda: read.done() or admin.execute(blocked).fetchall())
        finally:
            serde.resume.set()
        tip = b.puts(read.result().config, "next")
        assert read.result().config == admitted.result()
        with pytest.raises(epochd.Superseded):
            a.puts(admitted.result(), "late")
        assert tips(url, thread) == [tip["configurable"]["checkpoint_id"]]


@both_kinds
def test_a_write_needs_the_grant_of_its_own_thread_and_a_read_needs_none(
    client: epochd.Client, url: str, thread: str, kind: str
) -> None:
    with team(kind, url, 3) as (owner, without, neighbour):
        owner.holds(client, thread)
        neighbour.holds(client, f"{thread}-2")
        tip = history(owner, thread)
        before = rows(url, thread)
        for worker in (without, neighbour):
            for change in changes(worker, thread, tip):
                with pytest.raises(epochd.UsageError, match=f"threads/{thread}'"):
                    change()
            assert worker.does("get_tuple", config_of(thread)).config == tip
        assert rows(url, thread) == before


def test_the_database_checks_the_threads_scope_whatever_grant_it_is_given(
    client: epochd.Client, url: str, thread: str
) -> None:
    with team("sync", url, 1, grant_for=lambda _: epochd.current_grant()) as (worker,):
        worker.holds(client, f"{thread}-2")
        with pytest.raises(epochd.CertificateInvalid):
            worker.puts(config_of(thread), "trespass")


@in_event_loop
async def test_listing_is_a_barrier_too_and_blocking_calls_find_the_grant(
    client: epochd.Client, admin: psycopg.Connection[Any], url: str, thread: str
) -> None:
    fence = "SELECT epoch FROM epoch_guard.fences WHERE scope = %s"
    with FencedSaver.from_conn_string(url) as saver, client.grant(saver.scope_of(thread)) as grant:
        assert list(saver.list(config_of(thread), limit=1)) == []
        assert admin.execute(fence, [grant.scope]).fetchone() == (grant.epoch,)
    async with AsyncFencedSaver.from_conn_string(url) as other, client.grant(grant.scope) as grant:
        assert [saved async for saved in other.alist(config_of(thread))] == []
        assert admin.execute(fence, [grant.scope]).fetchone() == (grant.epoch,)
        await asyncio.to_thread(other.put, config_of(thread), empty_checkpoint(), {}, {})
    assert len(tips(url, thread)) == 1


@both_kinds
def test_a_prune_that_waits_for_a_write_goes_through_after_it(
    client: epochd.Client, admin: psycopg.Connection[Any], url: str, thread: str, kind: str
) -> None:
    with team(kind, url, 1) as (a,), ThreadPoolExecutor() as threads, psycopg.connect(url) as db:
        grant = a.holds(client, thread)
        history(a, thread)
        with grant.transaction(db):
            pruning = threads.submit(a.does, "prune", [thread])
            until(lambda: admin.execute("SELECT FROM pg_locks WHERE NOT granted").fetchall())
        pruning.result()
        assert len(rows(url, thread)[0]) == 1


def test_protected_tables_refuse_a_plain_saver(client: epochd.Client, thread: str) -> None:
    url = tables("protected")
    with team("sync", url, 1) as (worker,), PostgresSaver.from_conn_string(url) as plain:
        worker.holds(client, thread)
        tip = history(worker, thread)
        before, worker.saver = rows(url, thread), plain
        outcomes = set()
        for change in changes(worker, thread, tip):
            with pytest.raises((psycopg.Error, NotImplementedError)) as refused:
                change()
            outcomes.add(getattr(refused.value, "sqlstate", None) or refused.type)
        # In a pipeline, psycopg may raise the abort of a later statement in place of the refusal.
        assert outcomes - {psycopg.errors.PipelineAborted} == {"ZE007", NotImplementedError}
        assert rows(url, thread) == before


@pytest.mark.parametrize("scope", ["threads/{id}", "threads/{thread_id", "{}", "{thread_id!r}"])
def test_a_template_that_postgresql_would_read_otherwise_is_refused(url: str, scope: str) -> None:
    with (
        pytest.raises(epochd.UsageError, match="the scope"),
        FencedSaver.from_conn_string(url, scope=scope),
    ):
        pass


def test_a_connection_that_would_never_commit_is_refused(url: str) -> None:
    db: Any = psycopg.connect(url)
    with db, pytest.raises(epochd.UsageError, match="autocommit=True"):
        FencedSaver(db)


def test_langgraph_is_an_optional_extra() -> None:
    uninstall = "import sys; sys.modules.update(langgraph=None, langchain_core=None)"
    program = f"{uninstall}; import epochd; import epochd.langgraph"
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "extra [langgraph]" in ran.stderr.splitlines()[-1]


def test_a_read_inside_the_callers_transaction_raises_the_fence_with_it(
    client: epochd.Client, url: str, thread: str
) -> None:
    fence = "SELECT epoch FROM epoch_guard.fences WHERE scope = %s"
    with psycopg.connect(url, autocommit=True, row_factory=dict_row) as db:
        saver = FencedSaver(db)
        with client.grant(saver.scope_of(thread)) as g, db.transaction():
            assert saver.get_tuple(config_of(thread)) is None
        assert db.execute(fence, [g.scope]).fetchall() == [{"epoch": g.epoch}]


@pytest.mark.parametrize("sql", ["SELECT 1 / 0", "SELECT pg_terminate_backend(pg_backend_pid())"])
def test_a_write_raises_if_another_user_of_the_connection_has_aborted_it(
    client: epochd.Client, url: str, thread: str, sql: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = PostgresSaver.put

    def put_and_catch(saver: Any, *args: Any) -> RunnableConfig:
        saved = put(saver, *args)
        with pytest.raises(psycopg.Error):
            saver.conn.execute(sql)
        return saved

    monkeypatch.setattr(PostgresSaver, "put", put_and_catch)
    with team("sync", url, 1) as (worker,):
        worker.holds(client, thread)
        with pytest.raises(psycopg.Error, match="nothing .* stored"):
            worker.puts(config_of(thread), "lost")
    assert rows(url, thread) == [[], [], []]
