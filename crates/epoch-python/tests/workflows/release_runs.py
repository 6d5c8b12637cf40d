"""A Temporal worker whose workflow holds a scope for two steps. Argument: QUEUE.

It may use only what the last release exports. Its first line says whether its package is newer.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import os
import sys
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

import epochd
from epochd.temporal import EpochdPlugin, workflow_grant

IS_NEW = "step" in inspect.signature(epochd.Client.resume).parameters
HOUR = timedelta(hours=1)


@workflow.defn(name="twoSteps", sandboxed=False)
class TwoSteps:
    _queue = ""

    @workflow.signal
    def go(self, queue: str) -> None:
        """Starts the second step on `queue`."""
        self._queue = queue

    @workflow.run
    async def run(self, scope: str) -> bool:
        async with workflow_grant(scope):
            await workflow.execute_activity(step, start_to_close_timeout=HOUR)
            await workflow.wait_condition(lambda: bool(self._queue))
            return await workflow.execute_activity(
                step, task_queue=self._queue, start_to_close_timeout=HOUR
            )


@activity.defn
async def step() -> bool:
    """Does not ask for the grant, like a step that only reads."""
    return IS_NEW


async def main() -> None:
    # Each refused step would log a warning.
    logging.basicConfig(level=logging.ERROR)
    worker = Worker(
        await Client.connect(os.environ["TEMPORAL_ADDRESS"]),
        task_queue=sys.argv[1],
        workflows=[TwoSteps],
        activities=[step],
        max_cached_workflows=0,
        plugins=[EpochdPlugin(barriers=[])],
    )
    print("ready", json.dumps(IS_NEW), flush=True)
    await worker.run()


if __name__ == "__main__":
    asyncio.run(main())
