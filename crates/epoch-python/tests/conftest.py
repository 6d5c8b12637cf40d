"""Fixtures for the servers that `tests/tests/system/python.rs` starts."""

from __future__ import annotations

import os
import sqlite3
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from databases import POOLED, POSTGRES, SQLITE, Database
from job_site import Site
from stage import Stage
from support import Workers

import epochd


def _given(name: str) -> str:
    if name not in os.environ:
        pytest.exit(f"{name} is not set; run these tests with `scripts/test python`")
    return os.environ[name]


@pytest.fixture
def client() -> Iterator[epochd.Client]:
    _given("EPOCHCTL_ENDPOINTS")
    with epochd.connect(holder="tester", barriers=[]) as connected:
        yield connected


@pytest.fixture
def report_id() -> str:
    """Returns an id that no other test uses, for a row of the table `report`."""
    return uuid.uuid4().hex


@pytest.fixture
def scope(report_id: str) -> str:
    return f"reports/{report_id}"


@pytest.fixture(scope="session")
def admin() -> Iterator[psycopg.Connection[Any]]:
    """The superuser's connection, in autocommit mode."""
    with psycopg.connect(_given("EPOCHD_TEST_ADMIN_URL"), autocommit=True) as connection:
        yield connection


@pytest.fixture(scope="session")
def database_url(admin: psycopg.Connection[Any]) -> str:
    """The URL of a guarded database, for the role `app`.

    The table `report` is protected, and the table `note` is not.
    """
    with admin.transaction():
        admin.execute("""
            SET LOCAL ROLE guard_owner;
            CREATE TABLE report (id text PRIMARY KEY, body text);
            CREATE TABLE note (id text, body text);
            GRANT SELECT, INSERT, UPDATE, DELETE ON report, note TO app;
            SELECT epoch_guard.protect('report', 'reports/{id}')
        """)
    return _given("DATABASE_URL")


@pytest.fixture(scope="session")
def pooler_url(database_url: str) -> str:
    """Returns a URL for the same database as `database_url`.

    It goes through PgBouncer in transaction mode.
    """
    return _given("EPOCHD_TEST_POOLER_URL")


@pytest.fixture(params=[*POSTGRES, *(f"{driver} pgbouncer" for driver in POOLED), *SQLITE])
def database(request: pytest.FixtureRequest) -> Iterator[Database]:
    """Runs a test once for each driver, on a database with the tables `report` and `note`."""
    driver, _, pooled = request.param.partition(" ")
    if driver not in SQLITE:
        url = request.getfixturevalue("pooler_url" if pooled else "database_url")
        admin = request.getfixturevalue("admin")
        yield Database(driver, url, lambda sql: admin.execute(sql).fetchall())
        return
    file = request.getfixturevalue("tmp_path") / "test.db"
    with closing(sqlite3.connect(file)) as reader:
        reader.executescript("""
            PRAGMA synchronous = OFF;
            CREATE TABLE report (id text PRIMARY KEY, body text);
            CREATE TABLE note (id text, body text)
        """)
        epochd.sqlite.install(reader)
        yield Database(driver, str(file), lambda sql: reader.execute(sql).fetchall())


@pytest.fixture
def empty_url(admin: psycopg.Connection[Any]) -> str:
    """The superuser's URL for a new database without a guard."""
    name = f"empty_{uuid.uuid4().hex}"
    admin.execute(f"CREATE DATABASE {name}".encode())
    return f"{_given('EPOCHD_TEST_ADMIN_URL').rpartition('/')[0]}/{name}"


@pytest.fixture
def workers() -> Iterator[Workers]:
    """Starts programs of `tests/programs`, and kills those that outlive the test."""
    started = Workers()
    yield started
    started.kill()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Starts Temporal, a cluster and a guarded database for one module of `jobs/`."""
    with Site(tmp_path_factory.mktemp("temporal")) as started:
        started.start_temporal()
        started.start_cluster(3)
        started.start_database()
        yield started


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[Stage]:
    with Stage(tmp_path) as started:
        yield started
