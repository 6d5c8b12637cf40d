"""A Temporal worker for `wait_workflows`. Arguments: QUEUE KIND.

KIND is "workflows", or says how the one activity slot runs: "async", "blocking", "thread" or
"process". The worker starts at a line on stdin, and SIGTERM stops it after its activity. The
activity ignores cancellations.
"""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import os
import signal
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.client import Client
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.worker import SharedStateManager, Worker
from wait_workflows import Wait

import epochd
from epochd.temporal import EpochdPlugin

#: In a cluster without permissions, only a holder of this name counts against a principal's limits.
client = epochd.connect(holder="workers", barriers=[])


@activity.defn(name="work", no_thread_cancel_exception=True)
def work(plan: dict[str, Any]) -> None:
    if plan["wait"] == "back-off" and activity.info().attempt == 1:
        raise ApplicationError("the first attempt fails", category=ApplicationErrorCategory.BENIGN)
    with contextlib.ExitStack() as stack:
        if plan["ttl_ms"]:
            grant = epochd.current_grant()
        else:
            grant = stack.enter_context(client.grant(plan["scope"], ttl="1h"))
        end = time.monotonic() + plan["work_ms"] / 1000
        while time.monotonic() < end:
            time.sleep(0.1)
            grant.check()


@activity.defn(name="work")
async def work_async(plan: dict[str, Any]) -> None:
    working = asyncio.create_task(asyncio.to_thread(work, plan))
    while not working.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.shield(working)


@activity.defn(name="work")
async def block_the_loop(plan: dict[str, Any]) -> None:
    time.sleep(plan["work_ms"] / 1000)


async def main(queue: str, kind: str) -> None:
    options: dict[str, Any] = {"activities": [work_async if kind == "async" else work]}
    if kind == "workflows":
        options = {"workflows": [Wait], "debug_mode": True}
    elif kind == "blocking":
        options["activities"] = [block_the_loop]
    elif kind == "thread":
        options["activity_executor"] = ThreadPoolExecutor(1)
    elif kind == "process":
        spawn = multiprocessing.get_context("spawn")
        options["activity_executor"] = pool = ProcessPoolExecutor(1, spawn)
        pool.submit(int).result()
        manager = SharedStateManager.create_from_multiprocessing(spawn.Manager())
        options["shared_state_manager"] = manager
    # A second worker would inherit the plugin from this client.
    temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[EpochdPlugin()])
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    print("ready", flush=True)
    sys.stdin.readline()
    async with Worker(
        temporal,
        task_queue=queue,
        max_concurrent_activities=1,
        graceful_shutdown_timeout=timedelta(hours=1),
        **options,
    ):
        await stopping.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
