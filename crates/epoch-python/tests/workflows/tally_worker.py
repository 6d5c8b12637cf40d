"""A Temporal worker for `tally_workflows`. Arguments: KIND BUG.

KIND is "thread" or "async", and says how the write step runs. BUG is a `Bug`, or empty. The steps
ignore every cancellation, so that a replaced step always tries its write.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from typing import Callable
from unittest import mock

from psycopg_pool import AsyncConnectionPool, ConnectionPool
from step_link import identity, linked
from tally_journal import Bug
from tally_workflows import STEPS, AddOne, AddOneWithTwoGrants, Reading
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import PollerBehaviorSimpleMaximum, Worker

from epochd import current_grant
from epochd.temporal import EpochdPlugin, _wire
from epochd.temporal._positions import Positions

READ = "SELECT * FROM read_tally(%s, %s)"
WRITE = "SELECT write_tally(%s, %s, %s, %s)"
#: Each open poll of a paused worker swallows a task until that task times out.
POLLS = PollerBehaviorSimpleMaximum(2)
SLOTS = 100

kind, bug = sys.argv[1], Bug(sys.argv[2]) if sys.argv[2] else None
pool = AsyncConnectionPool(os.environ["DATABASE_URL"], max_size=15, open=False)
blocking_pool = ConnectionPool(os.environ["DATABASE_URL"], max_size=15, open=kind == "thread")
threads = ThreadPoolExecutor(SLOTS)
_begin = Positions.begin


async def stubbornly(reach: Callable[[str], None], point: str) -> None:
    waiting = asyncio.wrap_future(threads.submit(reach, point))
    while not waiting.done():
        with suppress(asyncio.CancelledError):
            await asyncio.shield(waiting)


@activity.defn
async def read(tally: str) -> Reading:
    grant = current_grant()
    with linked(grant) as reach:
        async with pool.connection() as db:
            ((position, value),) = await (
                await db.execute(READ, [tally, identity(grant)])
            ).fetchall()
        await stubbornly(reach, "read")
        return Reading(position=position, value=value)


@activity.defn(name="write")
async def write_async(tally: str, reading: Reading) -> None:
    grant = current_grant()
    with linked(grant) as reach:
        await stubbornly(reach, "write")
        intent = grant.task_intent()
        async with pool.connection() as db, grant.transaction(db, intent=intent) as admission:
            if not admission.replayed:
                await db.execute(WRITE, _change(tally, reading))
            await stubbornly(reach, "replayed" if admission.replayed else "transaction")
        await stubbornly(reach, "committed")


@activity.defn(name="write", no_thread_cancel_exception=True)
def write_in_thread(tally: str, reading: Reading) -> None:
    grant = current_grant()
    with linked(grant) as reach:
        reach("write")
        intent = None if bug is Bug.NO_INTENT else grant.task_intent()
        with blocking_pool.connection() as db, grant.transaction(db, intent=intent) as admission:
            if not admission.replayed:
                db.execute(WRITE, _change(tally, reading))
            reach("replayed" if admission.replayed else "transaction")
        reach("committed")


@activity.defn(name="write", no_thread_cancel_exception=True)
def write_unguarded(tally: str, reading: Reading) -> None:
    with linked(current_grant()) as reach, blocking_pool.connection() as db:
        reach("write")
        db.execute(WRITE, _change(tally, reading))
        if bug is Bug.NO_COMMIT:
            db.rollback()


def _change(tally: str, reading: Reading) -> list[object]:
    return [tally, identity(current_grant()), reading["position"], reading["value"] + 1]


def _begin_beside_all(positions: Positions, now_ms: int) -> _wire.Position:
    return _wire.Position(step=_begin(positions, now_ms)["step"], beside_from=1, given_up=[])


async def main() -> None:
    # The faults make many activities fail, and each failure would log a warning.
    logging.basicConfig(level=logging.ERROR)
    logging.getLogger("psycopg").setLevel(logging.ERROR)
    write: Callable[..., object] = write_in_thread if kind == "thread" else write_async
    if bug in (Bug.NO_GUARD, Bug.NO_COMMIT):
        write = write_unguarded
    if bug is Bug.SHARED_EPOCH:
        mock.patch.object(Positions, "begin", _begin_beside_all).start()
    temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    workflows = Worker(
        temporal,
        task_queue="python",
        workflows=[AddOneWithTwoGrants if bug is Bug.GRANT_IN_EACH_STEP else AddOne],
        sticky_queue_schedule_to_start_timeout=timedelta(seconds=1),
        workflow_task_poller_behavior=POLLS,
        # Temporal's deadlock detection would take each pause for a deadlock.
        debug_mode=True,
        plugins=[EpochdPlugin()],
    )
    steps = Worker(
        temporal,
        task_queue=STEPS,
        activities=[read, write],
        activity_executor=threads,
        max_concurrent_activities=SLOTS,
        activity_task_poller_behavior=POLLS,
        plugins=[EpochdPlugin(barriers=[pool])],
    )
    async with pool:
        print("ready", flush=True)
        await asyncio.gather(workflows.run(), steps.run())


if __name__ == "__main__":
    asyncio.run(main())
