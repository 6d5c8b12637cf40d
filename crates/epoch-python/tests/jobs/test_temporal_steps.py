"""Tests which attempts of a block's activities the guard accepts, on a real Temporal."""

from __future__ import annotations

import asyncio
import copy
from datetime import timedelta
from typing import Any

import pytest
from job_site import Site
from run_stage import Run, RunStage, Step, require_replays, run_stage
from support import in_event_loop, until
from temporalio.api.workflowservice import v1 as api
from temporalio.exceptions import ApplicationError

import epochd
from epochd.temporal._positions import Positions

slow = pytest.mark.slow


async def require_refused(stage: RunStage, site: Site, stuck: Step) -> None:
    earlier = site.refusals(stage.scope)
    with pytest.raises(epochd.Superseded):
        await stage.write(stuck, "late")
    assert site.refusals(stage.scope) == [*earlier, "EPOCH_SUPERSEDED"]


async def fence_step(run: Run) -> None:
    """Waits until the block's first empty step has completed."""
    fence = None
    async for event in run.fetch_history_events(wait_new_event=True):
        if event.activity_task_scheduled_event_attributes.activity_type.name == "epochd.fence":
            fence = event.event_id
        if event.activity_task_completed_event_attributes.scheduled_event_id == fence:
            return


@pytest.mark.parametrize("has_written", [False, pytest.param(True, marks=slow)])
@in_event_loop
async def test_a_stuck_attempt_writes_neither_after_its_retry_nor_after_the_next_step(
    site: Site, has_written: bool
) -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", "b"))
        first = await stage.step("a")
        if has_written:
            await stage.write(first, "draft", intent=True)
        await stage.abandon(first)
        second = await stage.step("a")
        # The retry has raised its barrier, and has not written yet.
        await require_refused(stage, site, first)
        await stage.abandon(second)
        third = await stage.step("a")
        assert await stage.write(third, "draft", intent=True) != has_written
        third.end()
        following = await stage.step("b")
        assert await stage.write(following, "final", intent=True)
        await require_refused(stage, site, second)
        second.end(ApplicationError("late", non_retryable=True))
        following.end()
        await run.result()
        assert site.bodies("job", stage.id) == ["draft", "final"]
        assert len({step.grant.run_id for step in stage.steps}) == 1


@in_event_loop
async def test_a_step_goes_on_while_the_one_beside_it_is_retried(site: Site) -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a b"))
        stuck, beside = await stage.step("a"), await stage.step("b")
        assert stuck.grant.epoch == beside.grant.epoch
        await stage.abandon(stuck)
        retry = await stage.step("a")
        await require_refused(stage, site, stuck)
        await stage.write(beside, "beside")
        await stage.write(retry, "retry")
        assert beside.grant.epoch == retry.grant.epoch
        retry.end()
        beside.end()
        await run.result()
        assert (len(stage.steps), site.bodies("job", stage.id)) == (3, ["beside", "retry"])


@slow
@pytest.mark.parametrize("cached", [0, 10])
@in_event_loop
async def test_a_step_goes_on_without_the_one_beside_it_that_was_given_up(
    site: Site, cached: int
) -> None:
    async with run_stage(max_cached_workflows=cached) as stage:
        run = await stage.start(stage.script("a b", is_tolerant=True))
        stuck, beside = await stage.step("a"), await stage.step("b")
        await stage.abandon(stuck, is_final=True)
        await fence_step(run)
        await require_refused(stage, site, stuck)
        await stage.write(beside, "beside")
        beside.end()
        await run.result()
        assert (len(stage.steps), site.bodies("job", stage.id)) == (2, ["beside"])
        await require_replays(run)


@slow
@in_event_loop
async def test_the_next_step_fences_one_that_was_given_up(site: Site) -> None:
    async with run_stage() as stage:
        await stage.start(stage.script("a", "undo", is_tolerant=True))
        stuck = await stage.step("a")
        await stage.abandon(stuck, is_final=True)
        await stage.step("undo")
        await require_refused(stage, site, stuck)


@slow
@in_event_loop
async def test_a_local_activitys_retry_fences_it_and_it_has_no_task_intent(site: Site) -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", is_local=True, seconds=3))
        stuck, retry = await stage.step("a"), await stage.step("a")
        fence = site.database.sql(
            f"SELECT epoch FROM epoch_guard.fence WHERE scope = '{stage.scope}'", "test"
        )
        assert stuck.grant.epoch < fence[0][0]
        with pytest.raises(epochd.GrantLost):
            await stage.write(stuck, "late")
        with pytest.raises(epochd.UsageError, match="business key"):
            retry.grant.task_intent()
        await run.terminate()
        assert site.bodies("job", stage.id) == []


@pytest.mark.usefixtures("site")
@in_event_loop
async def test_a_local_activity_cannot_resume_late_while_another_step_runs() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("long local"))
        local = await stage.step("local")
        handle, position = local.grant.detach(), local.grant._lease.arguments.step.number
        local.end()
        long = await stage.step("long")
        await fence_step(run)
        with pytest.raises(epochd.AttemptReplaced):
            async with stage.client.resume(handle, step=position, beside_from=1, barriers=[]):
                pytest.fail("a stuck attempt of the local activity has run")
        long.end()
        await run.result()
        await require_replays(run)


@slow
@pytest.mark.usefixtures("site")
@in_event_loop
async def test_a_stuck_attempts_failure_does_not_fail_the_attempt_after_an_activity_reset(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a"))
        stuck = await stage.step("a")
        # Only a reset during the back-off gives the next attempt the number 1.
        await stage.abandon(stuck, back_off=timedelta(hours=1))
        execution: Any = {"workflow_id": run.id}
        request = api.ResetActivityRequest(namespace="default", execution=execution, id="a")
        await stage.temporal.workflow_service.reset_activity(request)
        retry = await stage.step("a")
        assert retry.info.attempt == stuck.info.attempt
        stuck.end(ApplicationError("late", non_retryable=True))
        await asyncio.to_thread(until, lambda: "reports nothing" in caplog.text)
        retry.end("retry")
        assert await run.result() == ["retry"]


def test_overlapping_steps_keep_their_start_until_the_cluster_would_track_too_many() -> None:
    positions = Positions()
    begun = [positions.begin(now_ms=7)]
    for _ in range(3000):
        begun.append(positions.begin(now_ms=7))
        positions.succeed(begun[-2])
    assert [each["step"] for each in begun] == list(range(7000, 10_001))
    assert sorted({each["beside_from"] for each in begun}) == [7000, 8023, 9047]


def test_a_step_that_was_given_up_is_reported_until_a_step_has_succeeded_with_it() -> None:
    positions = Positions()
    long, failed = positions.begin(now_ms=1), positions.begin(now_ms=1)
    positions.give_up(failed)
    assert positions.needs_fence
    first, second = positions.begin(now_ms=2), positions.begin(now_ms=2)
    assert first["given_up"] == second["given_up"] == [failed["step"]]
    positions.succeed(first)
    assert positions.begin(now_ms=3) == {"step": 1004, "beside_from": long["step"], "given_up": []}


def test_a_repeated_workflow_task_ends_the_step_of_the_one_that_was_lost() -> None:
    alone, beside = Positions(), Positions()
    beside.begin(now_ms=1)
    assert copy.deepcopy(alone).begin(now_ms=2)["step"] < alone.begin(now_ms=9)["beside_from"]
    assert copy.deepcopy(beside).begin(now_ms=2)["step"] == beside.begin(now_ms=9)["step"]
