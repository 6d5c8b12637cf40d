"""A Temporal worker whose retries replace stuck attempts. TEMPORAL_ADDRESS names the server."""

import asyncio
import os

import epochd
from epochd.temporal import EpochdPlugin
from psycopg import AsyncConnection
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import Worker

client = epochd.connect()


@activity.defn
async def write_report(id: str) -> None:
    db = await AsyncConnection.connect(os.environ["DATABASE_URL"])
    async with db, client.grant(f"reports/{id}", barriers=[db]) as g:
        body = f"written by attempt {g.attempt}"  # the slow work goes here
        async with g.transaction(db, intent=g.task_intent()) as admission:
            if not admission.replayed:  # an earlier attempt may have committed
                await db.execute("INSERT INTO report VALUES (%s, %s)", (id, body))


async def main() -> None:
    temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    worker = Worker(
        temporal,
        task_queue="reports",
        activities=[write_report],
        plugins=[EpochdPlugin()],  # ties each grant to its activity's attempt
    )
    await worker.run()


if __name__ == "__main__":
    asyncio.run(main())
