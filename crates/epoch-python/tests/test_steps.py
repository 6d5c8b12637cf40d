"""Tests a grant that spans steps: detaching, resuming and releasing it."""

from __future__ import annotations

import asyncio
import importlib
import json
import math
import uuid
from contextlib import ExitStack
from contextvars import Context
from typing import Any

import psycopg
import pytest
from databases import Database, entered
from support import PATIENCE, TESTS, epochctl, holder_of, in_event_loop, revoke, until, waiting_for

import epochd
from epochd import _native
from epochd._attempt import Attempt

HANDLES = json.loads((TESTS.parents[2] / "tests/golden/handles.json").read_text())


@pytest.fixture
def task() -> str:
    return f"steps/{uuid.uuid4().hex}"


def detached(client: epochd.Client, scope: str, **options: Any) -> str:
    with client.grant(scope, **{"ttl": "1h", **options}) as g:
        return g.detach()


def test_the_example_keeps_one_epoch_until_its_last_step(
    database_url: str, report_id: str, scope: str
) -> None:
    # The example connects when it is imported, and other tests expect no second open client.
    three_steps = importlib.import_module("three_steps")
    with psycopg.connect(database_url, autocommit=True) as db, three_steps.client:
        handle = three_steps.begin(db, report_id)
        epoch = epochctl("get", scope)["epoch"]
        with three_steps.client.resume(handle) as g, g.transaction(db):
            db.execute("INSERT INTO report VALUES (%s, 'draft')", [report_id])
        three_steps.write(db, handle, report_id, "final")
        assert (g.scope, g.epoch, epochctl("get", scope)["epoch"]) == (scope, epoch, epoch)
        three_steps.finish(handle)
        assert holder_of(scope) is None
        query = "SELECT body FROM report WHERE id = %s"
        assert db.execute(query, [report_id]).fetchall() == [("final",)]


def test_only_a_first_step_that_fails_releases(client: epochd.Client, scope: str) -> None:
    with pytest.raises(KeyError), client.grant(scope, ttl="1h") as g:
        raise KeyError(g.detach())
    handle = detached(client, scope)
    with pytest.raises(KeyError), client.resume(handle):
        raise KeyError
    with ExitStack() as blocks, pytest.raises(epochd.GrantLost, match="resume the grant's handle"):
        with epochd.connect() as closing:
            g = blocks.enter_context(closing.resume(handle))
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
    with pytest.raises(epochd.GrantLost, match="expired, was released"), client.resume(handle):
        pytest.fail("the block has run")
    assert holder_of(scope) is None


def test_a_step_renews_the_grant_and_its_end_does_not_stop_another(
    client: epochd.Client, scope: str
) -> None:
    handle = detached(client, scope, ttl=3)
    with client.resume(handle) as long:
        with client.resume(handle):
            pass
        # A grant that was taken later, with the same TTL, expires without a step.
        detached(client, f"{scope}/idle", ttl=3)
        until(lambda: holder_of(f"{scope}/idle") is None)
        assert epochctl("get", scope)["epoch"] == long.epoch


@in_event_loop
async def test_a_release_cancels_a_running_step(client: epochd.Client, scope: str) -> None:
    handle = detached(client, scope, audience="db")
    with pytest.raises(epochd.GrantLost):
        async with epochd.connect() as other, client.resume(handle):
            assert await other.arelease(handle)
            await asyncio.Event().wait()


def test_steps_have_their_own_intents_and_a_retry_shares_them(
    client: epochd.Client, scope: str, task: str
) -> None:
    handle = detached(client, scope, task=task, attempt=7)

    def intent(step: str, attempt: int) -> str:
        with epochd.attempt(f"{task}/{step}", attempt), client.resume(handle) as g:
            return g.task_intent()

    assert intent("a", 1) == intent("a", 2) != intent("b", 1)
    with pytest.raises(epochd.AttemptReplaced):
        intent("a", 1)
    with client.resume(handle) as g, pytest.raises(epochd.UsageError, match="has no task"):
        g.task_intent()


def test_a_step_may_not_have_the_task_that_took_the_grant(
    client: epochd.Client, scope: str, task: str
) -> None:
    handle = detached(client, scope, task=task, attempt=1)
    refusal = pytest.raises(epochd.UsageError, match="a task of its own")
    with refusal, client.resume(handle, task=task, attempt=2):
        pytest.fail("the block has run")
    assert holder_of(scope) == "tester"


def test_a_steps_late_attempt_cannot_write_although_it_shares_the_epoch(
    client: epochd.Client, database: Database, scope: str, task: str
) -> None:
    handle = detached(client, scope)

    def retry() -> None:
        with client.resume(handle, task=task, attempt=2):
            pass

    async def write_late() -> None:
        async with database.connect() as db:
            with client.resume(handle, task=task, attempt=1) as g:
                # A worker that was paused writes before it has read the notice of its loss.
                g._lease._session.is_unaware = True
                Context().run(retry)
                async with entered(g.transaction(db.connection)):
                    pytest.fail("the write was admitted")

    with pytest.raises(epochd.AttemptReplaced):
        asyncio.run(write_late())
    assert holder_of(scope) == "tester"


class Limit:
    """A job system's limit, which the test reaches by hand."""

    def __init__(self, seconds: float = math.inf) -> None:
        self.deadline = _native.lease_clock() + seconds
        self.cause: str | None = None

    def reason(self) -> str | None:
        return self.cause


def test_the_database_ends_a_step_that_stalls_past_its_deadline(
    client: epochd.Client, database_url: str, scope: str, task: str
) -> None:
    handle = detached(client, scope)

    def retry() -> None:
        with psycopg.connect(database_url) as db, client.resume(handle) as g, g.transaction(db):
            assert db.execute("SHOW idle_in_transaction_session_timeout").fetchall() == [("0",)]

    with (
        psycopg.connect(database_url) as stalled,
        Attempt(task, 1, Limit(0)).applied(),
        client.resume(handle) as g,
        pytest.raises(psycopg.Error),
        g.transaction(stalled),
    ):
        Context().run(retry)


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
        holds = (client.resume(handle), client.grant(scope, wait=PATIENCE))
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
    with client.resume(f"\ufeff{handle}\r\n") as g:
        assert g.scope == scope
    bad: list[Any] = [handle[:-9], handle.encode(), None, f"{handle}\ud800"]
    for text in bad + [case["handle"] for case in HANDLES["invalid"]]:
        for call in (client.resume, client.release):
            with pytest.raises(epochd.UsageError) as raised:
                call(text)
            assert handle[20:60] not in str(raised.value)
