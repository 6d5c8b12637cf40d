"""A Temporal worker with one slot, whose activity writes one row. Arguments: QUEUE NAME.

It may use only what the last release exports. Its first line says whether its package is newer.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import psycopg
from release_runs import IS_NEW
from step_link import linked
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import Worker

import epochd
from epochd.temporal import EpochdPlugin

queue, name = sys.argv[1:]
client = epochd.connect()


@activity.defn(no_thread_cancel_exception=True)
def job(id: str) -> str:
    db = psycopg.connect(os.environ["DATABASE_URL"])
    with db, client.grant(f"jobs/{id}", ttl="1h", barriers=[db]) as grant, linked(grant) as reach:
        reach("write")
        with grant.transaction(db, intent=grant.task_intent()) as admission:
            if not admission.replayed:
                db.execute("INSERT INTO job VALUES (%s, %s)", (id, name))
        reach("committed")
        return name


async def main() -> None:
    # Each replaced attempt would log a warning.
    logging.basicConfig(level=logging.ERROR)
    worker = Worker(
        await Client.connect(os.environ["TEMPORAL_ADDRESS"]),
        task_queue=queue,
        activities=[job],
        activity_executor=ThreadPoolExecutor(1),
        max_concurrent_activities=1,
        plugins=[EpochdPlugin()],
    )
    print("ready", json.dumps(IS_NEW), flush=True)
    await worker.run()


if __name__ == "__main__":
    asyncio.run(main())
