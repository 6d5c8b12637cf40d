"""Two worker processes on real servers, and the workflows that a test runs and steers on them."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any, Callable

from job_site import Site
from psycopg import AsyncConnection
from support import epochctl
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode
from worker_programs import start_worker

#: How soon Temporal hands a killed or paused worker's workflow task to another worker.
_WORKFLOW_TASK_TIME = timedelta(seconds=4)


class Step:
    """A running attempt of an activity, as `step_link` reports it."""

    def __init__(self, identity: dict[str, Any], answers: asyncio.StreamWriter) -> None:
        self.pid: int = identity["pid"]
        self.run: str = identity["run"]
        #: The points that the step has reached.
        self.points: list[str] = []
        self.has_ended = asyncio.Event()
        self._answers = answers

    def go_on(self) -> None:
        if not self.has_ended.is_set():
            self._answers.write(b"\n")


class Team:
    def __init__(self, site: Site, temporal: Client, db: AsyncConnection[Any]) -> None:
        self.site, self.temporal, self.db = site, temporal, db
        self.workers: dict[int, subprocess.Popen[Any]] = {}
        self.jobs: dict[str, Job] = {}
        self.figures: Counter[str] = Counter()
        self._commands: dict[int, Sequence[str]] = {}

    @classmethod
    @asynccontextmanager
    async def started(cls, site: Site, commands: Sequence[Sequence[str]]) -> AsyncIterator[Team]:
        temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
        async with await AsyncConnection.connect(site.database.url("app"), autocommit=True) as db:
            team = cls(site, temporal, db)
            async with await asyncio.start_server(team._steer, "127.0.0.1", 0) as server:
                os.environ["STEPS_PORT"] = str(server.sockets[0].getsockname()[1])
                try:
                    await asyncio.gather(*map(team._start, commands))
                    yield team
                finally:
                    for worker in team.workers.values():
                        worker.kill()

    def require_workers(self) -> None:
        for worker in self.workers.values():
            assert worker.poll() is None, f"{worker} has ended by itself"

    async def kill_and_restart(self, pid: int) -> None:
        self.workers.pop(pid).kill()
        await self._start(self._commands.pop(pid))

    async def _start(self, command: Sequence[str]) -> None:
        process, _ = await asyncio.to_thread(start_worker, self.site, *command)
        self.workers[process.pid], self._commands[process.pid] = process, command

    async def _steer(self, lines: asyncio.StreamReader, answers: asyncio.StreamWriter) -> None:
        step = None
        # A worker can be killed at any moment.
        with suppress(ConnectionError):
            async for line in lines:
                if step is None:
                    identity = json.loads(line)
                    step, job = Step(identity, answers), self.jobs[identity["workflow"]]
                    step.go_on()
                else:
                    step.points.append(line.decode().strip())
                    self.figures["steps that replayed their intent"] += line == b"replayed\n"
                    job.arrive(step)
        answers.close()
        if step is not None:
            step.has_ended.set()


class Job:
    """A workflow id. As a user would, it starts a new run if a run loses its grant."""

    def __init__(self, team: Team, id: str, tally: str, queue: str) -> None:
        self.team, self.id, self.tally, self._queue = team, id, tally, queue
        self._run: WorkflowHandle[Any, int] | None = None
        self._ended_runs: set[str | None] = set()
        self._trap: tuple[Callable[[Step], bool], asyncio.Future[Step]] | None = None
        team.jobs[id] = self

    def trap(self, *points: str, other_than: Step | None = None) -> asyncio.Future[Step]:
        """Holds the current or a later run's next step at one of the points, until `go_on`."""

        def is_wanted(step: Step) -> bool:
            is_new = step is not other_than and step.run not in self._ended_runs
            return is_new and step.points[-1] in points

        self._trap = is_wanted, asyncio.get_running_loop().create_future()
        return self._trap[1]

    def arrive(self, step: Step) -> None:
        if self._trap and not self._trap[1].done() and self._trap[0](step):
            self._trap[1].set_result(step)
        else:
            step.go_on()

    async def start(self) -> None:
        started = await self.team.temporal.start_workflow(
            "addOne",
            self.tally,
            id=self.id,
            task_queue=self._queue,
            task_timeout=_WORKFLOW_TASK_TIME,
        )
        await self._follow(started.result_run_id)

    async def terminate(self) -> bool:
        """Returns False if the run had already ended."""
        try:
            await self._end().terminate()
        except RPCError as error:
            if error.status != RPCStatusCode.NOT_FOUND:
                raise
            return False
        return True

    async def reset(self, *, after: str | None) -> None:
        """Resets the run to its start, or to the moment when the activity `after` had completed."""
        run = self._end()
        events = iter((await run.fetch_history()).events)
        names = {}
        for event in events if after else ():
            names[event.event_id] = (
                event.activity_task_scheduled_event_attributes.activity_type.name
            )
            if (
                names.get(event.activity_task_completed_event_attributes.scheduled_event_id)
                == after
            ):
                break
        point = next(e for e in events if e.HasField("workflow_task_completed_event_attributes"))
        request = ResetWorkflowExecutionRequest(
            namespace="default",
            workflow_execution=WorkflowExecution(workflow_id=self.id, run_id=run.run_id or ""),
            workflow_task_finish_event_id=point.event_id,
            request_id=str(uuid.uuid4()),
        )
        answer = await self.team.temporal.workflow_service.reset_workflow_execution(request)
        await self._follow(answer.run_id)

    async def run_until(self, trap: asyncio.Future[Step] | None = None) -> Step | None:
        """Returns the trapped step, or None once a run has succeeded."""
        while True:
            assert self._run is not None
            result = asyncio.ensure_future(self._run.result(follow_runs=False))
            waits: list[asyncio.Future[Any]] = [result, trap] if trap else [result]
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                result.cancel()
            if not result.done():
                assert trap is not None
                return trap.result()
            if not _has_lost_grant(result.exception()):
                await self._record("success", result.result())
                return trap.result() if trap and not trap.cancel() else None
            self.team.figures["runs that failed with GrantLost"] += 1
            self._end()
            await self.start()

    async def holding_session(self) -> str | None:
        state = await asyncio.to_thread(epochctl, "get", f"tallies/{self.tally}")
        return str(state["session"]) if state["held"] else None

    def _end(self) -> WorkflowHandle[Any, int]:
        assert self._run is not None
        self._ended_runs.add(self._run.run_id)
        return self._run

    async def _follow(self, run_id: str | None) -> None:
        self._run = self.team.temporal.get_workflow_handle(self.id, run_id=run_id)
        await self._record("start")

    async def _record(self, kind: str, reading: int | None = None) -> None:
        assert self._run is not None
        step = json.dumps({"workflow": self.id, "run": self._run.run_id})
        values = [kind, self.tally, step, reading]
        await self.team.db.execute("SELECT record(%s, %s, %s, NULL, %s)", values)


def _has_lost_grant(error: BaseException | None) -> bool:
    if not isinstance(error, WorkflowFailureError):
        return False
    while error is not None and not isinstance(error, ApplicationError):
        error = error.__cause__
    return error is not None and error.type == "GrantLost"
