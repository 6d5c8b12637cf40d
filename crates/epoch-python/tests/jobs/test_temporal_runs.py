"""Tests `workflow_grant` on a real Temporal. With `-s`, one test prints a takeover's time."""

from __future__ import annotations

import asyncio
import dataclasses
import multiprocessing
import os
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from job_site import Site
from run_stage import Late, RunStage, Step, blocking, failure_of, require_replays, run_stage
from run_workflows import Misuse, Scripted
from support import epochctl, in_event_loop
from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import EventType
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.converter import PayloadCodec
from temporalio.worker import SharedStateManager, Worker

import epochd
from epochd.temporal import EpochdPlugin

slow = pytest.mark.slow
pytestmark = pytest.mark.usefixtures("site")


async def require_fenced(stage: RunStage, site: Site, zombie: Step) -> None:
    with pytest.raises(epochd.Superseded):
        await stage.write(zombie, "zombie")
    assert site.refusals(stage.scope) == ["EPOCH_SUPERSEDED"]


@in_event_loop
async def test_the_next_run_replaces_a_terminated_one(site: Site) -> None:
    async with run_stage() as stage:
        old = await stage.start(stage.script("old"))
        zombie = await stage.step("old")
        await old.terminate()
        began = time.perf_counter()
        new = await stage.start(stage.script("a b"), old.id)
        a, b = await stage.step("a"), await stage.step("b")
        print(f"\nstarting to holding: {(time.perf_counter() - began) * 1000:6.1f} ms")
        assert a.grant.epoch == b.grant.epoch > zombie.grant.epoch
        await require_fenced(stage, site, zombie)
        await stage.renewal(new)
        # Steps have their own intents, and the end of one does not affect the other.
        assert await stage.write(a, "a", intent=True)
        a.end()
        assert await stage.write(b, "b", intent=True)
        b.end()
        await new.result()
        assert (site.bodies("job", stage.id), (await stage.state())["held"]) == (["a", "b"], False)
        task = f"temporal-run/default/{new.id}/{stage.scope}"
        assert not epochctl("task", "get", task)["attempt"]
        await require_replays(old, new)


@slow
@pytest.mark.parametrize("after_steps", [0, 1, 2])
@in_event_loop
async def test_a_reset_run_goes_on_under_a_new_epoch(site: Site, after_steps: int) -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("read", "a b"))
        (await stage.step("read")).end()
        zombie, _ = await stage.step("a"), await stage.step("b")
        for _ in range(2):
            run = await stage.reset(run, after_steps)
            if after_steps < 2:
                (await stage.step("read")).end()
            a, b = await stage.step("a"), await stage.step("b")
            assert a.grant.epoch == b.grant.epoch > zombie.grant.epoch
            with pytest.raises(epochd.Superseded):
                await stage.write(zombie, "zombie")
            zombie = a
        await stage.write(a, "new")
        a.end()
        b.end()
        await run.result()
        assert (site.bodies("job", stage.id), (await stage.state())["held"]) == (["new"], False)
        await require_replays(run)


@slow
@in_event_loop
async def test_a_reset_that_copies_a_pending_step_ends_the_old_runs_later_ones(site: Site) -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", "b"))
        first = await stage.step("a")
        during_first = await stage.add_task(run)
        first.end()
        zombie = await stage.step("b")
        run = await stage.reset_to(run, during_first)
        step = await stage.step("a")
        await require_fenced(stage, site, zombie)
        assert await stage.write(step, "a")
        step.end()
        (await stage.step("b")).end()
        await run.result()
        await require_replays(run)


@slow
@in_event_loop
async def test_a_late_resume_after_a_reset_does_not_bring_a_revoked_grant_back(site: Site) -> None:
    # The first run has two steps. After the reset, one more is refused and started again.
    late = Late("step", after=3)
    async with run_stage(interceptors=[late]) as stage:
        run = await stage.start(stage.script("read", "write"))
        (await stage.step("read")).end()
        zombie = await stage.step("write")
        run = await stage.reset(run, 2)
        await late.has_arrived.wait()
        await asyncio.to_thread(epochctl, "revoke", stage.scope)
        await (await stage.start(stage.script("other", activity="blocking"))).result()
        late.gate.set()
        assert (await failure_of(run)).type == "GrantLost"
        await require_fenced(stage, site, zombie)
        assert (len(stage.steps), site.bodies("job", stage.id)) == (2, ["other"])
        assert not (await stage.state())["held"]


@slow
@in_event_loop
async def test_a_local_activity_goes_on_after_a_reset() -> None:
    async with run_stage() as stage:
        script = stage.script("a", is_local=True)
        run = await stage.start(script, task_timeout=timedelta(seconds=3))
        zombie = await stage.step("a")
        run = await stage.reset(run, 1)
        step = await stage.step("a")
        assert step.grant.epoch > zombie.grant.epoch
        step.end()
        await run.result()


@slow
@in_event_loop
async def test_a_reset_into_a_block_that_has_ended_fails_because_its_reads_are_stale() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("read", "write"))
        (await stage.step("read")).end()
        (await stage.step("write")).end()
        await run.result()
        assert (await failure_of(await stage.reset(run, 2))).type == "GrantLost"
        assert (len(stage.steps), (await stage.state())["held"]) == (2, False)


@slow
@in_event_loop
async def test_the_retry_of_a_timed_out_run_replaces_it(site: Site) -> None:
    async with run_stage() as stage:
        retries = RetryPolicy(timedelta(milliseconds=1), maximum_attempts=2)
        await stage.start(stage.script("a"), run_timeout=timedelta(seconds=5), retry_policy=retries)
        zombie, _ = await stage.step("a"), await stage.step("a")
        await require_fenced(stage, site, zombie)


@slow
@pytest.mark.parametrize("ending", ["fail", "cancel", "continue", "caught bug"])
@in_event_loop
async def test_the_scope_is_released_however_the_block_ends(ending: str) -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", ending=ending))
        step = await stage.step("a")
        if ending == "cancel":
            await run.cancel()
        else:
            step.end()
        if ending == "continue":
            (await stage.step("continued")).end()
        await asyncio.gather(run.result(), return_exceptions=True)
        assert not (await stage.state())["held"]
        await require_replays(run)


@slow
@pytest.mark.parametrize(
    ("how", "signal", "status"),
    [
        ("returns_beside_a_block", None, "COMPLETED"),
        ("fails_beside_a_block", None, "FAILED"),
        ("fails_after_a_bug", None, "FAILED"),
        ("block", "fail", "FAILED"),
        ("block", "renew", "CONTINUED_AS_NEW"),
        ("returns_after_a_handlers_failure", "fail", "FAILED"),
    ],
)
@pytest.mark.parametrize("cached", [0, 10])
@in_event_loop
async def test_the_end_of_a_run_releases_its_open_blocks(
    how: str, signal: str | None, status: str, cached: int
) -> None:
    async with run_stage(max_cached_workflows=cached) as stage:
        run = await stage.start_tangled(how)
        inside = await stage.step("inside")
        if "after" in how:
            inside.end()
        if signal:
            await run.signal(signal)
        if "beside" in how or signal == "renew":
            (await stage.step("outside")).end()
        await asyncio.gather(run.result(), return_exceptions=True)
        described: Any = await run.describe()
        assert (described.status.name, (await stage.state())["held"]) == (status, False)
        await require_replays(run)


@slow
@in_event_loop
async def test_a_run_that_ends_as_its_block_begins_releases_the_scope() -> None:
    late = Late("epochd.release")
    async with run_stage(interceptors=[late]) as stage:
        run = await stage.start_tangled("returns_as_a_block_begins")
        await stage.step("inside")
        late.gate.set()
        await run.result()
        assert not (await stage.state())["held"]


@slow
@in_event_loop
async def test_a_bug_keeps_the_scope_and_leaves_no_release_in_the_history() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", ending="bug"))
        (await stage.step("a")).end()
        scheduled = []
        async for event in run.fetch_history_events(wait_new_event=True):
            if event.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_FAILED:
                break
            scheduled.append(event.activity_task_scheduled_event_attributes.activity_type.name)
        assert list(filter(None, scheduled)) == ["epochd.acquire", "epochd.renew", "step"]
        assert (await stage.state())["held"]
        await run.terminate()


@slow
@in_event_loop
async def test_waiters_take_no_activity_slot_and_get_their_turn_in_order() -> None:
    async with run_stage(max_concurrent_activities=2) as stage:
        runs = [await stage.start(stage.script("first", "0"))]
        first = await stage.step("first")
        for count in range(1, 5):
            runs.append(await stage.start(stage.script(str(count))))
            await stage.until(lambda state, count=count: state["waiting"] == count)  # type: ignore[misc]
        first.end()
        for count, run in enumerate(runs):
            (await stage.step(str(count))).end()
            await run.result()


@slow
@pytest.mark.parametrize("ending", ["cancel", "terminate", "wait"])
@in_event_loop
async def test_a_run_that_ends_during_its_wait_never_holds_the_scope(ending: str) -> None:
    async with run_stage() as stage:
        holder = await stage.start(stage.script("a"))
        step = await stage.step("a")
        waiter = await stage.start(
            stage.script("b", options={"wait": 0} if ending == "wait" else {})
        )
        if ending == "wait":
            assert (await failure_of(waiter)).type == "ScopeHeld"
        else:
            await stage.until(lambda state: state["waiting"] == 1)
            await getattr(waiter, ending)()
            await failure_of(waiter)
        step.end()
        await holder.result()
        # The TTL is five minutes, which is longer than this test may take.
        await stage.until(lambda state: not state["held"])


@slow
@in_event_loop
async def test_a_step_of_a_lost_grant_is_not_retried_and_acquires_nothing() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", "b"))
        step = await stage.step("a")
        await stage.client.arelease(step.grant.detach())
        step.end()
        failure = await failure_of(run)
        assert (failure.type, failure.non_retryable, len(stage.steps)) == ("GrantLost", True, 1)
        assert not (await stage.state())["held"]


@slow
@pytest.mark.parametrize("is_local", [False, True])
@in_event_loop
async def test_blocking_activities_write_after_an_async_barrier(site: Site, is_local: bool) -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", "b", activity="blocking", is_local=is_local))
        first, second = await run.result()
        assert (first < second, site.bodies("job", stage.id)) == (True, ["a", "b"])


@slow
@in_event_loop
async def test_each_worker_of_a_block_must_name_the_database(site: Site, tmp_path: Path) -> None:
    async with run_stage() as stage:
        named = {"task_queue": stage.queue}
        cases: list[tuple[Any, dict[str, Any], str, bool]] = [
            (None, {}, "each step of a run", True),
            (None, named, "each step of a run", True),
            ([epochd.ObjectStore(tmp_path)], {}, "no barrier in this database", False),
        ]
        for index, (barriers, options, cause, is_final) in enumerate(cases):
            stage.queue = f"{stage.scope}/{index}"
            # The first case has no activity, so only the block's start can fail.
            steps = ["a"] if index else []
            script = stage.script(*steps, activity="blocking", attempts=1, options=options)
            with ThreadPoolExecutor(100) as threads:
                async with Worker(
                    stage.temporal,
                    task_queue=stage.queue,
                    workflows=[Scripted],
                    activities=[blocking],
                    activity_executor=threads,
                    plugins=[EpochdPlugin(barriers=barriers)],
                    debug_mode=True,
                ):
                    failure = await failure_of(await stage.start(script))
            assert (failure.type, failure.non_retryable) == ("UsageError", is_final)
            assert cause in failure.message and "Name the barriers" in failure.message
            assert not (await stage.state())["held"] and not site.bodies("job", stage.id)


@slow
@in_event_loop
async def test_activities_in_a_process_pool_find_the_grant_and_its_loss(site: Site) -> None:
    processes = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(1, processes) as pool, processes.Manager() as manager:
        async with run_stage() as stage:
            stage.queue = stage.scope
            async with Worker(
                stage.temporal,
                task_queue=stage.queue,
                workflows=[Scripted],
                activities=[blocking],
                activity_executor=pool,
                max_concurrent_activities=1,
                shared_state_manager=SharedStateManager.create_from_multiprocessing(manager),
                plugins=[EpochdPlugin(client=stage.client, barriers=[stage.pool])],
                debug_mode=True,
            ):
                run = await stage.start(stage.script("a", "b", activity="blocking"))
                first, second = await run.result()
                assert (first < second, site.bodies("job", stage.id)) == (True, ["a", "b"])
                run = await stage.start(stage.script("release", "b", activity="blocking"))
                with pytest.raises(WorkflowFailureError) as raised:
                    await run.result()
                failure: Any = raised.value.cause.__cause__
                assert (failure.type, failure.non_retryable) == ("GrantLost", True)


@slow
@in_event_loop
async def test_two_blocks_of_one_run_take_turns() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("main", options=None))
        main = await stage.step("main")
        updates = asyncio.gather(
            *(run.execute_update(Scripted.also, stage.script("a")) for _ in range(2))
        )
        for _ in range(2):
            step = await stage.step("a")
            await stage.write(step, "a")
            step.end()
        await updates
        main.end()
        await run.result()


@slow
@in_event_loop
async def test_a_handler_that_a_block_installs_does_not_get_its_grant() -> None:
    async with run_stage() as stage:
        await stage.start_tangled("handles_an_early_signal", start_signal="early")
        handler, inside = await stage.step("outside"), await stage.step("inside")
        assert (handler.grant, inside.grant.scope) == (None, stage.scope)


@slow
@in_event_loop
async def test_a_task_that_outlives_its_block_can_take_the_scope_again() -> None:
    async with run_stage() as stage:
        run = await stage.start_tangled("starts_a_task_that_takes_the_scope_later")
        (await stage.step("inside")).end()
        await run.result()


@pytest.mark.parametrize(
    "how",
    [
        "async with",
        *(pytest.param(how, marks=slow) for how in ("with", "nested", "connect with TLS")),
    ],
)
@pytest.mark.parametrize("has_plugin", [True, pytest.param(False, marks=slow)])
@in_event_loop
async def test_a_misuse_in_workflow_code_raises_at_once(how: str, has_plugin: bool) -> None:
    async with (
        run_stage() as stage,
        Worker(
            stage.temporal,
            task_queue="plain",
            workflows=[Misuse],
            workflow_failure_exception_types=[epochd.UsageError],
            debug_mode=True,
        ),
    ):
        queue = stage.queue if has_plugin else "plain"
        run = await stage.temporal.start_workflow(Misuse.run, how, id=stage.id, task_queue=queue)
        advice = "remove one of them" if has_plugin else "add plugins="
        assert (advice if how == "nested" else "workflow_grant(scope)") in str(
            await failure_of(run)
        )


@slow
@in_event_loop
async def test_a_worker_without_activities_gets_none() -> None:
    async with run_stage() as stage:
        options: Any = {"task_queue": "idle", "workflows": [Misuse], "plugins": [EpochdPlugin()]}
        async with Worker(stage.temporal, **options) as worker:
            assert not worker.config(active_config=True)["activities"]


class Reversing(PayloadCodec):
    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [Payload(data=payload.SerializeToString()[::-1]) for payload in payloads]

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [Payload.FromString(payload.data[::-1]) for payload in payloads]


@slow
@in_event_loop
async def test_a_block_works_with_pydantics_converter_and_a_codec() -> None:
    converter = dataclasses.replace(pydantic_data_converter, payload_codec=Reversing())
    async with run_stage(converter) as stage:
        run = await stage.start(stage.script("a"))
        await stage.step("a")
        run = await stage.reset(run, 1)
        await stage.renewal(run)
        (await stage.step("a")).end()
        await run.result()
        assert not (await stage.state())["held"]


@slow
@in_event_loop
async def test_renewals_follow_a_restart_and_a_new_client_of_the_worker() -> None:
    async with run_stage() as stage:
        run = await stage.start(stage.script("a", options={"task_queue": stage.scope, "ttl": 8}))
        options: Any = {"task_queue": stage.scope, "plugins": [EpochdPlugin(barriers=[])]}
        first = Worker(stage.temporal, **options)
        running = asyncio.create_task(first.run())
        await stage.renewal(run)
        await first.shutdown()
        async with Worker(stage.temporal, **options) as second:
            await running
            address = os.environ["TEMPORAL_ADDRESS"]
            second.client = await Client.connect(address, identity="replaced")
            while (await stage.renewal(run)).last_worker_identity != "replaced":
                await asyncio.sleep(0.1)
            await run.terminate()


@slow
@in_event_loop
async def test_a_failed_barrier_is_logged_and_retried(caplog: pytest.LogCaptureFixture) -> None:
    async with run_stage() as stage:
        errors = [OSError("the database is down")]

        def barriers(_scope: str) -> list[object]:
            if errors:
                raise errors.pop()
            return [stage.pool]

        plugins = [EpochdPlugin(barriers=barriers)]
        async with Worker(stage.temporal, task_queue=stage.scope, plugins=plugins):
            await (await stage.start(stage.script(options={"task_queue": stage.scope}))).result()
        assert f"{stage.scope!r} was not acquired: the database is down" in caplog.text


@slow
@in_event_loop
async def test_a_step_that_acquires_its_workflows_scope_is_told_to_use_that_grant() -> None:
    async with run_stage() as stage:
        await stage.start(stage.script("a"))
        step = await stage.step("a")
        with pytest.raises(epochd.ScopeHeld, match="use current_grant"):
            await step.do(stage.client.grant(stage.scope).__aenter__)
