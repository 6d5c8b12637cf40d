"""A live workflow keeps its scope, whatever it waits for, with workers in both languages.

Time is scaled: the TTL is a few seconds. A workflow succeeds only if its last activity still has
the grant. With `-s`, one test prints the lengths of the histories.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import subprocess
import time
import uuid
from collections.abc import Awaitable, Iterator
from pathlib import Path
from typing import Any, Callable

import pytest
from job_site import Site
from support import PATIENCE, epochctl, holder_of, until
from temporalio.api.enums.v1 import PendingActivityState
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from worker_programs import PYTHON, TYPESCRIPT, Programs

Run = WorkflowHandle[Any, Any]
LANGUAGES = (PYTHON, TYPESCRIPT)
#: The kinds of Python's activities, and TypeScript's one.
KINDS = ("async", "thread", "process", TYPESCRIPT)
#: One kind for each language.
MAIN_KINDS = ("async", TYPESCRIPT)
#: A loaded machine can stand still for 3 s.
TTL = 8
HOUR = 3600
PRINCIPAL = "workers"
TASKS_MAX = 5
STARTED = PendingActivityState.PENDING_ACTIVITY_STATE_STARTED


class Fleet:
    """Starts workers and workflows. Each language's workflows have a task queue of that name."""

    def __init__(self, site: Site, programs: Programs) -> None:
        self.site = site
        self._programs = programs
        self._token = site.folder / "token"
        epochctl("permission", "token", "add", PRINCIPAL, "--label=test", f"--out={self._token}")
        epochctl("permission", "limits", PRINCIPAL, "--tasks", str(TASKS_MAX))

    def prepare(self, queue: str, kind: str, language: str | None = None) -> Worker:
        if TYPESCRIPT in (kind, language):
            command = self._programs.typescript("wait-worker")
        else:
            command = self._programs.python("wait_worker")
        variables = {**os.environ, "EPOCHCTL_TOKEN_FILE": str(self._token)}
        return Worker(self.site, [*command, queue, kind], variables)

    @contextlib.contextmanager
    def serving(self, *kinds: str) -> Iterator[dict[str, Worker]]:
        """Starts an activity worker of each kind, and yields them by their new task queues."""
        queues = [f"{kind}-{uuid.uuid4().hex}" for kind in kinds]
        workers = {queue: self.prepare(queue, kind) for queue, kind in zip(queues, kinds)}
        try:
            yield {queue: worker.start() for queue, worker in workers.items()}
        finally:
            for worker in workers.values():
                worker.kill()


class Worker:
    """A worker's process, which loads its code at once, but polls only after `start`."""

    def __init__(self, site: Site, command: list[str], variables: dict[str, str]) -> None:
        self.log = Path(site.folder, f"{uuid.uuid4().hex}.log")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with self.log.open("w") as log:
            options = {"env": variables, "stderr": log, "start_new_session": True, **pipes}
            self.process = site.start(*command, **options)

    def await_ready(self) -> None:
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == b"ready\n", self.log.read_text()

    def start(self, *, is_ready: bool = False) -> Worker:
        assert self.process.stdin is not None
        if not is_ready:
            self.await_ready()
        self.process.stdin.write(b"start\n")
        self.process.stdin.flush()
        return self

    def kill(self) -> None:
        """Kills the process, and the children of its pool."""
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with Site(tmp_path_factory.mktemp("waits")) as site, Programs() as programs:
        # A namespace's default must not end the renewals.
        site.start_temporal('history.defaultActivityRetryPolicy={"MaximumAttempts":3}')
        site.start_cluster(1)
        fleet = Fleet(site, programs)
        for worker in [fleet.prepare(each, "workflows", each) for each in LANGUAGES]:
            worker.start()
        yield fleet


async def print_stalls(temporal: Client) -> None:
    """Shows whether a lost grant can be due to a machine or a server that stood still."""
    while True:
        began = time.monotonic()
        await asyncio.sleep(0.5)
        await temporal.service_client.check_health()
        if (seconds := time.monotonic() - began) > TTL / 4:
            print(f"{time.strftime('%X')}: half a second and one call took {seconds:.1f} s")


def side_by_side(story: Callable[..., Awaitable[Any]], *cases: Any, seconds: int = 0) -> list[Any]:
    """Runs `story(temporal, *case)` for each combination of the `cases`, all at once."""

    async def run_all() -> list[Any]:
        temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
        watching = asyncio.create_task(print_stalls(temporal))
        stories = asyncio.gather(*(story(temporal, *case) for case in itertools.product(*cases)))
        try:
            return await asyncio.wait_for(stories, seconds + 2 * PATIENCE)
        finally:
            watching.cancel()

    return asyncio.run(run_all())


async def start(
    temporal: Client,
    language: str,
    queue: str,
    *,
    ttl: int = TTL,
    wait: str = "",
    wait_seconds: int = 0,
    work_seconds: int = 0,
    timeout: int = HOUR,
) -> Run:
    """Starts a workflow, whose id is its scope. With a `ttl` of 0, its activity takes the grant.

    `wait` is "back-off", "timer", "signal" or empty. The first activity takes `work_seconds`.
    """
    scope = f"waits/{uuid.uuid4().hex}"
    times = {"ttl": ttl, "wait": wait_seconds, "work": work_seconds, "timeout": timeout}
    plan: dict[str, Any] = {f"{name}_ms": seconds * 1000 for name, seconds in times.items()}
    plan.update(scope=scope, queue=queue, wait=wait)
    return await temporal.start_workflow("wait", plan, id=scope, task_queue=language)


async def pending(run: Run) -> dict[str, Any]:
    activities = (await run.describe()).raw_description.pending_activities
    return {each.activity_type.name: each for each in activities}


async def await_pending(run: Run, condition: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    while not condition(activities := await pending(run)):
        await asyncio.sleep(0.1)
    return activities


async def await_wait(run: Run) -> None:
    await await_pending(run, lambda activities: list(activities) == ["epochd.renew"])


async def await_work(run: Run) -> str:
    """Waits until the activity `work` runs, and returns its id."""
    found = await await_pending(run, lambda it: "work" in it and it["work"].state == STARTED)
    return str(found["work"].activity_id)


async def await_free(run: Run) -> None:
    await asyncio.to_thread(until, lambda: holder_of(run.id) is None)


async def finish(run: Run) -> None:
    await run.signal("go")
    await run.result()


async def operate(run: Run, *arguments: str) -> None:
    """Runs Temporal's command line on a workflow."""
    command = [os.environ["TEMPORAL_BIN"], *arguments, f"--workflow-id={run.id}"]
    command += [f"--address={os.environ['TEMPORAL_ADDRESS']}", "--disable-config-file"]
    await asyncio.to_thread(subprocess.check_output, command)


async def change_time_out(run: Run, seconds: int) -> None:
    activity = f"--activity-id={await await_work(run)}"
    limit = f"--start-to-close-timeout={seconds}s"
    await operate(run, "activity", "update-options", activity, limit)


def test_a_wait_of_100_ttls_keeps_the_scope_and_adds_no_events(fleet: Fleet) -> None:
    # On a busy machine, Temporal starts some retries several seconds late.
    short_ttl = 2 * TTL

    async def story(temporal: Client, language: str, queue: str, wait: str) -> None:
        lengths = []
        # The first run meets cold workers, whose workflow tasks can take longer than the TTL.
        for ttl, seconds in ((HOUR, 1), (short_ttl, 100 * short_ttl)):
            run = await start(temporal, language, queue, ttl=ttl, wait=wait, wait_seconds=seconds)
            if wait == "signal":
                await await_wait(run)
                await asyncio.sleep(seconds)
                await run.signal("go")
            await run.result()
            lengths.append((await run.describe()).history_length)
        print(f"events after 1 s and 100 TTLs: {lengths}; {language}, {queue[:5]}, {wait}")
        # The renewal's end may come in a workflow task of its own, or share the release's.
        assert lengths[1] < lengths[0] + 10

    with fleet.serving(*MAIN_KINDS) as workers:
        waits = ("back-off", "timer", "signal")
        side_by_side(story, LANGUAGES, workers, waits, seconds=100 * short_ttl)
        for worker in workers.values():
            assert "is renewed" not in worker.log.read_text()


def test_renewals_need_no_free_slot_and_in_python_no_free_event_loop(fleet: Fleet) -> None:
    async def story(temporal: Client, queue: str) -> None:
        runs = [await start(temporal, each, queue, wait="signal") for each in LANGUAGES]
        await asyncio.gather(*map(await_wait, runs))
        busy = await start(temporal, PYTHON, queue, ttl=0, work_seconds=3 * TTL)
        await await_work(busy)
        # Their last activities queue behind the busy one.
        await asyncio.gather(busy.result(), *map(finish, runs))

    with fleet.serving(*MAIN_KINDS, "blocking") as workers:
        side_by_side(story, workers)


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=lambda how: how.name)
def test_a_waiting_workflow_outlasts_a_restart_of_all_workers(fleet: Fleet, how: int) -> None:
    async def story(temporal: Client, queue: str) -> None:
        runs = [await start(temporal, each, queue, wait="signal") for each in LANGUAGES]
        await asyncio.gather(*map(await_wait, runs))
        if how == signal.SIGTERM:
            # The old worker must go on renewing while it waits for this activity.
            await await_work(await start(temporal, PYTHON, queue, ttl=0, work_seconds=2 * TTL))
        workers[queue].process.send_signal(how)
        status = await asyncio.to_thread(workers[queue].process.wait)
        assert status == (0 if how == signal.SIGTERM else -how), workers[queue].log.read_text()
        await asyncio.sleep(TTL / 8)
        spares[queue].start(is_ready=True)
        await asyncio.sleep(2 * TTL)
        await asyncio.gather(*map(finish, runs))

    with fleet.serving(*MAIN_KINDS) as workers:
        spares = {queue: fleet.prepare(queue, kind) for queue, kind in zip(workers, MAIN_KINDS)}
        for spare in spares.values():
            spare.await_ready()
        side_by_side(story, workers)
        for spare in spares.values():
            spare.kill()


def test_renewals_go_on_after_an_outage_of_the_cluster(fleet: Fleet) -> None:
    ttl = 2 * TTL

    async def story(temporal: Client) -> None:
        runs = [await start(temporal, PYTHON, each, ttl=ttl, wait="signal") for each in workers]
        await asyncio.gather(*map(await_wait, runs))

        def has_failed(activities: dict[str, Any]) -> bool:
            failure = activities["epochd.renew"].last_failure
            return failure.application_failure_info.type not in ("", "EpochdRenewed")

        with fleet.site.cluster_paused():
            await asyncio.gather(*(await_pending(run, has_failed) for run in runs))
        await asyncio.sleep(1.5 * ttl)
        await asyncio.gather(*map(finish, runs))

    with fleet.serving(*MAIN_KINDS) as workers:
        side_by_side(story)


def test_renewals_end_at_a_terminate_a_cancel_a_pause_or_a_revoke(fleet: Fleet) -> None:
    async def story(temporal: Client, language: str, queue: str, how: str) -> None:
        run = await start(temporal, language, queue, wait="signal")
        await await_wait(run)
        if how == "pause":
            await operate(run, "workflow", "pause")
            await await_free(run)
            await operate(run, "workflow", "unpause")
            await await_pending(run, lambda activities: not activities)
            await run.signal("go")
        elif how == "revoke":
            await asyncio.to_thread(epochctl, "revoke", run.id)
            await await_pending(run, lambda activities: not activities)
            await run.signal("go")
        else:
            await getattr(run, how)()
        with pytest.raises(WorkflowFailureError) as raised:
            await run.result()
        assert how in ("terminate", "cancel") or "GrantLost" in str(raised.value.cause.__cause__)
        await await_free(run)

    with fleet.serving(*MAIN_KINDS) as workers:
        side_by_side(story, LANGUAGES, workers, ("terminate", "cancel", "pause", "revoke"))


def test_an_activity_keeps_its_grants_until_its_raised_time_out(fleet: Fleet) -> None:
    async def story(temporal: Client, queue: str) -> None:
        # The SDK drops the outcome of an attempt that ends over 5 s after its first time-out.
        for ttl in (0, HOUR):
            run = await start(temporal, PYTHON, queue, ttl=ttl, timeout=10, work_seconds=11)
            await change_time_out(run, HOUR)
            await run.result()
        for ending in ("time-out", "cancel"):
            run = await start(temporal, PYTHON, queue, ttl=0, timeout=10, work_seconds=HOUR)
            await change_time_out(run, HOUR)
            await asyncio.sleep(20)
            assert await asyncio.to_thread(holder_of, run.id) is not None, queue
            await (run.cancel() if ending == "cancel" else change_time_out(run, 1))
            await await_free(run)

    with fleet.serving(*KINDS) as workers:
        side_by_side(story, workers, seconds=80)


def test_workflows_that_are_never_retried_count_against_no_limit(fleet: Fleet) -> None:
    def retried_tasks() -> int:
        (principal,) = epochctl("permission", "list")["principals"]
        assert principal["limits"]["tasks"] == TASKS_MAX
        return int(principal.get("tasks") or 0)

    async def story(temporal: Client, queue: str) -> None:
        languages = LANGUAGES * TASKS_MAX
        runs = [await start(temporal, each, queue, ttl=HOUR, wait="signal") for each in languages]
        await asyncio.gather(*map(await_wait, runs))
        await asyncio.gather(*map(finish, runs))
        for language, ttl in zip(languages * 2, itertools.cycle((HOUR, HOUR, 0))):
            await (await start(temporal, language, queue, ttl=ttl)).result()

    with fleet.serving(*MAIN_KINDS) as workers:
        side_by_side(story, workers)
    assert retried_tasks() == 0
