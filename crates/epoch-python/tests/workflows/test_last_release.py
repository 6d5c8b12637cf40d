"""Workers of the last release and of today meet on Temporal.

The retries of an activity with a grant of its own may move between them. A run with steps may not.

EPOCHD_LAST_WHEEL names the folder into which the last release's Python package is installed.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from job_site import Site
from run_stage import failure_of
from support import PATIENCE, holder_of, until
from temporal_operator import Run, Temporal
from temporal_workflows import Plan
from worker_programs import PYTHON, TYPESCRIPT, Programs, start_worker

OLD, NEW = "old", "new"
UPGRADE_STEP = '(upgrade step "Number the steps of a run" in the changelog of 0.3.0)'


@pytest.fixture(scope="module")
def programs() -> Iterator[Programs]:
    with Programs() as programs:
        yield programs


@pytest.fixture(scope="module")
def temporal(site: Site) -> Temporal:
    return Temporal(site)


def start(
    site: Site, programs: Programs, release: str, language: str, name: str, *arguments: str
) -> subprocess.Popen[Any]:
    if language == PYTHON:
        command = (programs.python if release == NEW else programs.last_python)(name)
    else:
        compiled = programs.typescript if release == NEW else programs.last_typescript
        command = compiled(name.replace("_", "-"))
    worker, (is_new,) = start_worker(site, *command, *arguments)
    assert json.loads(is_new) == (release == NEW), "the worker has the wrong package"
    return worker


class Attempt:
    """An attempt that holds its grant and has raised its barrier. It waits before its write."""

    def __init__(self, stack: ExitStack, listener: socket.socket) -> None:
        self._connection = stack.enter_context(listener.accept()[0])
        self._connection.settimeout(PATIENCE)
        self._lines = stack.enter_context(self._connection.makefile("r"))
        identity = json.loads(self._lines.readline())
        self.pid, self.count = identity["pid"], identity["attempt"]
        assert self.go_on() == "write"

    def go_on(self) -> str:
        """Returns the next point that the attempt reaches, or "" at its end."""
        self._connection.sendall(b"\n")
        return self._lines.readline().strip()


@pytest.mark.parametrize("writer", [0, 1, 2], ids=lambda index: f"attempt_{index + 1}_writes")
@pytest.mark.parametrize("first", [OLD, NEW], ids=lambda release: f"{release}_first")
@pytest.mark.parametrize(
    ("old", "new"),
    [(PYTHON, PYTHON), (TYPESCRIPT, TYPESCRIPT), (PYTHON, TYPESCRIPT), (TYPESCRIPT, PYTHON)],
)
def test_a_retry_on_the_other_release_replaces_its_attempt_and_has_one_effect(
    site: Site, temporal: Temporal, programs: Programs, old: str, new: str, first: str, writer: int
) -> None:
    """Three attempts alternate between the releases.

    Each worker has one slot, so the retry of a hanging attempt must go to the other worker. The
    operator times the attempts out, so they know of no deadline, and only a retry can stop them.
    """
    id = uuid.uuid4().hex
    releases = [first, NEW if first == OLD else OLD, first]
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(PATIENCE)
        os.environ["STEPS_PORT"] = str(listener.getsockname()[1])
        run = Run(temporal, Plan(id, [id]))
        pids: dict[str, int] = {}
        zombie = None
        for index, release in enumerate(releases):
            if release not in pids:
                language = old if release == OLD else new
                worker = start(site, programs, release, language, "release_worker", id, release)
                stack.callback(worker.kill)
                pids[release] = worker.pid
            if zombie:
                run.time_out(id)
                run.unpause()
            attempt = Attempt(stack, listener)
            assert (attempt.pid, attempt.count) == (pids[release], index + 1)
            if zombie:
                if index - 1 != writer:
                    assert zombie.go_on() in ("failed Superseded", "failed AttemptReplaced")
                assert zombie.go_on() == ""
            if index == writer or index == len(releases) - 1:
                assert attempt.go_on() == "committed"
            zombie = attempt
        assert attempt.go_on() == ""
        assert run.result() == releases[-1]
    assert site.bodies("job", id) == [releases[writer]]
    late_writers = len({0, 1} - {writer})
    assert site.refusals(f"jobs/{id}") == ["EPOCH_SUPERSEDED"] * late_writers


def open_run(temporal: Temporal, queue: str) -> Any:
    """Returns a run that holds the scope `jobs/QUEUE`, and waits between its two steps."""
    start = temporal.client.start_workflow("twoSteps", f"jobs/{queue}", id=queue, task_queue=queue)
    run = temporal.wait(start)

    def has_run_a_step() -> bool:
        events = temporal.wait(run.fetch_history()).events
        done = sum(event.HasField("activity_task_completed_event_attributes") for event in events)
        return done == 2 and events[-1].HasField("workflow_task_completed_event_attributes")

    until(has_run_a_step)
    return run


@pytest.mark.parametrize("is_old_worker_gone", [False, True])
@pytest.mark.parametrize("language", [PYTHON, TYPESCRIPT])
def test_a_run_of_the_last_release_stops_with_its_upgrade_step(
    site: Site, temporal: Temporal, programs: Programs, language: str, is_old_worker_gone: bool
) -> None:
    """Either the old worker sends its header to a new one, or a new worker replays the run."""
    queue = uuid.uuid4().hex
    next_queue = queue if is_old_worker_gone else f"{queue}-new"
    with ExitStack() as stack:
        old = start(site, programs, OLD, language, "release_runs", queue)
        stack.callback(old.kill)
        run = open_run(temporal, queue)
        if is_old_worker_gone:
            old.kill()
        stack.callback(start(site, programs, NEW, language, "release_runs", next_queue).kill)
        temporal.wait(run.signal("go", next_queue))
        failure = temporal.wait(failure_of(run))
    assert (failure.type, failure.message.endswith(UPGRADE_STEP)) == ("UsageError", True)
    assert holder_of(f"jobs/{queue}") is None


@pytest.mark.parametrize(("old", "new"), [(PYTHON, TYPESCRIPT), (TYPESCRIPT, PYTHON)])
def test_an_old_worker_leaves_a_new_runs_step_to_its_retry(
    site: Site, temporal: Temporal, programs: Programs, old: str, new: str
) -> None:
    queue, next_queue = uuid.uuid4().hex, uuid.uuid4().hex
    with ExitStack() as stack:
        stack.callback(start(site, programs, NEW, new, "release_runs", queue).kill)
        old_worker = start(site, programs, OLD, old, "release_runs", next_queue)
        stack.callback(old_worker.kill)
        run = open_run(temporal, queue)
        temporal.wait(run.signal("go", next_queue))

        def has_failed_once() -> bool:
            described = temporal.wait(run.describe()).raw_description
            assert not described.workflow_execution_info.HasField("close_time")
            return any(each.HasField("last_failure") for each in described.pending_activities)

        until(has_failed_once)
        old_worker.terminate()
        old_worker.wait()
        stack.callback(start(site, programs, NEW, old, "release_runs", next_queue).kill)
        assert temporal.wait(run.result()) is True
