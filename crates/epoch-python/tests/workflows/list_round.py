"""One round: a few jobs take turns on one list, and a seed decides where each attempt hangs.

The round plays the job queue, the step engine and the operator. An attempt that it has given up is
a zombie, and goes on at a later point of some other attempt.
"""

from __future__ import annotations

import itertools
import json
import random
import select
import socket
from collections import Counter, deque
from collections.abc import Sequence
from typing import Any, Callable, NamedTuple

from list_orders import ACTIONS, UPDATES, Order, Report
from support import PATIENCE

FAULTS_PER_JOB_MAX = 2
#: The chances at each point: that the attempt hangs there, and that a zombie goes on first.
_FAULT_CHANCE, _WAKE_CHANCE = 0.15, 0.3
_UNAWARE_CHANCE = 0.8
#: While a zombie is in its transaction, another attempt gets this long to overtake it. A barrier
#: prevents that, so the time only decides when the zombie goes on.
_OVERTAKE_SECONDS = 0.2


class Worker(NamedTuple):
    language: str
    port: int


class Attempt:
    def __init__(self, worker: Worker, order: Order) -> None:
        self.order = order
        #: The latest report. It is empty while the attempt is on its way to the next point.
        self.report: Report = {}
        self._socket = socket.create_connection(("127.0.0.1", worker.port), PATIENCE)
        self._lines = self._socket.makefile("rb")
        self._socket.sendall(f"{json.dumps(order)}\n".encode())

    @property
    def point(self) -> str | None:
        return self.report.get("point")

    def go_on(self) -> None:
        self.report = {}
        self._socket.sendall(b"\n")

    def reports_within(self, seconds: float) -> bool:
        return bool(select.select([self._socket], [], [], seconds)[0])

    def receive(self) -> None:
        self.report = json.loads(self._lines.readline())
        if self.point is None:
            self.close()

    def close(self) -> None:
        self._lines.close()
        self._socket.close()


class _Revoked(Exception):  # noqa: N818 - no error
    """The job has lost its grant, and starts again after the other jobs."""


class Round:
    def __init__(
        self,
        base: Order,
        workers: Sequence[Worker],
        draws: random.Random,
        revoke: Callable[[], None],
        stored: Callable[[], list[str]],
    ) -> None:
        self._base, self._workers, self._draws = base, workers, draws
        self._revoke, self._stored = revoke, stored
        self._zombies: list[Attempt] = []
        self._acknowledged: set[str] = set()
        self._faults: Counter[str] = Counter()
        self.figures: Counter[str] = Counter()
        #: The name of each broken promise, with the words or errors that break it.
        self.violations: dict[str, list[str]] = {}

    def play(self, job_count: int, is_in_steps: bool) -> None:
        jobs = [f"{self._base['id']}-{number}" for number in range(job_count)]
        queue = deque(jobs)
        while queue:
            job = queue.popleft()
            try:
                if is_in_steps:
                    self._run_steps(job)
                else:
                    self._run({"job": job, "operation": "alone"})
            except _Revoked:
                queue.append(job)
            else:
                self._check(self._acknowledged)
        while self._zombies:
            self._advance(self._draws.choice(self._zombies))
        self._check({f"{job}.{name}" for job, name in itertools.product(jobs, UPDATES + ACTIONS)})

    def _check(self, expected: set[str]) -> None:
        stored = Counter(self._stored())
        for word in sorted(expected - set(stored)):
            self._violate("lost update" if word.endswith(UPDATES) else "skipped action", word)
        for word in (word for word, count in stored.items() if count > 1):
            self._violate("doubled action", word)

    def _violate(self, promise: str, detail: str) -> None:
        self.violations.setdefault(promise, []).append(detail)

    def _run_steps(self, job: str) -> None:
        (handle,) = self._run({"job": job, "operation": "begin"})
        positions = itertools.count(1)

        def step(operation: str, beside_from: int | None = None, **fields: Any) -> Any:
            position = next(positions)
            place = {"handle": handle, "step": position, "beside_from": beside_from or position}
            return {"job": job, "operation": operation, **place, **fields}

        for name in UPDATES:
            (reading,) = self._run(step("read"))
            self._run(step("update", name=name, reading=reading))
        first = step("act", name=ACTIONS[0])
        self._run(first, step("act", first["step"], name=ACTIONS[1]))
        self._run(step("finish"))

    def _run(self, *orders: Order) -> list[Any]:
        """Runs orders side by side, each until an attempt has ended. Returns their results."""
        attempts = [self._start(order) for order in orders]
        while waiting := [attempt for attempt in attempts if attempt.point]:
            attempt = self._draws.choice(waiting)
            has_budget = self._faults[attempt.order["job"]] < FAULTS_PER_JOB_MAX
            if has_budget and self._draws.random() < _FAULT_CHANCE:
                attempts[attempts.index(attempt)] = self._replace(attempt, waiting)
                continue
            # At "commit" the attempt has the fence's lock, for which a zombie would wait.
            while self._zombies and attempt.point != "commit":
                if self._draws.random() >= _WAKE_CHANCE:
                    break
                self._advance(self._draws.choice(self._zombies))
            self._advance(attempt)
        for attempt in attempts:
            if "error" in attempt.report:
                self._violate("failed job", f"{attempt.order}: {attempt.report['error']}")
        return [attempt.report.get("result") for attempt in attempts]

    def _replace(self, hanging: Attempt, waiting: list[Attempt]) -> Attempt:
        """Returns the retry of an attempt that hangs, or revokes the grant of its job."""
        self._faults[hanging.order["job"]] += 1
        where = "after a write" if hanging.point == "stored" else f"before a {hanging.point}"
        self.figures[f"attempts paused {where}"] += 1
        if self._draws.random() < 0.5:
            self._zombies.append(hanging)
            return self._start(hanging.order)
        self._zombies += waiting
        self._revoke()
        self.figures["grants revoked"] += 1
        raise _Revoked

    def _start(self, order: Order) -> Attempt:
        worker = self._draws.choice(self._workers)
        own: Order = {
            "attempt": self._faults[order["job"]] + 1,
            "is_unaware": self._draws.random() < _UNAWARE_CHANCE,
        }
        self.figures[f"attempts in {worker.language}"] += 1
        attempt = Attempt(worker, {**self._base, **order, **own})
        self._await(attempt)
        return attempt

    def _advance(self, attempt: Attempt) -> None:
        left = attempt.point
        attempt.go_on()
        self._await(attempt)
        if attempt in self._zombies and attempt.point is None:
            self._zombies.remove(attempt)
            if "error" in attempt.report and left in ("resume", "write"):
                self.figures[f"late {left}s refused"] += 1
                self.figures[f"late {left}s refused: {attempt.report['error'].split(':')[0]}"] += 1

    def _await(self, attempt: Attempt) -> None:
        for zombie in self._zombies.copy():
            if zombie.point == "commit" and not attempt.reports_within(_OVERTAKE_SECONDS):
                self.figures["late commits that a successor waited for"] += 1
                self._advance(zombie)
        attempt.receive()
        if "word" in attempt.report:
            self._acknowledged.add(attempt.report["word"])
