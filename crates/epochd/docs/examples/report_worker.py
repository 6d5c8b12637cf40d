"""A worker's patterns with the package `epochd`: barrier, drafts, retries, asyncio and SQLite."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from pathlib import Path

import asyncpg
import epochd
import psycopg

UPSERT = "INSERT INTO report VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET body = excluded.body"


def write_or_save(
    client: epochd.Client, db: psycopg.Connection, id: str, research: Callable[[], str]
) -> None:
    """Writes the report. If this worker has been replaced, it saves a draft instead."""
    body = ""
    try:
        with client.grant(f"reports/{id}", wait=30, barriers=[db]) as g:
            body = research()
            with g.transaction(db):
                db.execute(UPSERT, (id, body))
    except epochd.GrantLost:
        Path(f"draft-{id}.txt").write_text(body)
        raise


def sign(g: epochd.Grant, db: psycopg.Connection, id: str, name: str) -> bytes | None:
    """Signs the report once, however often it is called."""
    with g.transaction(db, intent="sign", payload=name) as admission:
        if admission.replayed:
            return admission.outcome
        db.execute("UPDATE report SET body = body || %s WHERE id = %s", (f", by {name}", id))
        g.finish(db, "sign", b"signed")
    return b"signed"


def append(g: epochd.Grant, db: psycopg.Connection, id: str, line: str, job_id: str) -> bool:
    """Appends the line once for each job. Returns false if the job has run before."""
    sql = "UPDATE report SET body = body || %s WHERE id = %s"
    result = g.execute(db, sql, (line, id), intent=job_id)
    return not result.replayed


@epochd.fenced("reports/{id}", wait="1m", barriers=[])  # it reads nothing before its transaction
async def retract(db: asyncpg.Connection, id: str) -> None:
    async with epochd.current_grant().transaction(db):
        await db.execute("DELETE FROM report WHERE id = $1", id)


def write_to_sqlite(g: epochd.Grant, db: sqlite3.Connection, body: str) -> None:
    epochd.sqlite.install(db)  # both calls change nothing the second time
    epochd.sqlite.protect(db, "report")
    with g.transaction(db):
        db.execute("INSERT INTO report VALUES (?, ?)", (g.scope, body))
