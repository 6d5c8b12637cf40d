"""A Temporal worker in the test's event loop, whose activities run what the test tells them."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any, Callable
from unittest import mock

import psycopg
import pytest
from psycopg_pool import AsyncConnectionPool
from run_workflows import Misuse, Script, Scripted, Tangled
from support import epochctl, until
from temporalio import activity
from temporalio.api.enums.v1 import EventType
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.converter import DataConverter
from temporalio.exceptions import ApplicationError
from temporalio.worker import Interceptor, Replayer, Worker

import epochd
from epochd.temporal import EpochdPlugin

Run = WorkflowHandle[Any, Any]


async def failure_of(run: Run) -> Any:
    """Returns the innermost cause of the run's failure."""
    with pytest.raises(WorkflowFailureError) as raised:
        await run.result(follow_runs=False)
    error: BaseException = raised.value
    while error.__cause__ is not None:
        error = error.__cause__
    return error


async def require_replays(*runs: Run) -> None:
    replayer = Replayer(workflows=[Scripted, Tangled], plugins=[EpochdPlugin()], debug_mode=True)
    for run in runs:
        await replayer.replay_workflow(await run.fetch_history())


class Step:
    """One attempt of an activity. It ignores cancellations, as a call that is stuck would."""

    def __init__(self) -> None:
        self.info = activity.info()
        self.grant: Any = None
        with contextlib.suppress(epochd.UsageError):
            self.grant = epochd.current_grant()
        self._orders: asyncio.Queue[Any] = asyncio.Queue()
        self._result: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    async def do(self, work: Callable[[], Any]) -> Any:
        """Runs `work` in the activity, and returns its result."""
        answer = asyncio.get_running_loop().create_future()
        self._orders.put_nowait((work, answer))
        return await answer

    def end(self, result: object = None) -> None:
        """Makes the activity return `result`, or raise it."""
        if not self._result.done():
            self._result.set_result(result)
            self._orders.put_nowait(None)

    async def serve(self) -> Any:
        # The orders run in a task of their own, which no cancellation of the activity reaches.
        serving = asyncio.create_task(self._serve())
        while not serving.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.shield(serving)
        if isinstance(result := self._result.result(), BaseException):
            raise result
        return result

    async def _serve(self) -> None:
        while order := await self._orders.get():
            work, answer = order
            try:
                result = work()
                answer.set_result(await result if inspect.isawaitable(result) else result)
            except Exception as error:
                answer.set_exception(error)


@activity.defn
def blocking(name: str) -> int:
    """A step for a thread or a process pool, which writes its name.

    With the name "release", it then ends its workflow's grant.
    """
    grant = epochd.current_grant()
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        grant.execute(db, "INSERT INTO job VALUES (%s, %s)", [grant.scope.split("/")[1], name])
    if name == "release":
        with epochd.connect() as client:
            client.release(grant.detach())
    return grant.epoch


class Late(Interceptor):
    """Hands one activity to the plugin only after `gate` is set, like a paused worker."""

    def __init__(self, activity_type: str, *, after: int = 0) -> None:
        self._activity_type, self._after = activity_type, after
        self.has_arrived, self.gate = asyncio.Event(), asyncio.Event()

    def intercept_activity(self, next: Any) -> Any:
        async def execute_activity(input: Any) -> Any:
            if activity.info().activity_type == self._activity_type:
                self._after -= 1
                if self._after == -1:
                    self.has_arrived.set()
                    await self.gate.wait()
            return await next.execute_activity(input)

        return mock.Mock(init=next.init, execute_activity=execute_activity)


class RunStage:
    """One worker on its own task queue, and one row of the table `job` for its scope."""

    worker: Worker

    def __init__(self, temporal: Client, client: epochd.Client, pool: AsyncConnectionPool) -> None:
        self.temporal, self.client, self.pool = temporal, client, pool
        self.id = self.queue = uuid.uuid4().hex
        self.scope = f"jobs/{self.id}"
        self.steps: list[Step] = []
        self._arrived: dict[str, asyncio.Queue[Step]] = defaultdict(asyncio.Queue)

    @activity.defn(name="step")
    async def steered(self, name: str) -> Any:
        self.steps.append(step := Step())
        self._arrived[name].put_nowait(step)
        return await step.serve()

    async def step(self, name: str) -> Step:
        """Waits for the next attempt of the step `name`."""
        return await self._arrived[name].get()

    def script(self, *stages: str, **options: Any) -> Script:
        return Script(self.scope, [stage.split() for stage in stages], **options)

    async def start(self, script: Script, id: str | None = None, **options: Any) -> Run:
        id = id or uuid.uuid4().hex
        started = await self.temporal.start_workflow(
            Scripted.run, script, id=id, task_queue=self.queue, **options
        )
        return self.temporal.get_workflow_handle(id, run_id=started.result_run_id)

    async def start_tangled(self, how: str, **options: Any) -> Run:
        started = await self.temporal.start_workflow(
            Tangled.run, args=[how, self.script()], id=self.id, task_queue=self.queue, **options
        )
        return self.temporal.get_workflow_handle(self.id, run_id=started.result_run_id)

    async def reset(self, run: Run, after_steps: int) -> Run:
        """Resets a run to the workflow task that follows this many completed activities."""
        completed = 0
        async for event in run.fetch_history_events(wait_new_event=True):
            completed += event.event_type == EventType.EVENT_TYPE_ACTIVITY_TASK_COMPLETED
            is_task = event.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED
            if is_task and completed == after_steps:
                break
        return await self.reset_to(run, event.event_id)

    async def add_task(self, run: Run) -> int:
        """Causes a workflow task while an activity is pending, and returns its event's id."""
        await run.signal("unknown")
        is_signalled = False
        async for event in run.fetch_history_events(wait_new_event=True):
            is_signalled |= event.event_type == EventType.EVENT_TYPE_WORKFLOW_EXECUTION_SIGNALED
            if is_signalled and event.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED:
                break
        return event.event_id

    async def reset_to(self, run: Run, event_id: int) -> Run:
        execution: Any = {"workflow_id": run.id, "run_id": run.run_id}
        request = api.ResetWorkflowExecutionRequest(
            namespace="default",
            workflow_execution=execution,
            workflow_task_finish_event_id=event_id,
            request_id=str(uuid.uuid4()),
        )
        answer = await self.temporal.workflow_service.reset_workflow_execution(request)
        return self.temporal.get_workflow_handle(run.id, run_id=answer.run_id)

    async def abandon(
        self, step: Step, *, is_final: bool = False, back_off: timedelta | None = None
    ) -> None:
        """Makes Temporal retry or give up an attempt, which hears of it only from a guard."""
        step.grant._lease._session.is_unaware = True
        pending = self.temporal.get_async_activity_handle(task_token=step.info.task_token)
        error = ApplicationError("it hangs", non_retryable=is_final, next_retry_delay=back_off)
        await pending.fail(error)

    async def write(self, step: Step, body: str, *, intent: bool = False) -> bool:
        """Inserts a row under the step's grant. Returns False if the guard replays the write."""

        async def insert() -> bool:
            named = step.grant.task_intent() if intent else None
            async with self.pool.connection() as db, step.grant.transaction(db, intent=named) as it:
                if not it.replayed:
                    await db.execute("INSERT INTO job VALUES (%s, %s)", (self.id, body))
                return not it.replayed

        return bool(await step.do(insert))

    async def renewal(self, run: Run) -> Any:
        """Waits until the run's pending `epochd.renew` has renewed, and returns its description."""
        while True:
            for pending in (await run.describe()).raw_description.pending_activities:
                if pending.last_failure.application_failure_info.type == "EpochdRenewed":
                    return pending
            await asyncio.sleep(0.05)

    async def state(self) -> Any:
        return await asyncio.to_thread(epochctl, "get", self.scope)

    async def until(self, condition: Callable[[Any], object]) -> None:
        """Waits until the scope's state meets `condition`."""
        await asyncio.to_thread(until, lambda: condition(epochctl("get", self.scope)))


@contextlib.asynccontextmanager
async def run_stage(
    converter: DataConverter = DataConverter.default, **options: Any
) -> AsyncIterator[RunStage]:
    temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"], data_converter=converter)
    pool = AsyncConnectionPool(os.environ["DATABASE_URL"], min_size=1, max_size=4, open=False)
    async with pool:
        with ThreadPoolExecutor(100) as threads, contextlib.closing(epochd.connect()) as client:
            stage = RunStage(temporal, client, pool)
            # Debug mode turns off Temporal's deadlock detection, which a slow machine could
            # trigger.
            async with Worker(
                temporal,
                task_queue=stage.queue,
                workflows=[Scripted, Misuse, Tangled],
                activities=[stage.steered, blocking],
                activity_executor=threads,
                plugins=[EpochdPlugin(barriers=[pool])],
                debug_mode=True,
                **options,
            ) as stage.worker:
                try:
                    yield stage
                finally:
                    for step in stage.steps:
                        step.end()
