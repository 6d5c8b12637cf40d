"""Tests that a higher attempt of a task replaces the lower ones.

The tests in `jobs/` do the same with real job systems.
"""

from __future__ import annotations

import asyncio
import pickle
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from contextvars import Context, copy_context
from typing import Any
from unittest import mock

import psycopg
import pytest
import queue_worker
from psycopg_pool import ConnectionPool
from support import PATIENCE, in_event_loop, revoke, until, waiting_for

import epochd


@pytest.fixture
def task() -> str:
    return f"queue/{uuid.uuid4().hex}"


def retry(client: epochd.Client, scope: str, task: str, *barriers: object) -> None:
    """Takes and releases the scope as attempt 3, without a wait, as another worker would."""

    def run() -> None:
        with client.grant(scope, task=task, attempt=3, barriers=barriers):
            pass

    Context().run(run)


def test_a_replaced_block_names_its_successor_and_keeps_the_refused_write(
    client: epochd.Client, database_url: str, scope: str, task: str
) -> None:
    with (
        psycopg.connect(database_url) as db,
        pytest.raises(epochd.AttemptReplaced, match="replaced by attempt 3") as raised,
        client.grant(scope, task=task, attempt=1) as g,
    ):
        retry(client, scope, task, db)
        with g.transaction(db, intent="save", payload="text"):
            pytest.fail("the guard has admitted it")
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.replaced_by, error.reason) == (3, "ATTEMPT_REPLACED")
    assert (error.intent, error.payload, error.recorded) == ("save", "text", True)


def test_a_lower_attempt_is_refused_after_the_higher_has_finished(
    client: epochd.Client, scope: str, task: str
) -> None:
    retry(client, scope, task)
    with pytest.raises(epochd.AttemptReplaced) as raised, client.grant(scope, task=task, attempt=2):
        pytest.fail("it was granted")
    assert raised.value.replaced_by == 3


@in_event_loop
async def test_async_blocks_are_stopped_whether_they_hold_or_wait(
    client: epochd.Client, scope: str, task: str
) -> None:
    async def hang() -> None:
        async with client.grant(scope, wait=PATIENCE, task=task, attempt=1):
            await asyncio.Event().wait()

    both = asyncio.gather(hang(), hang(), return_exceptions=True)
    await asyncio.to_thread(until, lambda: waiting_for(scope))
    retry(client, scope, task)
    assert [type(error) for error in await both] == [epochd.AttemptReplaced] * 2


def test_a_replacement_before_the_barrier_is_named(
    client: epochd.Client, database_url: str, scope: str, task: str
) -> None:
    def lend_late() -> Any:
        retry(client, scope, task, db)
        return db

    db, pool = psycopg.connect(database_url), ConnectionPool(database_url, open=False)
    hold = client.grant(scope, task=task, attempt=1, barriers=[pool])
    with (
        closing(db),
        # A spare connection would overtake the late one on a busy machine.
        mock.patch("epochd._pools._SPARE_AFTER_SECONDS", PATIENCE),
        mock.patch.object(pool, "connection", lend_late),
        pytest.raises(epochd.AttemptReplaced),
        hold,
    ):
        pytest.fail("it was entered")


def test_another_loss_is_no_replacement_and_says_what_has_committed(
    client: epochd.Client, database_url: str, scope: str, task: str
) -> None:
    with (
        psycopg.connect(database_url) as db,
        pytest.raises(epochd.GrantLost, match="1 of its transactions had committed") as raised,
        epochd.attempt(task, 2),
        client.grant(scope) as g,
    ):
        with g.transaction(db):
            pass
        with g.transaction(db):
            raise psycopg.Rollback
        revoke(g)
        g.lost.wait(PATIENCE)
    assert (type(raised.value), raised.value.committed) == (epochd.GrantLost, 1)


def test_attempts_share_an_intent_for_each_step(
    client: epochd.Client, database_url: str, scope: str, task: str
) -> None:
    def is_replay(task: str, number: int, step: str) -> bool:
        hold = client.grant(scope, task=task, attempt=number)
        with hold as g, g.transaction(db, intent=g.task_intent(step)) as admission:
            return admission.replayed

    writes = [(task, 1, ""), (task, 2, ""), (task, 2, "mail"), (f"{task}-other", 1, "")]
    with psycopg.connect(database_url) as db:
        assert [is_replay(*write) for write in writes] == [False, True, False, False]
    with client.grant(scope, task="abc", attempt=1) as g:
        assert g.task_intent("mail") == "task:ba7816bf8f01cfea414140de5dae2223:mail"
    with client.grant(scope) as g, pytest.raises(epochd.UsageError, match="has no task"):
        g.task_intent()


@in_event_loop
async def test_every_way_to_take_a_grant_has_its_attempt(client: epochd.Client, task: str) -> None:
    def seen(id: str, count: int = 0) -> tuple[str | None, int | None]:
        return epochd.current_grant().task, epochd.current_grant().attempt

    plain = epochd.fenced("{id}")(seen)
    named = epochd.fenced("{id}", task="named/{id}", attempt="{count}")(seen)
    async with epochd.attempt(task, " 2\n"):
        assert plain(task) == await asyncio.to_thread(plain, task) == (task, 2)
        assert named(task, 7) == (f"named/{task}", 7)
    with epochd.connect(task=f"client/{task}", attempt=4):
        assert plain(task) == (f"client/{task}", 4)
        async with epochd.attempt(task, 2):
            assert plain(task) == (task, 2)
    assert plain(task) == (None, None)


@pytest.mark.parametrize("ending", ["swallows", "raises another", "hangs after its block"])
def test_a_replaced_job_raises_and_is_not_acknowledged(
    client: epochd.Client, scope: str, task: str, ending: str
) -> None:
    def work() -> None:
        with suppress(epochd.GrantLost), ExitStack() as block:
            block.enter_context(client.grant(scope))
            if ending == "hangs after its block":
                block.close()
            retry(client, scope, task)
            if ending == "raises another":
                raise KeyError

    ack = mock.Mock()
    message, task = task, f"mail-queue/{task}"
    with pytest.raises(epochd.AttemptReplaced):
        queue_worker.handle(message, 1, work, ack)
    ack.assert_not_called()
    queue_worker.handle(message, 3, epochd.fenced(scope)(lambda: None), ack)
    ack.assert_called_once()


@pytest.mark.parametrize("named_by", ["a plain thread's grant", "an earlier client"])
def test_a_grant_that_names_the_attempt_counts_for_its_job(
    client: epochd.Client, scope: str, task: str, named_by: str
) -> None:
    with (
        epochd.connect(task=task, attempt=1) as earlier,
        pytest.raises(epochd.AttemptReplaced),
        epochd.attempt(task, 1),
    ):
        if named_by == "an earlier client":
            epochd.fenced(scope, client=earlier)(lambda: None)()
        else:
            Context().run(epochd.fenced(scope, client=client, task=task, attempt=1)(lambda: None))
        retry(client, scope, task)


def test_only_a_job_that_requested_a_grant_needs_the_cluster(scope: str, task: str) -> None:
    with socket.socket() as unserved:
        unserved.bind(("127.0.0.1", 0))
        with epochd.connect(f"127.0.0.1:{unserved.getsockname()[1]}", deadline=0.05) as away:
            with epochd.attempt(task, 1):
                pass
            with (
                pytest.raises(epochd.Unavailable),
                epochd.attempt(task, 1),
                suppress(epochd.Unavailable),
                away.grant(scope),
            ):
                pass


def test_a_context_that_outlives_its_job_lends_the_attempt_to_nobody(
    client: epochd.Client, scope: str, task: str
) -> None:
    with epochd.attempt(task, 1):
        consumer = copy_context()
    with pytest.raises(epochd.UsageError, match="which has ended"):
        consumer.run(epochd.fenced(scope)(lambda: None))
    with pytest.raises(epochd.UsageError, match="which has ended"):
        consumer.run(epochd.fenced(scope, task=task, attempt=1)(lambda: None))
    consumer.run(epochd.fenced(scope, task=f"{task}-next", attempt=1)(lambda: None))


def test_a_wait_that_outlives_its_job_enters_no_block(
    client: epochd.Client, scope: str, task: str
) -> None:
    @epochd.fenced(scope, wait=PATIENCE)
    def work() -> None:
        pytest.fail("it was entered")

    with ThreadPoolExecutor() as pool, client.grant(scope), epochd.attempt(task, 1):
        leftover = pool.submit(copy_context().run, work)
        until(lambda: waiting_for(scope))
    with pytest.raises(epochd.GrantLost, match="has outlived"):
        leftover.result()


@pytest.mark.parametrize("first", ["the commit", "the retry"])
def test_a_commit_after_its_job_precedes_the_retrys_write_or_fails(
    client: epochd.Client, database_url: str, scope: str, task: str, first: str
) -> None:
    with (
        closing(psycopg.connect(database_url)) as late,
        psycopg.connect(database_url) as db,
        pytest.raises(epochd.AttemptReplaced),
        ExitStack() as leftover,
    ):
        with epochd.attempt(task, 1):
            leftover.enter_context(client.grant(scope)).admit(late, intent="save")

        def write_again() -> None:
            with client.grant(scope, task=task, attempt=2) as g:
                if first == "the commit":
                    late.commit()
                with g.transaction(db, intent="save") as admission:
                    assert admission.replayed == (first == "the commit")

        with ThreadPoolExecutor() as other_worker:
            other_worker.submit(write_again).result()
        if first == "the retry":
            with pytest.raises(psycopg.OperationalError):
                late.commit()


@pytest.mark.parametrize("place", ["before", "inside"])
def test_a_transaction_that_outlives_its_job_stores_nothing(
    client: epochd.Client, database_url: str, scope: str, task: str, place: str
) -> None:
    with psycopg.connect(database_url) as db:
        with pytest.raises(epochd.GrantLost, match="has outlived"), ExitStack() as leftover:
            with epochd.attempt(task, 1):
                write = leftover.enter_context(client.grant(scope)).transaction(db, intent="save")
                if place == "inside":
                    leftover.enter_context(write)
            if place == "before":
                leftover.enter_context(write)
        with client.grant(scope) as g, g.transaction(db, intent="save") as admission:
            assert not admission.replayed


@in_event_loop
async def test_an_async_block_that_outlives_its_job_is_stopped(
    client: epochd.Client, scope: str, task: str
) -> None:
    async def hang() -> None:
        async with client.grant(scope):
            holds.set()
            await asyncio.Event().wait()

    holds = asyncio.Event()
    async with epochd.attempt(task, 1):
        leftover = asyncio.create_task(hang())
        await holds.wait()
    with pytest.raises(epochd.GrantLost, match="has outlived"):
        await asyncio.wait_for(leftover, PATIENCE)


def test_only_its_own_attempt_continues_with_a_kept_grant(
    client: epochd.Client, database_url: str, scope: str, task: str
) -> None:
    with psycopg.connect(database_url) as db:
        with client.grant(scope, task=task, attempt=2) as kept:
            kept.admit(db)
        with client.grant(scope, task=task, attempt=2) as g:
            assert g.epoch == kept.epoch
        with pytest.raises(epochd.UsageError, match="task="), client.grant(scope):
            pass
        with pytest.raises(epochd.AttemptReplaced), client.grant(scope, task=task, attempt=1):
            pass
        with client.grant(scope, task=task, attempt=3) as g:
            assert g.epoch > kept.epoch


@pytest.mark.parametrize(
    ("name", "number", "cause"),
    [
        ("a", None, "go together"),
        (None, 1, "go together"),
        ("a", 0, "add 1"),
        *(("a", number, "whole number") for number in (-1, True, 1.5, "two", "²", 2**53, 2**200)),
        *((name, 1, "task") for name in ("", "a\nb", "a" * 1025, 7, "\ud800")),
    ],
    ids=lambda value: ascii(value)[:12],
)
def test_a_bad_attempt_is_refused(
    client: epochd.Client, name: Any, number: Any, cause: str
) -> None:
    with pytest.raises(epochd.UsageError, match=cause):
        client.grant("a", task=name, attempt=number)
