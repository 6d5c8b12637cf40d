"""Tests grants in asyncio.

Losing a grant cancels the task. A cancellation by the caller is passed on unchanged.
"""

from __future__ import annotations

import asyncio
import sys

import pytest
from support import PATIENCE, holder_of, in_event_loop, revoke, until, waiting_for

import epochd


async def forever() -> None:
    await asyncio.Event().wait()


@in_event_loop
async def test_tasks_of_one_client_exclude_each_other(scope: str) -> None:
    events: list[int] = []

    @epochd.fenced("{name}", wait=PATIENCE)
    async def work(name: str) -> None:
        epoch = epochd.current_grant().epoch
        events.append(epoch)
        if len(events) == 1:
            await asyncio.to_thread(until, lambda: waiting_for(scope) == 4)
        assert await asyncio.to_thread(holder_of, scope) == "tasks"
        events.append(epoch)

    async with epochd.connect(holder="tasks"):
        await asyncio.gather(*(work(scope) for _ in range(5)))
    assert events == sorted(events) and len(set(events)) == 5


@pytest.mark.parametrize("awaits", ["a future", "a task", "gather", "and ignores it"])
@in_event_loop
async def test_a_loss_cancels_the_block_and_raises_grant_lost(
    client: epochd.Client, scope: str, awaits: str
) -> None:
    was_cancelled = False
    with pytest.raises(epochd.GrantLost, match="revoked"):
        async with client.grant(scope) as g:
            revoke(g)
            try:
                if awaits == "a task":
                    await asyncio.create_task(forever())
                elif awaits == "gather":
                    await asyncio.gather(forever(), forever())
                else:
                    await forever()
            except asyncio.CancelledError:
                was_cancelled = True
                if awaits != "and ignores it":
                    raise
    assert was_cancelled
    if sys.version_info >= (3, 11):
        task = asyncio.current_task()
        assert task is not None and task.cancelling() == 0


@pytest.mark.parametrize("also_lost", [False, True])
@in_event_loop
async def test_the_callers_own_cancellation_stays_one(
    client: epochd.Client, scope: str, also_lost: bool
) -> None:
    entered = asyncio.Event()

    async def work() -> None:
        async with client.grant(scope) as g:
            entered.set()
            try:
                await forever()
            finally:
                if also_lost:
                    revoke(g)
                    await forever()

    task = asyncio.create_task(work())
    await entered.wait()
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert holder_of(scope) is None


@in_event_loop
async def test_a_loss_in_an_outer_block_passes_through_an_inner_one(
    client: epochd.Client, scope: str
) -> None:
    with pytest.raises(epochd.GrantLost) as lost:
        async with client.grant(scope) as outer, client.grant(f"{scope}/inner"):
            revoke(outer)
            await forever()
    assert lost.value.detail["scope"] == scope
    assert holder_of(f"{scope}/inner") is None


@in_event_loop
async def test_a_cancelled_wait_leaves_the_queue(client: epochd.Client, scope: str) -> None:
    async with client.grant(scope):
        task = asyncio.create_task(client.grant(scope, wait=PATIENCE).__aenter__())
        await asyncio.to_thread(until, lambda: waiting_for(scope) == 1)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled() and waiting_for(scope) == 0
    assert holder_of(scope) is None


@in_event_loop
async def test_a_wait_that_is_cancelled_after_its_grant_gives_that_back(
    client: epochd.Client, scope: str
) -> None:
    with client.grant(scope):
        task = asyncio.create_task(client.grant(scope, wait=PATIENCE).__aenter__())
        await asyncio.to_thread(until, lambda: waiting_for(scope) == 1)
    # The event loop is blocked, so the task has not seen its grant yet.
    until(lambda: holder_of(scope))
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() and holder_of(scope) is None
