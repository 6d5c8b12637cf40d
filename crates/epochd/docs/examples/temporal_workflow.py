"""A Temporal workflow that reads in one activity and writes in the next, and loses no update.

It needs TEMPORAL_ADDRESS, and libpq's variables, such as PGHOST.
"""

import asyncio
import os
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

with workflow.unsafe.imports_passed_through():
    from epochd import current_grant
    from epochd.temporal import EpochdPlugin, workflow_grant
    from psycopg_pool import AsyncConnectionPool

pool = AsyncConnectionPool(open=False)
MINUTE = timedelta(minutes=1)


@workflow.defn
class Add:
    @workflow.run
    async def run(self, id: str, amount: int) -> None:
        async with workflow_grant(f"counters/{id}"):
            value = await workflow.execute_activity(read, id, start_to_close_timeout=MINUTE)
            total = [id, value + amount]
            await workflow.execute_activity(write, args=total, start_to_close_timeout=MINUTE)


@activity.defn
async def read(id: str) -> int:
    async with pool.connection() as db:
        found = await db.execute("SELECT value FROM counter WHERE id = %s", [id])
        (value,) = await anext(found)
        return int(value)


@activity.defn
async def write(id: str, value: int) -> None:
    async with pool.connection() as db, current_grant().transaction(db):
        await db.execute("UPDATE counter SET value = %s WHERE id = %s", [value, id])


async def main() -> None:
    temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    async with pool:
        worker = Worker(
            temporal,
            task_queue="counters",
            workflows=[Add],
            activities=[read, write],
            plugins=[EpochdPlugin(barriers=[pool])],
        )
        await worker.run()


if __name__ == "__main__":
    asyncio.run(main())
