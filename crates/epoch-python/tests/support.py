"""What the tests share: the command line, waiting, and worker processes."""

from __future__ import annotations

import asyncio
import functools
import gzip
import json
import os
import subprocess
import sys
import time
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Callable

import epochd

#: The time-out of each step, in seconds. A step that takes this long has hung.
PATIENCE = 60
IS_LONG = os.environ.get("EPOCHD_LONG") == "1"
#: The version of the PostgreSQL guard in epochd 0.2.0.
LAST_RELEASES_GUARD = 21
TESTS = Path(__file__).parent
EXAMPLES = TESTS.parents[1] / "epochd/docs/examples"


def in_event_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Lets pytest run a coroutine function."""

    @functools.wraps(test)
    def run(*args: Any, **kwargs: Any) -> None:
        asyncio.run(asyncio.wait_for(test(*args, **kwargs), PATIENCE))

    return run


def epochctl(*arguments: str) -> Any:
    command = [os.environ["EPOCHCTL_BIN"], "-o", "json", *arguments]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout)


def guard_sql(version: int | None = None) -> str:
    """Returns the script that installs the PostgreSQL guard, by default today's."""
    if version is None:
        return str(epochctl("guard", "sql")["sql"])
    sample = TESTS.parents[2] / "tests/samples/guard-steps.sql.gz"
    steps = gzip.decompress(sample.read_bytes()).decode().split("\nCOMMIT;\n")
    return "".join(f"{step}\nCOMMIT;\n" for step in steps[:version])


def holder_of(scope: str) -> str | None:
    holder: str | None = epochctl("get", scope).get("holder")
    return holder


def waiting_for(scope: str) -> int:
    return int(epochctl("get", scope).get("waiting", 0))


def revoke(grant: epochd.Grant) -> None:
    epochctl("revoke", grant.scope, "--epoch", str(grant.epoch))


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.01)


def former_grant(client: epochd.Client, scope: str) -> epochd.Grant:
    """Returns a grant that has ended, but whose certificate has not expired."""
    with client.grant(scope) as grant:
        return grant


class Worker:
    """A Python process that the test controls through lines on stdin and stdout."""

    def __init__(self, program: str, *arguments: str, package: str | None = None) -> None:
        """`package` is a folder with another version of the package under test."""
        command = [sys.executable, "-u", str(TESTS / "programs" / program), *arguments]
        pipe = subprocess.PIPE
        paths = filter(None, [package or os.environ.get("PYTHONPATH"), str(EXAMPLES)])
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
        self.process = subprocess.Popen(
            command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=environment
        )

    def read_line(self) -> str:
        assert self.process.stdout is not None
        line: str = self.process.stdout.readline()
        assert line, f"it has ended: {self.process.communicate(timeout=PATIENCE)[1]}"
        return line.rstrip("\n")

    def send_line(self, line: str = "") -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()

    def wait(self) -> tuple[int, str]:
        """Waits for the process to exit, and returns its exit code and its stderr."""
        errors = self.process.communicate(timeout=PATIENCE)[1]
        return self.process.returncode, errors


class Workers:
    def __init__(self) -> None:
        self._started: list[Worker] = []

    def start(self, program: str, *arguments: str, package: str | None = None) -> Worker:
        self._started.append(Worker(program, *arguments, package=package))
        return self._started[-1]

    def kill(self) -> None:
        for worker in self._started:
            with worker.process:
                worker.process.kill()
