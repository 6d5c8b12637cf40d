"""Workers of the last release and of today share a task queue, and retries move between them.

EPOCHD_LAST_WHEEL names the folder into which the last release's Python package is installed.
"""

from __future__ import annotations

import json
import os
import socket
import uuid
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from job_site import Site
from support import PATIENCE
from temporal_operator import Run, Temporal
from temporal_workflows import Plan
from worker_programs import PYTHON, TYPESCRIPT, Programs, start_worker

OLD, NEW = "old", "new"


@pytest.fixture(scope="module")
def programs() -> Iterator[Programs]:
    with Programs() as programs:
        yield programs


@pytest.fixture(scope="module")
def temporal(site: Site) -> Temporal:
    return Temporal(site)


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
    """Three attempts alternate, because the releases number a retry in different ways.

    Each worker has one slot, so the retry of a hanging attempt must go to the other worker. The
    operator times the attempts out, so they know of no deadline, and only a retry can stop them.
    """
    id = uuid.uuid4().hex
    releases = [first, NEW if first == OLD else OLD, first]
    commands = {
        (OLD, PYTHON): lambda: programs.last_python("release_worker"),
        (OLD, TYPESCRIPT): lambda: programs.last_typescript("release-worker"),
        (NEW, PYTHON): lambda: programs.python("release_worker"),
        (NEW, TYPESCRIPT): lambda: programs.typescript("release-worker"),
    }
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(PATIENCE)
        os.environ["STEPS_PORT"] = str(listener.getsockname()[1])
        run = Run(temporal, Plan(id, [id]))
        pids: dict[str, int] = {}
        zombie = None
        for index, release in enumerate(releases):
            if release not in pids:
                command = commands[release, old if release == OLD else new]()
                worker, (is_new,) = start_worker(site, *command, id, release)
                stack.callback(worker.kill)
                assert json.loads(is_new) == (release == NEW), "the worker has the wrong package"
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
