"""Tests with a database for each parallel worker. `TEST_SERVER` is a PostgreSQL server's URL."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import epochd
import psycopg
import pytest
from epochd.testing import Cluster


@pytest.fixture(scope="session")
def database_url(epochd_cluster: Cluster) -> str:
    server, name = os.environ["TEST_SERVER"], f"test_{os.getenv('PYTEST_XDIST_WORKER', 'main')}"
    with psycopg.connect(f"{server}/postgres", autocommit=True) as admin:
        if not admin.execute("SELECT 1 FROM pg_database WHERE datname = %s", [name]).fetchone():
            admin.execute(f"CREATE DATABASE {name}")
    epochd_cluster.install_guard(f"{server}/{name}")
    return f"{server}/{name}"


@pytest.fixture
def db(database_url: str) -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(database_url, autocommit=True) as db:
        db.execute("CREATE TABLE IF NOT EXISTS report (id text PRIMARY KEY, body text)")
        db.execute("SELECT epoch_guard.protect('report', 'reports/{id}')")
        db.execute("SELECT epoch_guard.override('a new test'); TRUNCATE report")
        yield db


@pytest.mark.parametrize("body", "abcdefgh")
def test_a_report_is_written_once(db: psycopg.Connection[Any], body: str) -> None:
    with epochd.connect(barriers=[db]) as client, client.grant("reports/x") as g:
        for _ in range(2):
            with g.transaction(db, intent="write", payload=body) as admission:
                if not admission.replayed:
                    db.execute("INSERT INTO report VALUES ('x', %s)", [body])
    assert db.execute("SELECT body FROM report").fetchall() == [(body,)]
