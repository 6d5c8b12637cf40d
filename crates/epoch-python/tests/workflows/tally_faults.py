"""The faults of a run. Each one strikes while the test holds a step at a chosen point.

A step that outlives its fault is a zombie. It is held until its successor's step runs, and then
tries its write while that step waits.
"""

from __future__ import annotations

import asyncio
import functools
import signal
from collections.abc import Awaitable
from typing import Callable, NamedTuple

from tally_team import Job, Step

from epochd.temporal._wire import ACQUIRE

#: The first point of the read step, and that of the write step.
_FIRST_POINTS = ("read", "write")
_POLL_SECONDS = 0.5


class Fault(NamedTuple):
    name: str
    point: str
    #: Returns whether the fault took place.
    strike: Callable[[Job, Step], Awaitable[bool]]

    def __str__(self) -> str:
        return f"{self.name}, at {self.point}"


async def _finish(job: Job, zombie: Step) -> None:
    """Lets the zombie run to its end, and counts its refusal."""
    was_to_write = zombie.points[-1] in ("write", "transaction")
    zombie.go_on()
    await zombie.has_ended.wait()
    if was_to_write and zombie.points[-1].startswith("failed"):
        job.team.figures["late writes refused"] += 1
        job.team.figures[f"late writes refused: {zombie.points[-1].split()[1]}"] += 1


async def _try_late(job: Job, zombie: Step, trap: asyncio.Future[Step]) -> None:
    successor = await job.run_until(trap)
    await _finish(job, zombie)
    if successor is not None:
        successor.go_on()


async def _hang(job: Job, step: Step) -> bool:
    await _try_late(job, step, job.trap(*_FIRST_POINTS, other_than=step))
    return True


async def _terminate(job: Job, step: Step) -> bool:
    was_open = await job.terminate()
    trap = job.trap(*_FIRST_POINTS)
    await job.start()
    await _try_late(job, step, trap)
    return was_open


async def _reset(job: Job, step: Step, *, after: str | None) -> bool:
    trap = job.trap(*_FIRST_POINTS, other_than=step)
    await job.reset(after=after)
    await _try_late(job, step, trap)
    return True


async def _reset_after_success(job: Job, step: Step) -> bool:
    """Resets a run to its stale read, after the run has released the scope."""
    step.go_on()
    await job.run_until()
    await job.reset(after="read")
    return True


async def _kill(job: Job, step: Step) -> bool:
    await job.team.kill_and_restart(step.pid)
    return True


async def _pause(job: Job, step: Step, *, all_workers: bool = False) -> bool:
    """Pauses the step's worker until the step's retry has committed, or its grant has expired."""
    workers = job.team.workers
    paused = list(workers.values()) if all_workers else [workers[step.pid]]
    trap = job.trap("committed", other_than=step)
    session = await job.holding_session()
    for worker in paused:
        worker.send_signal(signal.SIGSTOP)
    while not trap.done() and session and await job.holding_session() == session:
        await asyncio.wait([trap], timeout=_POLL_SECONDS)
    for worker in paused:
        worker.send_signal(signal.SIGCONT)
    # The zombie's write races with its loss signal, and after an expiry with the next barrier.
    await _finish(job, step)
    if not trap.cancel():
        trap.result().go_on()
    return True


async def _kill_leader(job: Job, step: Step) -> bool:
    loop, site = asyncio.get_running_loop(), job.team.site

    def elect() -> None:
        with site.leader_killed():
            loop.call_soon_threadsafe(step.go_on)
            site.wait_for_service()

    await asyncio.to_thread(elect)
    return True


_reset_to_start = functools.partial(_reset, after=None)
_reset_to_acquire = functools.partial(_reset, after=ACQUIRE)
_reset_to_read = functools.partial(_reset, after="read")

HANG_AFTER_COMMIT = Fault("step timed out", "committed", _hang)
TERMINATE = Fault("run terminated", "write", _terminate)
RESET_BEFORE_READ = Fault("run reset to before its read", "write", _reset_to_acquire)

#: Faults of one workflow. Any number of them can take place at once.
RUN_FAULTS = (
    Fault("step timed out", "write", _hang),
    HANG_AFTER_COMMIT,
    Fault("run terminated", "read", _terminate),
    TERMINATE,
    Fault("run terminated", "transaction", _terminate),
    Fault("run terminated", "committed", _terminate),
    Fault("run reset to its start", "write", _reset_to_start),
    Fault("run reset to its start", "transaction", _reset_to_start),
    RESET_BEFORE_READ,
    Fault("run reset to after its read", "write", _reset_to_read),
    Fault("run reset to after its read", "transaction", _reset_to_read),
    Fault("run reset to after its read", "committed", _reset_to_read),
    Fault("run reset after its success", "committed", _reset_after_success),
)
#: Faults that also hit all other workflows, wherever those are. They take place one at a time.
PROCESS_FAULTS = (
    Fault("worker killed", "transaction", _kill),
    Fault("worker killed", "committed", _kill),
    Fault("worker paused past the step's time-out", "write", _pause),
    Fault("worker paused past the step's time-out", "transaction", _pause),
    Fault("both workers paused past the TTL", "write", functools.partial(_pause, all_workers=True)),
    Fault("leader killed", "write", _kill_leader),
)
