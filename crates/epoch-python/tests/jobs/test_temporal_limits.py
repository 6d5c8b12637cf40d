"""Tests that an activity that Temporal has given up stops, and that no other is stopped."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from datetime import timedelta
from typing import Any
from unittest import mock

import pytest
from run_stage import Late, RunStage, Step, run_stage
from support import in_event_loop
from temporalio import activity
from temporalio.client import WorkflowFailureError

import epochd
from epochd.temporal import _limit, attempt_of

slow = pytest.mark.slow
pytestmark = pytest.mark.usefixtures("site")


async def hold(stage: RunStage, step: Step) -> None:
    """Lets the step enter a block that it never leaves."""
    hold = stage.client.grant(stage.scope, ttl="1h", barriers=[])
    step.grant = await step.do(hold.__enter__)


@pytest.mark.parametrize("how", ["deadline", pytest.param("terminate", marks=slow)])
@in_event_loop
async def test_its_grant_ends_and_it_gets_no_new_one(how: str) -> None:
    async with run_stage(max_heartbeat_throttle_interval=timedelta(milliseconds=50)) as stage:
        limits: Any = {"seconds": 3} if how == "deadline" else {"beat_seconds": 3600}
        run = await stage.start(stage.script("a", options=None, attempts=1, **limits))
        step = await stage.step("a")
        await hold(stage, step)
        if how == "terminate":
            await run.terminate()
            await step.do(activity.heartbeat)
        await stage.until(lambda state: not state["held"])
        cause = "deadline" if how == "deadline" else "cancelled"
        with pytest.raises(epochd.GrantLost, match=cause):
            await stage.write(step, "late")
        with pytest.raises(epochd.GrantLost, match=f"gets no grant.*{cause}"):
            await hold(stage, step)
        # Let the run end first, so that the worker does not shut down during its last task.
        with pytest.raises(WorkflowFailureError):
            await run.result()


@slow
@in_event_loop
async def test_a_reset_of_the_workflow_restarts_the_schedule_to_close_time_out() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", options=None, total_seconds=5))
        await stage.step("a")
        during_step = await stage.add_task(run)
        with pytest.raises(WorkflowFailureError):
            await run.result()
        await stage.reset_to(run, during_step)
        step = await stage.step("a")
        await hold(stage, step)
        assert await stage.write(step, "in time")


@slow
@in_event_loop
async def test_a_retry_after_a_reset_keeps_its_grant_until_the_restarted_time_out() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", options=None, total_seconds=20))
        await stage.step("a")
        during_step = await stage.add_task(run)
        await asyncio.sleep(10)
        await stage.reset_to(run, during_step)
        (await stage.step("a")).end(KeyError())
        retry = await stage.step("a")
        await hold(stage, retry)
        await asyncio.sleep(12)
        assert await stage.write(retry, "in time")
        await stage.until(lambda state: not state["held"])


@slow
@in_event_loop
async def test_a_workers_shutdown_leaves_an_activity_its_grant() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", attempts=1))
        step = await stage.step("a")
        stopping = asyncio.create_task(stage.worker.shutdown())
        await step.do(activity.wait_for_cancelled)
        assert await stage.write(step, "saved")
        step.end()
        await stopping
        await run.terminate()


@slow
@in_event_loop
async def test_a_stuck_local_activity_stops_renewing_its_workflows_grant() -> None:
    async with run_stage() as stage:
        script = stage.script("a", is_local=True, seconds=3, attempts=1, options={"ttl": 3})
        run = await stage.start(script)
        step = await stage.step("a")
        await run.terminate()
        await stage.until(lambda state: not state["held"])
        with pytest.raises(epochd.GrantLost, match="cancelled"):
            await stage.write(step, "late")


@slow
@in_event_loop
async def test_an_attempt_that_reaches_the_worker_after_its_time_out_gets_no_grant() -> None:
    late = Late("step")
    async with run_stage(interceptors=[late]) as stage:
        run = await stage.start(stage.script("a", options=None, attempts=1, seconds=2))
        with pytest.raises(WorkflowFailureError):
            await run.result()
        late.gate.set()
        with pytest.raises(epochd.GrantLost, match="gets no grant"):
            await hold(stage, await stage.step("a"))


@pytest.fixture
def clock_ahead() -> Iterator[None]:
    with mock.patch.object(_limit, "time", mock.Mock(time=lambda: time.time() + 86400)):
        yield


@slow
@pytest.mark.usefixtures("clock_ahead")
@pytest.mark.parametrize("is_eager", [False, True])
@in_event_loop
async def test_a_worker_whose_clock_is_ahead_is_not_refused(is_eager: bool) -> None:
    async with run_stage(disable_eager_activity_execution=not is_eager) as stage:
        await stage.start(stage.script("a", options=None))
        for _ in range(2):
            step = await stage.step("a")
            await hold(stage, step)
            assert await stage.write(step, "in time")
            step.end(KeyError())


@slow
@pytest.mark.parametrize("is_eager", [False, True])
@in_event_loop
async def test_a_refused_attempt_that_temporal_waits_for_fails_loudly(is_eager: bool) -> None:
    async with run_stage(disable_eager_activity_execution=not is_eager) as stage:
        run = await stage.start(stage.script("a", options=None, attempts=1))
        step = await stage.step("a")
        task, number = attempt_of(step.info) or ("", 0)
        async with AsyncExitStack() as higher:
            await higher.enter_async_context(stage.client.grant("x", task=task, attempt=number + 1))
        with pytest.raises(epochd.AttemptReplaced):
            await hold(stage, step)
        step.end("done")
        with pytest.raises(WorkflowFailureError) as raised:
            await run.result()
        assert "Temporal waits for attempt 1" in str(raised.value.cause.__cause__)
