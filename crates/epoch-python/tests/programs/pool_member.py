"""Runs a scheduler or a host of the guide's platform, with a short TTL.

The arguments are the role, the name, the database's URL, and the numbers of tasks and of steps.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import random
import signal
import sys
import time

import pool

import epochd

role, name, url = sys.argv[1:4]
tasks, steps = map(int, sys.argv[4:])
epochd.connect = functools.partial(epochd.connect, ttl=2)
logging.disable(logging.WARNING)


def agent(prompt: str, notes: list[str], sandbox: epochd.Grant) -> tuple[str, bool]:
    time.sleep(random.uniform(0, 0.2))
    return f"{prompt}.{len(notes)}", len(notes) + 1 >= steps


if role == "scheduler":
    asyncio.run(pool.schedule(name, url, {id: str(id) for id in range(tasks)}))
else:
    host = pool.Host(name, url, [f"sandboxes/{number}" for number in range(4)], agent)
    signal.signal(signal.SIGTERM, host.drain)
    host.serve()
