"""A pool of agents: an elected scheduler, and hosts that run tasks in sandboxes.

Its tables are in pool.sql. To see it run: scripts/example pool
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence

import epochd
import psycopg
from psycopg_pool import ConnectionPool

#: Does a task's next step, from its prompt and its notes so far, in a sandbox. Returns the step's
#: note, and whether the task is done.
Agent = Callable[[str, list[str], epochd.Grant], tuple[str, bool]]

ENQUEUE = "INSERT INTO task (id, prompt) VALUES (%s, %s) ON CONFLICT DO NOTHING"
# The limit must exceed the number of hosts, because the oldest open tasks are the running ones.
OPEN_TASKS = "SELECT id FROM task WHERE NOT is_done ORDER BY id LIMIT 100"
READ = "SELECT prompt, notes, is_done FROM task WHERE id = %s"
SAVE = "UPDATE task SET notes = array_append(notes, %s), is_done = %s WHERE id = %s"
OFFER = "INSERT INTO handover VALUES (%s, %s, %s)"
TAKE_OFFER = """DELETE FROM handover
    WHERE handle = (SELECT handle FROM handover LIMIT 1 FOR UPDATE SKIP LOCKED)
    RETURNING handle, task, step"""

log = logging.getLogger("pool")


async def schedule(name: str, url: str, prompts: Mapping[int, str]) -> None:
    """Stands by until it is elected. Then enqueues tasks, and wakes the hosts if one is freed."""
    client = epochd.connect(holder=name)
    while True:
        try:
            async with (
                client.grant("scheduler", wait="forever"),
                client.watch(prefix="tasks/") as events,
                await psycopg.AsyncConnection.connect(url, autocommit=True) as db,
            ):
                await db.cursor().executemany(ENQUEUE, prompts.items())
                await db.execute("NOTIFY work")  # for what was freed before the watch began
                async for event in events:
                    if event.ended:
                        await db.execute("NOTIFY work")
        except (epochd.GrantLost, epochd.EventsMissed, epochd.Unavailable) as error:
            log.warning("standing by again: %s", error)


class Host:
    """Runs one task at a time."""

    def __init__(self, name: str, url: str, sandboxes: Sequence[str], agent: Agent) -> None:
        self.name, self.url, self.sandboxes, self.agent = name, url, sandboxes, agent
        self.pool = ConnectionPool(url, min_size=1, kwargs={"autocommit": True}, open=True)
        self.client = epochd.connect(holder=name, barriers=[self.pool])
        self.is_draining = False

    def serve(self) -> None:
        """Works until it is drained. While no task is free, it sleeps until a notification."""
        with self.pool, self.client, psycopg.connect(self.url, autocommit=True) as wakeups:
            wakeups.execute("LISTEN work")
            while not self.is_draining:
                try:
                    has_worked = self.take_offer() or self.take_free_task()
                except (epochd.GrantLost, epochd.Unavailable, psycopg.OperationalError) as error:
                    log.warning("giving up: %s", error)
                else:
                    list(wakeups.notifies(timeout=0 if has_worked else None, stop_after=1))

    def drain(self, *_: object) -> None:
        """Makes `serve` hand its task over after the current step, and return. For SIGTERM."""
        self.is_draining = True
        with psycopg.connect(self.url) as db:
            db.execute("NOTIFY work")

    def take_free_task(self) -> bool:
        with self.pool.connection() as db:
            ids = {f"tasks/{id}": id for (id,) in db.execute(OPEN_TASKS)}
        if not ids:
            return False
        try:
            with self.client.grant_any(ids) as task:
                handle = self.run(task, ids[task.scope])
        except epochd.ScopeHeld:
            return False
        if handle:
            self.offer(handle, ids[task.scope], step=1)
        return True

    def take_offer(self) -> bool:
        with self.pool.connection() as db:
            offer = db.execute(TAKE_OFFER).fetchone()
        if offer is None:
            return False
        handle, id, step = offer
        with self.client.resume(handle, step=step, holder=self.name) as task:
            is_unfinished = self.run(task, id) is not None
        if is_unfinished:
            self.offer(handle, id, step + 1)
        else:
            self.client.release(handle)
        return True

    def run(self, task: epochd.Grant, id: int) -> str | None:
        """Runs the task from its last saved step. Returns its handle if this host drains first."""
        with self.pool.connection() as db:
            [(prompt, notes, is_done)] = db.execute(READ, [id])
        if is_done:
            return None
        with self.client.grant_any(self.sandboxes, wait="forever") as sandbox:
            while not is_done and not self.is_draining:
                task.check()
                note, is_done = self.agent(prompt, notes, sandbox)
                with self.pool.connection() as db:
                    task.execute(db, SAVE, [note, is_done, id])
                notes.append(note)
        return None if is_done else task.detach()

    def offer(self, handle: str, id: int, step: int) -> None:
        with self.pool.connection() as db:
            db.execute(OFFER, [handle, id, step])
