"""Runs the orders of `list_orders`, with the calls of the guides' first examples."""

from __future__ import annotations

import functools
import json
import logging
import os
import socketserver
import sqlite3
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from typing import Any, Callable, Protocol

import httpx
from list_orders import ACTIONS, FOLDER, GATEWAY, POSTGRES, UPDATES, Bug, Order, Report
from psycopg_pool import ConnectionPool

import epochd

Reading = tuple[str, int]
#: Reports a point, and waits there until the test lets the attempt go on.
Reach = Callable[[Report], None]

client = epochd.connect(ttl="10m", deadline="1m")
pool = ConnectionPool(os.environ["DATABASE_URL"], max_size=20, open=True)
shared = httpx.Client(timeout=60)
store_at = functools.cache(epochd.ObjectStore)
gateway_at = functools.cache(epochd.Gateway)


class Resource(Protocol):
    barriers: list[object]

    def read(self, g: epochd.Grant) -> Reading: ...
    def update(self, g: epochd.Grant, word: str, reading: Reading) -> None: ...
    def act(self, g: epochd.Grant, word: str, intent: str) -> None: ...


class Database:
    def __init__(self, order: Order, reach: Reach, file: sqlite3.Connection | None) -> None:
        self._id, self._bug, self._reach, self._file = order["id"], order["bug"], reach, file
        self._mark = "?" if file else "%s"
        self.barriers: list[object] = [] if self._bug == Bug.NO_BARRIER else [file or pool]

    def read(self, g: epochd.Grant) -> Reading:
        with self._connection() as db:
            row = db.execute(f"SELECT body FROM list WHERE id = {self._mark}", [self._id])
            return "".join(body for (body,) in row.fetchall()), 0

    def update(self, g: epochd.Grant, word: str, reading: Reading) -> None:
        values = f"VALUES ({self._mark}, {self._mark})"
        upsert = f"INSERT INTO list {values} ON CONFLICT (id) DO UPDATE SET body = excluded.body"
        with self._connection() as db, g.transaction(db):
            db.execute(upsert, [self._id, f"{reading[0]} {word}"])
            self._reach({"point": "commit"})

    def act(self, g: epochd.Grant, word: str, intent: str) -> None:
        # On PostgreSQL the retry may run in TypeScript, whose statement has other placeholders.
        options: dict[str, Any] = {"intent": intent, "payload": None if self._file else word}
        if self._bug == Bug.NO_INTENT:
            options = {}
        if self._bug == Bug.ONE_INTENT:
            options = {"intent": word.rpartition(".")[0], "payload": "the same for each statement"}
        with self._connection() as db:
            insert = f"INSERT INTO action VALUES ({self._mark}, {self._mark})"
            g.execute(db, insert, [self._id, word], **options)

    def _connection(self) -> AbstractContextManager[Any]:
        return nullcontext(self._file) if self._file else pool.connection()


class Folder:
    def __init__(self, order: Order) -> None:
        self._store = store_at(order["address"])
        self.barriers: list[object] = []

    def read(self, g: epochd.Grant) -> Reading:
        found = g.objects(self._store).get("list", default="")
        return found.data.decode(), found.revision

    def update(self, g: epochd.Grant, word: str, reading: Reading) -> None:
        body, revision = reading
        g.objects(self._store).put(
            "list", f"{body} {word}", intent=word, expected_revision=revision
        )

    def act(self, g: epochd.Grant, word: str, intent: str) -> None:
        g.objects(self._store).put(f"actions/{word}", word, intent=intent)


class Api:
    def __init__(self, order: Order) -> None:
        self._gateway, self._bug = gateway_at(order["address"]), order["bug"]
        self._url = f"{order['address']}/{order['id']}"
        has_barrier = order["has_barrier"] and self._bug != Bug.UNFENCED_READ
        self.barriers: list[object] = [self._gateway] if has_barrier else []

    def read(self, g: epochd.Grant) -> Reading:
        http = shared if self._bug == Bug.UNFENCED_READ else self._gateway.bind(g, shared)
        return http.get(self._url).raise_for_status().text, 0

    def update(self, g: epochd.Grant, word: str, reading: Reading) -> None:
        # A step's one write needs no name of its own.
        headers = {} if g.step else {"Idempotency-Key": word}
        http = self._gateway.bind(g, shared)
        http.put(self._url, content=f"{reading[0]} {word}", headers=headers).raise_for_status()

    def act(self, g: epochd.Grant, word: str, intent: str) -> None:
        http = self._gateway.bind(g, shared)
        http.post(self._url, content=word, headers={"Idempotency-Key": intent}).raise_for_status()


class Job:
    def __init__(self, order: Order, resource: Resource, reach: Reach) -> None:
        self._order, self._resource, self._reach = order, resource, reach
        self._scope, self._barriers = f"jobs/{order['id']}", resource.barriers

    def alone(self) -> None:
        task, attempt = self._order["job"], self._order["attempt"]
        with client.grant(
            self._scope, wait=30, barriers=self._barriers, task=task, attempt=attempt
        ) as g:
            g._lease._session.is_unaware = self._order["is_unaware"]
            for name in UPDATES:
                self._update(g, name, self._resource.read(g))
            for name in ACTIONS:
                self._act(g, name, g.task_intent(name))

    def begin(self) -> str:
        with client.grant(self._scope, wait=30, barriers=self._barriers) as g:
            return g.detach()

    def read(self) -> Reading:
        with self._resumed() as g:
            return self._resource.read(g)

    def update(self) -> None:
        with self._resumed() as g:
            self._update(g, self._order["name"], self._order["reading"])

    def act(self) -> None:
        name = self._order["name"]
        with self._resumed() as g:
            # A job that has lost its grant starts a new run, so the intent is not the run's.
            self._act(g, name, self._word(name))

    def finish(self) -> None:
        client.release(self._order["handle"])

    @contextmanager
    def _resumed(self) -> Iterator[epochd.Grant]:
        order = self._order
        step, attempt, beside_from = order["step"], order["attempt"], order["beside_from"]
        if order["bug"] == Bug.SHARED_EPOCH:
            step, beside_from = step * 100 + attempt, 1
        self._reach({"point": "resume"})
        with client.resume(
            order["handle"],
            step=step,
            attempt=attempt,
            beside_from=beside_from,
            barriers=self._barriers,
        ) as g:
            g._lease._session.is_unaware = order["is_unaware"]
            yield g

    def _update(self, g: epochd.Grant, name: str, reading: Reading) -> None:
        word = self._word(name)
        if word not in reading[0].split():
            self._reach({"point": "write"})
            self._resource.update(g, word, reading)
            self._reach({"point": "stored", "word": word})

    def _act(self, g: epochd.Grant, name: str, intent: str) -> None:
        self._reach({"point": "write"})
        self._resource.act(g, self._word(name), intent)
        self._reach({"point": "stored", "word": self._word(name)})

    def _word(self, name: str) -> str:
        return f"{self._order['job']}.{name}"


@contextmanager
def resource_of(order: Order, reach: Reach) -> Iterator[Resource]:
    if order["resource"] == POSTGRES:
        yield Database(order, reach, None)
    elif order["resource"] == FOLDER:
        yield Folder(order)
    elif order["resource"] == GATEWAY:
        yield Api(order)
    else:
        with closing(sqlite3.connect(order["address"], timeout=60)) as file:
            file.execute("PRAGMA synchronous = OFF")
            yield Database(order, reach, file)


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self) -> None:
        order: Order = json.loads(self.rfile.readline())
        try:
            with resource_of(order, self._reach) as resource:
                result = getattr(Job(order, resource, self._reach), order["operation"])()
        except Exception as error:
            self._send({"error": f"{type(error).__name__}: {error}"})
        else:
            self._send({"result": result})

    def _reach(self, report: Report) -> None:
        self._send(report)
        self.rfile.readline()

    def _send(self, report: Report) -> None:
        self.wfile.write(f"{json.dumps(report)}\n".encode())


if __name__ == "__main__":
    # Each replaced attempt would log a warning.
    logging.basicConfig(level=logging.ERROR)
    socketserver.ThreadingTCPServer.request_queue_size = 100
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        print("ready", server.server_address[1], flush=True)
        server.serve_forever()
