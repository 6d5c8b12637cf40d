"""The bench's worker in Python. `src/packages.rs` describes its argument and its output."""

from __future__ import annotations

import asyncio
import base64
import http.client
import json
import os
import platform
import re
import sys
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import epochd
import psycopg

PLAN: dict[str, Any] = json.loads(sys.argv[1])
#: The plan's statements with psycopg's placeholders. Replacing each $N by %s works because each
#: statement uses its parameters once, and in order.
SQL = {name: re.sub(r"\$\d", "%s", text) for name, text in PLAN.get("sql", {}).items()}

#: A function that runs the job with this id. It returns the `time.perf_counter` value at which it
#: acquired the scope.
Job = Callable[[str], float]


def require(condition: object, problem: str) -> None:
    if not condition:
        raise RuntimeError(problem)


def write_with_token(db: psycopg.Connection[Any], id: str, token: int) -> None:
    written = db.execute(SQL["token_write"], (id, PLAN["body"], token))
    require(written.rowcount == 1, "a write found a higher token")


def on_epochd(client: epochd.Client, form: str) -> Job:
    db = psycopg.connect(autocommit=form != "transaction")

    def job(id: str) -> float:
        with client.grant(f"jobs/{id}") as g:
            granted = time.perf_counter()
            if form == "token-column":
                write_with_token(db, id, g.epoch)
            elif form == "statement":
                g.execute(db, SQL["guarded_write"], (id, PLAN["body"]))
            else:
                with g.transaction(db):
                    db.execute(SQL["guarded_write"], (id, PLAN["body"]))
        return granted

    return job


def on_lease_table() -> Job:
    db = psycopg.connect(autocommit=True)

    def job(id: str) -> float:
        scope = f"jobs/{id}"
        [(epoch,)] = db.execute(SQL["claim"], (scope,)).fetchall()
        granted = time.perf_counter()
        written = db.execute(SQL["checked_write"], (id, PLAN["body"], scope, epoch))
        require(written.rowcount == 1, "a write found no lease")
        require(db.execute(SQL["release"], (scope, epoch)).rowcount == 1, "a release found none")
        return granted

    return job


def on_etcd() -> Job:
    db = psycopg.connect(autocommit=True)
    etcd = http.client.HTTPConnection(PLAN["etcd"])
    holder = base64.b64encode(b"bench").decode()

    def call(path: str, request: object) -> Any:
        etcd.request("POST", f"/v3/{path}", json.dumps(request).encode())
        response = etcd.getresponse()
        answer = json.load(response)
        if response.status != 200:
            raise RuntimeError(f"etcd refused {path}: {answer}")
        return answer

    renewed = time.monotonic()
    lease = call("lease/grant", {"TTL": PLAN["ttl_s"]})["ID"]

    def job(id: str) -> float:
        nonlocal renewed
        if time.monotonic() - renewed >= PLAN["renew_s"]:
            renewed = time.monotonic()
            renewal = call("lease/keepalive", {"ID": lease})["result"]
            require(renewal.get("TTL"), "the lease has expired")
        key = base64.b64encode(f"jobs/{id}".encode()).decode()
        is_missing = {"key": key, "target": "CREATE", "create_revision": 0}
        put = {"request_put": {"key": key, "value": holder, "lease": lease}}
        created = call("kv/txn", {"compare": [is_missing], "success": [put]})
        require(created.get("succeeded"), "a new key exists")
        granted = time.perf_counter()
        write_with_token(db, id, int(created["header"]["revision"]))
        require(call("kv/deleterange", {"key": key}).get("deleted"), "a delete found no key")
        return granted

    return job


def run_jobs(jobs: list[Job]) -> None:
    """Repeats each job on a thread of its own."""
    stop = threading.Event()

    def stop_with_stdin() -> None:
        os.read(0, 1)
        stop.set()

    def work(job: Job) -> None:
        try:
            while not stop.is_set():
                id = uuid.uuid4().hex
                began = time.perf_counter()
                granted = job(id)
                ended = time.perf_counter()
                os.write(1, b"%d %d\n" % ((granted - began) * 1e6, (ended - began) * 1e6))
        finally:
            stop.set()

    threading.Thread(target=stop_with_stdin, daemon=True).start()
    with ThreadPoolExecutor(len(jobs)) as threads:
        list(threads.map(work, jobs))


async def hold(client: epochd.Client, count: int, spread_s: float) -> None:
    """Holds `count` grants until stdin ends. A lost grant raises, so a clean exit means no loss."""
    stop = asyncio.Event()
    asyncio.get_running_loop().add_reader(0, stop.set)
    held = 0

    async def hold_one(number: int) -> None:
        nonlocal held
        await asyncio.sleep(spread_s * number / count)
        async with client.grant(f"held/{uuid.uuid4().hex}", ttl=PLAN["ttl_s"]):
            held += 1
            if held == count:
                print("held", flush=True)
            await stop.wait()
            asyncio.get_running_loop().remove_reader(0)

    await asyncio.gather(*map(hold_one, range(count)))


def main() -> None:
    task, workers = PLAN["task"], range(PLAN.get("workers", 0))
    if task == "describe":
        versions = f"{platform.python_version()}, psycopg {psycopg.__version__}"
        print(f"{versions}, with {os.path.dirname(epochd.__file__)}")
    elif task == "lease-table":
        run_jobs([on_lease_table() for _ in workers])
    elif task == "etcd":
        run_jobs([on_etcd() for _ in workers])
    elif task == "hold":
        with epochd.connect() as client:
            asyncio.run(hold(client, PLAN["grants"], PLAN["spread_s"]))
    else:
        # The jobs read nothing, so they need no barrier.
        with epochd.connect(barriers=[]) as client:
            run_jobs([on_epochd(client, task) for _ in workers])


main()
