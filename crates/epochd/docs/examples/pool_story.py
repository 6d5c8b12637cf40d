"""Stages a drain, a kill and a pause for the platform in pool.py. Run: scripts/example pool

`DATABASE_URL` is the superuser's, for an empty database. With arguments, this program is one of the
story's processes.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import epochd
import pool
import psycopg
from epochd.testing import Cluster
from psycopg.conninfo import make_conninfo

URL = os.environ["DATABASE_URL"]
STEPS = ["outline", "draft", "review"]


def play(role: str, name: str) -> None:
    def agent(prompt: str, notes: list[str], sandbox: epochd.Grant) -> tuple[str, bool]:
        step = STEPS[len(notes)]
        input(f"{name} works on the {step} in a sandbox\n")  # until the story goes on
        return f"{step} by {name}", step == STEPS[-1]

    logging.basicConfig(stream=sys.stdout)
    url = make_conninfo(URL, user=role)
    if role == "scheduler":
        asyncio.run(pool.schedule(name, url, {1: "write the report"}))
    else:
        host = pool.Host(name, url, ["sandboxes/1", "sandboxes/2"], agent)
        signal.signal(signal.SIGTERM, host.drain)
        print("ready")
        host.serve()


class Actor(subprocess.Popen[str]):
    def __init__(self, stage: ExitStack, role: str, name: str) -> None:
        command = [sys.executable, "-u", __file__, role, name]
        super().__init__(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stage.enter_context(self)
        stage.callback(self.kill)
        if role == "host":
            self.line()  # so that no handle expires while its next host starts

    def line(self) -> str:
        assert self.stdout is not None
        return self.stdout.readline().strip() or sys.exit(f"{self.args!r} has ended")

    def finish_step(self) -> None:
        print(file=self.stdin, flush=True)


def tell(stage: ExitStack) -> None:
    cluster = stage.enter_context(Cluster())
    db = stage.enter_context(psycopg.connect(URL, autocommit=True))
    db.execute("CREATE ROLE scheduler LOGIN; CREATE ROLE host LOGIN")
    cluster.install_guard(URL, writers="host")
    db.execute(Path(__file__).with_name("pool.sql").read_bytes())
    client = stage.enter_context(epochd.connect())
    leaders = (leader.holder for leader in client.follow("scheduler") if leader)

    first_scheduler = Actor(stage, "scheduler", "scheduler-1")
    a = Actor(stage, "host", "host-a")
    print(next(leaders), "is elected")
    Actor(stage, "scheduler", "scheduler-2")
    print(a.line())

    b = Actor(stage, "host", "host-b")
    with client.watch("tasks/1") as events:
        a.terminate()
        a.finish_step()
        handover = next(events)
    print(f"host-a drains, and {handover.scope} is {handover.kind} to {handover.holder}")
    print(b.line())

    # `expire` spares the story the wait for the TTL.
    first_scheduler.kill()
    cluster.expire("scheduler")
    print("scheduler-1 is killed, and", next(leaders), "is elected")

    b.send_signal(signal.SIGSTOP)
    os.waitpid(b.pid, os.WUNTRACED)
    c = Actor(stage, "host", "host-c")
    cluster.expire("tasks/1")
    print("host-b is paused, and", c.line())
    b.finish_step()
    b.send_signal(signal.SIGCONT)
    b.line()
    [(holder, reason)] = db.execute("SELECT holder, reason FROM epoch_guard.refusals")
    print(f"{holder} wakes up, and its write is refused: {reason}")

    with client.watch("tasks/1") as events:
        c.finish_step()
        print(c.line())
        c.finish_step()
        next(events)
    [(notes,)] = db.execute("SELECT notes FROM task WHERE is_done")
    print("the task is done:", ", ".join(notes))


if __name__ == "__main__":
    if sys.argv[1:]:
        play(*sys.argv[1:])
    else:
        with ExitStack() as stage:
            tell(stage)
