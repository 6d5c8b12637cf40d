"""Tests a grant that spans steps: detaching, resuming and releasing it."""

from __future__ import annotations

import asyncio
import importlib
import io
import json
import uuid
from contextlib import ExitStack, suppress
from contextvars import Context
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest
from databases import Database, done, entered, insert
from support import PATIENCE, TESTS, epochctl, holder_of, in_event_loop, revoke, until, waiting_for

import epochd
from epochd._attempt import Attempt

HANDLES = json.loads((TESTS.parents[2] / "tests/golden/handles.json").read_text())


@pytest.fixture
def task() -> str:
    return f"steps/{uuid.uuid4().hex}"


def over() -> Any:
    advice = "^[^;]* is over: [^;]*; stop, and leave the run to them; [^;]* beside_from$"
    return pytest.raises(epochd.AttemptReplaced, match=advice)


def detached(client: epochd.Client, scope: str, **options: Any) -> str:
    with client.grant(scope, **{"ttl": "1h", **options}) as g:
        return g.detach()


def test_the_example_holds_its_scope_until_its_last_step(
    database_url: str, report_id: str, scope: str
) -> None:
    # The example connects when it is imported, and other tests expect no second open client.
    three_steps = importlib.import_module("three_steps")
    with psycopg.connect(database_url, autocommit=True) as db, three_steps.pool, three_steps.client:
        handle = three_steps.begin(report_id)
        with three_steps.client.resume(handle, step=1) as g:
            g.execute(db, insert("report", report_id, "draft"))
        for body in ("final", "a retry's text"):
            three_steps.write(handle, 2, report_id, body)
        assert holder_of(scope) is not None
        three_steps.finish(handle)
        assert holder_of(scope) is None
        query = "SELECT body FROM report WHERE id = %s"
        assert db.execute(query, [report_id]).fetchall() == [("final",)]


@pytest.mark.parametrize("options", [{}, {"attempt": 1}, {"step": 1, "task": "a", "attempt": 1}])
def test_a_resume_without_a_position_names_its_upgrade_step(
    client: epochd.Client, options: dict[str, Any]
) -> None:
    with pytest.raises(epochd.UsageError, match='upgrade step "Number the steps of a run"'):
        client.resume(HANDLES["valid"][0]["handle"], **options)


@pytest.mark.parametrize(
    "options",
    [
        *({"step": step} for step in (0, 2**53, "1", True)),
        *({"step": 1, name: 0} for name in ("attempt", "beside_from", "given_up", "holder")),
        {"step": 1, "beside_from": 2},
        {"step": 2, "given_up": "1"},
    ],
)
def test_a_step_with_a_wrong_number_does_not_run(
    client: epochd.Client, scope: str, options: dict[str, Any]
) -> None:
    handle = detached(client, scope)
    with pytest.raises(epochd.UsageError), client.resume(handle, **options):
        pytest.fail("the block has run")


def test_only_a_first_step_that_fails_releases(client: epochd.Client, scope: str) -> None:
    with pytest.raises(KeyError), client.grant(scope, ttl="1h") as g:
        raise KeyError(g.detach())
    handle = detached(client, scope)
    with pytest.raises(KeyError), client.resume(handle, step=1):
        raise KeyError
    with ExitStack() as blocks, pytest.raises(epochd.GrantLost, match="resume the grant's handle"):
        with epochd.connect(barriers=[]) as closing:
            g = blocks.enter_context(closing.resume(handle, step=1))
        blocks.close()
    assert holder_of(scope) == "tester"
    assert (client.release(handle), client.release(handle)) == (True, False)


@pytest.mark.parametrize("ending", ["expiry", "release", "revoke"])
def test_a_lost_grant_is_never_acquired_again(
    client: epochd.Client, scope: str, ending: str
) -> None:
    # The `Grant` object stays alive, and must not go on renewing.
    with client.grant(scope, ttl=1 if ending == "expiry" else "1h") as first:
        handle = first.detach()
    if ending == "release":
        client.release(handle)
    elif ending == "revoke":
        revoke(first)
    until(lambda: holder_of(scope) is None)
    with (
        pytest.raises(epochd.GrantLost, match="expired, was released"),
        client.resume(handle, step=1),
    ):
        pytest.fail("the block has run")
    assert holder_of(scope) is None


def test_a_step_renews_the_grant_and_its_end_does_not_stop_another(
    client: epochd.Client, scope: str
) -> None:
    handle = detached(client, scope, ttl=3)
    with client.resume(handle, step=1) as long:
        with client.resume(handle, step=2, beside_from=1):
            pass
        # A grant that was taken later, with the same TTL, expires without a step.
        detached(client, f"{scope}/idle", ttl=3)
        until(lambda: holder_of(f"{scope}/idle") is None)
        assert epochctl("get", scope)["epoch"] == long.epoch


@in_event_loop
async def test_a_release_cancels_a_running_step(client: epochd.Client, scope: str) -> None:
    handle = detached(client, scope, audience="db")
    with pytest.raises(epochd.GrantLost):
        async with epochd.connect() as other, client.resume(handle, step=1):
            assert await other.arelease(handle)
            await asyncio.Event().wait()


def test_a_runs_steps_share_its_id_and_handle_and_only_a_retry_shares_an_intent(
    client: epochd.Client, scope: str, task: str
) -> None:
    with client.grant(scope, ttl="1h", task=task, attempt=7) as first:
        handle = first.detach()

    def run(step: int, attempt: int) -> epochd.Grant:
        with epochd.attempt(f"{task}/{step}", attempt), client.resume(handle, step=step) as g:
            assert (g.run_id, g.detach()) == (first.run_id, handle)
            assert (g.task, g.step, g.attempt) == (f"{g.run_id}/{step}", step, attempt)
            return g

    tried, retried, later = run(1, 1), run(1, 2), run(2, 1)
    assert first.step is None and first.epoch < tried.epoch < retried.epoch < later.epoch
    assert tried.task_intent() == retried.task_intent() != later.task_intent()
    client.release(handle)
    with client.resume(detached(client, scope), step=1, holder="second") as g:
        assert g.task_intent() != tried.task_intent()
        assert g.holder == holder_of(scope) == "second"


@pytest.mark.parametrize("late", [{"step": 1, "attempt": 9}, {"step": 2, "attempt": 1}])
def test_a_late_resume_is_refused_and_disturbs_nobody(
    client: epochd.Client, scope: str, late: dict[str, Any]
) -> None:
    handle = detached(client, scope)
    with client.resume(handle, step=2, attempt=2) as g:
        with over(), client.resume(handle, **late):
            pytest.fail("the block has run")
        assert epochctl("get", scope)["epoch"] == g.epoch


@in_event_loop
async def test_a_stuck_step_cannot_overwrite_its_retry_or_a_later_step(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    handle = detached(client, scope)
    change = f"UPDATE report SET body = '{{}}' WHERE id = '{report_id}'".format
    async with database.connect() as db:
        with over(), client.resume(handle, step=1) as stuck:
            # A worker that was paused writes before it has read the notice of its loss.
            stuck._lease._session.is_unaware = True
            for step, sql in [(1, insert("report", report_id, "draft")), (2, change("final"))]:
                async with client.resume(handle, step=step, barriers=[db.connection]) as g:
                    await done(g.execute(db.connection, sql))
            await done(stuck.execute(db.connection, change("draft")))
    assert database.bodies("report", report_id) == ["final"]
    assert [row[1] for row in database.refusals(scope)] == ["EPOCH_SUPERSEDED"]
    assert holder_of(scope) == "tester"


@pytest.mark.parametrize("resource", ["object", "record"])
@pytest.mark.parametrize("successor", [{"step": 2}, {"step": 2, "beside_from": 1, "given_up": [1]}])
def test_a_step_that_is_over_writes_no_object_or_record(
    client: epochd.Client, scope: str, tmp_path: Path, resource: str, successor: dict[str, Any]
) -> None:
    handle, store = detached(client, scope), epochd.ObjectStore(tmp_path)
    with over(), client.resume(handle, step=1) as stuck:
        stuck._lease._session.is_unaware = True
        with client.resume(handle, barriers=[store], **successor):
            pass
        if resource == "object":
            stuck.objects(store).put("key", "late")
        else:
            stuck.put_record("late")
    assert not store.reader(scope).list().objects and not client.get_record(scope)


def test_a_replaced_attempt_fails_even_if_it_catches_its_loss(
    client: epochd.Client, scope: str, task: str
) -> None:
    def retry() -> None:
        with client.resume(handle, step=1, attempt=2):
            pass

    handle = detached(client, scope)
    with pytest.raises(epochd.AttemptReplaced), epochd.attempt(task, 1):  # noqa: SIM117
        with suppress(epochd.GrantLost), client.resume(handle, step=1):
            Context().run(retry)


def test_a_retry_ends_the_transaction_of_a_stalled_step(
    client: epochd.Client, database_url: str, scope: str
) -> None:
    handle = detached(client, scope)

    def retry() -> None:
        with psycopg.connect(database_url) as db, client.resume(handle, step=1, barriers=[db]):
            pass

    with (
        psycopg.connect(database_url) as stalled,
        pytest.raises(epochd.AttemptReplaced),
        client.resume(handle, step=1) as g,
        g.transaction(stalled),
    ):
        Context().run(retry)
    assert g.committed == 0


def delay_notice(monkeypatch: pytest.MonkeyPatch, g: epochd.Grant, certificate: str) -> None:
    """Makes a step present an old certificate until it asks the cluster, as after a late notice."""
    lease, epoch = g._lease, g._lease.first_epoch

    def ask_late(call: str, argument: object) -> Any:
        monkeypatch.undo()
        return getattr(lease, call)(argument)

    monkeypatch.setattr(lease, "certificate", lambda: certificate)
    monkeypatch.setattr(lease, "rank", lambda: (g.incarnation, epoch))
    monkeypatch.setattr(lease, "follow", partial(ask_late, "follow"))
    # A server that has just started sends a challenge, and the answer has the new epoch.
    monkeypatch.setattr(lease, "answer", partial(ask_late, "answer"))


@in_event_loop
async def test_a_step_follows_the_retry_of_a_step_beside_it(
    client: epochd.Client,
    database: Database,
    scope: str,
    report_id: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    handle = detached(client, scope)
    async with database.connect() as db, client.resume(handle, step=1) as g:
        shared, certificate = g.epoch, g.certificate
        for attempt in (1, 2):
            beside = client.resume(
                handle, step=2, attempt=attempt, beside_from=1, barriers=[db.connection]
            )
            async with beside as sibling:
                assert (sibling.epoch == shared) == (attempt == 1)
        delay_notice(monkeypatch, g, certificate)
        assert not await done(g.advance(db.connection))
        delay_notice(monkeypatch, g, certificate)
        await done(g.execute(db.connection, insert("note", report_id, "executed")))
        delay_notice(monkeypatch, g, certificate)
        async with entered(db.begin()):
            await done(db.execute(insert("note", report_id, "before the admission")))
            await done(g.admit(db.connection, intent="admit"))
            await done(g.finish(db.connection, "admit", "done"))
        assert g.epoch == sibling.epoch and not g.lost
    assert database.bodies("note", report_id) == ["executed", "before the admission"]
    assert database.refusals(scope) == []


def test_a_step_that_follows_sends_its_object_again(
    client: epochd.Client, scope: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Stream(io.BytesIO):
        def seekable(self) -> bool:
            return False

    handle, store = detached(client, scope), epochd.ObjectStore(tmp_path)
    with client.resume(handle, step=1) as g:
        certificate, objects = g.certificate, g.objects(store)
        for attempt in (1, 2):
            with client.resume(handle, step=2, attempt=attempt, beside_from=1, barriers=[store]):
                pass
        g.put_record("followed")
        for key, content in list[Any]([("text", "whole"), ("file", io.BytesIO(b"whole"))]):
            delay_notice(monkeypatch, g, certificate)
            objects.put(key, content)
            assert objects.get(key).data == b"whole"
        delay_notice(monkeypatch, g, certificate)
        with pytest.raises(epochd.Unavailable, match="read twice"):
            objects.put("stream", Stream(b"whole"))


class Limit:
    """A job system's limit, which the test reaches by hand."""

    def __init__(self) -> None:
        self.cause: str | None = None

    def reason(self) -> str | None:
        return self.cause


@pytest.mark.parametrize("lock_delay", [0, "1h"])
def test_a_given_up_attempt_frees_its_scope_although_its_block_hangs(
    client: epochd.Client, scope: str, task: str, lock_delay: Any
) -> None:
    limit = Limit()
    ttl = 3 if lock_delay else "1h"
    with Attempt(task, 1, limit).applied():
        with (
            pytest.raises(epochd.GrantLost, match="because time is up"),
            client.grant(scope, ttl=ttl, lock_delay=lock_delay) as g,
        ):
            limit.cause = "time is up"
            assert g.lost
            until(lambda: holder_of(scope) is None)
        assert epochctl("get", scope).get("delayed", False) == bool(lock_delay)
        with pytest.raises(epochd.GrantLost, match="gets no grant"), client.grant(f"{scope}/new"):
            pass


@in_event_loop
async def test_a_given_up_attempt_leaves_the_queue_and_never_releases_a_resumed_grant(
    client: epochd.Client, scope: str, task: str
) -> None:
    handle, limit = detached(client, scope), Limit()

    async def hang(hold: epochd.Hold) -> None:
        async with hold:
            await asyncio.Event().wait()

    with Attempt(task, 1, limit).applied():
        holds = (client.resume(handle, step=1), client.grant(scope, wait=PATIENCE))
        blocks = asyncio.gather(*map(hang, holds), return_exceptions=True)
        await asyncio.to_thread(until, lambda: waiting_for(scope) == 1)
        limit.cause = "time is up"
        assert all("time is up" in str(error) for error in await blocks)
    assert (holder_of(scope), waiting_for(scope)) == ("tester", 0)


@pytest.mark.parametrize("option", [{"proof": True}, {"stall_limit": 60}])
def test_a_grant_that_other_processes_cannot_continue_is_not_detached(
    client: epochd.Client, scope: str, option: dict[str, Any]
) -> None:
    with pytest.raises(epochd.UsageError, match="cannot be detached"):
        detached(client, scope, **option)
    assert holder_of(scope) is None


def test_a_handle_may_come_from_a_file_and_no_error_shows_it(
    client: epochd.Client, scope: str
) -> None:
    handle = detached(client, scope)
    with client.resume(f"\ufeff{handle}\r\n", step=1) as g:
        assert g.scope == scope
    bad: list[Any] = [handle[:-9], handle.encode(), None, f"{handle}\ud800"]
    for text in bad + [case["handle"] for case in HANDLES["invalid"]]:
        for call in (lambda it: client.resume(it, step=1), client.release):
            with pytest.raises(epochd.UsageError) as raised:
                call(text)
            assert handle[20:60] not in str(raised.value)
