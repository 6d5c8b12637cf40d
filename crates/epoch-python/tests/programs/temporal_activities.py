"""A Temporal worker whose one activity runs the test's commands. Arguments: QUEUE KIND GATEWAY.

Each attempt connects to the test's socket, and answers each command there with one line of JSON.
"""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import os
import socket
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import httpx
import psycopg
from temporalio import activity
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import SharedStateManager, Worker

import epochd
from epochd.temporal import EpochdPlugin

queue, kind, gateway_url = sys.argv[1:]
client = epochd.connect(holder=queue)
mail = epochd.Gateway(gateway_url)
http = httpx.Client(base_url=mail.url, timeout=None)


class Steps(ExitStack):
    def __init__(self, id: str, port: int) -> None:
        super().__init__()
        self._id = id
        self._db = self.enter_context(psycopg.connect(os.environ["DATABASE_URL"]))
        test = self.enter_context(socket.create_connection(("127.0.0.1", port)))
        self._test = self.enter_context(test.makefile("rw"))
        self._block = self.enter_context(ExitStack())

    def run(self) -> str:
        answer: object = activity.info().attempt
        while True:
            print(json.dumps(answer), file=self._test, flush=True)
            command = self._test.readline().strip()
            if command == "return":
                return queue
            if command in ("fail", ""):
                raise ApplicationError(f"{queue} has failed", non_retryable=True)
            try:
                answer = getattr(self, command)()
            except epochd.Error as error:
                answer = error.reason

    def hold(self) -> float:
        """Acquires the scope with the default settings, and returns the milliseconds it took."""
        asked = time.perf_counter()
        self._grant = self._block.enter_context(client.grant(f"jobs/{self._id}"))
        return (time.perf_counter() - asked) * 1000

    def barriers(self) -> None:
        self._grant.advance(self._db)
        mail.bind(self._grant, http).post("/.epoch/barrier").raise_for_status()

    def write(self) -> str:
        with self._grant.transaction(self._db, intent=self._grant.task_intent()) as admission:
            if not admission.replayed:
                self._db.execute("INSERT INTO job VALUES (%s, %s)", (self._id, queue))
        return "replayed" if admission.replayed else "done"

    def send(self) -> str:
        key = {"Idempotency-Key": self._grant.task_intent("mail")}
        sent = mail.bind(self._grant, http).post("/mail", json={"to": self._id}, headers=key)
        return "replayed" if "Idempotent-Replayed" in sent.raise_for_status().headers else "done"

    def leave(self) -> None:
        self._block.close()


@activity.defn(name="job")
def blocking(id: str, port: int) -> str:
    with Steps(id, port) as steps:
        return steps.run()


@activity.defn(name="job")
async def awaited(id: str, port: int) -> str:
    return await asyncio.to_thread(blocking, id, port)


async def main() -> None:
    options: dict[str, Any] = {"activities": [awaited if kind == "async" else blocking]}
    if kind == "thread":
        options["activity_executor"] = ThreadPoolExecutor(1)
    elif kind == "process":
        spawn = multiprocessing.get_context("spawn")
        options["activity_executor"] = ProcessPoolExecutor(1, spawn)
        options["shared_state_manager"] = SharedStateManager.create_from_multiprocessing(
            spawn.Manager()
        )
    temporal = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    # With one slot, the next activity starts only after the previous one has reported its result or
    # withheld it.
    async with Worker(
        temporal, task_queue=queue, plugins=[EpochdPlugin()], max_concurrent_activities=1, **options
    ):
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main())
