"""Runs the examples of the page "Use it from Python", and checks the reference's signatures."""

from __future__ import annotations

import asyncio
import inspect
import re
import runpy
import sqlite3
import sys
from contextlib import closing
from pkgutil import resolve_name
from typing import Any

import asyncpg
import partition_worker
import psycopg
import pytest
import report_worker
from support import EXAMPLES

import epochd


@pytest.mark.usefixtures("database_url")
def test_the_first_lines_write_the_report(admin: psycopg.Connection[Any]) -> None:
    for _ in range(2):
        epoch = runpy.run_path(str(EXAMPLES / "write_report.py"))["g"].epoch
        stored = admin.execute("SELECT body FROM report WHERE id = 'note'").fetchall()
        assert stored == [(f"written at epoch {epoch}",)]


def test_a_report_is_signed_once_and_retracted(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    async def retract() -> None:
        connection = await asyncpg.connect(database_url)
        await report_worker.retract(connection, report_id)
        await connection.close()

    def research() -> str:
        return str(db.execute("SELECT 'text'").fetchall()[0][0])

    with psycopg.connect(database_url) as db:
        read = "SELECT body FROM report WHERE id = %s"
        report_worker.write_or_save(client, db, report_id, research)
        for _ in range(2):
            with client.grant(scope) as g:
                assert report_worker.sign(g, db, report_id, "me") == b"signed"
        assert db.execute(read, [report_id]).fetchall() == [("text, by me",)]
        asyncio.run(retract())
        assert db.execute(read, [report_id]).fetchall() == []


def test_a_job_that_is_delivered_again_to_a_partitions_next_holder_is_stored_once(
    client: epochd.Client, database_url: str, admin: psycopg.Connection[Any]
) -> None:
    def crash() -> None:
        raise ConnectionError("the queue is gone")

    with admin.transaction():
        admin.execute("SET LOCAL ROLE guard_owner")
        admin.execute(partition_worker.SCHEMA)
        admin.execute("GRANT INSERT ON payment TO app")
    first = partition_worker.Job("job-1", "ada", 100, lambda: None)
    second = partition_worker.Job("job-2", "bob", 250, lambda: None)
    with psycopg.connect(database_url) as db:
        with pytest.raises(ConnectionError):
            partition_worker.consume(client, db, 3, [first._replace(acknowledge=crash), second])
        partition_worker.consume(client, db, 3, [first, second])
    stored = admin.execute("SELECT * FROM payment ORDER BY account").fetchall()
    assert stored == [(3, "ada", 100), (3, "bob", 250)]


def test_the_sqlite_example_writes(client: epochd.Client, scope: str) -> None:
    with client.grant(scope) as g, closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE report (id, body)")
        for body in "ab":
            report_worker.write_to_sqlite(g, db, body)
        assert db.execute("SELECT body FROM report").fetchall() == [("a",), ("b",)]


#: The class behind each variable that the reference calls methods on.
OWNERS = {
    "client": "epochd.Client",
    "cluster": "epochd.testing.Cluster",
    "g": "epochd.Grant",
    "g.lost": "epochd.Lost",
    "gateway": "epochd.Gateway",
    "objects": "epochd.Objects",
    "saver": "epochd.langgraph.FencedSaver",
    "store": "epochd.ObjectStore",
    "verifier": "epochd.Verifier",
}


@pytest.mark.skipif(sys.version_info < (3, 11), reason="LangGraph needs Python 3.11")
def test_the_reference_has_the_real_signatures() -> None:
    page = (EXAMPLES.parent / "reference/python.md").read_text(encoding="utf-8")
    first_cells = " ".join(re.findall(r"^\| (.*?) \|", page, re.MULTILINE))
    calls = re.findall(r"`([\w.]+)\.(\w+)\((.*?)\)`", first_cells)
    assert calls
    for owner, name, listed in calls:
        signature = inspect.signature(resolve_name(f"{OWNERS.get(owner, owner)}.{name}"))
        parameters = [
            parameter.replace(annotation=parameter.empty)
            for parameter in signature.parameters.values()
            if parameter.name != "self"
        ]
        real = str(inspect.Signature(parameters))[1:-1].replace("'", '"')
        start, is_cut, _ = listed.partition("...")
        assert (real[: len(start)] if is_cut else real) == start, f"{owner}.{name}"


def test_the_pool_has_at_most_25_lines_about_epochd_and_no_timer() -> None:
    source = (EXAMPLES / "pool.py").read_text(encoding="utf-8")
    about_epochd = r"^(?!\s*#).*(\bepochd\b|\bclient\b|\b(task|lead|event)\.\w|\bevents\b)"
    assert len(re.findall(about_epochd, source, re.MULTILINE)) <= 25
    assert not re.search(r"sleep\(|http|urllib", source)
