"""A worker, and the tests of its late-writer path. They need pytest, and no running server."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing

import epochd
import pytest
from epochd.testing import Cluster

client = epochd.connect()


def write_report(db: sqlite3.Connection, research: Callable[[], str]) -> None:
    with client.grant("reports/x", barriers=[db]) as g:
        body = research()
        with g.transaction(db):
            db.execute("INSERT INTO report VALUES (?)", (body,))


@pytest.fixture
def db() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE report (body)")
        epochd.sqlite.install(db)
        epochd.sqlite.protect(db, "report")
        yield db


def test_a_late_write_is_refused(epochd_cluster: Cluster, db: sqlite3.Connection) -> None:
    def stall() -> str:
        epochd_cluster.expire("reports/x", unaware=True)
        write_report(db, lambda: "by the successor")
        return "late"

    with pytest.raises(epochd.Superseded):
        write_report(db, stall)
    assert db.execute("SELECT body FROM report").fetchall() == [("by the successor",)]


def test_a_revoked_worker_stops(epochd_cluster: Cluster, db: sqlite3.Connection) -> None:
    def research() -> str:
        epochd_cluster.revoke("reports/x")
        return "unwanted"

    with pytest.raises(epochd.GrantLost):
        write_report(db, research)
    assert db.execute("SELECT body FROM report").fetchall() == []
