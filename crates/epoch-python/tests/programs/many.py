"""Holds many grants at once, and prints what they cost this process."""

import asyncio
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import epochd

CALLS_AT_ONCE = 25

scope, count, ttl, idle_seconds = sys.argv[1], int(sys.argv[2]), sys.argv[3], float(sys.argv[4])


def resident_mib() -> float:
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


async def main() -> None:
    held: asyncio.Queue[None] = asyncio.Queue()
    release = asyncio.Event()
    # Limit concurrent calls. A burst of all calls would measure the cluster's debug build, not this
    # process.
    turns = asyncio.Semaphore(CALLS_AT_ONCE)

    async def hold(number: int) -> None:
        await turns.acquire()
        async with client.grant(f"{scope}/{number}"):
            turns.release()
            held.put_nowait(None)
            await release.wait()
            await turns.acquire()
        turns.release()

    async def all_held() -> None:
        for _ in range(count):
            await held.get()

    async with epochd.connect(ttl=ttl, deadline=30) as client:
        async with client.grant(scope):
            before_mib, started = resident_mib(), time.process_time()
        tasks = asyncio.gather(*map(hold, range(count)))
        either: list[asyncio.Future[Any]] = [tasks, asyncio.ensure_future(all_held())]
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        acquired = time.process_time()
        await asyncio.sleep(idle_seconds)
        costs = {
            "MiB before": before_mib,
            "MiB with the grants": resident_mib(),
            "threads": len(os.listdir("/proc/self/task")),
            "CPU seconds to acquire": acquired - started,
            "CPU percent to hold": (time.process_time() - acquired) / idle_seconds * 100,
        }
        print(json.dumps({name: round(cost, 2) for name, cost in costs.items()}))
        await asyncio.to_thread(input)
        release.set()
        await tasks


asyncio.run(main())
